"""Every public call that takes a topic's name is called with a `Topic`. A new one must be added to a scenario here."""

import functools
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pytest

import ottla
from ottla import streams
from ottla.client import LATEST, NewTopic, OffsetAndMetadata, ResourceType, Topic, TopicPartition, sync
from ottla.errors import KafkaError
from ottla.streams import Processor, StreamsBuilder, Topology, TopologyTestDriver, stores
from ottla.testing.inspector import Inspector
from tests.kit.waiting import wait_until


@dataclass
class Order:
    amount: int


def topic(name: str) -> Topic[str, Order]:
    return Topic(name, Order, key=str)


ORDERS, DEAD, JOBS = topic("orders"), topic("dead"), topic("jobs")
FIRST = TopicPartition(ORDERS, 0)
CLASSES = [
    *(getattr(sync, name) for name in sync.__all__),
    *(getattr(streams, name) for name in ("StreamsBuilder", "KStream", "KTable", "Topology", "TopologyTestDriver")),
    Inspector,
]


def calls() -> Iterator[tuple[Any, str, list[str]]]:
    """Yield each public method with its parameters that name a topic. The blocking clients call the others."""
    for kind in CLASSES:
        for name, method in vars(kind).items():
            if inspect.isfunction(method) and (name[0] != "_" or name == "__init__"):
                by_name = kind in (sync.Topics, sync.Queues, sync.Configs) or name in ("create_topic", "repartition")
                found = [
                    one.name
                    for one in inspect.signature(method).parameters.values()
                    if re.fullmatch(r"(dead_letter_)?topics?" + "|names?" * by_name, one.name)
                    or "Topic" in str(one.annotation).replace("TopicExtractor", "")
                ]
                if found and "For internal use" not in (method.__doc__ or "") and name != "full_topic_name":
                    yield kind, name, found


def has_topic(value: Any) -> bool:
    if isinstance(value, list | tuple | Mapping):
        return any(map(has_topic, value))
    return isinstance(value.name if isinstance(value, NewTopic) else value, Topic)


def clients(broker: Any) -> None:
    broker.create_topic(ORDERS)
    broker.admin.topics.create(NewTopic(name=DEAD))
    with sync.Producer(transactional_id="t") as producer:
        producer.begin_transaction()
        producer.send(ORDERS, Order(1))
        producer.send_and_wait(ORDERS, Order(2))
        producer.send_many([Order(3)], topic=ORDERS)
        producer.send_arrow(pa.table({"amount": [4]}), topic=ORDERS)
        producer.commit_transaction("earlier", {FIRST: 1})
    assert broker.assert_records(ORDERS, list(map(Order, (1, 2, 3, 4))), read_committed=True)
    broker.assert_committed("earlier", {ORDERS: 1})
    with sync.Consumer(topic=ORDERS, group_id="g", dead_letter_topic=DEAD) as consumer:
        consumer.subscribe([ORDERS, DEAD])
        consumer.run(lambda _: consumer.request_stop(), dead_letter_topic=DEAD)
        broker.assert_group("g", topics=[ORDERS, DEAD], timeout_s=60)
    with sync.Consumer(group_id="manual") as consumer:
        for call in (consumer.assign, consumer.seek_to_end, consumer.seek_to_beginning, consumer.end_offsets):
            call([FIRST])
        consumer.seek_to_time(0, [FIRST])
        consumer.pause(FIRST)
        consumer.resume(FIRST)
        consumer.seek(FIRST, 3)
        assert next(iter(consumer)).value == Order(4)
        assert consumer.position(FIRST) + consumer.lag(FIRST) == consumer.high_watermark(FIRST)
        consumer.commit_nowait({FIRST: 1})
        consumer.commit({FIRST: 2})
        assert consumer.committed([FIRST])[FIRST].offset == 2
        consumer.rewind(in_doubt={FIRST: OffsetAndMetadata(3)})


def administration(broker: Any) -> None:
    admin = broker.admin
    admin.queues.create(JOBS)
    with sync.Producer() as producer:
        producer.send(JOBS, Order(5))
    with sync.ShareConsumer(topic=JOBS, on_decode_error="dead_letter", dead_letter_topic=DEAD) as worker:
        worker.reject(*wait_until(worker.subscribe(JOBS).poll))
    wait_until(lambda: admin.queues.dead_letters(JOBS))
    broker.assert_records(topic("dlq.jobs"), [Order(5)])
    assert admin.queues.redrive(JOBS)
    assert admin.queues.describe(JOBS)
    assert list(admin.queues.among([JOBS, ORDERS, "dlq.jobs"])) == ["jobs"]
    assert admin.groups.job_counts("jobs", TopicPartition(JOBS, 0))
    admin.groups.set_share_offsets("shared", {FIRST: 1})
    admin.groups.delete_share_offsets("shared", ORDERS)
    admin.queues.delete(JOBS)
    admin.configs.alter(ResourceType.TOPIC, ORDERS, {"retention.ms": "-1"})
    assert admin.configs.describe(ResourceType.TOPIC, ORDERS, keys=["retention.ms"])[0].value == "-1"
    assert admin.offsets.list_offsets({FIRST: LATEST})
    assert admin.offsets.offsets_for_times({FIRST: 0})
    assert admin.offsets.list_offsets_once({FIRST: LATEST}, read_committed=False)
    assert admin.offsets.list_offsets_with_retries({FIRST: LATEST}, retry_timeout_ms=30_000)
    admin.offsets.commit("other", {FIRST: OffsetAndMetadata(1)})
    admin.groups.set_offsets("other", {FIRST: 2})
    assert admin.offsets.committed("other", FIRST)[FIRST].offset == 2
    admin.groups.delete_offsets("other", FIRST)
    assert admin.transactions.producers(FIRST)
    assert not admin.transactions.find_hanging(FIRST, now_ms=0, older_than_ms=1)
    (view,) = admin.topics.describe(ORDERS)
    assert admin.replicas.log_dirs(view.partitions[0].leader_id, FIRST)
    for request in (
        lambda: admin.replicas.elect_leaders(FIRST),
        lambda: admin.replicas.reassign({FIRST: view.partitions[0].replicas}),
        lambda: admin.replicas.move_to_log_dir(view.partitions[0].leader_id, FIRST, "/none"),
    ):
        with suppress(KafkaError):  # one broker has nothing to move, and says so
            request()
    assert not admin.topics.mirrors(ORDERS)
    admin.topics.delete_records({FIRST: 3})
    assert ottla.scan(ORDERS).to_arrow()["amount"].to_pylist() == [4]
    admin.topics.set_partition_count(ORDERS, 2)
    admin.topics.delete(ORDERS)


def topologies() -> None:
    seen: list[Any] = []

    class Collect(Processor[Any, Any, Any, Any]):
        def process(self, record: Any) -> None:
            seen.append(record.value)

    builder = StreamsBuilder().add_global_store(stores.key_value_store("a"), topic("a"), Collect)
    builder.table(topic("b")).to_stream().foreach(lambda _, value: seen.append(value))
    builder.stream(topic("c")).repartition(name=topic("through")).join(
        builder.global_table(topic("d")), lambda _, other: other, selector=lambda key, _: key
    ).to(topic("e"))
    topology: Topology = builder.build()
    topology.add_source("source", topic("e")).add_sink("sink", topic("f"), "source")
    topology.add_read_only_state_store(stores.key_value_store("f"), "f-source", topic("f"), "f-processor", Collect)
    topology.add_global_store(stores.key_value_store("g"), "g-source", topic("g"), "g-processor", Collect)
    with TopologyTestDriver(topology) as driver:
        for amount, name in enumerate("abdcg"):
            driver.create_input_topic(topic(name)).pipe_input("k", Order(amount))
        assert driver.create_output_topic(topic("f")).read_value() == Order(2)
        driver.pipe_record(topic("b"), b"k", None, 0, ())
    assert seen == [Order(0), Order(1), Order(2), Order(4), None]


def test_every_call_that_takes_a_topic_takes_a_typed_one(monkeypatch: pytest.MonkeyPatch) -> None:
    left = {(kind.__name__, name, parameter) for kind, name, parameters in calls() for parameter in parameters}
    assert len(left) > 60

    def watched(kind: Any, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def call(*arguments: Any, **options: Any) -> Any:
            given = inspect.signature(method).bind(*arguments, **options).arguments
            left.difference_update((kind.__name__, name, one) for one, value in given.items() if has_topic(value))
            return method(*arguments, **options)

        return call

    for kind, name, _ in list(calls()):
        monkeypatch.setattr(kind, name, watched(kind, name, vars(kind)[name]))
    with ottla.embedded(registry=True) as broker, broker.as_default():
        clients(broker)
        administration(broker)
    topologies()
    assert left == set()
