"""Where a topology begins. Source of names: Kafka's StreamsBuilder and InternalStreamsBuilder."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from ottla.streams.config import StreamsConfig
from ottla.streams.dsl.api import KStream, KTable
from ottla.streams.dsl.flow import Flow, Table, choose_store
from ottla.streams.dsl.plan import Custom, Plan, StreamSource, TableSourceStep
from ottla.streams.dsl.table import GlobalKTable
from ottla.streams.errors import TopologyError
from ottla.streams.node_specs import OffsetReset
from ottla.streams.operators.node import StoreView
from ottla.streams.operators.table import TableSource
from ottla.streams.options import Materialized
from ottla.streams.processor import Processor
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder
from ottla.streams.timestamps import TimestampExtractor
from ottla.streams.topology import Topology

K = TypeVar("K")
V = TypeVar("V")


class StreamsBuilder:
    """Makes streams and tables of topics, and a topology of what was done with them.

    Args:
        config: What concerns the topology: `topology.optimization`, `ensure.explicit.internal.resource.naming`, and
            the default serdes.
    """

    def __init__(self, config: StreamsConfig | Mapping[str, Any] | None = None) -> None:
        self._plan = Plan(config if isinstance(config, StreamsConfig) else StreamsConfig.parse(config or {}))

    def stream(
        self,
        *topics: str,
        pattern: str | None = None,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        timestamp_extractor: TimestampExtractor | None = None,
        offset_reset: OffsetReset | None = None,
        name: str | None = None,
    ) -> KStream[K, V]:
        """The records of these topics, or of all whose names match `pattern`."""
        options = _source_options(key_serde, value_serde, timestamp_extractor, offset_reset)
        step = StreamSource(self._plan.new_name("KSTREAM-SOURCE-", name), topics, pattern, options)
        self._plan.add(step, self._plan.root)
        return KStream(Flow(self._plan, step.name, step, frozenset([step.name]), key_serde, value_serde))

    def table(
        self,
        topic: str,
        materialized: Materialized[K, V] | None = None,
        *,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        timestamp_extractor: TimestampExtractor | None = None,
        offset_reset: OffsetReset | None = None,
        name: str | None = None,
    ) -> KTable[K, V]:
        """The last value of each key of a topic. Records without a key are left out."""
        plan = self._plan
        store = choose_store(plan, materialized, f"{topic}-", key_serde, value_serde)
        keys, values = store.options.key_serde, store.options.value_serde
        source = plan.new_name("KSTREAM-SOURCE-", name, "-source")
        table = plan.new_name("KTABLE-SOURCE-", name)
        operator = TableSource(store.name, queryable=store.is_named)
        options = _source_options(keys, values, timestamp_extractor, offset_reset)
        step = TableSourceStep(table, source, topic, operator, store.key_values(), options)
        step.versioned = store.options.versioned
        plan.add(step, plan.root)
        return KTable(Table(Flow(plan, table, step, frozenset([source]), keys, values), operator, store.queryable_name))

    def global_table(
        self,
        topic: str,
        materialized: Materialized[K, V] | None = None,
        *,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        timestamp_extractor: TimestampExtractor | None = None,
        name: str | None = None,
    ) -> GlobalKTable[K, V]:
        """The last value of each key of a topic, all of it on every instance."""
        plan = self._plan
        store = choose_store(plan, materialized, f"{topic}-", key_serde, value_serde)
        if store.options.versioned:
            raise TopologyError(f"the global table of {topic} cannot be versioned")
        if plan.config.kafka_exact and materialized is not None and not store.is_named:
            raise ValueError(f"Kafka needs a name for the store of the global table of {topic}")
        source = plan.new_name("KSTREAM-SOURCE-", name, "-source")
        table = plan.new_name("KTABLE-SOURCE-", name)
        operator = TableSource(store.name, queryable=True)
        options = _source_options(store.options.key_serde, store.options.value_serde, timestamp_extractor, None)

        def write(topology: Topology, _: list[str]) -> None:
            topology.add_global_node(store.key_values(), source, topic, table, operator, **options)

        plan.add(Custom(table, write), plan.root)
        return GlobalKTable(StoreView(store.name), store.queryable_name)

    def add_state_store(self, store: StoreBuilder) -> StreamsBuilder:
        """Add a store for processors, which name it in `process(..., "store")`."""

        def write(topology: Topology, _: list[str]) -> None:
            topology.add_state_store(store)

        self._plan.add(Custom(store.name, write), self._plan.root)
        return self

    def add_global_store(
        self,
        store: StoreBuilder,
        topic: str,
        supplier: Callable[[], Processor[Any, Any, Any, Any]],
        *,
        key_serde: Serde[Any] | None = None,
        value_serde: Serde[Any] | None = None,
        name: str | None = None,
    ) -> StreamsBuilder:
        """Add a store that every instance has whole, kept up by a processor that reads `topic`."""
        source = self._plan.new_name("KSTREAM-SOURCE-", name, "-source")
        processor = self._plan.new_name("KTABLE-SOURCE-", name)

        def write(topology: Topology, _: list[str]) -> None:
            topology.add_global_store(
                store, source, topic, processor, supplier, key_serde=key_serde, value_serde=value_serde
            )

        self._plan.add(Custom(processor, write), self._plan.root)
        return self

    def build(self) -> Topology:
        """The topology: the same one at each call, with what was added since. Raises TopologyError."""
        return self._plan.build()


def _source_options(
    key_serde: Serde[Any] | None,
    value_serde: Serde[Any] | None,
    timestamp_extractor: TimestampExtractor | None,
    offset_reset: OffsetReset | None,
) -> dict[str, Any]:
    return {
        "key_serde": key_serde,
        "value_serde": value_serde,
        "timestamp_extractor": timestamp_extractor,
        "offset_reset": offset_reset,
    }
