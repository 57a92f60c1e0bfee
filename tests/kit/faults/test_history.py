"""The checker of `tests/kit/faults` finds each anomaly that it names."""

from __future__ import annotations

import pytest

from tests.kit.faults.history import History, anomalies

SAID = ["begin w/1 2", "committed w/1", "begin w/2 1", "aborted w/2", "begin w/3 1"]


@pytest.mark.parametrize(
    ("topic", "values", "read", "expected"),
    [
        ("t", "w/1/0 w/1/1", None, set()),
        ("t", "w/1/0 w/1/1 w/3/0", None, set()),
        ("t", "w/3/0", None, {"lost"}),
        ("t", "w/1/0", None, {"torn"}),
        ("t", "w/1/0 w/1/1 w/2/0", None, {"aborted"}),
        ("t", "w/1/0 w/1/1 w/1/1", None, {"doubled"}),
        ("t", "w/1/1 w/1/0", None, {"reordered"}),
        ("t", "w/1/0 w/1/1", "w/1/0 w/1/1 w/3/0", {"dirty"}),
        ("t", "w/1/0 w/1/1", "w/1/0", {"unread"}),
        ("plain", "w/1/0 w/1/1", None, {"not copied", "not taken"}),
    ],
)
def test_anomalies(topic: str, values: str, read: str | None, expected: set[str]) -> None:
    log = {(topic, 0, offset): value for offset, value in enumerate(values.split())}
    reads = [f"read {topic} 0 {offset} {value}" for offset, value in enumerate((read or values).split())]
    assert set(anomalies(History.parse(SAID + reads), log)) == expected
