"""What runs: nodes and how they are joined, stores, topics. Made by hand (the Processor API) or by
`StreamsBuilder.build()`.

Source: Kafka's Topology and InternalTopologyBuilder. Nothing here runs: a `Task` makes nodes and stores of its own
    from it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from ottla.streams.config import StreamsConfig
from ottla.streams.describe import describe
from ottla.streams.errors import TopologyError
from ottla.streams.node_specs import (
    NodeSpec,
    OffsetReset,
    Partitioner,
    ProcessorSpec,
    SinkSpec,
    SourceSpec,
    TopicExtractor,
)
from ottla.streams.operators.node import Node
from ottla.streams.processor import FixedKeyProcessor, Processor, UserNode
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder
from ottla.streams.timestamps import TimestampExtractor

ProcessorSupplier: TypeAlias = Callable[[], Processor[Any, Any, Any, Any]]

_REPARTITION: Final = {"cleanup.policy": "delete", "retention.ms": "-1", "segment.bytes": "52428800"}


@dataclass(frozen=True, slots=True)
class InternalTopic:
    """A topic that the application makes for itself."""

    name: str
    config: dict[str, str]
    partitions: int | None = None
    """None: as many as the topics that it belongs to."""


class Topology:
    """Nodes, stores and topics, under names that must be unique.

    All methods raise TopologyError for what does not fit.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, NodeSpec] = {}
        self.stores: dict[str, StoreBuilder] = {}
        self.global_stores: dict[str, StoreBuilder] = {}
        self.global_topics: dict[str, str] = {}
        """Topic -> store."""
        self.changelogs: dict[str, str] = {}
        """Store -> the source topic that is its changelog too."""
        self.copartitioned: list[set[str]] = []
        """Sources whose topics need the same number of partitions."""
        self._internal_topics: dict[str, int | None] = {}
        self._groups: dict[str, str] = {}

    # ---- building ----

    def add_source(
        self,
        name: str,
        *topics: str,
        pattern: str | re.Pattern[str] | None = None,
        key_serde: Serde[Any] | None = None,
        value_serde: Serde[Any] | None = None,
        timestamp_extractor: TimestampExtractor | None = None,
        offset_reset: OffsetReset | None = None,
    ) -> Topology:
        """Read topics, or all that match `pattern`."""
        if bool(topics) == (pattern is not None):
            raise TopologyError(f"source {name} needs topics or a pattern", node=name)
        compiled = re.compile(pattern) if isinstance(pattern, str) else pattern
        for topic in topics:
            self._check_topic(topic)
        if compiled is not None:
            for topic in self.source_topics():
                if compiled.fullmatch(topic):
                    raise TopologyError(f"pattern {compiled.pattern} matches topic {topic}, which another source reads")
        self._add(
            SourceSpec(
                name=name,
                topics=topics,
                pattern=compiled,
                key_serde=key_serde,
                value_serde=value_serde,
                timestamp_extractor=timestamp_extractor,
                offset_reset=offset_reset,
            )
        )
        return self

    def add_processor(self, name: str, supplier: ProcessorSupplier, *parents: str) -> Topology:
        """Run a processor, which `supplier` makes for each task.

        A `FixedKeyProcessor` class is kept from changing keys.
        """
        fixed_key = isinstance(supplier, type) and issubclass(supplier, FixedKeyProcessor)
        return self.add_node(name, UserNode(supplier, fixed_key=fixed_key), parents)

    def add_sink(
        self,
        name: str,
        topic: str | TopicExtractor,
        *parents: str,
        key_serde: Serde[Any] | None = None,
        value_serde: Serde[Any] | None = None,
        partitioner: Partitioner | None = None,
    ) -> Topology:
        """Write to a topic, or to the one that a function of key, value and metadata says."""
        self._add(
            SinkSpec(
                name=name,
                topic=topic,
                parents=self._known(name, parents),
                key_serde=key_serde,
                value_serde=value_serde,
                partitioner=partitioner,
            )
        )
        return self

    def add_state_store(self, store: StoreBuilder, *processors: str) -> Topology:
        """Add a store, and connect it to processors."""
        if self.stores.get(store.name, store) is not store:
            raise TopologyError(f"there is another store {store.name}")
        if store.name in self.global_stores:
            raise TopologyError(f"there is a global store {store.name}")
        self.stores[store.name] = store
        for processor in processors:
            self._connect(processor, store.name)
        return self

    def add_global_store(
        self,
        store: StoreBuilder,
        source_name: str,
        topic: str,
        processor_name: str,
        supplier: ProcessorSupplier,
        **source_options: Any,
    ) -> Topology:
        """Add a store that every instance has whole, kept up by a processor that reads `topic`."""
        return self.add_global_node(store, source_name, topic, processor_name, UserNode(supplier), **source_options)

    def add_read_only_state_store(
        self,
        store: StoreBuilder,
        source_name: str,
        topic: str,
        processor_name: str,
        supplier: ProcessorSupplier,
        **source_options: Any,
    ) -> Topology:
        """Add a store whose changelog is an input topic: a processor fills it, others read it."""
        store.logging = False
        self.add_source(source_name, topic, **source_options)
        self.add_processor(processor_name, supplier, source_name)
        self.add_state_store(store, processor_name)
        self.changelogs[store.name] = topic
        return self

    def connect_processor_and_state_stores(self, processor: str, *stores: str) -> Topology:
        if not stores:
            raise TopologyError(f"no stores given for {processor}", node=processor)
        for store in stores:
            self._connect(processor, store)
        return self

    def describe(self) -> str:
        """The topology as text, in Kafka's words."""
        return describe(self.nodes, [(names, self.is_global(names)) for names in self.subtopologies()])

    # ---- for the DSL ----

    def add_node(
        self, name: str, prototype: Node, parents: Iterable[str], stores: Iterable[StoreBuilder] = ()
    ) -> Topology:
        self._add(ProcessorSpec(name=name, prototype=prototype, parents=self._known(name, tuple(parents))))
        for store in stores:
            self.add_state_store(store, name)
        return self

    def add_global_node(
        self,
        store: StoreBuilder,
        source_name: str,
        topic: str,
        processor_name: str,
        prototype: Node,
        **source_options: Any,
    ) -> Topology:
        self._check_topic(topic)
        if source_name == processor_name:
            raise TopologyError(
                f"the source and the processor of a global store need different names, got {source_name}"
            )
        if store.name in self.stores or store.name in self.global_stores:
            raise TopologyError(f"there is another store {store.name}")
        store.logging = False
        self._add(SourceSpec(name=source_name, topics=(topic,), **source_options))
        self._add(ProcessorSpec(name=processor_name, prototype=prototype, parents=(source_name,), stores=[store.name]))
        self.global_topics[topic] = store.name
        self.global_stores[store.name] = store
        return self

    def add_internal_topic(self, topic: str, partitions: int | None = None) -> None:
        """A repartition topic. Its name gets the application's id in front."""
        self._internal_topics[topic] = partitions

    def _add(self, spec: NodeSpec) -> None:
        if spec.name in self.nodes:
            raise TopologyError(f"there is another node {spec.name}", node=spec.name)
        self.nodes[spec.name] = spec
        self._groups[spec.name] = spec.name
        for parent in spec.parents:
            self._unite(spec.name, parent)

    def _known(self, name: str, parents: tuple[str, ...]) -> tuple[str, ...]:
        if not parents:
            raise TopologyError(f"{name} needs a parent", node=name)
        for parent in parents:
            if parent not in self.nodes:
                raise TopologyError(f"{name} has an unknown parent {parent}", node=name)
            if isinstance(self.nodes[parent], SinkSpec):
                raise TopologyError(f"{name} has a sink as parent: {parent}", node=name)
        return parents

    def _check_topic(self, topic: str) -> None:
        if topic in self.source_topics():
            raise TopologyError(f"topic {topic} is read by another source")
        for spec in self.nodes.values():
            if isinstance(spec, SourceSpec) and spec.pattern is not None and spec.pattern.fullmatch(topic):
                raise TopologyError(f"topic {topic} matches the pattern of source {spec.name}")

    def _connect(self, processor: str, store: str) -> None:
        if store in self.global_stores:
            raise TopologyError(
                f"{store} is a global store: all processors have it without being connected", node=processor
            )
        if store not in self.stores:
            raise TopologyError(f"there is no store {store} yet", node=processor)
        spec = self.nodes.get(processor)
        if spec is None:
            raise TopologyError(f"there is no processor {processor} yet", node=processor)
        if not isinstance(spec, ProcessorSpec):
            raise TopologyError(f"{processor} is no processor: it can have no store", node=processor)
        for user in self.users_of(store):
            self._unite(user, processor)
            break
        if store not in spec.stores:
            spec.stores.append(store)

    # ---- what there is ----

    def source_topics(self) -> list[str]:
        return [topic for spec in self.nodes.values() if isinstance(spec, SourceSpec) for topic in spec.topics]

    def repartition_topics(self) -> dict[str, int | None]:
        """Topics that the application writes to itself, and how many partitions they were given."""
        return dict(self._internal_topics)

    def users_of(self, store: str) -> list[str]:
        """The processors that a store is connected to."""
        return [spec.name for spec in self.nodes.values() if isinstance(spec, ProcessorSpec) and store in spec.stores]

    def subtopologies(self) -> list[list[str]]:
        """The names of the nodes that share tasks, in the order of their ids.

        Global stores have one each, without tasks.
        """
        groups: dict[str, list[str]] = {}
        for name in self.nodes:
            groups.setdefault(self._root(name), []).append(name)
        return list(groups.values())

    def is_global(self, nodes: Iterable[str]) -> bool:
        """Whether these nodes keep a global store up."""
        specs = (self.nodes[name] for name in nodes)
        return any(
            isinstance(spec, SourceSpec) and any(topic in self.global_topics for topic in spec.topics) for spec in specs
        )

    def full_topic_name(self, topic: str, application_id: str) -> str:
        """The name that the topic has in the cluster."""
        return f"{application_id}-{topic}" if topic in self._internal_topics else topic

    def changelog_topic(self, store: str, application_id: str) -> str | None:
        """The topic that the store is restored from, if there is one."""
        if store in self.changelogs:
            return self.changelogs[store]
        return f"{application_id}-{store}-changelog" if self.stores[store].logging else None

    def internal_topics(self, config: StreamsConfig) -> list[InternalTopic]:
        """The topics that must be there before the application starts, by name."""
        topics = [
            InternalTopic(self.full_topic_name(topic, config.application_id), dict(_REPARTITION), partitions)
            for topic, partitions in self._internal_topics.items()
            if topic in self.source_topics()
        ]
        for name, store in self.stores.items():
            topic = self.changelog_topic(name, config.application_id)
            if topic is not None and self.users_of(name):
                topics.append(
                    InternalTopic(topic, store.changelog_config(config.window_changelog_additional_retention_ms))
                )
        return sorted(topics, key=lambda topic: topic.name)

    def _root(self, name: str) -> str:
        while self._groups[name] != name:
            name = self._groups[name]
        return name

    def _unite(self, one: str, other: str) -> None:
        self._groups[self._root(one)] = self._root(other)
