"""Topologies recorded from Kafka Streams 4.3.1. Ours give the same records, order and names, or differ as documented.

The cases in random.jsonl.gz were found by random generation. OTTLA_STREAMS_GOLDEN names a directory whose *.jsonl (or
*.jsonl.gz) files replace the cases next to this file.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from tests.streams.compare import CHANGED_BY_KAFKAS_CACHE, cases, differences
from tests.streams.neutral import DIFFERENCES, Case, run

CASES = {case["case"]: case for case in cases()}
DIFFERING = {
    "dead-letters": "g102-1069",
    "default-serdes": "r1-88 g102-1069 g102-3039",
    "failures": "r1-72 r1-218 g1-493 g101-598 g102-636 g102-8008 g102-8067",
    "final-once": "suppress-sessions-1",
    "foreign-key-removal": "g102-3723",
    "former-value": "g101-1045",
    "join-edge": "q04",
    "late-session": "q20 q20-memory sessions-no-grace-1 sessions-no-grace-2 g102-2563 g102-5526",
    "old-aggregate": "g101-1045 g102-1650 g102-3723",
    "store-headers": "q40c q40e q40h q40-cached-c q40-cached-e q40-cached-h r1-248 g102-2422 g102-5962 g102-8008",
    "subscription-hash": "g102-3723 g103-3290",
    "suppressed-old": "g102-1650",
    "table-join": "g102-5526 g103-4510",
    "triggered-headers": (
        "q39b q39f q39-cached-b q39-cached-f q40b q40f q40-cached-b q40-cached-f g102-2563 g102-5526"
    ),
    "unmatched": "q02 stream-stream-outerJoin-2 stream-stream-asymmetric-1",
    "unnamed-materialized": "g103-1794 g103-3290 g103-4510",
    "valid-to": "q35",
    "versioned-delete": "g102-5962",
    "window-close": "q23 q23-memory q23-minutes q23-minutes-memory q23-replay g1-390",
    "window-expiry": "g102-2563 g102-5526",
}
"""The cases in which each documented difference shows. All others are equal on the code that users run."""
IS_OTHER_SET = "OTTLA_STREAMS_GOLDEN" in os.environ


def differences_in(name: str) -> set[str]:
    return {difference for difference, names in DIFFERING.items() if name in names.split()}


@pytest.mark.parametrize("name", [name for name in CASES if name not in CHANGED_BY_KAFKAS_CACHE])
def test_same_as_kafka_streams_except_for_documented_differences(name: str) -> None:
    """Undoing the named differences gives Kafka's result, and each of them is needed for that."""
    case, undone = CASES[name], set(DIFFERENCES) if IS_OTHER_SET else differences_in(name)
    found = differences(case, run(case, undone=undone))
    assert not found, "\n".join([json.dumps(case["topology"]), *found])
    for difference in () if IS_OTHER_SET else undone:
        assert differences(case, run(case, undone=undone - {difference})), difference


def final_rows(result: Case) -> dict[str, Any]:
    rows = {json.dumps(record["key"]): record["value"] for record in result["output"]}
    return {key: value for key, value in rows.items() if value is not None}


@pytest.mark.parametrize("name", [name for name in CHANGED_BY_KAFKAS_CACHE if name in CASES])
def test_a_cache_changes_kafkas_results_and_not_ours(name: str) -> None:
    cached, plain = CASES[name], CASES[name.removesuffix("-cached")]
    assert (cached["topology"], cached["input"]) == (plain["topology"], plain["input"])
    assert differences_in(plain["case"]) == {CHANGED_BY_KAFKAS_CACHE[name]}
    assert final_rows(cached) != final_rows(plain)
    assert final_rows(run(cached, undone=())) == final_rows(run(plain, undone=()))


def test_each_difference_is_documented() -> None:
    text = (Path(__file__).parents[2] / "docs/streams.md").read_text(encoding="utf-8")
    assert DIFFERING.keys() <= DIFFERENCES.keys()
    assert [row for row in DIFFERENCES.values() if f"\n| {row} |" not in text] == []
