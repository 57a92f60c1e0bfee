"""Record time: timestamp extraction, and records without a timestamp."""

from __future__ import annotations

from typing import Any

import pytest

from ottla.streams import StreamsBuilder, StreamsConfig, StreamsError, serdes, timestamps
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord

TEXT: dict[str, Any] = {"key_serde": serdes.STRING, "value_serde": serdes.STRING}
RECORDS = [InputRecord(0, 5, b"a", b"1"), InputRecord(1, -1, b"b", b"2"), InputRecord(2, 3, b"c", b"3")]


def copied(extractor: Any, records: list[InputRecord] = RECORDS, **settings: Any) -> list[tuple[bytes | None, int]]:
    """Keys and timestamps of what a task copies to another topic."""
    builder = StreamsBuilder()
    builder.stream("A", timestamp_extractor=extractor, **TEXT).to("B", **TEXT)
    task = Task(builder.build(), StreamsConfig(**settings), now_ms=0)
    task.inputs.add_records("A", records)
    while task.inputs.ready:
        task.process()
    return [(record.key, record.timestamp) for record in task.collector.take_records()]


def test_a_record_without_a_timestamp_stops_the_application() -> None:
    with pytest.raises(StreamsError, match="A-0 offset 1: the record has no timestamp"):
        copied(None)


def test_a_record_without_a_timestamp_can_be_skipped() -> None:
    assert copied(timestamps.skip_on_invalid_timestamp) == [(b"a", 5), (b"c", 3)]


def test_a_record_without_a_timestamp_can_use_the_partition_time() -> None:
    extractor = timestamps.use_partition_time_on_invalid_timestamp
    assert copied(extractor) == [(b"a", 5), (b"b", 5), (b"c", 3)]
    with pytest.raises(StreamsError, match="the timestamp extractor failed"):
        copied(extractor, RECORDS[1:])


def test_the_default_extractor_is_for_sources_without_one() -> None:
    ten: Any = lambda record, partition_time: 10  # noqa: E731
    assert copied(None, default_timestamp_extractor=ten) == [(b"a", 10), (b"b", 10), (b"c", 10)]
    assert copied(timestamps.skip_on_invalid_timestamp, default_timestamp_extractor=ten) == [(b"a", 5), (b"c", 3)]
