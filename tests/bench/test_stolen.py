"""The selection of benchmark rounds by CPU steal time."""

from __future__ import annotations

from bench.stolen import calmest, stolen_seconds


def test_with_many_rounds_only_those_with_the_least_steal_time_count() -> None:
    assert calmest([0.5, 0.0, 0.1, 0.9, 0.0, 0.2, 0.3, 0.8, 0.4]) == [1, 2, 4, 5, 6]


def test_with_few_rounds_all_count() -> None:
    assert calmest([0.3]) == [0]
    assert calmest([0.3, 0.0, 0.9]) == [0, 1, 2]


def test_steal_time_is_monotonic() -> None:
    first = stolen_seconds()
    assert 0 <= first <= stolen_seconds()
