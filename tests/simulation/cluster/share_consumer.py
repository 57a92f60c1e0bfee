"""A simulated share group member. It must receive every record of `plain`, and none again after accepting it."""

from __future__ import annotations

import uuid
from typing import Any, Final

from ottla._native import decode_batches
from ottla._protocol.messages import incremental_alter_configs as configs
from ottla._protocol.messages.share_fetch import AcknowledgementBatch, FetchPartition, FetchTopic, ShareFetchRequest
from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.simulation.cluster.clients import FILLER, GROUP, PARTITIONS, Client

ACCEPT: Final = 1
GROUP_RESOURCE: Final = 32


async def take(client: Client) -> None:
    world = client.world
    earliest = configs.AlterableConfig(name="share.auto.offset.reset", value="earliest")
    group = configs.AlterConfigsResource(resource_type=GROUP_RESOURCE, resource_name=client.name, configs=(earliest,))
    request = configs.IncrementalAlterConfigsRequest(resources=(group,))
    await client.request(None, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request, lambda all: all.responses[0])
    heartbeat = ShareGroupHeartbeatRequest(group_id=client.name, member_id="member", subscribed_topic_names=("plain",))
    accepted: set[tuple[int, int]] = set()
    while not world.is_written or len(world.history.taken) < sum(
        entry[2] != FILLER.encode()
        for index in range(PARTITIONS)
        for entry in world.checks.committed["plain", index].values()
    ):
        assignment = (await client.request((GROUP, client.name), ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat)).assignment
        for topic in assignment.topic_partitions if assignment else ():
            for partition in topic.partitions:
                await _take_once(client, topic.topic_id, partition, accepted)
        await client.rest(2 if world.is_writing else 0.2)


async def _take_once(client: Client, topic_id: uuid.UUID, partition: int, accepted: set[tuple[int, int]]) -> None:
    """Acquire records in a new session, and accept them."""
    at = "plain", partition

    async def fetch(epoch: int, *acknowledged: AcknowledgementBatch) -> Any:
        wanted = FetchPartition(partition_index=partition, acknowledgement_batches=acknowledged)
        request = ShareFetchRequest(
            group_id=client.name,
            member_id="member",
            share_session_epoch=epoch,
            max_records=0 if epoch else 500,
            max_bytes=0 if epoch else 1 << 20,
            batch_size=500,
            topics=(FetchTopic(topic_id=topic_id, partitions=(wanted,)),),
        )
        lost = ErrorCode.SHARE_SESSION_NOT_FOUND, ErrorCode.INVALID_SHARE_SESSION_EPOCH
        response = await client.request(at, ApiKey.SHARE_FETCH, 1, request, accepted=lost)
        data = next((data for topic in response.responses for data in topic.partitions), None)
        if data is not None and data.error_code is not ErrorCode.NONE:
            client.world.trace("rejected", client.name, at, data.error_code.name)
            assert data.error_code.retriable, f"{client.name} cannot retry {data}"
            client.evict(at)
        return data

    data = await fetch(0)
    if data is None or not data.acquired_records:
        return
    values = {record[0]: record[3] or b"" for batch in decode_batches(data.records) for record in batch.records}
    offsets = [offset for run in data.acquired_records for offset in range(run.first_offset, run.last_offset + 1)]
    for offset in offsets:
        assert (partition, offset) not in accepted, f"{at} delivers {offset} again, which was accepted"
        value = values.get(offset, FILLER.encode())  # a record that compaction has removed was a filler record
        client.world.checks.on_event("taken", at, offset, value)
        client.world.history.taken |= {value.decode()} - {FILLER}
    runs = [
        AcknowledgementBatch(first_offset=run.first_offset, last_offset=run.last_offset, acknowledge_types=(ACCEPT,))
        for run in data.acquired_records
    ]
    data = await fetch(1, *runs)
    if data is not None and not data.acknowledge_error_code and data.error_code is ErrorCode.NONE:
        accepted.update((partition, offset) for offset in offsets)
