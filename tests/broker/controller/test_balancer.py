"""Continuous balancing in the controller."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from ottla.broker.config import ResourceType
from ottla.broker.controller.core.balancer import Balancer
from ottla.broker.metadata.core.records import ConfigRecord
from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.testing.cluster import LocalCluster
from tests.kit.controller import Cluster, come_back, crash, create, propose
from tests.kit.operating import PATIENT, create_topic, new_node, wait_formed
from tests.kit.waiting import wait_until

PARTITIONS = 12
ABSENCE_MS = 60_000
FOLLOWERS = "follower.replication.throttled.replicas"


def balanced() -> tuple[Cluster, Balancer]:
    config = {"ottla.balancer.max.moves": "2", "ottla.balancer.broker.absence.ms": str(ABSENCE_MS)}
    cluster = Cluster(config=config).start(1, 2, 3)
    create(cluster, "t", *((n % 3 + 1, (n + 1) % 3 + 1) for n in range(PARTITIONS)))
    return cluster, Balancer(cluster.controller, cluster.config)


def moving(cluster: Cluster) -> list[int]:
    return [n for n in range(PARTITIONS) if cluster.partition("t", n).adding_replicas]


def settle(cluster: Cluster, balancer: Balancer, now_ms: int) -> Counter[int]:
    """Let every move complete until the balancer is idle. Return the number of replicas by broker."""
    while records := balancer.on_tick(now_ms):
        cluster.take(records)
        assert len(moving(cluster)) <= 2
        for index in moving(cluster):
            partition = cluster.partition("t", index)
            assert (
                f"{index}:{partition.adding_replicas[0]}" in cluster.image().config(ResourceType.TOPIC, "t")[FOLLOWERS]
            )
            epochs: dict[str, Any] = {
                "leader_epoch": partition.leader_epoch,
                "partition_epoch": partition.partition_epoch,
            }
            propose(
                cluster, (*partition.isr, *partition.adding_replicas), index=index, leader=partition.leader, **epochs
            )
    assert FOLLOWERS not in cluster.image().config(ResourceType.TOPIC, "t")
    return Counter(broker for n in range(PARTITIONS) for broker in cluster.partition("t", n).replicas)


def test_a_new_broker_receives_its_share() -> None:
    cluster, balancer = balanced()
    assert balancer.on_tick(0) == []
    cluster.start(4)
    assert settle(cluster, balancer, 0) == dict.fromkeys((1, 2, 3, 4), 6)
    assert Counter(cluster.partition("t", n).replicas[0] for n in range(PARTITIONS)) == dict.fromkeys((1, 2, 3, 4), 3)


def test_a_cordoned_broker_receives_nothing() -> None:
    cluster, balancer = balanced()
    cluster.start(4).take([ConfigRecord(resource_type=4, resource_name="4", name="cordoned.log.dirs", value="*")])
    assert balancer.on_tick(0) == []


def test_replicas_are_rebuilt_only_after_an_uninterrupted_absence() -> None:
    cluster, balancer = balanced()
    crash(cluster, 3)
    assert balancer.on_tick(0) == []
    come_back(cluster, 3, clean=False)
    crash(cluster, 3)
    assert balancer.on_tick(ABSENCE_MS) == balancer.on_tick(2 * ABSENCE_MS - 1) == []
    assert settle(cluster, balancer, 2 * ABSENCE_MS) == {1: 12, 2: 12}


def test_a_move_to_a_broker_that_stays_away_is_replaced() -> None:
    cluster, balancer = balanced()
    cluster.start(4).take(balancer.on_tick(0))
    assert len(moving(cluster)) == 2
    crash(cluster, 4)
    assert balancer.on_tick(0) == []
    assert settle(cluster, balancer, ABSENCE_MS) == dict.fromkeys((1, 2, 3), 8)


def test_a_partition_without_a_leader_keeps_its_replicas() -> None:
    cluster, balancer = balanced()
    create(cluster, "sole", (3,))
    crash(cluster, 3)
    balancer.on_tick(0)
    settle(cluster, balancer, ABSENCE_MS)
    assert cluster.partition("sole").replicas == (3,)


@pytest.mark.slow
def test_a_running_cluster_fills_a_new_broker_and_replaces_it(tmp_path: Path) -> None:
    settings = {"enable": "true", "interval.ms": "200", "broker.absence.ms": "500"}
    settings = PATIENT | {f"ottla.balancer.{key}": value for key, value in settings.items()}
    with LocalCluster(tmp_path, brokers=2, settings=settings) as cluster:
        wait_formed(cluster)
        create_topic(
            servers := cluster.nodes[1].bootstrap_servers, NewTopic(name="t", partitions=3, replication_factor=2)
        )
        with Admin(servers) as admin:

            def in_sync() -> Counter[int]:
                views = admin.topics.describe("t")[0].partitions.values()
                return Counter(broker for view in views if len(view.replicas) == 2 for broker in view.isr)

            third = new_node(cluster, 3, "broker").start()
            wait_until(lambda: in_sync() == {1: 2, 2: 2, 3: 2}, in_sync)
            third.kill()
            wait_until(lambda: in_sync() == {1: 3, 2: 3}, in_sync)
