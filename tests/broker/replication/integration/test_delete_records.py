"""DeleteRecords succeeds only when every live replica has deleted the records."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
import trio

import ottla
from ottla._protocol.messages.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from ottla._protocol.versions import ApiKey
from ottla.broker.storage.api import LogApi
from ottla.client import NewTopic, TopicPartition
from ottla.errors import ErrorCode
from tests.kit.buckets import numbered, produce
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire


def test_a_former_leader_does_not_confirm_a_deletion(monkeypatch: pytest.MonkeyPatch) -> None:
    """It cannot know whether its successor has learned the new start."""

    def latest(api: LogApi) -> Any:
        return api.metadata.image.partition(*at)

    async def lose_leadership(api: LogApi, partitions: list[Any], _: float) -> None:
        if not partitions:
            return
        await trio.to_thread.run_sync(cluster.admin.replicas.reassign, {at: [3 - node_id, node_id]})
        await trio.to_thread.run_sync(cluster.admin.replicas.elect_leaders, [at])
        partition, registration = api.plane.partition(*at), partial(latest, api)
        assert partition is not None
        await trio.to_thread.run_sync(wait_until, lambda: registration().leader != node_id)
        await trio.to_thread.run_sync(
            wait_until, lambda: partition.offsets().leader_epoch == registration().leader_epoch
        )

    with ottla.embedded(brokers=2) as cluster:
        cluster.admin.topics.create([NewTopic(name="t", replication_factor=2)])
        produce(cluster.bootstrap_servers, "t", numbered(3))
        at, leader = TopicPartition("t", 0), cluster.leader("t")
        node_id = leader.ready.node_id
        monkeypatch.setattr(LogApi, "_checkpoint", lose_leadership)
        topic = DeleteRecordsTopic(name="t", partitions=(DeleteRecordsPartition(partition_index=0, offset=2),))
        with Wire(leader.port) as wire:
            response = wire.request(ApiKey.DELETE_RECORDS, 2, DeleteRecordsRequest(topics=(topic,), timeout_ms=30_000))
    assert response.topics[0].partitions[0].error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER
