"""Shallow copies of records, for transforms. Assigning each field is ten times faster than `copy.copy`."""

from __future__ import annotations

from typing import Any, Final

_new: Final = object.__new__


def copy_source(record: Any) -> Any:
    made = _new(type(record))
    made.topic, made.partition, made.timestamp_ms = record.topic, record.partition, record.timestamp_ms
    made.key, made.key_schema, made.headers = record.key, record.key_schema, record.headers
    made.value, made.value_schema = record.value, record.value_schema
    made.source_partition, made.source_offset = record.source_partition, record.source_offset
    return made


def copy_sink(record: Any) -> Any:
    made = _new(type(record))
    made.topic, made.partition, made.timestamp_ms = record.topic, record.partition, record.timestamp_ms
    made.key, made.key_schema, made.headers = record.key, record.key_schema, record.headers
    made.value, made.value_schema, made.consumed = record.value, record.value_schema, record.consumed
    made.offset, made.timestamp_type, made.expanded_bytes = record.offset, record.timestamp_type, record.expanded_bytes
    made.original_topic, made.original_partition = record.original_topic, record.original_partition
    return made
