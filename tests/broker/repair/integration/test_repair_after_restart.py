"""Three brokers stop cleanly, files are corrupted, and the broker that led last starts first.

All scenarios share one restart, each with its own topic.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Final

import pytest

from ottla import embedded
from ottla._common.storage_conditions import ConditionKind
from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.errors import ErrorCode
from ottla.testing.embedded_cluster import EmbeddedCluster
from tests.kit.commands import Ottla
from tests.kit.corruption import Corruption, corrupt
from tests.kit.operating import create_topic
from tests.kit.replicas import (
    SEGMENT_RECORDS,
    SEGMENTED,
    VALUES,
    conditions,
    fill,
    flip_bit,
    segments,
    served_values,
    wait_served,
    wait_whole,
)
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

pytestmark = pytest.mark.slow

Fault = Callable[[list[Path]], None]


def of_segment(number: int, kind: Corruption) -> Fault:
    return lambda paths: corrupt(paths[number], kind, Random(1))


def of_batch(segment: int, batch: int, byte: int = 100) -> Fault:
    return lambda paths: flip_bit(paths[segment], batch=batch, byte=byte)


def remove_with_indexes(number: int) -> Fault:
    def remove(paths: list[Path]) -> None:
        for path in paths[number].parent.glob(f"{paths[number].stem}.*"):
            path.unlink()

    return remove


REPAIRABLE: Final[dict[str, dict[int, Fault]]] = {
    "only-segment-emptied": {1: of_segment(0, Corruption.EMPTY)},
    "active-segment-emptied": {1: of_segment(-1, Corruption.EMPTY)},
    "active-segment-removed": {1: remove_with_indexes(-1)},
    "oldest-segment-removed": {1: remove_with_indexes(0)},
    "middle-segment-removed": {1: remove_with_indexes(2)},
    "segment-halved": {1: of_segment(1, Corruption.HALVE)},
    "block-zeroed": {1: of_segment(1, Corruption.ZERO)},
    "bit-flipped": {1: of_batch(1, 2)},
    "base-offset-flipped": {1: of_batch(1, 3, byte=7)},
    "leader-epoch-flipped": {1: of_batch(1, 1, byte=15)},
    "three-segments": {1: of_batch(0, 1), 2: remove_with_indexes(2), 3: of_segment(-1, Corruption.EMPTY)},
    "three-batches-of-one-segment": {1: of_batch(1, 0), 2: of_batch(1, 1), 3: of_batch(1, 2)},
    "each-peer-has-a-part": {1: remove_with_indexes(1), 2: of_batch(1, 1), 3: of_batch(1, 2)},
}
"""By topic, the fault of each broker."""
UNREPAIRABLE: Final = {"no-copy": dict.fromkeys((1, 2, 3), of_batch(1, 1))}
LOST: Final = range(SEGMENT_RECORDS + 50, SEGMENT_RECORDS + 100)
OTHERS: Final = {
    "transactions": {1: remove_with_indexes(1), 2: remove_with_indexes(0), 3: remove_with_indexes(2)},
    "__consumer_offsets": {1: of_segment(0, Corruption.EMPTY), 2: of_batch(0, 0, 70), 3: of_batch(0, 1, 70)},
}
GROUPS: Final = {"first": 11, "second": 22, "third": 33}
START_FLIPPED: Final = "start-checkpoint-flipped"


def write_transactions(cluster: EmbeddedCluster) -> None:
    """Write transactions of 150 records, which span segments. Every second one is aborted."""
    create_topic(cluster.bootstrap_servers, NewTopic(name="transactions", assignments=[(1, 2, 3)], configs=SEGMENTED))
    with Producer(cluster.bootstrap_servers, transactional_id="writer") as producer:
        for number in range(6):
            producer.begin_transaction()
            for count, value in enumerate(VALUES[150 * number : 150 * (number + 1)], 1):
                producer.send("transactions", value)
                if count % 50 == 0:
                    producer.flush()
            (producer.abort_transaction if number % 2 else producer.commit_transaction)()


def delete_records(cluster: EmbeddedCluster) -> None:
    cluster.admin.topics.delete_records({TopicPartition(START_FLIPPED, 0): 100})


@pytest.fixture(scope="module")
def cluster() -> Iterator[EmbeddedCluster]:
    with embedded(brokers=3, settings={"offsets.topic.num.partitions": "1"}) as cluster:
        for topic in (*REPAIRABLE, *UNREPAIRABLE, START_FLIPPED):
            fill(cluster, topic, configs={"retention.ms": "-1"} if topic == "only-segment-emptied" else SEGMENTED)
        delete_records(cluster)
        write_transactions(cluster)
        for group, offset in GROUPS.items():
            cluster.admin.groups.set_offsets(group, {TopicPartition("bit-flipped", 0): offset})
        for broker_id in (3, 2, 1):
            cluster.brokers[broker_id].stop()
        for topic, faults in (REPAIRABLE | UNREPAIRABLE | OTHERS).items():
            for broker_id, fault in faults.items():
                fault(segments(cluster.brokers[broker_id], topic))
        checkpoint = cluster.brokers[1].data_dir / "log-start-offset-checkpoint"
        assert f"{START_FLIPPED} 0 100" in checkpoint.read_text()
        checkpoint.write_text(checkpoint.read_text().replace(f"{START_FLIPPED} 0 100", f"{START_FLIPPED} 0 900"))
        for broker in cluster.brokers.values():
            broker.start()
        yield cluster


@pytest.mark.parametrize("topic", REPAIRABLE)
def test_every_replica_ends_with_every_value(cluster: EmbeddedCluster, topic: str) -> None:
    wait_whole(cluster, topic)
    with Producer(cluster.bootstrap_servers) as producer:
        producer.send_and_wait(topic, b"later")
    wait_whole(cluster, topic, [*VALUES, b"later"])
    for broker_id in REPAIRABLE[topic]:
        assert {each.kind for each in conditions(cluster.brokers[broker_id], topic)} == {ConditionKind.REPAIRED}


def test_a_flipped_bit_in_a_start_offset_checkpoint_deletes_nothing(cluster: EmbeddedCluster) -> None:
    with Producer(cluster.bootstrap_servers) as producer:
        producer.send_and_wait(START_FLIPPED, b"later")
    for broker in cluster.brokers.values():
        wait_served(broker, START_FLIPPED, [*VALUES[100:], b"later"], offset=100)


@pytest.mark.parametrize("broker_id", [1, 2, 3])
def test_aborted_transactions_stay_hidden_on_a_repaired_replica(cluster: EmbeddedCluster, broker_id: int) -> None:
    broker, partition = cluster.brokers[broker_id], TopicPartition("transactions", 0)
    wait_until(lambda: len(served_values(broker, "transactions")) == 906)
    wait_until(lambda: len(cluster.admin.topics.describe("transactions")[0].partitions[0].isr) == 3)
    cluster.admin.replicas.reassign({partition: sorted(cluster.brokers, key=lambda other: other != broker_id)})
    cluster.admin.replicas.elect_leaders([partition])
    wait_until(lambda: cluster.leader("transactions") is broker)
    found: list[bytes | None] = []
    with Consumer(broker.bootstrap_servers, isolation_level="read_committed") as consumer:
        consumer.assign([partition])
        consumer.seek(partition, 0)

        def has_read_all() -> bool:
            found.extend(record.value for record in consumer.poll(100))
            return consumer.position(partition) == 906

        wait_until(has_read_all)
    assert found == [value for number, value in enumerate(VALUES[:900]) if number // 150 % 2 == 0]


def test_the_group_coordinator_loads_the_repaired_offsets(cluster: EmbeddedCluster) -> None:
    for group, offset in GROUPS.items():
        assert [each.offset for each in cluster.admin.offsets.committed(group).values()] == [offset]


@pytest.mark.parametrize("broker_id", [1, 2, 3])
def test_without_an_intact_copy_the_other_records_are_served(cluster: EmbeddedCluster, broker_id: int) -> None:
    broker = cluster.brokers[broker_id]
    wait_served(broker, "no-copy", VALUES[: LOST.start])
    wait_served(broker, "no-copy", VALUES[LOST.stop :], offset=LOST.stop)
    with Wire(broker.port) as wire:
        assert wire.fetch("no-copy", LOST.start).error_code is not ErrorCode.NONE
    wait_until(lambda: sum(each.reason.count("damaged there too") for each in conditions(broker, "no-copy")) == 2)


@pytest.mark.parametrize("about", [["cluster"], ["topic", "no-copy"]], ids=" ".join)
def test_why_names_the_offsets_without_a_copy(cluster: EmbeddedCluster, ottla: Ottla, about: list[str]) -> None:
    brokers = cluster.brokers.values()
    wait_until(lambda: all(conditions(broker, "no-copy")[0].kind == ConditionKind.CORRUPT for broker in brokers))
    ran = ottla("why", *about, "-b", cluster.bootstrap_servers, "--sample", "0")
    assert ran.out.count(b"no-copy-0, offsets %d to %d" % (LOST[0], LOST[-1])) == 3
    assert ran.status == 1


def test_why_shows_a_repair_while_there_is_no_controller(cluster: EmbeddedCluster, ottla: Ottla) -> None:
    wait_until(lambda: conditions(cluster.brokers[1], "oldest-segment-removed")[0].kind == ConditionKind.REPAIRED)
    cluster.controller.stop()
    try:
        ran = ottla("why", "topic", "oldest-segment-removed", "-b", cluster.bootstrap_servers, "--sample", "0")
    finally:
        cluster.controller.start()
    assert b"There is no active controller" in ran.out
    assert b"Broker 1 has repaired damaged records" in ran.out
    assert b"offsets 0 to %d" % (SEGMENT_RECORDS - 1) in ran.out
