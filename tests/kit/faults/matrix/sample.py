"""A cluster with known records in all kinds of files. Each trial starts from a copy of its data directories."""

from __future__ import annotations

import shutil
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ottla.client import EARLIEST, LATEST, NewTopic, TopicPartition
from ottla.client.sync import Admin
from ottla.testing.cluster import LocalCluster
from tests.kit.corruption import Corruption
from tests.kit.faults.matrix.judge import Record, read
from tests.kit.transactional import TransactionalProducer
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

TOPIC: Final = "records"
INTERNAL_TOPICS: Final = "__consumer_offsets", "__transaction_state", "__share_group_state"
NAMES: Final = tuple(f"name{number}" for number in range(len(Corruption)))
"""Groups and transactional ids. Their hashes are consecutive, so each internal partition gets one."""
SEGMENT_BYTES: Final = 2000
"""A segment holds three transactions."""
SETTINGS: Final = {
    "ottla.sync.enable": "true",
    "log.cleaner.enable": "false",  # a salvage closes the active segment, and each offset is compared
    "offsets.topic.num.partitions": str(len(NAMES)),
    "transaction.state.log.num.partitions": str(len(NAMES)),
    "share.coordinator.state.topic.num.partitions": str(len(NAMES)),
}


def new_cluster(directory: Path, brokers: int) -> LocalCluster:
    return LocalCluster(directory, brokers=brokers, settings=SETTINGS | {"min.insync.replicas": str(min(brokers, 2))})


def leaders(admin: Admin) -> dict[TopicPartition, int]:
    return {
        TopicPartition(topic.name, index): partition.leader_id
        for topic in admin.topics.list_topics(internal=True)
        for index, partition in topic.partitions.items()
    }


def lead_on_first_node(admin: Admin) -> None:
    """Make node 1 the leader of all partitions."""
    nodes = sorted(broker.node_id for broker in admin.describe_cluster().brokers)

    def leads_all() -> bool:
        others = [at for at, leader in leaders(admin).items() if leader != 1]
        if others:
            admin.replicas.reassign(dict.fromkeys(others, nodes))
            admin.replicas.elect_leaders(others)
        return not others

    wait_until(leads_all, lambda: leaders(admin), pause_s=0.2)


def create_internal_topics(cluster: LocalCluster, admin: Admin, at: TopicPartition) -> None:
    admin.groups.set_offsets(NAMES[0], {at: 0})
    admin.groups.set_share_offsets("sharers", {at: 0})
    admin.transactions.fence(NAMES[0])
    everything = dict.fromkeys(leaders(admin), tuple(cluster.nodes))
    assert not admin.replicas.reassign(everything)
    lead_on_first_node(admin)


class Sample:
    """A stopped cluster in which node 1 is the preferred leader of everything.

    Attributes:
        offsets: From each partition's start offset to its end offset.
        records: Each partition's committed records, by offset.
        state: What the coordinators and the time indexes respond.
        data_dir: Node 1's directory.
        older_dir: A copy of that directory from an earlier shutdown.
    """

    def __init__(self, directory: Path, *, brokers: int, partitions: int) -> None:
        self.cluster = new_cluster(directory, brokers)
        self.data_dir = self.cluster.nodes[1].data_dir
        self.older_dir = directory / "older"
        self._originals = directory / "originals"
        self._partitions = [TopicPartition(TOPIC, index) for index in range(partitions)]
        self._versions: dict[Path, list[bytes]] = defaultdict(list)
        self._committed: list[bytes] = []
        with self._running() as admin:
            configs = {"internal.segment.bytes": str(SEGMENT_BYTES), "index.interval.bytes": "1"}
            admin.topics.create(
                [NewTopic(name=TOPIC, assignments=[list(self.cluster.nodes)] * partitions, configs=configs)]
            )
            create_internal_topics(self.cluster, admin, self._partitions[0])
            self._write_segment(admin)
        shutil.copytree(self.data_dir, self.older_dir)
        self._remember_files()
        with self._running() as admin:
            lead_on_first_node(admin)
            self._write_segment(admin)
            self._middle_ms = round(time.time() * 1000)
            self._write_segment(admin)
            admin.topics.delete_records(dict.fromkeys(self._partitions, 1))
            self._read_all(admin)
        for node in self.cluster.nodes.values():
            shutil.copytree(node.data_dir, self._originals / node.data_dir.name)

    @contextmanager
    def _running(self) -> Iterator[Admin]:
        with self.cluster, Admin(self.cluster.bootstrap_servers) as admin:
            wait_until(lambda: len(admin.describe_cluster().brokers) == len(self.cluster.nodes))
            yield admin
            self.cluster.end()

    def _write_segment(self, admin: Admin) -> None:
        """Fill a segment of each partition with transactions, and change the coordinators' state."""
        with Wire(self.cluster.nodes[1].port) as wire:
            admin.transactions.fence("writer")  # waits until the coordinator has loaded
            producer = TransactionalProducer(wire, "writer").init()
            for commit in (True, False, True):
                values = [f"{len(self._committed) + index} {commit} ".encode().ljust(150, b".") for index in range(3)]
                for at in self._partitions:
                    wait_until(lambda at=at, v=values: not producer.produce(TOPIC, *v, partition=at.partition))  # type: ignore[misc]
                wait_until(lambda commit=commit: not producer.end(commit=commit))  # type: ignore[misc]
                self._committed += values if commit else []
                self._remember_files()
        for name in NAMES:
            admin.groups.set_offsets(name, dict.fromkeys(self._partitions[:3], len(self._committed)))
            admin.transactions.fence(name)
        admin.groups.set_share_offsets("sharers", dict.fromkeys(self._partitions, len(self._committed)))

    def _remember_files(self) -> None:
        for path in self.data_dir.rglob("*"):
            try:
                self._versions[path].append(path.read_bytes())
            except (IsADirectoryError, FileNotFoundError):
                continue

    def _read_all(self, admin: Admin) -> None:
        everything = leaders(admin)
        starts, ends = (admin.offsets.list_offsets(dict.fromkeys(everything, end)) for end in (EARLIEST, LATEST))
        self.offsets = {at: range(starts[at].offset, ends[at].offset) for at in everything}
        with Wire(self.cluster.nodes[1].port) as wire:
            self.records: dict[TopicPartition, dict[int, Record]] = {
                at: read(wire, at, offsets).records for at, offsets in self.offsets.items()
            }
        for at in self._partitions:
            assert [value for _, value in self.records[at].values()] == self._committed[1:], self.records[at]
        self.state = {at: self.observe(admin, at) for at in everything}

    def observe(self, admin: Admin, at: TopicPartition) -> object:
        """Return what clients learn from a partition in other ways than by a fetch."""
        match at.topic:
            case "__consumer_offsets":
                return [admin.offsets.committed(name) for name in NAMES]
            case "__transaction_state":
                return [(each.producer_id, each.producer_epoch) for each in admin.transactions.describe(NAMES)]
            case "__share_group_state":
                return admin.groups.share_offsets("sharers")
        return [admin.offsets.list_offsets({at: time_ms})[at].offset for time_ms in (EARLIEST, self._middle_ms)]

    def older(self, path: Path) -> bytes | None:
        """Return a file's first content that was neither empty nor its present one, if it had any."""
        present = path.read_bytes()
        return next((each for each in self._versions[path] if each not in (b"", present)), None)

    def reset(self) -> None:
        """Kill the nodes, and put their directories back."""
        self.cluster.stop()
        for node in self.cluster.nodes.values():
            shutil.rmtree(node.data_dir)
            shutil.copytree(self._originals / node.data_dir.name, node.data_dir)
