"""The metadata determines a broker's role in each partition."""

from __future__ import annotations

from ottla.broker.replication.core.roles import Follower, Leader, role_of
from tests.kit.controller import crash, create, started


def test_a_broker_is_leader_follower_or_no_replica() -> None:
    cluster = started(1, 2)
    cluster.start(3)
    partition = cluster.partition("t")
    assert role_of(partition, 1) == Leader(leader_epoch=0, partition_epoch=0, replicas=(1, 2), isr=(1, 2))
    assert role_of(partition, 2) == Follower(leader_id=1, leader_epoch=0, partition_epoch=0)
    assert role_of(partition, 3) is None
    crash(cluster, 1)
    crash(cluster, 2)
    assert role_of(cluster.partition("t"), 1) == Follower(leader_id=-1, leader_epoch=2, partition_epoch=2)


def test_a_broker_does_not_lead_based_on_metadata_from_before_its_start() -> None:
    cluster = started(1, 2)
    create(cluster, "lone", (1,))
    partition = cluster.partition("t")
    assert role_of(partition, 1, has_registered=False) == Follower(leader_id=-1, leader_epoch=0, partition_epoch=0)
    assert role_of(partition, 2, has_registered=False) == role_of(partition, 2)
    assert isinstance(role_of(cluster.partition("lone"), 1, has_registered=False), Leader), "no replica has more"
