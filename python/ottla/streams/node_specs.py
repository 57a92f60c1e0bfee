"""Descriptions of the three kinds of node in a `Topology`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias

from ottla.streams.operators.node import Node
from ottla.streams.records import RecordMetadata
from ottla.streams.serdes import Serde
from ottla.streams.timestamps import TimestampExtractor

TopicExtractor: TypeAlias = Callable[[Any, Any, RecordMetadata], str]
"""Takes key, value, and where the record came from."""
Partitioner: TypeAlias = Callable[[str, Any, Any, int], "Iterable[int] | None"]
"""Takes topic, key, value and the number of partitions.

Returns the partitions to write to; None: as the key's hash says.
"""
OffsetReset: TypeAlias = Literal["earliest", "latest", "none"]


@dataclass(slots=True, kw_only=True)
class SourceSpec:
    """Reads topics."""

    name: str
    topics: tuple[str, ...] = ()
    pattern: re.Pattern[str] | None = None
    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None
    timestamp_extractor: TimestampExtractor | None = None
    offset_reset: OffsetReset | None = None
    parents: tuple[str, ...] = ()


@dataclass(slots=True, kw_only=True)
class ProcessorSpec:
    """Runs a node, of which each task has a copy."""

    name: str
    prototype: Node
    parents: tuple[str, ...]
    stores: list[str] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class SinkSpec:
    """Writes to a topic, or to the one that a function says."""

    name: str
    topic: str | TopicExtractor
    parents: tuple[str, ...]
    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None
    partitioner: Partitioner | None = None


NodeSpec: TypeAlias = SourceSpec | ProcessorSpec | SinkSpec
