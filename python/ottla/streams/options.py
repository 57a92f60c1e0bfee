"""Options of DSL operators: store settings, join settings and suppression."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any, Final, Generic, TypeVar

from ottla.streams.names import checked_name
from ottla.streams.serdes import Serde

K = TypeVar("K")
V = TypeVar("V")
V2 = TypeVar("V2")


@dataclass(frozen=True, kw_only=True)
class Materialized(Generic[K, V]):
    """Describes the store of a table. Kafka's `Materialized`.

    Raises:
        TopologyError: `name` is not legal in a topic name.
        ValueError: A retention is negative, or `ttl_ms` is set for an unnamed or versioned store.
    """

    name: str | None = None
    """Makes the store queryable, and keeps the name of its changelog topic stable when the topology changes."""
    key_serde: Serde[K] | None = None
    """Defaults to the upstream serde if it is known, then to `default.key.serde`."""
    value_serde: Serde[V] | None = None
    """Defaults to the upstream serde if it is known, then to `default.value.serde`."""
    retention_ms: int | None = None
    """How long a window or session store keeps its entries. By default, until they close."""
    history_retention_ms: int | None = None
    """Makes the store versioned, with a history of this many milliseconds (KIP-889)."""
    ttl_ms: int | None = None
    """Time to live. A row is deleted when stream time is this far past its timestamp. Requires `name`."""
    in_memory: bool = False
    """Keep the store in memory instead of on disk."""
    caching: bool = True
    """Use the record cache, which forwards only the last update of each key per commit."""
    logging: bool = True
    """Write a changelog topic, from which the store can be restored."""
    log_config: dict[str, str] = field(default_factory=dict)
    """Topic settings for the changelog."""

    def __post_init__(self) -> None:
        if self.name is not None:
            checked_name(self.name)
        if self.ttl_ms is not None and (self.name is None or self.versioned):
            raise ValueError("ttl_ms needs a store with a name and without history_retention_ms")
        for what, duration_ms in (
            ("retention_ms", self.retention_ms),
            ("history_retention_ms", self.history_retention_ms),
        ):
            if duration_ms is not None and duration_ms < 0:
                raise ValueError(f"{what} must not be negative, got {duration_ms}")

    @property
    def versioned(self) -> bool:
        """Whether this describes a versioned store."""
        return self.history_retention_ms is not None

    def with_defaults(self, key_serde: Serde[Any] | None, value_serde: Serde[Any] | None) -> Materialized[K, V]:
        """Return a copy in which missing serdes are replaced by the given ones."""
        return replace(self, key_serde=self.key_serde or key_serde, value_serde=self.value_serde or value_serde)


@dataclass(frozen=True, kw_only=True)
class StreamJoined(Generic[K, V, V2]):
    """Describes the nodes and the window stores of a stream-stream join. Kafka's `StreamJoined` (KIP-479)."""

    name: str | None = None
    """The prefix of the names of the join's nodes and repartition topics."""
    store_name: str | None = None
    """The prefix of the names of its stores and changelog topics."""
    key_serde: Serde[K] | None = None
    value_serde: Serde[V] | None = None
    """For the values of the left stream."""
    other_value_serde: Serde[V2] | None = None
    """For the values of the right stream."""
    logging: bool = True
    """Write changelog topics, from which the stores can be restored."""
    log_config: dict[str, str] = field(default_factory=dict)
    """Topic settings for the changelogs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BufferConfig:
    """The limits of the in-memory buffer of `KTable.suppress`, per task. Kafka's `Suppressed.BufferConfig`."""

    max_records: int | None = None
    """The maximum number of buffered keys. By default there is no limit."""
    max_bytes: int | None = None
    """The maximum serialized size of the buffered records. By default there is no limit."""
    emit_early: bool = False
    """When the buffer is full, emit the oldest records. If false, fail with a `StreamsError`."""
    logging: bool = True
    """Write a changelog topic, from which the buffer can be restored."""
    log_config: dict[str, str] = field(default_factory=dict)
    """Topic settings for the changelog."""


UNBOUNDED: Final = BufferConfig()


@dataclass(frozen=True, slots=True, kw_only=True)
class Suppressed:
    """Specifies when `KTable.suppress` emits updates. Kafka's `Suppressed` (KIP-328).

    Create one with `until_window_closes` or `until_time_limit`.
    """

    wait_ms: int | None
    """How long an update is buffered, in stream time. `None` buffers it until its window closes."""
    buffer: BufferConfig = UNBOUNDED
    name: str | None = None

    @classmethod
    def until_window_closes(cls, buffer: BufferConfig = UNBOUNDED, *, name: str | None = None) -> Suppressed:
        """Emit only the final result of each window. Kafka's `Suppressed.untilWindowCloses`.

        Args:
            buffer: The limits of the buffer. Unbounded by default.
            name: Names the node and the buffer's store. Generated by default.

        Returns:
            The argument for `KTable.suppress`.

        Raises:
            ValueError: `buffer.emit_early` is set, which would emit results that are not final.
        """
        if buffer.emit_early:
            raise ValueError("until_window_closes emits final results only: its buffer must not emit early")
        return cls(wait_ms=None, buffer=buffer, name=name)

    @classmethod
    def until_time_limit(cls, wait_ms: int, buffer: BufferConfig = UNBOUNDED, *, name: str | None = None) -> Suppressed:
        """Emit at most one update per key and interval. Kafka's `Suppressed.untilTimeLimit`.

        Args:
            wait_ms: How long after a key's first buffered update its latest one is emitted, in milliseconds of stream
                time.
            buffer: The limits of the buffer. Unbounded by default.
            name: Names the node and the buffer's store. Generated by default.

        Returns:
            The argument for `KTable.suppress`.
        """
        return cls(wait_ms=wait_ms, buffer=buffer, name=name)
