"""What operators may be told besides their functions: names, serdes, stores, and when results come out."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any, Final, Generic, TypeVar

from ottla.streams.names import checked_name
from ottla.streams.serdes import Serde

K = TypeVar("K")
V = TypeVar("V")
V2 = TypeVar("V2")


@dataclass(frozen=True, slots=True, kw_only=True)
class Materialized(Generic[K, V]):
    """The store of a table. A name makes it one that can be queried, and keeps its changelog topic over upgrades."""

    name: str | None = None
    key_serde: Serde[K] | None = None
    value_serde: Serde[V] | None = None
    retention_ms: int | None = None
    """How long a store of windows keeps them; by default until they take no more late records."""
    history_retention_ms: int | None = None
    """Makes the store a versioned one, which knows what was valid that long ago."""
    ttl_ms: int | None = None
    """Time to live: the table deletes a row when stream time is that far ahead of the row's timestamp. Needs a name."""
    in_memory: bool = False
    caching: bool = True
    logging: bool = True
    log_config: dict[str, str] = field(default_factory=dict)
    """Settings of the changelog topic."""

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
        return self.history_retention_ms is not None

    def with_defaults(self, key_serde: Serde[Any] | None, value_serde: Serde[Any] | None) -> Materialized[K, V]:
        return replace(self, key_serde=self.key_serde or key_serde, value_serde=self.value_serde or value_serde)


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamJoined(Generic[K, V, V2]):
    """The two stores that hold records of both streams while they may still find a partner."""

    name: str | None = None
    """Begins the names of the join's nodes, and of its repartition topics."""
    store_name: str | None = None
    """Begins the names of its stores and changelog topics."""
    key_serde: Serde[K] | None = None
    value_serde: Serde[V] | None = None
    other_value_serde: Serde[V2] | None = None
    logging: bool = True
    log_config: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class BufferConfig:
    """How much `suppress` holds back, and what it does when that is full."""

    max_records: int | None = None
    max_bytes: int | None = None
    emit_early: bool = False
    """Emit the oldest when full. Otherwise the application stops with an error."""
    logging: bool = True
    log_config: dict[str, str] = field(default_factory=dict)


UNBOUNDED: Final = BufferConfig()


@dataclass(frozen=True, slots=True, kw_only=True)
class Suppressed:
    """What `suppress` waits for. Made with `until_window_closes` or `until_time_limit`."""

    wait_ms: int | None
    """None: until the window closes."""
    buffer: BufferConfig = UNBOUNDED
    name: str | None = None

    @classmethod
    def until_window_closes(cls, buffer: BufferConfig = UNBOUNDED, *, name: str | None = None) -> Suppressed:
        """One result for each window: the last. Raises ValueError for a buffer that emits early."""
        if buffer.emit_early:
            raise ValueError("until_window_closes gives final results only: its buffer must not emit early")
        return cls(wait_ms=None, buffer=buffer, name=name)

    @classmethod
    def until_time_limit(cls, wait_ms: int, buffer: BufferConfig = UNBOUNDED, *, name: str | None = None) -> Suppressed:
        """The last of the updates of a key that come within `wait_ms` of stream time."""
        return cls(wait_ms=wait_ms, buffer=buffer, name=name)
