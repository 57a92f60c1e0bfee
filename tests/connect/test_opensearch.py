"""The sans-I/O part of the OpenSearch connector."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ottla.connect.api import INT64, ConnectError, DataError, SinkRecord, TopicPartition
from ottla.connect.connectors.changes.types import named
from ottla.connect.connectors.opensearch.bulk import (
    action,
    document,
    document_id,
    indices_to_probe,
    outcome,
    without_fields,
)
from ottla.connect.connectors.opensearch.keyed import Earlier
from ottla.connect.connectors.opensearch.versions import Versions
from ottla.connect.plugins import find
from ottla.connect.validation import errors_of, validate
from tests.systems.pipes import connector

NOW_MS = 1_800_000_000_000
AIVEN = "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector"
CONFLUENT = "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector"


def record(offset: int = 7, age_ms: int = 0, topic: str = "t", partition: int = 0) -> SinkRecord:
    place = {"topic": topic, "original_topic": topic, "original_partition": partition, "offset": offset}
    return SinkRecord(value={}, timestamp_ms=NOW_MS - age_ms, **place)


def test_an_action_has_a_head_and_a_document() -> None:
    made = action(record(), "index", "t", "k", {"n": "a\nb"}, 7).with_version(8)
    head, body = map(json.loads, made.lines.splitlines())
    assert head == {"index": {"_index": "t", "_id": "k", "version": 8, "version_type": "external"}}
    assert body == {"n": "a\nb"}
    with pytest.raises(DataError):
        action(record(), "index", "t", "k", {"n": "\ud800"})


@pytest.mark.parametrize("key", [None, "k" * 513, "", [1]])
def test_an_invalid_key_is_an_error(key: Any) -> None:
    with pytest.raises(DataError):
        document_id(key)


def response(*errors: tuple[int, str, str]) -> Any:
    items = [{"index": {"status": status, "error": {"type": kind, "reason": text}}} for status, kind, text in errors]
    return {"errors": True, "items": items}


def test_bulk_results_are_classified() -> None:
    sent = [action(record(), "index", "t", name, {}, 1) for name in "abcdc"]
    conflict = "[version conflict, current version [5]]: version conflict, current version [9] is higher"
    found = outcome(
        sent,
        response(
            (201, "", ""),
            (409, "version_conflict_engine_exception", conflict),
            (429, "rejected_execution_exception", "busy"),
            (400, "mapper_parsing_exception", "failed to parse"),
            (200, "", ""),
        ),
    )
    assert found.conflicts == [(sent[1], 9)]
    assert found.rejected == [(sent[3], "failed to parse")]
    assert list(map(id, found.again)) == [id(sent[2]), id(sent[4])]


@pytest.mark.parametrize(
    "error",
    [
        (400, "index_closed_exception", "closed"),
        (400, "illegal_argument_exception", "no write index is defined for alias [t]"),
        (400, "illegal_argument_exception", "pipeline with id [p] does not exist"),
        (400, "mapper_parsing_exception", "Failed to parse mapping [_doc]: analyzer [a] not found"),
        (400, "an_error_of_a_future_version", ""),
        (429, "cluster_block_exception", "index [t] blocked by: [TOO_MANY_REQUESTS/12/disk usage exceeded]"),
    ],
)
def test_only_a_known_error_is_blamed_on_the_record(error: tuple[int, str, str]) -> None:
    with pytest.raises(ConnectError, match="accepts no documents"):
        outcome([action(record(), "index", "t", "k", {})], response(error))


@pytest.mark.parametrize(("reason", "accepting"), [("Mapper for [d] conflicts with existing mapper", ""), ("new", "t")])
def test_an_ambiguous_error_is_the_records_if_it_is_known_or_the_index_accepts(reason: str, accepting: str) -> None:
    items = response((400, "illegal_argument_exception", reason))
    items["items"][0]["index"]["_index"] = "t"
    assert indices_to_probe(items) == set(accepting)
    assert outcome([sent := action(record(), "index", "t", "k", {})], items, [*accepting]).rejected == [(sent, reason)]


@pytest.mark.parametrize(
    ("first", "second", "second_id", "wins"),
    [
        (record(0, 10), record(1, 90), "A", True),  # an earlier timestamp at a later offset
        (record(5, 10), record(0, 90), "A", False),  # redelivered, or written by a stalled task
        (record(5, 10), record(0, 90), "recreated", True),
        (record(5, 90), record(0, 10, partition=1), "A", True),
        (record(5, 10), record(0, 90, partition=1), "A", False),
        (record(5, 10, partition=1), record(0, 10), "A", True),
        (record(5, 90), record(0, 10, topic="u"), "A", True),
        (record(5, -(10**10)), record(0, 0, topic="u"), "A", True),  # a timestamp in the future
    ],
)
def test_which_record_of_a_key_wins(first: SinkRecord, second: SinkRecord, second_id: str, wins: bool) -> None:
    versions, ids = Versions(), {"t": second_id, "u": "B"}
    stored = Versions().of(first, {"t": "A"}, NOW_MS)
    versions.on_opened([TopicPartition("t", 0), TopicPartition("t", 1)])
    version = versions.of(second, ids, NOW_MS)
    if version <= stored:
        version = versions.override(second, version, stored, ids) or 0
    assert (version > stored) == wins


def test_each_record_of_a_partition_raises_the_version_whatever_its_timestamp() -> None:
    stored, ids = 0, {"t": "A"}
    for _ in range(2):  # the second task receives the same records again
        (versions := Versions()).on_opened([TopicPartition("t", 0)])
        for each in (record(offset, age_ms) for offset, age_ms in enumerate([50, 50, 50, 49, 90, 48, 48])):
            if (version := versions.of(each, ids, NOW_MS)) <= stored:
                version = versions.override(each, version, stored, ids) or 0
            assert version > stored
            stored = version
    moved = record(0, 80, partition=1)
    assert versions.override(moved, versions.of(moved, ids, NOW_MS), stored, ids) is None


def test_an_update_keeps_the_fields_that_newer_updates_have_not_set() -> None:
    older = {"a": 1, "b": {"c": 1, "d": 1}, "e": {"f": 1}, "g": 1}
    assert without_fields(older, {"a": None, "b": {"c": 2}, "e": {"f": 2}}) == {"b": {"d": 1}, "g": 1}


@pytest.mark.parametrize(("name", "tombstones"), [("OpenSearchSink", "delete"), (AIVEN, "ignore"), (CONFLUENT, "fail")])
def test_a_peers_settings_are_applied_or_rejected_by_name(name: str, tombstones: str) -> None:
    settings = {"connector.class": name, "name": "n", "topics": "t", "connection.url": "http://h"}
    config = connector(settings, index_write_method="UPSERT").config
    assert (config.behavior_on_null_values, config.write_method) == (tombstones, "upsert")
    streams = connector(settings, data_stream_type="LOGS", data_stream_dataset="app").config
    assert (streams.index_of("T"), config.index_of("_T")) == ("logs-app-t", "t")
    with pytest.raises(ConnectError, match="not a topic name"):
        config.index_of("<t-{now/d}>")
    rejected = {"external.version.header": "v", "connection.ssl.keystore.type": "JKS", "compact.map.entries": "false"}
    found = validate(find(name), settings | rejected | {"use.autogenerated.ids": "false", "linger.ms": "5"}, {})
    assert dict(errors_of(found)).keys() == rejected.keys()


def test_two_keys_never_share_a_document() -> None:
    keys = [{"a": "x_y", "b": "z"}, {"a": "x", "b": "y_z"}, {"a": "x%5Fy", "b": "z"}, b"\xff", b"\xfe"]
    assert len(set(map(document_id, keys))) == len(keys)


def test_times_beyond_the_clock_and_the_calendar() -> None:
    assert document(-100 * 3_600_000_000, named(INT64, "time.MicroTime")) == "-100:00:00.000000"
    with pytest.raises(DataError):
        document(2**62, named(INT64, "time.Timestamp"))


def test_a_moved_document_is_kept_only_for_its_new_key_and_only_the_last_hundred() -> None:
    def leave(old: str, new: str) -> None:
        earlier.documents["i", old] = {"text": f"{old} to {new}"}
        earlier.on_written(("i", old), None, [("i", new)])

    earlier = Earlier()
    for number in range(101):
        leave(str(number), "new")
    assert earlier.values(["text"], [("i", "1"), ("i", "new")]) == {"text": "1 to new"}
    with pytest.raises(DataError, match="REPLICA IDENTITY FULL"):
        earlier.values(["text"], [("i", "0"), ("i", "new")])
    earlier.on_written(("i", "1"), {"text": "another row"}, [])
    assert earlier.values(["text"], [("i", "1"), ("i", "other")]) == {"text": "another row"}
