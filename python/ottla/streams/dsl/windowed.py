"""Groups by windows of time.

Source of names and retention: Kafka's TimeWindowedKStreamImpl, SlidingWindowedKStreamImpl,
SessionWindowedKStreamImpl.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeAlias, TypeVar

from ottla.streams import serdes
from ottla.streams.dsl.common import Store, choose_store
from ottla.streams.dsl.plan import Plan, Step
from ottla.streams.operators.counted import CountAggregate, counting_store
from ottla.streams.operators.node import TableNode
from ottla.streams.operators.sessions import SessionAggregate
from ottla.streams.operators.windowed import SlidingAggregate, WindowAggregate
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder, session_store, window_store
from ottla.streams.windows import (
    MAX_TIME,
    CountWindows,
    SessionWindows,
    SlidingWindows,
    TimeWindows,
    UnlimitedWindows,
    Windowed,
)

if TYPE_CHECKING:
    from ottla.streams.dsl.grouped import KGroupedStream
    from ottla.streams.dsl.table import KTable

K = TypeVar("K")
V = TypeVar("V")
R = TypeVar("R")

AnyTimeWindows: TypeAlias = TimeWindows | UnlimitedWindows | SlidingWindows | CountWindows
EmitStrategy: TypeAlias = Literal["on-window-update", "on-window-close"]


def _nothing() -> None:
    """Where a reduce begins."""


def reducing(reducer: Callable[[Any, Any], Any]) -> Callable[[Any, Any, Any], Any]:
    return lambda _, value, so_far: value if so_far is None else reducer(so_far, value)


def _count(key: Any, value: Any, count: int) -> int:
    return count + 1


class TimeWindowedKStream(Generic[K, V]):
    """A grouped stream by hopping, tumbling, unlimited or sliding windows, or by windows of so many records."""

    __slots__ = ("_group", "_on_close", "_windows")

    def __init__(self, group: KGroupedStream[K, V], windows: AnyTimeWindows) -> None:
        self._group = group
        self._windows = windows
        self._on_close = False

    def emit_strategy(self, strategy: EmitStrategy) -> TimeWindowedKStream[K, V]:
        """Have results come with each record, or once, when the window has closed."""
        self._on_close = strategy == "on-window-close"
        if self._on_close and isinstance(self._windows, UnlimitedWindows):
            raise ValueError("unlimited windows never close")
        return self

    def count(
        self, materialized: Materialized[K, int] | None = None, *, name: str | None = None
    ) -> KTable[Windowed[K], int]:
        """How many records each key has in each window."""
        at = self._group._at
        if materialized is not None and materialized.name is None and not isinstance(self._windows, SlidingWindows):
            at.plan.new_store_name("KSTREAM-AGGREGATE-")
        store = choose_store(at.plan, materialized, "KSTREAM-AGGREGATE-", at.key_serde, serdes.LONG)
        return self._aggregate(int, _count, "KSTREAM-AGGREGATE-", store, name)

    def reduce(
        self, reducer: Callable[[V, V], V], materialized: Materialized[K, V] | None = None, *, name: str | None = None
    ) -> KTable[Windowed[K], V]:
        """What `reducer(so far, value)` makes of the values in each window."""
        at = self._group._at
        store = choose_store(at.plan, materialized, "KSTREAM-REDUCE-", at.key_serde, at.value_serde)
        return self._aggregate(_nothing, reducing(reducer), "KSTREAM-REDUCE-", store, name)

    def aggregate(
        self,
        initializer: Callable[[], R],
        aggregator: Callable[[K, V, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[Windowed[K], R]:
        """What `aggregator(key, value, so far)` makes of the values in each window."""
        store = choose_store(self._group._at.plan, materialized, "KSTREAM-AGGREGATE-", self._group._at.key_serde)
        return self._aggregate(initializer, aggregator, "KSTREAM-AGGREGATE-", store, name)

    def _aggregate(
        self,
        initializer: Callable[[], Any],
        aggregator: Callable[..., Any],
        prefix: str,
        store: Store,
        name: str | None,
    ) -> KTable[Any, Any]:
        group, windows = self._group, self._windows
        plan = group._at.plan
        operator = time_aggregate(windows, store, initializer, aggregator, on_close=self._on_close)
        builder = time_store(windows, store, on_close=self._on_close, exact=plan.config.kafka_exact)
        step = Step(plan.new_name(prefix, name), operator, stores=(builder,))
        step.grace_ms = None if isinstance(windows, CountWindows) else windows.grace_ms
        step.versioned = False
        keys = windowed_key_serde(plan, store)
        windowed = None if keys is None else serdes.time_windowed(keys, window_size_ms(windows))
        return group.add_aggregate(step, operator, store, windowed)


def windowed_key_serde(plan: Plan, store: Store) -> Serde[Any] | None:
    """The serde of the keys within windowed keys. Kafka does not look for the application's default there."""
    return store.options.key_serde or (None if plan.config.kafka_exact else plan.config.default_key_serde)


def window_size_ms(windows: AnyTimeWindows) -> int:
    """How much later than its start a window ends, in records for those that count them."""
    if isinstance(windows, CountWindows):
        return windows.size
    return windows.time_difference_ms if isinstance(windows, SlidingWindows) else windows.size_ms


def time_aggregate(
    windows: AnyTimeWindows,
    store: Store,
    initializer: Callable[[], Any],
    aggregator: Callable[..., Any],
    *,
    on_close: bool,
) -> TableNode:
    if isinstance(windows, CountWindows):
        return CountAggregate(windows, store.name, initializer, aggregator, on_close=on_close)
    if isinstance(windows, SlidingWindows):
        return SlidingAggregate(windows, store.name, initializer, aggregator, on_close=on_close)
    return WindowAggregate(windows, store.name, initializer, aggregator, on_close=on_close)


def time_store(windows: AnyTimeWindows, store: Store, *, on_close: bool = False, exact: bool = False) -> StoreBuilder:
    """The store of an aggregate. Raises ValueError if it is to forget windows that still take records."""
    options = store.window_options()
    if isinstance(windows, CountWindows):
        return counting_store(store.name, options.key_serde, options.value_serde, logging=options.logging)
    is_sliding = isinstance(windows, SlidingWindows)
    needed = min(window_size_ms(windows) * (2 if is_sliding else 1) + windows.grace_ms, MAX_TIME)
    retention = needed if options.retention_ms is None else options.retention_ms
    if retention < needed:
        raise ValueError(f"store {store.name}: retention_ms must be at least {needed} for its windows, got {retention}")
    # Windows that are emitted when they close gain nothing from a cache. Kafka has one for those that do not slide.
    builder = window_store(
        store.name,
        retention,
        window_size_ms(windows),
        options.key_serde,
        options.value_serde,
        by_time=on_close,
        headers=None,
        caching=options.caching and (not on_close or (exact and not is_sliding)),
        logging=options.logging,
    )
    builder.log_config, builder.in_memory = options.log_config, options.in_memory
    return builder


class SessionWindowedKStream(Generic[K, V]):
    """A grouped stream by sessions."""

    __slots__ = ("_group", "_on_close", "_windows")

    def __init__(self, group: KGroupedStream[K, V], windows: SessionWindows) -> None:
        self._group = group
        self._windows = windows
        self._on_close = False

    def emit_strategy(self, strategy: EmitStrategy) -> SessionWindowedKStream[K, V]:
        """Have results come with each record, or once, when the session has closed."""
        self._on_close = strategy == "on-window-close"
        return self

    def count(
        self, materialized: Materialized[K, int] | None = None, *, name: str | None = None
    ) -> KTable[Windowed[K], int]:
        """How many records each session has."""
        at = self._group._at
        if materialized is not None and materialized.name is None:
            at.plan.new_store_name("KSTREAM-AGGREGATE-")
        store = choose_store(at.plan, materialized, "KSTREAM-AGGREGATE-", at.key_serde, serdes.LONG)
        return self._aggregate(int, _count, lambda _, one, two: one + two, "KSTREAM-AGGREGATE-", store, name)

    def reduce(
        self, reducer: Callable[[V, V], V], materialized: Materialized[K, V] | None = None, *, name: str | None = None
    ) -> KTable[Windowed[K], V]:
        """What `reducer(so far, value)` makes of the values in each session."""
        at = self._group._at
        store = choose_store(at.plan, materialized, "KSTREAM-REDUCE-", at.key_serde, at.value_serde)
        aggregator = reducing(reducer)
        return self._aggregate(
            _nothing, aggregator, lambda key, one, two: aggregator(key, two, one), "KSTREAM-REDUCE-", store, name
        )

    def aggregate(
        self,
        initializer: Callable[[], R],
        aggregator: Callable[[K, V, R], R],
        merger: Callable[[K, R, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[Windowed[K], R]:
        """What `aggregator(key, value, so far)` makes of the values. `merger(key, one, other)` joins two sessions."""
        store = choose_store(self._group._at.plan, materialized, "KSTREAM-AGGREGATE-", self._group._at.key_serde)
        return self._aggregate(initializer, aggregator, merger, "KSTREAM-AGGREGATE-", store, name)

    def _aggregate(
        self,
        initializer: Callable[[], Any],
        aggregator: Callable[..., Any],
        merger: Callable[..., Any],
        prefix: str,
        store: Store,
        name: str | None,
    ) -> KTable[Any, Any]:
        group, windows = self._group, self._windows
        plan = group._at.plan
        operator = SessionAggregate(windows, store.name, initializer, aggregator, merger, on_close=self._on_close)
        step = Step(
            plan.new_name(prefix, name), operator, stores=(session_builder(windows, store, on_close=self._on_close),)
        )
        step.grace_ms = windows.grace_ms + windows.inactivity_gap_ms
        step.versioned = False
        keys = windowed_key_serde(plan, store)
        return group.add_aggregate(step, operator, store, None if keys is None else serdes.session_windowed(keys))


def session_builder(windows: SessionWindows, store: Store, *, on_close: bool = False) -> StoreBuilder:
    """The store of an aggregate. Raises ValueError if it is to forget sessions that still take records."""
    options = store.window_options()
    needed = windows.inactivity_gap_ms + windows.grace_ms
    retention = needed if options.retention_ms is None else options.retention_ms
    if retention < needed:
        raise ValueError(
            f"store {store.name}: retention_ms must be at least {needed} for its sessions, got {retention}"
        )
    builder = session_store(
        store.name,
        retention,
        options.key_serde,
        options.value_serde,
        slack_ms=windows.inactivity_gap_ms + 1,
        by_time=on_close,
        caching=options.caching and not on_close,
        logging=options.logging,
    )
    builder.log_config, builder.in_memory = options.log_config, options.in_memory
    return builder
