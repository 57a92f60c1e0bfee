"""Which rounds of a load count."""

from __future__ import annotations

from bench.stolen import calmest, stolen_seconds


def test_more_than_half_of_many_rounds_count_those_from_which_least_was_stolen() -> None:
    assert calmest([0.5, 0.0, 0.1, 0.9, 0.0, 0.2, 0.3, 0.8, 0.4]) == [1, 2, 4, 5, 6]


def test_of_few_rounds_all_count() -> None:
    assert calmest([0.3]) == [0]
    assert calmest([0.3, 0.0, 0.9]) == [0, 1, 2]


def test_what_was_stolen_only_grows() -> None:
    first = stolen_seconds()
    assert 0 <= first <= stolen_seconds()
