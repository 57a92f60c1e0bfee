"""The sans-I/O part of the OpenSearch connector."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ottla.connect.api import INT64, ConnectError, DataError, SinkRecord
from ottla.connect.connectors.changes.types import named
from ottla.connect.connectors.opensearch.bulk import action, document, document_id, outcome


def record(key: Any, value: Any, offset: int = 7) -> SinkRecord:
    return SinkRecord(topic="T", key=key, value=value, offset=offset, original_topic="T", original_partition=3)


def test_the_newest_record_of_a_key_is_its_document() -> None:
    made = action(record({"id": 1, "part": "a"}, {"n": 1}), "t", by_key=True, method="insert")
    assert made is not None
    head, body = map(json.loads, made.lines.splitlines())
    assert head == {"index": {"_index": "t", "_id": "1_a", "version": 7, "version_type": "external"}}
    assert body == {"n": 1}
    deletion = action(record(b"k", None), "t", by_key=True, method="insert")
    assert deletion is not None
    assert json.loads(deletion.lines)["delete"]["_id"] == "k"


def test_without_keys_each_record_is_a_document() -> None:
    made = action(record(None, {"n": 1}), "t", by_key=False, method="insert")
    assert made is not None
    assert json.loads(made.lines.splitlines()[0])["index"]["_id"] == "T+3+7"
    assert action(record(None, None), "t", by_key=False, method="insert") is None


@pytest.mark.parametrize(
    ("key", "value"), [(None, {}), ("k" * 513, {}), ("k", [1]), ("k", "text"), ("k", {"n": "\ud800"})]
)
def test_a_record_that_is_not_a_document_is_an_error(key: Any, value: Any) -> None:
    with pytest.raises(DataError):
        action(record(key, value), "t", by_key=True, method="insert")


def test_bulk_results_are_classified_as_rejected_stale_or_retriable() -> None:
    statuses = [201, 409, 404, 429, 400]
    sent = [action(record(str(n), None if n == 2 else {}), "t", by_key=True, method="insert") for n in range(5)]
    actions = [one for one in sent if one is not None]
    kinds = ["index", "index", "delete", "index", "index"]
    error = {"reason": "failed to parse", "caused_by": {"reason": "not a date"}}
    items = [{kind: {"status": status, "error": error}} for kind, status in zip(kinds, statuses, strict=True)]
    found = outcome(actions, {"errors": True, "items": items})
    assert list(found.again) == [actions[3]]
    assert list(found.rejected) == [(actions[4], "failed to parse: not a date")]
    assert list(found.outdated) == [actions[1]]
    error["type"] = "index_closed_exception"
    with pytest.raises(ConnectError, match=r"index\.name"):
        outcome(actions, {"errors": True, "items": items})


def test_two_keys_never_share_a_document() -> None:
    keys = [{"a": "x_y", "b": "z"}, {"a": "x", "b": "y_z"}, {"a": "x%5Fy", "b": "z"}, b"\xff", b"\xfe"]
    assert len(set(map(document_id, keys))) == len(keys)


def test_times_beyond_the_clock_and_the_calendar() -> None:
    assert document(-100 * 3_600_000_000, named(INT64, "time.MicroTime")) == "-100:00:00.000000"
    with pytest.raises(DataError):
        document(2**62, named(INT64, "time.Timestamp"))
