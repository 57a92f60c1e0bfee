"""The last step of a restore: a short run of the new node, which repairs what refers to lost records."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

import trio

from ottla._auth.jaas import PLAIN_MODULE
from ottla._common.backoff import backoff
from ottla._common.issued_ids import encode_issued_ids
from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.write_txn_markers import WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.broker.node import Server
from ottla.broker.remote.bucket import concurrently
from ottla.broker.remote.core.retention import (
    RESTORE_LISTENER,
)
from ottla.broker.transactions.core.transaction import EPOCH_MAX
from ottla.client import LATEST, Admin, OffsetAndMetadata, Producer, ProducerState
from ottla.errors import ErrorCode, KafkaError
from ottla.offline.restore_report import Restored

SCHEMA_ID_MARGIN: Final = 1000
REPAIR_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class Repairs:
    restored: Restored
    ends: Mapping[tuple[str, int], int]
    """The end offset of each partition's restored log, before any marker."""
    commits: Collection[tuple[str, int, int]]
    """Topic, partition and producer id of the decided transactions whose commit marker may be missing."""
    schema_ids: Mapping[str, int]
    """By the topic of a registry, the highest id that it is known to have issued."""


async def repair(settings: Mapping[str, str], repairs: Repairs) -> None:
    """Run the node briefly, to fix what refers to records that the bucket never got."""
    password = secrets.token_hex(32)
    # Any local user can reach the port. The listener's own keys take precedence over the restored cluster-wide ones.
    listener = {
        "listeners": f"{RESTORE_LISTENER}://127.0.0.1:0",
        "listener.security.protocol.map": f"{RESTORE_LISTENER}:SASL_PLAINTEXT",
        "listener.name.restore.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.restore.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_restore="{password}";',
    }
    # This run's snapshot must record that the cluster is secured.
    secured = {AUTHORIZER: STANDARD_AUTHORIZER, "super.users": "User:restore"} if repairs.restored.is_secured else {}
    settings = {**settings, **listener, **secured}
    server, until_s, delays_s = Server(settings, is_restoring=True), trio.current_time() + REPAIR_S, backoff(0.1, 2)
    async with trio.open_nursery() as nursery:
        ready = await nursery.start(server.run)
        try:
            client = {
                "bootstrap.servers": f"127.0.0.1:{ready.port}",
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": "PLAIN",
                "sasl.username": "restore",
                "sasl.password": password,
            }
            async with Admin(client) as admin:
                while True:
                    try:
                        await repair_once(admin, repairs)
                        return await _skip_schema_ids(client, repairs.schema_ids)
                    except KafkaError as error:
                        has_expired = error.code is ErrorCode.UNKNOWN_MEMBER_ID  # before it was removed
                        if not (error.retriable or has_expired) or trio.current_time() > until_s:
                            raise
                    await trio.sleep(next(delays_s))
        finally:
            server.stop()


async def repair_once(admin: Admin, repairs: Repairs) -> None:
    """End all open transactions, of which the coordinator knows none, and lower the offsets beyond a log's end."""
    partitions = [TopicPartition(*at) for at in repairs.ends]
    for producers in await concurrently(admin.transactions.producers, partitions, 16):
        for producer in producers:
            if producer.transaction_start_offset is not None:
                is_commit = (*producer.partition, producer.producer_id) in repairs.commits
                await _write_marker(admin, _marker(producer, is_commit=is_commit))
                repairs.restored.aborted_transactions += not is_commit
    listed = await admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST))
    ends = {at: min(end.offset, repairs.ends[at]) for at, end in listed.items()}
    for group in await admin.groups.list_groups():
        if group.kind.lower() == "share":
            continue  # a share partition truncates its own state
        committed = await admin.offsets.committed(group.group_id, None, require_stable=False)
        lowered = {
            at: OffsetAndMetadata(offset=ends[at], metadata=position.metadata)
            for at, position in committed.items()
            if position.offset > ends.get(at, position.offset)
        }
        if group.state != "Empty":  # a member may have read a lost tail since its last commit, and would commit that
            await admin.groups.remove_members(group.group_id)
        if lowered:
            await admin.groups.set_offsets(group.group_id, lowered)


def _marker(producer: ProducerState, *, is_commit: bool) -> WritableTxnMarker:
    """Return the marker of an open transaction, with an epoch that fences its producer in that partition."""
    topic, index = producer.partition
    return WritableTxnMarker(
        producer_id=producer.producer_id,
        producer_epoch=min(producer.producer_epoch + 1, EPOCH_MAX),
        transaction_result=is_commit,
        coordinator_epoch=max(producer.coordinator_epoch, 0),
        topics=(WritableTxnMarkerTopic(name=topic, partition_indexes=(index,)),),
    )


async def _write_marker(admin: Admin, marker: WritableTxnMarker) -> None:
    (node_id,) = admin.network.view.brokers
    response = await admin.network.send(node_id, ApiKey.WRITE_TXN_MARKERS, WriteTxnMarkersRequest(markers=(marker,)))
    if (code := response.markers[0].topics[0].partitions[0].error_code) is not ErrorCode.NONE:
        raise KafkaError(code, f"an open transaction in {marker.topics[0].name} was not ended: {code.name}")


async def _skip_schema_ids(client: Mapping[str, str], highest_ids: Mapping[str, int]) -> None:
    """Keep the registries from issuing the ids of schemas that the bucket never got. Clients may have cached them."""
    if highest_ids:
        async with Producer(client) as producer:
            for topic, highest_id in highest_ids.items():
                key, value = encode_issued_ids(highest_id + SCHEMA_ID_MARGIN)
                await (await producer.send(topic, value, key=key, partition=0)).wait()
