"""Descriptions of the three kinds of node in a `Topology`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias

from ottla.client.lowlevel import partition_for
from ottla.streams.key_partitions import WritersPlacement
from ottla.streams.operators.node import Node
from ottla.streams.records import RecordMetadata
from ottla.streams.serdes import Serde
from ottla.streams.timestamps import TimestampExtractor

TopicExtractor: TypeAlias = Callable[[Any, Any, RecordMetadata], str]
"""Called as `(key, value, metadata)`. Returns the topic to write to. Kafka's `TopicNameExtractor`."""
Partitioner: TypeAlias = Callable[[str, Any, Any, int], "Iterable[int] | None"]
"""Called as `(topic, key, value, partition_count)`. Kafka's `StreamPartitioner` (KIP-837).

Returns the partitions to write to, or `None` to use the hash of the key.
"""
OffsetReset: TypeAlias = Literal["earliest", "latest", "none"]


@dataclass(frozen=True, slots=True)
class WindowedPartitioner:
    """Partitions windowed keys by the inner key alone. Kafka's `WindowedStreamPartitioner`."""

    inner: Serde[Any]

    def __call__(self, topic: str, key: Any, value: Any, partitions: int) -> list[int] | None:
        """Return the partition of the inner key."""
        return None if key is None else [partition_for(self.inner.serialize(key.key), partitions)]


@dataclass(slots=True, kw_only=True)
class SourceSpec:
    """A node that reads topics."""

    name: str
    topics: tuple[str, ...] = ()
    pattern: re.Pattern[str] | None = None
    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None
    timestamp_extractor: TimestampExtractor | None = None
    offset_reset: OffsetReset | None = None
    parents: tuple[str, ...] = ()
    has_whole_keys: bool = False
    """Whether the serde must keep every field of a key, since stores tell rows apart by it."""
    copies_keys: bool = False
    """Whether the keys have a schema id, although they are read as bytes."""
    placement: WritersPlacement | None = None
    """Checks that keys with a schema id are in the expected partitions."""


@dataclass(slots=True, kw_only=True)
class ProcessorSpec:
    """A node that processes records. Each task runs a copy of `prototype`."""

    name: str
    prototype: Node
    parents: tuple[str, ...]
    stores: list[str] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class SinkSpec:
    """A node that writes to a fixed topic, or to one that a function chooses for each record."""

    name: str
    topic: str | TopicExtractor
    parents: tuple[str, ...]
    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None
    partitioner: Partitioner | None = None


NodeSpec: TypeAlias = SourceSpec | ProcessorSpec | SinkSpec
