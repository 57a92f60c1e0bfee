"""The applications of a migration: they run on the source, and continue on the target with their state."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from ottla._native import build_batch
from ottla._protocol.messages import offset_commit, offset_fetch
from ottla._protocol.messages import offset_for_leader_epoch as epochs
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.errors import ErrorCode
from tests.simulation.cluster.clients import GROUP, At, Client, TransactionEnded
from tests.simulation.cluster.mirroring.judge import OF_TARGET

if TYPE_CHECKING:
    from tests.simulation.cluster.mirroring.world import MirrorWorld

PLAIN: Final = "plain", 0
"""Its prefix is deleted, and its producers continue on the target."""
TRANSACTIONAL: Final = "transactional", 0
COMPACTED: Final = "compacted", 0
UNSTABLE: Final = "unstable", 0
"""It is truncated by power failures, and deleted and created again."""
GROUP_ID: Final = "readers"
_numbers = itertools.count()


def root(client: Client) -> MirrorWorld:
    return cast("MirrorWorld", cast("Any", client.world).root)


def values(count: int, prefix: str = "") -> list[str]:
    return [f"{prefix}{next(_numbers)}" for _ in range(count)]


async def produce_plainly(client: Client, at: At, value: str, accepted: tuple[ErrorCode, ...] = ()) -> Any:
    """Write one record without a producer id, and return the partition's response."""
    batch = build_batch([(value.encode(), value.encode(), wall_ms(), ())], compression="lz4")
    data = TopicProduceData(name=at[0], partition_data=(PartitionProduceData(index=at[1], records=batch),))
    request = ProduceRequest(acks=-1, timeout_ms=1_500, topic_data=(data,))
    return await client.request(
        at, ApiKey.PRODUCE, 12, request, lambda all: all.responses[0].partition_responses[0], accepted
    )


async def write_plain(client: Client) -> None:
    world = root(client)
    await client.init_producer()
    world.running_producers.append(client)
    while world.is_writing:
        at = PLAIN[0], world.random.randrange(world.plain_partitions)
        await client.produce(at, values(world.random.randint(1, 8)))
        await client.rest(0.6)


async def write_transactions(client: Client) -> None:
    """Two of these overlap, so that the last stable offset ends fetches within each other's transactions."""
    world, client.transactional_id, is_ready = root(client), client.name, False
    while world.is_writing or not is_ready:
        try:
            if not is_ready:
                await client.init_producer()
            is_ready = False
            for _ in range(world.random.randint(1, 3)):
                await client.produce(TRANSACTIONAL, values(world.random.randint(1, 3)))
                await client.rest(0.5)
            await client.end_transaction(commit=world.random.random() < 0.6)
        except TransactionEnded:
            continue
        is_ready = True
        await client.rest(0.8)


async def write_compacted(client: Client) -> None:
    world = root(client)
    await client.init_producer()
    while world.is_writing:
        keys = world.random.sample("abcdef", world.random.randint(1, 3))
        await client.produce(COMPACTED, values(len(keys)), keys=keys, deletes=world.random.random() < 0.25)
        await client.rest(0.5)


async def write_unstable(client: Client) -> None:
    world = root(client)
    while world.is_writing:
        client.clear_epochs()
        with trio.move_on_after(1):
            await produce_plainly(client, UNSTABLE, *values(1))
        await client.rest(0.4)


async def commit_offsets(client: Client) -> None:
    """Commit the high watermark, which the copy has not reached, with its epoch. Sometimes rewind."""
    world = root(client)
    while world.is_writing:
        at = world.random.choice((PLAIN, TRANSACTIONAL))
        offset = await client.latest_offset(at) // world.random.choice((1, 1, 1, 2))
        partition = offset_commit.OffsetCommitRequestPartition(
            partition_index=at[1], committed_offset=offset, committed_leader_epoch=0, committed_metadata=f"at {offset}"
        )
        topic = offset_commit.OffsetCommitRequestTopic(name=at[0], partitions=(partition,))
        request = offset_commit.OffsetCommitRequest(group_id=GROUP_ID, topics=(topic,))
        await client.request(
            (GROUP, GROUP_ID), ApiKey.OFFSET_COMMIT, 8, request, lambda all: all.topics[0].partitions[0]
        )
        await client.rest(0.8)


async def committed(client: Client, at: At) -> tuple[int, int, str | None]:
    """Return the group's offset, leader epoch and metadata."""
    topics = (offset_fetch.OffsetFetchRequestTopic(name=at[0], partition_indexes=(at[1],)),)
    request = offset_fetch.OffsetFetchRequest(group_id=GROUP_ID, topics=topics)

    def part(response: Any) -> Any:
        return response.topics[0].partitions[0] if response.error_code is ErrorCode.NONE else response

    found = await client.request((GROUP, GROUP_ID), ApiKey.OFFSET_FETCH, 7, request, part)
    return found.committed_offset, found.committed_leader_epoch, found.metadata


async def check_group(client: Client) -> None:
    """A consumer that fails over now must not skip records that the target gets later."""
    world = root(client)
    for at in PLAIN, TRANSACTIONAL:
        offset, epoch, _ = await committed(client, at)
        copied = world.judge.copied[at]
        world.expect(offset <= copied, f"the group is at {offset} of {at}, beyond the copy's {copied}")
        world.expect(epoch == -1, f"the group has the source's leader epoch {epoch} in {at}")


async def intrude(client: Client) -> None:
    """Write to the target too early. The judge finds a record that is accepted before the promotion."""
    while True:
        await client.rest(3)
        await check_group(client)
        with trio.move_on_after(1):
            client.clear_epochs()
            await produce_plainly(client, PLAIN, *values(1, OF_TARGET.decode()), (ErrorCode.POLICY_VIOLATION,))


async def epoch_end(client: Client, at: At, epoch: int) -> int:
    """Validate a position as a running consumer does after a leader change (KIP-320)."""
    wanted = epochs.OffsetForLeaderPartition(partition=at[1], current_leader_epoch=-1, leader_epoch=epoch)
    topic = epochs.OffsetForLeaderTopic(topic=at[0], partitions=(wanted,))
    request = epochs.OffsetForLeaderEpochRequest(topics=(topic,))
    found = await client.request(
        at, ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, request, lambda all: all.topics[0].partitions[0]
    )
    return int(found.end_offset)


async def producer_ids(client: Client) -> list[int]:
    """Get a producer id from each broker, which then has a block of them cached."""
    found = []
    for node in client.world.brokers:
        client.replica, request = node.node_id, InitProducerIdRequest(transactional_id=None)
        found.append((await client.request(PLAIN, ApiKey.INIT_PRODUCER_ID, 4, request)).producer_id)
    client.replica = None
    return found


async def write_after_cutover(client: Client, predecessor: Client | None) -> None:
    """Continue with the id and sequences that the source gave a producer, or start as a new one."""
    world = root(client)
    if predecessor is None:
        await client.init_producer()
    else:
        client.continue_as(predecessor)
    for _ in range(3):
        written = values(2, OF_TARGET.decode())
        offset = await client.produce(PLAIN, written)
        world.acknowledged |= dict(enumerate(written, offset))
        await client.rest(0.2)
