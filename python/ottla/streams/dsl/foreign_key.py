"""Adds a foreign-key join of two tables to the plan (KIP-213). Node names follow Kafka's KTableImpl."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ottla.streams import serdes
from ottla.streams.dsl.flow import Flow, Table, choose_store
from ottla.streams.dsl.plan import Custom, MaterializedStep, PlanNode, Step
from ottla.streams.node_specs import Partitioner
from ottla.streams.operators.foreign_key import (
    RESPONSE,
    SUBSCRIPTION,
    ForeignKeyJoin,
    ForeignTableJoin,
    ResponseJoin,
    SubscriptionJoin,
    SubscriptionReceive,
    SubscriptionSend,
    to_subscriber,
)
from ottla.streams.operators.node import Node
from ottla.streams.operators.table import TableSource
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import timestamped_key_value_store
from ottla.streams.topology import Topology


def _to_other_partition(partitioner: Partitioner, topic: str, key: Any, value: Any, partitions: int) -> Any:
    return None if key is None else partitioner(topic, key, None, partitions)


def join_foreign_key(
    this: Table,
    other: Table,
    foreign_key: Callable[[Any, Any], Any],
    joiner: Callable[[Any, Any], Any],
    materialized: Materialized[Any, Any] | None,
    name: str | None,
    other_partitioner: Partitioner | None,
    *,
    left: bool,
) -> Table:
    (flow, operator, _), (other_flow, other_operator, _) = this, other
    plan = flow.plan
    other_operator.send_old(force=True)
    operator.send_old(force=True)

    def topic_steps(
        topic: str,
        sink: str,
        source: str,
        key: Serde[Any] | None,
        value: Serde[Any],
        partitioner: Partitioner | None = None,
    ) -> tuple[PlanNode, PlanNode]:
        """The sink and the source of an internal topic between the two tables."""

        def write_sink(topology: Topology, parents: list[str]) -> None:
            topology.add_internal_topic(topic)
            topology.add_sink(sink, topic, *parents, key_serde=key, value_serde=value, partitioner=partitioner)

        def write_source(topology: Topology, _: list[str]) -> None:
            topology.add_source(source, topic, key_serde=key, value_serde=value)

        return Custom(sink, write_sink), Custom(source, write_source)

    def step(prefix: str, suffix: str, node: Node, parent: PlanNode, **options: Any) -> Step:
        added = Step(plan.new_name(prefix, name, suffix), node, **options)
        plan.add(added, parent)
        return added

    subscriptions = (
        plan.new_name("KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-", name, "-subscription-registration") + "-topic"
    )
    join = ForeignKeyJoin(
        flow.key_serde, flow.value_serde, other_flow.key_serde, other_flow.value_serde, subscriptions, left
    )
    subscribe = SubscriptionSend(join, foreign_key)
    sender = step(
        "KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-", "-subscription-registration-processor", subscribe, flow.step
    )
    sender.followers.append((subscribe, None))
    sink_name = plan.new_name("KTABLE-SINK-", name, "-subscription-registration-sink")
    source_name = plan.new_name("KTABLE-SOURCE-", name, "-subscription-registration-source")
    partitioner = None if other_partitioner is None else partial(_to_other_partition, other_partitioner)
    sink, source = topic_steps(subscriptions, sink_name, source_name, other_flow.key_serde, SUBSCRIPTION, partitioner)
    plan.add(sink, sender)
    plan.add(source, sink)
    plan.topology.copartitioned.append({*other_flow.sources, source_name})

    store_name = plan.new_name("KTABLE-FK-JOIN-SUBSCRIPTION-STATE-STORE-", name, "-subscription-store")
    store = timestamped_key_value_store(store_name, serdes.BYTES, SUBSCRIPTION)
    processor = "KTABLE-FK-JOIN-SUBSCRIPTION-PROCESSOR-"
    receiver = step(processor, "-subscription-receive", SubscriptionReceive(join, store_name), source, stores=(store,))
    view = other_operator.view()
    responder = step(
        processor, "-subscription-join-foreign", SubscriptionJoin(join, view), receiver, connected=view.store_names()
    )
    notify = ForeignTableJoin(join, store_name)
    notifier = step(processor, "-foreign-join-subscription", notify, other_flow.step, stores=(store,))
    notifier.followers.append((notify, None))

    responses = plan.new_name("KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-", name, "-subscription-response") + "-topic"
    sink_name = plan.new_name("KTABLE-SINK-", name, "-subscription-response-sink")
    source_name = plan.new_name("KTABLE-SOURCE-", name, "-subscription-response-source")
    sink, source = topic_steps(responses, sink_name, source_name, flow.key_serde, RESPONSE, to_subscriber)
    plan.add(sink, responder)
    plan.add(sink, notifier)
    plan.add(source, sink)
    sources = flow.sources | {source_name}
    plan.topology.copartitioned.append(set(sources))

    view = operator.view()
    resolver = step(
        "KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-RESOLVER-PROCESSOR-",
        "-subscription-response-resolver",
        ResponseJoin(join, foreign_key, view, joiner),
        source,
        connected=view.store_names(),
    )
    result_name = plan.new_name("KTABLE-FK-JOIN-OUTPUT-", name, "-result")
    result_store = choose_store(plan, materialized, "KTABLE-FK-JOIN-OUTPUT-", flow.key_serde)
    result = TableSource(result_store.name, queryable=result_store.is_named)
    last = MaterializedStep(result_name, result, result_store.key_values(), versioned=result_store.options.versioned)
    plan.add(last, resolver)
    output = Flow(plan, result_name, last, sources, flow.key_serde, result_store.options.value_serde)
    return Table(output, result, result_store.name)
