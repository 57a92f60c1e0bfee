"""How the stores of a topology will be made, once for each task."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

from ottla.streams.config import StreamsConfig
from ottla.streams.serdes import Serde
from ottla.streams.stores.cache import CacheBudget
from ottla.streams.stores.engine import Engines
from ottla.streams.stores.expiry import ExpiryIndex
from ottla.streams.stores.lru import LruStore
from ottla.streams.stores.typed import (
    ChangeLog,
    KeyValueStore,
    StateStore,
    StoreContext,
    TimestampedKeyValueStore,
    VersionedKeyValueStore,
)
from ottla.streams.stores.windowed import SessionStore, WindowStore

_DAY_MS: Final = 24 * 60 * 60 * 1000
_MAX: Final = (1 << 63) - 1
_SEGMENT_MS: Final = 60_000

Kind: TypeAlias = Literal["key-value", "windowed", "versioned"]


@dataclass(frozen=True, slots=True)
class StoreSetup:
    """What a task gives to a store that it makes."""

    config: StreamsConfig
    context: StoreContext
    log: ChangeLog | None
    """None: the store has no changelog."""
    budget: CacheBudget | None
    """None: the store has no cache."""
    engines: Engines

    def key_serde(self, serde: Serde[Any] | None) -> Serde[Any]:
        return serde or self.config.default_key_serde

    def value_serde(self, serde: Serde[Any] | None) -> Serde[Any]:
        return serde or self.config.default_value_serde

    def expiry(self, store: str, ttl_ms: int | None) -> ExpiryIndex | None:
        return None if ttl_ms is None else ExpiryIndex(self.engines.key_values(f"{store}/expiry"), ttl_ms)


@dataclass(slots=True, kw_only=True)
class StoreBuilder:
    """A store that is still to be made. The functions of this module make builders."""

    name: str
    build: Callable[[StoreSetup], StateStore]
    kind: Kind = "key-value"
    """Decides on the settings of the changelog topic."""
    retention_ms: int = 0
    """Of windows and sessions, and of the history of a versioned store."""
    ttl_ms: int | None = None
    in_memory: bool = False
    """Keep this store in memory, whatever `dsl.store.suppliers.class` says."""
    caching: bool = False
    logging: bool = True
    log_config: dict[str, str] = field(default_factory=dict)
    origin: object = None
    """Builders with the same origin describe the same store, which several nodes then share."""

    def __post_init__(self) -> None:
        if self.ttl_ms is not None and self.ttl_ms < 1:
            raise ValueError(f"store {self.name}: ttl_ms must be at least 1, got {self.ttl_ms}")

    def changelog_config(self, additional_ms: int = _DAY_MS) -> dict[str, str]:
        """The settings of the changelog topic, which keeps windows longer than the store does."""
        config = {"cleanup.policy": "compact,delete" if self.kind == "windowed" else "compact"} | self.log_config
        if self.kind == "windowed":
            config.setdefault("retention.ms", str(min(self.retention_ms + additional_ms, _MAX)))
        elif self.kind == "versioned":
            config.setdefault("min.compaction.lag.ms", str(min(self.retention_ms + _DAY_MS, _MAX)))
        return config


def key_value_store(
    name: str,
    key_serde: Serde[Any] | None = None,
    value_serde: Serde[Any] | None = None,
    *,
    ttl_ms: int | None = None,
    caching: bool = False,
    logging: bool = True,
    in_memory: bool = False,
) -> StoreBuilder:
    """A `KeyValueStore`. Serdes that are not given are the application's defaults, here and below.

    With `ttl_ms`, the store deletes a key when stream time is that far ahead of the key's last write.
    """

    def build(setup: StoreSetup) -> StateStore:
        return KeyValueStore(
            name,
            setup.engines.key_values(name),
            setup.key_serde(key_serde),
            setup.value_serde(value_serde),
            context=setup.context,
            log=setup.log,
            budget=setup.budget,
            expiry=setup.expiry(name, ttl_ms),
        )

    return StoreBuilder(name=name, build=build, ttl_ms=ttl_ms, caching=caching, logging=logging, in_memory=in_memory)


def lru_store(
    name: str,
    max_entries: int,
    key_serde: Serde[Any] | None = None,
    value_serde: Serde[Any] | None = None,
    *,
    logging: bool = True,
) -> StoreBuilder:
    """A `KeyValueStore` in memory that keeps the `max_entries` most recently used keys. Kafka's `Stores.lruMap`."""
    if max_entries < 1:
        raise ValueError(f"store {name}: max_entries must be at least 1, got {max_entries}")

    def build(setup: StoreSetup) -> StateStore:
        return LruStore(
            name,
            setup.engines.key_values(name),
            setup.key_serde(key_serde),
            setup.value_serde(value_serde),
            max_entries=max_entries,
            context=setup.context,
            log=setup.log,
        )

    return StoreBuilder(name=name, build=build, logging=logging, in_memory=True)


def timestamped_key_value_store(
    name: str,
    key_serde: Serde[Any] | None = None,
    value_serde: Serde[Any] | None = None,
    *,
    headers: bool | None = False,
    ttl_ms: int | None = None,
    caching: bool = False,
    logging: bool = True,
    in_memory: bool = False,
) -> StoreBuilder:
    """A `TimestampedKeyValueStore`. `headers` has it keep those of its values too; None: as `dsl.store.format` says."""

    def build(setup: StoreSetup) -> StateStore:
        return TimestampedKeyValueStore(
            name,
            setup.engines.key_values(name),
            setup.key_serde(key_serde),
            setup.value_serde(value_serde),
            keeps_headers=setup.config.keeps_headers if headers is None else headers,
            context=setup.context,
            log=setup.log,
            budget=setup.budget,
            expiry=setup.expiry(name, ttl_ms),
        )

    return StoreBuilder(name=name, build=build, ttl_ms=ttl_ms, caching=caching, logging=logging, in_memory=in_memory)


def versioned_key_value_store(
    name: str,
    history_retention_ms: int,
    key_serde: Serde[Any] | None = None,
    value_serde: Serde[Any] | None = None,
    *,
    logging: bool = True,
    in_memory: bool = False,
) -> StoreBuilder:
    """A `VersionedKeyValueStore`, which also takes records that are up to `history_retention_ms` late."""
    if history_retention_ms < 0:
        raise ValueError(f"store {name}: history_retention_ms must not be negative, got {history_retention_ms}")

    def build(setup: StoreSetup) -> StateStore:
        return VersionedKeyValueStore(
            name,
            setup.engines.versions(name, history_retention_ms, loses_deletes=setup.config.kafka_exact),
            setup.key_serde(key_serde),
            setup.value_serde(value_serde),
            hides_valid_to=setup.config.kafka_exact,
            context=setup.context,
            log=setup.log,
        )

    return StoreBuilder(
        name=name,
        build=build,
        kind="versioned",
        retention_ms=history_retention_ms,
        logging=logging,
        in_memory=in_memory,
    )


def window_store(
    name: str,
    retention_ms: int,
    size_ms: int,
    key_serde: Serde[Any] | None = None,
    value_serde: Serde[Any] | None = None,
    *,
    duplicates: bool = False,
    by_time: bool = False,
    headers: bool | None = False,
    caching: bool = False,
    logging: bool = True,
    in_memory: bool = False,
) -> StoreBuilder:
    """A `WindowStore`. `duplicates` has it keep all values of a key and time instead of the last.

    `by_time` is for windows that are read in the order of time: on disk, Kafka keeps those for a millisecond longer.
    What has duplicates is kept a millisecond longer than in Kafka, as joins read it up to the end of their windows.
    """
    if retention_ms < size_ms:
        raise ValueError(f"store {name}: retention_ms ({retention_ms}) must not be below the windows' size ({size_ms})")

    def build(setup: StoreSetup) -> StateStore:
        longer_ms = (by_time and not setup.config.in_memory) + (duplicates and not setup.config.kafka_exact)
        return WindowStore(
            name,
            setup.engines.windows(
                name,
                retention_ms + longer_ms,
                duplicates=duplicates,
                counts_deletes=setup.config.in_memory or not duplicates,
            ),
            setup.key_serde(key_serde),
            setup.value_serde(value_serde),
            size_ms=size_ms,
            keeps_headers=setup.config.keeps_headers if headers is None else headers,
            duplicates=duplicates,
            context=setup.context,
            log=setup.log,
            budget=None if duplicates else setup.budget,
        )

    return StoreBuilder(
        name=name,
        build=build,
        kind="windowed",
        retention_ms=retention_ms,
        caching=caching,
        logging=logging,
        in_memory=in_memory,
    )


def session_store(
    name: str,
    retention_ms: int,
    key_serde: Serde[Any] | None = None,
    value_serde: Serde[Any] | None = None,
    *,
    slack_ms: int = 0,
    by_time: bool = False,
    caching: bool = False,
    logging: bool = True,
    in_memory: bool = False,
) -> StoreBuilder:
    """A `SessionStore`.

    Args:
        slack_ms: How much longer it keeps sessions unless `kafka_exact` is set.
        by_time: For sessions that are read in the order of time: on disk, Kafka does not hide those that have expired.
    """

    def build(setup: StoreSetup) -> StateStore:
        exact, in_memory = setup.config.kafka_exact, setup.config.in_memory
        segment_ms = max(retention_ms // 2, _SEGMENT_MS) if exact and by_time and not in_memory else 0
        kept_ms = retention_ms + (0 if exact else slack_ms)
        return SessionStore(
            name,
            setup.engines.sessions(name, kept_ms, ended_by_key=in_memory, segment_ms=segment_ms),
            setup.key_serde(key_serde),
            setup.value_serde(value_serde),
            context=setup.context,
            log=setup.log,
            budget=setup.budget,
            retention_ms=kept_ms,
        )

    return StoreBuilder(
        name=name,
        build=build,
        kind="windowed",
        retention_ms=retention_ms,
        caching=caching,
        logging=logging,
        in_memory=in_memory,
    )
