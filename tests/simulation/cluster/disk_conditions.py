"""Conditions in which the replicas' disks disagree. They need a separate controller, because all brokers stop."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from ottla._protocol.messages import offset_commit
from ottla._protocol.versions import ApiKey
from tests.kit.corruption import Corruption
from tests.simulation.cluster import files
from tests.simulation.cluster.clients import GROUP, At, Client
from tests.simulation.cluster.node import Node

STORED: Final = "stored", 0
SEGMENTS: Final = 5
UNSYNCED: Final = "unsynced", 0
BATCHES: Final = 8


async def _write_segments(client: Client) -> list[Node]:
    """Fill a new partition with several segments, and return its nodes, the leader first."""
    await client.create(STORED[0], configs={"segment.ms": "100"}, partitions=1)
    await client.replicas(STORED)
    await client.init_producer()
    for segment in range(SEGMENTS):
        await trio.sleep(0.15)
        for batch in range(2):
            await client.produce(STORED, [f"{segment}/{batch}/{index}" for index in range(3)])
    return await client.replicas(STORED)


async def _stop(client: Client, nodes: Sequence[Node]) -> None:
    """Shut the nodes down cleanly. The first one stops last, so it is eligible to lead when it returns."""
    for node in reversed(nodes):
        node.is_held = True
        if node.process is not None:
            node.process.server.stop()
        while node.process is not None:
            await client.rest(0.2)


async def _start(nodes: Sequence[Node]) -> None:
    """Start the nodes. The first one has a head start, in which it could become the leader."""
    for node in nodes:
        node.is_held = False
        node.start()
        await trio.sleep(1.5 if node is nodes[0] else 0)


async def _expect_repair(client: Client, nodes: Sequence[Node], at: At) -> None:
    """Check that a consumer gets every record, and wait until each replica's files hold them all."""
    checks = client.world.checks
    await client.replicas(at)
    offset, end_offset, found = checks.deleted_below.get(at, 0), checks.end_offset(at), set[int]()
    expected = set(range(offset, end_offset))
    while offset < end_offset:
        values, offset = await client.fetch(at, offset)
        found.update(values)
    checks.expect(expected <= found, f"a consumer of {at} has skipped {sorted(expected - found)}")
    while not all(checks.is_stored(node, at) for node in nodes):
        await client.rest(0.5)


async def _lead_with_corrupt_segment(client: Client, index: int, kind: Corruption) -> None:
    nodes = await _write_segments(client)
    await _stop(client, nodes)
    files.corrupt(nodes[0], files.segments(nodes[0], STORED)[index], kind)
    await _start(nodes)
    await _expect_repair(client, nodes, STORED)


async def emptied_segment(client: Client) -> None:
    """The last leader returns first, with an empty active segment. The others must not truncate to its end."""
    await _lead_with_corrupt_segment(client, -1, Corruption.EMPTY)


async def removed_oldest_segment(client: Client) -> None:
    """The last leader returns first, without its oldest segment. The others must not adopt its start offset."""
    await _lead_with_corrupt_segment(client, 0, Corruption.REMOVE)


async def corrupt_closed_segment(client: Client) -> None:
    """The last leader returns first, with a corrupt segment in the middle of its log."""
    kind = client.world.conditions.choice((Corruption.FLIP, Corruption.ZERO, Corruption.REMOVE))
    await _lead_with_corrupt_segment(client, SEGMENTS // 2, kind)


async def flipped_start_offset(client: Client) -> None:
    """One bit turns the last leader's checkpointed start offset from 1 into 9. No replica may delete up to there."""
    nodes = await _write_segments(client)
    await client.delete_records(STORED, 1)
    await _stop(client, nodes)
    for path in nodes[0].disk.paths():
        if path.endswith("log-start-offset-checkpoint"):
            files.overwrite(nodes[0], path, nodes[0].disk.read_file(path).replace(b"stored 0 1\n", b"stored 0 9\n"))
    await _start(nodes)
    await _expect_repair(client, nodes, STORED)


async def scattered_corruption(client: Client) -> None:
    """Each replica has a different corrupt segment, so they must repair each other."""
    random = client.world.conditions
    nodes = await _write_segments(client)
    await _stop(client, nodes)
    for node, index in zip(nodes, random.sample(range(SEGMENTS), len(nodes)), strict=True):
        files.corrupt(node, files.segments(node, STORED)[index], random.choice(list(Corruption)))
    await _start(nodes)
    await _expect_repair(client, nodes, STORED)


def _surviving_end_offset(node: Node, at: At) -> int:
    end_offset = 0
    with contextlib.suppress(ValueError):
        for batch in files.stored_batches(node, at):
            end_offset = batch.last_offset + 1
    return end_offset


async def _commit_offset(client: Client, at: At, offset: int) -> None:
    partition = offset_commit.OffsetCommitRequestPartition(partition_index=at[1], committed_offset=offset)
    request = offset_commit.OffsetCommitRequest(
        group_id=client.name, topics=(offset_commit.OffsetCommitRequestTopic(name=at[0], partitions=(partition,)),)
    )
    await client.request(
        (GROUP, client.name), ApiKey.OFFSET_COMMIT, 9, request, lambda all: all.topics[0].partitions[0]
    )


async def _write_unsynced(client: Client) -> list[Node]:
    """Fill a partition that is not synced. Each disk writes it back at another time, or never. Return its nodes."""
    await client.create(UNSYNCED[0], is_synced=False, partitions=1)
    nodes = await client.replicas(UNSYNCED)
    await client.init_producer()
    written_back_at = {node: client.world.conditions.randrange(2 * BATCHES) for node in nodes}
    for batch in range(BATCHES):
        await client.produce(UNSYNCED, [f"old/{batch}/{index}" for index in range(20)])
        for node in nodes:
            if written_back_at[node] == batch:
                node.disk.write_back()
    return nodes


def _cut_power(nodes: Sequence[Node]) -> None:
    for node in nodes:
        node.is_held = node.loses_power = True
        node.kill()


async def _recover_longest_log(client: Client, nodes: Sequence[Node]) -> int:
    """Start the nodes after a cut, check that each gets the longest log of any disk, and return its end offset."""
    surviving = {node.host: _surviving_end_offset(node, UNSYNCED) for node in nodes}
    client.world.trace("surviving", surviving)
    client.world.checks.allow_loss(UNSYNCED, max(surviving.values()))
    await _start(nodes)
    await _expect_repair(client, nodes, UNSYNCED)
    return max(surviving.values())


async def unequal_disks(client: Client) -> None:
    """All brokers lose power, and each disk keeps another part of an unsynced topic. The longest log must win."""
    nodes = await _write_unsynced(client)
    _cut_power(nodes)
    await _recover_longest_log(client, nodes)


async def offset_beyond_the_log(client: Client) -> None:
    """A group's synced offset survives a cut, and the records before it do not. It must not skip their successors."""
    checks = client.world.checks
    nodes = await _write_unsynced(client)
    await _commit_offset(client, UNSYNCED, checks.end_offset(UNSYNCED))
    _cut_power(nodes)
    end_offset = await _recover_longest_log(client, nodes)
    await Client(client.world, "successor").run(_write_after_loss)
    offset = await client.committed_offset(UNSYNCED)
    checks.expect(offset <= end_offset, f"a group at {offset} skips the new records from {end_offset} on")


async def unsynced_transaction(client: Client) -> None:
    """All brokers lose power after a commit. Its records must survive, although their topic is not synced."""
    await client.create(UNSYNCED[0], is_synced=False, partitions=1)
    nodes = await client.replicas(UNSYNCED)
    client.transactional_id = client.name
    await client.init_producer()
    await client.produce(UNSYNCED, ["debit", "credit"])
    await client.end_transaction(commit=True)
    await client.rest(0.05)
    _cut_power(nodes)
    client.world.checks.allow_loss(UNSYNCED, 2)  # a lost marker is written again, in a later epoch
    await _start(nodes)
    await client.replicas(UNSYNCED)
    while list((await client.fetch(UNSYNCED, 0))[0].values()) != ["debit", "credit"]:
        await client.rest(0.5)


async def _write_after_loss(client: Client) -> None:
    await client.init_producer()
    await client.produce(UNSYNCED, [f"new/{index}" for index in range(20 * BATCHES)])


DISK_CONDITIONS: Final[dict[str, Callable[[Client], Awaitable[None]]]] = {
    each.__name__: each
    for each in (
        *(emptied_segment, removed_oldest_segment, corrupt_closed_segment, flipped_start_offset),
        *(scattered_corruption, unequal_disks, offset_beyond_the_log, unsynced_transaction),
    )
}
