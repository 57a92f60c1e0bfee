"""Once the input has been processed, a table equals the SQL query over that input (docs/streams.md)."""

from __future__ import annotations

import os
import secrets
from pathlib import Path

import pytest

from tests.streams.judge.cases import draw
from tests.streams.judge.engine import verdict
from tests.streams.judge.processes import verdicts


def check(seeds: range, directory: Path) -> None:
    for case in map(draw, seeds):
        found = verdict(case, directory)
        assert not found, "\n".join([case.describe(), *found])


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 80, 20))
def test_tables_equal_their_queries(first: int, tmp_path: Path) -> None:
    check(range(first, first + 20), tmp_path)


@pytest.mark.parametrize(
    ("difference", "seed"),
    [
        ("table-join", 7),
        ("foreign-key-removal", 36),
        ("old-aggregate", 51),
        ("suppressed-old", 276),
        ("window-expiry", 3),
    ],
)
def test_the_judge_finds_the_wrong_results_of_kafka_streams(difference: str, seed: int, tmp_path: Path) -> None:
    assert verdict(draw(seed), tmp_path) == []
    assert verdict(draw(seed), tmp_path, frozenset([difference])) != []


@pytest.mark.soak
def test_new_cases(tmp_path: Path) -> None:
    first = secrets.randbelow(1 << 30)
    check(range(first, first + 10 * int(os.environ.get("SOAK_SECONDS", "300"))), tmp_path)


@pytest.mark.soak
def test_new_cases_on_processes_that_are_killed(tmp_path: Path) -> None:
    first = secrets.randbelow(1 << 30)
    for case, found in verdicts(range(first, first + 12), tmp_path):
        assert not found, "\n".join([case.describe(), *found])
