"""Where syncing is off, no stored position skips the records that reuse the offsets of lost ones."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from ottla._common.position import restores_of
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Producer, ShareConsumer
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from ottla.testing.inspector import Inspector
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.cuts import UNSYNCED, Tails
from tests.kit.queues import alter, finish
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.slow
ORDERS = TopicPartition("orders", 0)
FEW_PARTITIONS = {
    f"{topic}.num.partitions": "1"
    for topic in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
}


def produce(servers: Inspector, topic: str, prefix: str, count: int) -> None:
    with Producer(servers.bootstrap_servers) as producer:
        for number in range(count):
            producer.send(topic, f"{prefix}{number}".encode())


def committed(servers: Inspector, group: str) -> int:
    return servers.admin.offsets.committed(group, [ORDERS])[ORDERS].offset


def take(servers: Inspector, queue: str, count: int, *, reject: bool = False) -> list[bytes]:
    taken: list[bytes] = []

    def has_all() -> bool:
        for record in consumer.poll(200):
            (consumer.reject if reject else consumer.accept)(record)
            taken.append(record.value)
        consumer.commit()
        return len(taken) >= count

    with ShareConsumer(servers.bootstrap_servers, group_id=queue) as consumer:
        consumer.subscribe(queue)
        wait_until(has_all, lambda: taken, pause_s=0)
    return taken


@dataclass
class Cut:
    broker: BrokerProcess
    servers: Inspector
    epoch: int
    """The leader epoch of `orders` before the cut."""


@pytest.fixture(scope="module")
def cut(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cut]:
    """A broker whose `orders` and `jobs` have lost the offsets 5 to 9, and have ten new records from there on."""
    with BrokerProcess(tmp_path_factory.mktemp("cut") / "data", settings=UNSYNCED | FEW_PARTITIONS) as broker:
        servers = Inspector(broker.bootstrap_servers)
        servers.create_topic("orders")
        servers.create_topic("payments", configs={"ottla.sync.enable": "true"})
        servers.admin.queues.create("jobs")
        alter(servers, "jobs", dict(UNSYNCED))
        for topic in ("orders", "jobs"):
            produce(servers, topic, "kept", 5)
        tails = Tails(broker, "orders-0", "jobs-0")
        for topic in ("orders", "jobs"):
            produce(servers, topic, "lost", 5)
        finish(servers, "jobs", 10)
        epoch = servers.records("orders")[-1].leader_epoch
        positions = {"with-epoch": (10, epoch), "without-epoch": (10, -1), "lagging": (3, -1), "at-the-end": (5, epoch)}
        for group, position in positions.items():
            servers.admin.groups.set_offsets(group, {ORDERS: OffsetAndMetadata(*position)})
        tails.lose()
        broker.start()
        servers.admin.groups.set_offsets("late-without-epoch", {ORDERS: OffsetAndMetadata(10)})
        for topic in ("orders", "jobs"):
            produce(servers, topic, "new", 10)
        yield Cut(broker, servers, epoch)
        servers.close_clients()


@pytest.mark.parametrize(
    ("group", "offset"),
    [("with-epoch", 5), ("without-epoch", 5), ("late-without-epoch", 5), ("lagging", 3), ("at-the-end", 5)],
)
def test_a_group_does_not_skip_the_records_that_reuse_lost_offsets(cut: Cut, group: str, offset: int) -> None:
    assert committed(cut.servers, group) == offset


def test_a_consumer_that_outlived_the_cut_cannot_commit_its_old_position(cut: Cut) -> None:
    cut.servers.admin.groups.set_offsets("late", {ORDERS: OffsetAndMetadata(10, cut.epoch)})
    assert committed(cut.servers, "late") == 5


def test_a_commit_of_new_records_counts(cut: Cut) -> None:
    cut.servers.admin.groups.set_offsets("new", {ORDERS: OffsetAndMetadata(12)})
    assert committed(cut.servers, "new") == 12


def test_a_queue_counts_and_delivers_the_jobs_that_reuse_lost_offsets(cut: Cut) -> None:
    jobs = cut.servers.admin.queues.describe("jobs").jobs
    assert jobs is not None
    assert jobs.waiting == 10
    assert take(cut.servers, "jobs", 10) == [b"new%d" % number for number in range(10)]
    assert "records_lost topic=jobs partition=0 first_offset=5 last_offset=9" in cut.broker.output_path.read_text()


def test_only_unsynced_partitions_begin_a_new_history(cut: Cut) -> None:
    views = cut.servers.admin.topics.describe(["orders", "payments"])
    assert {view.name: restores_of(view.partitions[0].leader_epoch) for view in views} == {"orders": 1, "payments": 0}


def test_the_log_says_what_was_lost(cut: Cut) -> None:
    output = cut.broker.output_path.read_text()
    assert "records_possibly_lost topic=orders partition=0 from_offset=5" in output
    assert "records_lost topic=orders partition=0 first_offset=5 last_offset=9" in output
    assert "topic_not_synced topic=jobs" in output


def test_why_says_what_was_lost(cut: Cut, ottla: Ottla) -> None:  # noqa: F811
    text = ottla("why", "cluster", "-b", cut.broker.bootstrap_servers, "--sample", "0").out.decode()
    assert "may have lost records that were not synced: jobs-0, orders-0" in text
    assert "orders-0, offsets 5 to 9" in text
    assert "ottla configs set topic jobs ottla.sync.enable=true" in text
    assert "payments" not in text


def test_a_redrive_moves_a_letter_that_has_the_offset_of_a_lost_and_moved_one(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path / "data", settings=UNSYNCED | FEW_PARTITIONS) as broker:
        servers = Inspector(broker.bootstrap_servers)
        servers.admin.queues.create("jobs")
        alter(servers, "dlq.jobs", dict(UNSYNCED))
        produce(servers, "jobs", "first", 1)
        take(servers, "jobs", 1, reject=True)
        wait_until(lambda: servers.records("dlq.jobs"))
        tails = Tails(broker, "dlq.jobs-0")
        with Producer(broker.bootstrap_servers) as producer:  # unlike the broker's own letters, this is not synced
            producer.send("dlq.jobs", b"lost", headers=(letter := servers.records("dlq.jobs")[0]).headers)
        assert servers.admin.queues.redrive("jobs", only=(0, 1)).moved == 1
        tails.lose()
        broker.start()
        with Producer(broker.bootstrap_servers) as producer:
            producer.send("dlq.jobs", b"new", headers=letter.headers)
        assert servers.admin.queues.redrive("jobs").moved == 2
        servers.close_clients()


def test_a_queue_works_after_its_group_coordinator_has_lost_everything(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path / "data", settings=UNSYNCED | FEW_PARTITIONS) as broker:
        servers = Inspector(broker.bootstrap_servers)
        servers.admin.queues.create("jobs")
        tails = Tails(broker, "__consumer_offsets-0")
        for _ in range(5):  # each raises the epoch of the group, and of its state
            servers.admin.groups.set_share_offsets("jobs", {TopicPartition("jobs", 0): 0})
        produce(servers, "jobs", "done", 1)
        finish(servers, "jobs", 1)
        produce(servers, "jobs", "waiting", 1)
        tails.lose()
        broker.start()
        assert take(servers, "jobs", 1) == [b"waiting0"]
        servers.close_clients()


@pytest.mark.soak
def test_a_group_continues_where_the_log_ends_after_all_replicas_lost_power(tmp_path: Path) -> None:
    settings = UNSYNCED | FEW_PARTITIONS | {"default.replication.factor": "3"}
    with LocalCluster(tmp_path, settings=settings) as cluster:
        servers, nodes = Inspector(cluster.bootstrap_servers), list(cluster.nodes.values())
        servers.create_topic("orders")
        produce(servers, "orders", "kept", 5)
        tails = [Tails(node, "orders-0") for node in nodes]
        produce(servers, "orders", "lost", 5)
        servers.admin.groups.set_offsets("billing", {ORDERS: OffsetAndMetadata(10)})
        for node in nodes:
            node.kill()
        for each in tails:
            each.lose()
        cluster.start()
        produce(servers, "orders", "new", 10)
        wait_until(lambda: committed(servers, "billing") == 5, timeout_s=30)
        servers.close_clients()
