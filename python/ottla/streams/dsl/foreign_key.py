"""How a join of two tables by a foreign key is planned. Source of names: Kafka's KTableImpl."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ottla.streams import serdes
from ottla.streams.dsl.common import Place, choose_store
from ottla.streams.dsl.plan import Custom, PlanNode, Step
from ottla.streams.operators.foreign_key import (
    RESPONSE,
    SUBSCRIPTION,
    AnswerSubscription,
    JoinResponse,
    KeepSubscription,
    NotifySubscribers,
    Response,
    SerdeChoice,
    Subscribe,
)
from ottla.streams.operators.node import Node, TableNode
from ottla.streams.operators.table import TableSource
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import timestamped_key_value_store
from ottla.streams.topology import Partitioner, Topology


def _to_left_partition(topic: str, key: Any, value: Response, partitions: int) -> list[int]:
    return [value.partition]


def _to_other_partition(partitioner: Partitioner, topic: str, key: Any, value: Any, partitions: int) -> Any:
    return None if key is None else partitioner(topic, key, None, partitions)


def join_foreign_key(
    this: tuple[Place, TableNode],
    other: tuple[Place, TableNode],
    foreign_key: Callable[[Any, Any], Any],
    joiner: Callable[[Any, Any], Any],
    materialized: Materialized[Any, Any] | None,
    name: str | None,
    *,
    left: bool,
    other_partitioner: Partitioner | None,
) -> tuple[Place, TableSource, str]:
    """Returns: Where the result is, its node, and its store."""
    (at, operator), (other_at, other_operator) = this, other
    plan = at.plan
    choice = SerdeChoice(at.key_serde, at.value_serde, other_at.key_serde, other_at.value_serde)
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
        """The two ends of a topic between both tables."""

        def write_sink(topology: Topology, parents: list[str]) -> None:
            topology.add_internal_topic(topic)
            topology.add_sink(sink, topic, *parents, key_serde=key, value_serde=value, partitioner=partitioner)

        def write_source(topology: Topology, _: list[str]) -> None:
            topology.add_source(source, topic, key_serde=key, value_serde=value)

        return Custom(sink, write_sink), Custom(source, write_source)

    def step(prefix: str, suffix: str, node: Node, parent: PlanNode, **options: Any) -> Step:
        made = Step(plan.new_name(prefix, name, suffix), node, **options)
        plan.add(made, parent)
        return made

    subscriptions = (
        plan.new_name("KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-", name, "-subscription-registration") + "-topic"
    )
    subscribe = Subscribe(choice, foreign_key, left=left)
    sender = step(
        "KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-", "-subscription-registration-processor", subscribe, at.step
    )
    sender.followers.append((subscribe, None))
    sink_name = plan.new_name("KTABLE-SINK-", name, "-subscription-registration-sink")
    source_name = plan.new_name("KTABLE-SOURCE-", name, "-subscription-registration-source")
    partitioner = None if other_partitioner is None else partial(_to_other_partition, other_partitioner)
    sink, source = topic_steps(subscriptions, sink_name, source_name, other_at.key_serde, SUBSCRIPTION, partitioner)
    plan.add(sink, sender)
    plan.add(source, sink)
    plan.topology.copartitioned.append({*other_at.sources, source_name})

    store_name = plan.new_name("KTABLE-FK-JOIN-SUBSCRIPTION-STATE-STORE-", name, "-subscription-store")
    store = timestamped_key_value_store(store_name, serdes.BYTES, SUBSCRIPTION)
    processor = "KTABLE-FK-JOIN-SUBSCRIPTION-PROCESSOR-"
    keeper = step(processor, "-subscription-receive", KeepSubscription(choice, store_name), source, stores=(store,))
    view = other_operator.view()
    answerer = step(
        processor, "-subscription-join-foreign", AnswerSubscription(choice, view), keeper, connected=view.store_names()
    )
    notify = NotifySubscribers(choice, store_name)
    notifier = step(processor, "-foreign-join-subscription", notify, other_at.step, stores=(store,))
    notifier.followers.append((notify, None))

    answers = plan.new_name("KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-", name, "-subscription-response") + "-topic"
    sink_name = plan.new_name("KTABLE-SINK-", name, "-subscription-response-sink")
    source_name = plan.new_name("KTABLE-SOURCE-", name, "-subscription-response-source")
    sink, source = topic_steps(answers, sink_name, source_name, at.key_serde, RESPONSE, _to_left_partition)
    plan.add(sink, answerer)
    plan.add(sink, notifier)
    plan.add(source, sink)
    sources = at.sources | {source_name}
    plan.topology.copartitioned.append(set(sources))

    view = operator.view()
    resolver = step(
        "KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-RESOLVER-PROCESSOR-",
        "-subscription-response-resolver",
        JoinResponse(choice, view, joiner, left=left),
        source,
        connected=view.store_names(),
    )
    result_name = plan.new_name("KTABLE-FK-JOIN-OUTPUT-", name, "-result")
    result_store = choose_store(plan, materialized, "KTABLE-FK-JOIN-OUTPUT-", at.key_serde)
    result = TableSource(result_store.name, queryable=result_store.is_named)
    from ottla.streams.dsl.stream import MaterializedStep

    last = MaterializedStep(result_name, result, result_store.key_values())
    last.versioned = result_store.options.versioned
    plan.add(last, resolver)
    place = Place(plan, result_name, last, sources, at.key_serde, result_store.options.value_serde)
    return place, result, result_store.name
