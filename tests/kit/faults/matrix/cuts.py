"""Cuts the power of all nodes right after their acknowledgements, and judges what clients get afterwards."""

from __future__ import annotations

import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Final

from ottla.client import LATEST, NewTopic, TopicPartition
from ottla.client.sync import Admin
from ottla.testing.cluster import LocalCluster
from tests.kit.faults.matrix.judge import Verdict, conditions, read, worst
from tests.kit.faults.matrix.sample import create_internal_topics, lead_on_first_node, new_cluster
from tests.kit.power import Disk
from tests.kit.transactional import TransactionalProducer
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

CUTS: Final = 3
VALUES: Final = [f"value {number}".encode() for number in range(200)]
RECORDS, TRANSACTION, OFFSET = COLUMNS = "acknowledged records", "a committed transaction", "a group's offset"


class Workload:
    """A topic with plain records in partition 0, a transaction in partitions 1 and 2, and a group at the end."""

    def __init__(self, cluster: LocalCluster, admin: Admin, name: str, *, is_synced: bool) -> None:
        self._cluster, self._name, self.is_synced = cluster, name, is_synced
        self._plain, *self._transactional = (TopicPartition(name, index) for index in range(3))
        configs = {"ottla.sync.enable": str(is_synced).lower()}
        admin.topics.create([NewTopic(name=name, assignments=[list(cluster.nodes)] * 3, configs=configs)])

    def write(self, admin: Admin) -> None:
        admin.transactions.fence(self._name)
        with Wire(self._cluster.nodes[1].port) as wire:
            for value in VALUES:
                wait_until(lambda value=value: not wire.produce(self._name, value).error_code)  # type: ignore[misc]
            producer = TransactionalProducer(wire, self._name).init()
            for at in self._transactional:
                wait_until(lambda at=at: not producer.produce(self._name, *VALUES, partition=at.partition))  # type: ignore[misc]
            assert not producer.end(commit=True)
        admin.groups.set_offsets(self._name, {self._plain: len(VALUES)})

    def judge(self, admin: Admin) -> dict[str, Verdict]:
        end_offset = admin.offsets.list_offsets({self._plain: LATEST})[self._plain].offset
        with Wire(self._cluster.nodes[1].port) as wire:
            records = self._judge_records(wire, end_offset)
            # New records take the offsets of the lost ones, and the group must not skip them.
            assert not wire.produce(self._name, *VALUES).error_code
            is_offset_right = admin.offsets.committed(self._name)[self._plain].offset == end_offset
            deadline_s = time.monotonic() + 20
            while not (is_whole := self._is_transaction_whole(wire)) and time.monotonic() < deadline_s:
                time.sleep(0.2)
        lowered = Verdict.INTACT if end_offset == len(VALUES) else Verdict.LOWERED
        return {
            RECORDS: records,
            TRANSACTION: Verdict.INTACT if is_whole else Verdict.FAILS,
            OFFSET: lowered if is_offset_right else Verdict.FAILS,
        }

    def _values(self, wire: Wire, at: TopicPartition, end_offset: int) -> list[bytes | None]:
        return [value for _, value in read(wire, at, range(end_offset)).records.values()]

    def _is_transaction_whole(self, wire: Wire) -> bool:
        return all(self._values(wire, at, len(VALUES)) == VALUES for at in self._transactional)

    def _judge_records(self, wire: Wire, end_offset: int) -> Verdict:
        values = self._values(wire, self._plain, end_offset)
        if values == VALUES:
            return Verdict.INTACT
        is_prefix = values == VALUES[:end_offset]
        return Verdict.REPORTED if is_prefix and not self.is_synced and self._is_reported() else Verdict.FAILS

    def _is_reported(self) -> bool:
        for node in self._cluster.nodes.values():
            with Wire(node.port) as wire:
                if any((each.topic, each.partition_index) == (self._name, 0) for each in conditions(wire)):
                    return True
        return False


def judge_cuts(directory: Path, brokers: int, random: Random) -> dict[tuple[bool, str], Verdict]:
    """Return the worst verdict of `CUTS` cuts, by whether the topic is synced and by column."""
    verdicts = defaultdict(list)
    with ExitStack() as stack:
        cluster = new_cluster(directory, brokers)
        disks = [stack.enter_context(Disk(directory / f"disk-{node_id}")) for node_id in cluster.nodes]
        for node, disk in zip(cluster.nodes.values(), disks, strict=True):
            node.data_dir = disk.path / "data"
        stack.enter_context(cluster)
        admin = stack.enter_context(Admin(cluster.bootstrap_servers))
        for cut in range(CUTS):
            wait_until(lambda: len(admin.describe_cluster().brokers) == brokers)
            workloads = [Workload(cluster, admin, f"cut-{cut}-{on}", is_synced=on) for on in (True, False)]
            create_internal_topics(cluster, admin, TopicPartition(f"cut-{cut}-True", 0))
            for disk in disks:
                disk.place_witness()
            for workload in workloads:
                workload.write(admin)
            cluster.stop()
            for disk in disks:
                if cut > 0:  # the first cut loses as much as it can
                    disk.write_back(random)
                assert disk.cut(), "another program has synced the disks; run this again"
            cluster.start()
            wait_until(lambda: len(admin.describe_cluster().brokers) == brokers)
            lead_on_first_node(admin)
            for workload in workloads:
                for column, verdict in workload.judge(admin).items():
                    verdicts[workload.is_synced, column].append(verdict)
    return {cell: worst(found) for cell, found in verdicts.items()}
