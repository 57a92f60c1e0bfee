"""The records that connectors read and write. `ottla.connect.api` exports them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field
from typing import Any, Literal, Self

from ottla._common.topic_partition import TopicPartition
from ottla.connect.copies import copy_sink, copy_source
from ottla.connect.schema import Schema

Json = Mapping[str, Any]
"""A JSON object. Source partitions and offsets are stored in this form."""


@dataclass(slots=True, frozen=True)
class Header:
    """A record header.

    Attributes:
        key: The header name. A record may have several headers with the same name.
        value: The value, which the header converter serializes.
        schema: The schema of the value, or `None` if it is schemaless.
    """

    key: str
    value: Any
    schema: Schema | None = None


@dataclass(slots=True, kw_only=True)
class ConnectRecord:
    """The base class of source and sink records, on which transforms operate.

    Treat a record as immutable, and use `derive` to create a modified copy.

    Attributes:
        topic: The topic name.
        value: The value. `ottla.connect.schema` lists the Python type for each schema type.
        key: The key.
        key_schema: The schema of the key, or `None` if it is schemaless.
        value_schema: The schema of the value, or `None` if it is schemaless.
        partition: The partition number. In a source record, `None` lets the producer choose.
        timestamp_ms: Milliseconds since the Unix epoch. In a source record, `None` means the current time.
        headers: The headers, in order.
    """

    topic: str
    value: Any
    key: Any = None
    key_schema: Schema | None = None
    value_schema: Schema | None = None
    partition: int | None = None
    timestamp_ms: int | None = None
    headers: tuple[Header, ...] = ()

    def derive(self, **changes: Any) -> Self:
        """Return a shallow copy of the record with the given fields replaced."""
        made: Self = _COPIES.get(type(self), copy)(self)
        for name, value in changes.items():
            setattr(made, name, value)
        return made


@dataclass(slots=True, kw_only=True)
class SourceRecord(ConnectRecord):
    """A record that a source task writes to Kafka.

    The source offset is committed after the broker has acknowledged the record, and `context.offset(source_partition)`
    returns it after a restart. Offsets are committed for a whole `poll` at a time, so its records may all carry the
    last offset.

    Attributes:
        source_partition: A JSON object that identifies the input, such as a file or a table.
        source_offset: A JSON object with the position at which to resume after this record. `None` is not stored.
    """

    source_partition: Json = field(default_factory=dict)
    source_offset: Json | None = None


@dataclass(slots=True, kw_only=True)
class SourceValues(Sequence[SourceRecord]):
    """A batch of records without keys for one topic, which `poll` may return instead of a list.

    A connector without transforms then creates no object per record, which is several times faster.

    Attributes:
        topic: The topic name.
        values: One value per record.
        value_schema: The schema of every value, or `None` if they are schemaless.
        timestamp_ms: The read time in milliseconds since the Unix epoch, for transforms. Without transforms, the
            producer uses the send time.
        source_partition: The source partition of every record.
        source_offset: A function that maps an index `i` to the source offset at which to resume after `values[i]`.
    """

    topic: str
    values: Sequence[Any]
    value_schema: Schema | None
    timestamp_ms: int
    source_partition: Json
    source_offset: Callable[[int], Json | None]

    def __len__(self) -> int:
        return len(self.values)

    def __getitem__(self, index: int | slice) -> Any:
        chosen = range(len(self.values))[index]
        if isinstance(chosen, range):
            return [self[number] for number in chosen]
        return SourceRecord(
            topic=self.topic,
            value=self.values[chosen],
            value_schema=self.value_schema,
            timestamp_ms=self.timestamp_ms,
            source_partition=self.source_partition,
            source_offset=self.source_offset(chosen),
        )


@dataclass(slots=True, kw_only=True)
class SinkRecord(ConnectRecord):
    """A record that a sink task receives from Kafka.

    Attributes:
        offset: The record's offset in its original partition.
        timestamp_type: Kafka's timestamp type.
        original_topic: The topic that the record was read from, before transforms (KIP-793).
        original_partition: The partition that the record was read from, before transforms.
        consumed: The raw consumer record, which the runtime writes to the dead letter queue on failure.
        expanded_bytes: About how much its schema adds to the record's size: names, symbols and defaults.
    """

    offset: int
    timestamp_type: Literal["CreateTime", "LogAppendTime", "NoTimestampType"] = "CreateTime"
    original_topic: str
    original_partition: int
    consumed: Any = field(default=None, repr=False, compare=False)
    expanded_bytes: int = field(default=0, repr=False, compare=False)

    @property
    def origin(self) -> TopicPartition:
        """The partition that the record was read from."""
        return TopicPartition(self.original_topic, self.original_partition)


_COPIES: Mapping[type, Callable[[Any], Any]] = {SourceRecord: copy_source, SinkRecord: copy_sink}
