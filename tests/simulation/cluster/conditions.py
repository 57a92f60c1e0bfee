"""Conditions from years of operation. Each hits a healthy cluster under load alone, so its effect can be bounded.

A run has at most one, before its random faults.
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Awaitable, Callable
from itertools import permutations
from time import monotonic
from typing import Final

import trio

from ottla._native import build_batch
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.errors import ErrorCode, KafkaError
from tests.simulation.cluster.checks import DELETING_TOPIC, PASSING_TOPIC
from tests.simulation.cluster.clients import FILLER, GROUP, Client, TransactionEnded
from tests.simulation.cluster.disk_conditions import DISK_CONDITIONS
from tests.simulation.cluster.faults import swap_addresses, unplug_log_dir
from tests.simulation.cluster.node import Node

PLAIN: Final = "plain", 0
QUIET_TOPIC: Final = "quiet"
QUIET_PARTITIONS: Final = 40
FENCED_AFTER_S: Final = 5
DELETING: Final = DELETING_TOPIC, 0
DELETING_CONFIGS: Final = {"cleanup.policy": "compact", "delete.retention.ms": "100", "segment.ms": "300"}


async def _expect_writes(client: Client, *, gap_s_max: float, duration_s: float) -> None:
    until_s = monotonic() + duration_s
    while (began_s := monotonic()) < until_s:
        await client.produce(PLAIN, [FILLER])
        gap_s = monotonic() - began_s
        client.world.checks.expect(gap_s <= gap_s_max, f"one node's fault stopped writes for {gap_s:.1f} s")
        await client.rest(0.3)


async def full_disk(client: Client) -> None:
    """The disk of one replica fills. Writes continue, and the replica rejoins when it has space."""
    await client.init_producer()
    leader, follower, _ = await client.replicas(PLAIN)
    node = client.world.conditions.choice((leader, leader, follower))
    node.may_fail = True
    node.disk.set_free_bytes(0)
    await _expect_writes(client, gap_s_max=2, duration_s=2.5)
    node.disk.heal()


async def failed_follower(client: Client) -> None:
    """A follower's disk rejects writes to a segment. The record in flight is committed without it."""
    await client.init_producer()
    node = (await client.replicas(PLAIN))[1]
    node.may_fail = client.world.may_lose_data(node)
    node.disk.fail("write", path_suffix=f"plain-0/{0:020}.log", times=1 << 30, errno=errno.EIO)
    await _expect_writes(client, gap_s_max=2, duration_s=2.5)
    node.disk.heal()


async def swapped_addresses(client: Client) -> None:
    """The leader's name leads to another broker for three seconds. No connection to that broker may be kept."""
    swap_addresses(client.world, (await client.replicas(PLAIN))[0], 3)
    await trio.sleep(3)
    await client.init_producer()
    await client.produce(PLAIN, [FILLER])


async def unplugged_disk(client: Client) -> None:
    """A broker runs without its second log directory, replicates its partitions again, and gets the directory back."""
    unplug_log_dir(client.world, (await client.replicas(PLAIN))[0], 6)
    await trio.sleep(6.5)


async def long_absence(client: Client) -> None:
    """A replica misses a deletion and an abort for longer than `delete.retention.ms`. Neither record may return."""
    world, client.transactional_id = client.world, client.name
    await client.create(DELETING[0], configs=DELETING_CONFIGS)
    away = (await client.replicas(DELETING))[-1]
    await client.init_producer()

    async def write_fillers(rounds: int) -> None:
        for _ in range(rounds):
            await client.produce(DELETING, [FILLER])
            await client.end_transaction(commit=True)
            await trio.sleep(0.4)

    async def values_on(node: Node) -> list[str]:
        return await client.read_all(DELETING, node.node_id, len(world.checks.committed[DELETING]))

    await client.produce(DELETING, ["deleted"])
    await client.end_transaction(commit=True)
    await client.produce(DELETING, ["aborted"])
    away.is_held = True
    away.kill()
    await client.end_transaction(commit=False)
    await client.produce(DELETING, ["deleted"], deletes=True)
    await write_fillers(10)
    away.is_held = False
    away.start()
    nodes = await client.replicas(DELETING)
    while any(found := [await values_on(node) for node in nodes]):  # until every replica has removed the tombstone
        world.checks.expect(all(v in ([], [""], ["deleted", ""]) for v in found), f"records came back: {found}")
        await write_fillers(2)


async def recreated_topic(client: Client) -> None:
    """A topic is deleted and created again while a replica is away. That replica must not keep the old records."""
    world, at = client.world, (PASSING_TOPIC, 0)
    await client.create(PASSING_TOPIC)
    away = world.conditions.choice(await client.replicas(at))
    await client.init_producer()
    await client.produce(at, ["old"] * world.conditions.choice((1, 2, 5)))
    away.is_held = True
    away.kill()
    request, gone = (
        DeleteTopicsRequest(topic_names=(PASSING_TOPIC,), timeout_ms=1_500),
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    )
    await client.request(None, ApiKey.DELETE_TOPICS, 5, request, lambda all: all.responses[0], (gone,))

    async def write_again(client: Client) -> None:
        await client.create(PASSING_TOPIC)
        await client.init_producer()
        await client.produce(at, ["new", "newer"])
        away.is_held = False
        away.start()
        for node in await client.replicas(at):
            found = await client.read_all(at, node.node_id, 2)
            world.checks.expect(found == ["new", "newer"], f"{node.host} has {found} in the recreated topic")

    await trio.sleep(1)  # until all brokers know of the deletion
    # Use a new client, because the recreated topic's leader epochs restart.
    await Client(world, "recreator").run(write_again)


async def replaced_coordinator(client: Client) -> None:
    """A group's coordinator is cut off from the other nodes. It must not return the offsets that it knew before."""
    world, client.transactional_id = client.world, client.name

    async def commit(offset: int) -> None:
        while True:
            with contextlib.suppress(TransactionEnded):
                await client.init_producer()
                await client.send_offset(PLAIN, offset)
                return await client.end_transaction(commit=True)

    await commit(1)
    node = (await client.replicas(("__consumer_offsets", 0)))[0]
    ways = [way for other in world.nodes if other is not node for way in permutations((node.host, other.host))]
    repairs = [world.network.cut(*way) for way in ways]
    await commit(2)
    client.remember((GROUP, client.name), node.node_id)
    offset = await client.committed_offset(PLAIN)
    world.checks.expect(offset == 2, f"a replaced coordinator returned the stale offset {offset}")
    for repair in repairs:
        repair()


async def quiet_partitions(client: Client) -> None:
    """Many partitions are quiet for longer than a follower may lag. Then some get a record, which commits at once."""
    world = client.world
    await client.create(QUIET_TOPIC, partitions=QUIET_PARTITIONS)
    await client.init_producer()
    await world.wait_whole(client)
    await trio.sleep(2)
    for index in world.conditions.sample(range(QUIET_PARTITIONS), 4):
        at = QUIET_TOPIC, index
        await client.leader(at)
        began_s = monotonic()
        await client.produce(at, [FILLER])
        took_s = monotonic() - began_s
        world.checks.expect(took_s < 0.4, f"a write to the quiet partition {at} took {took_s:.2f} s")


async def deposed_leader(client: Client) -> None:
    """A diskless leader is cut off from the other nodes, but not from its producers or the store, which is slow."""
    world = client.world
    assert world.store is not None
    node = (await client.replicas(PLAIN))[0]
    process = node.process
    assert process is not None
    ways = [way for other in world.nodes if other is not node for way in permutations((node.host, other.host))]
    repairs = [world.network.cut(*way) for way in ways]
    world.store.is_slow = True
    batch = build_batch([(FILLER.encode(), FILLER.encode(), wall_ms(), ())])
    for _ in range(70):
        if process.plane is not None and (partition := process.plane.partition(*PLAIN)) is not None:
            with contextlib.suppress(KafkaError):
                partition.append_records(batch, wall_ms())
            process.step_at_s = 0
        await trio.sleep(0.1)
    world.store.is_slow = False
    for repair in repairs:
        repair()


async def crashed_eligible_replica(client: Client) -> None:
    """The ISR empties. The first eligible replica to return has lost power, so it must not become the leader."""
    await client.init_producer()
    leader, crashed, lagging = await client.replicas(PLAIN)
    lagging.is_held = crashed.is_held = leader.is_held = True
    lagging.kill()
    for _ in range(5):
        await client.produce(PLAIN, [FILLER])
    crashed.loses_power = client.world.may_lose_data(crashed)
    for node in (crashed, leader):
        node.kill()
        await trio.sleep(FENCED_AFTER_S)
    for node in (crashed, lagging, leader):
        node.is_held = False
        node.start()
        await trio.sleep(2)


UNDRAWN_CONDITIONS: Final = {each.__name__: each for each in (deposed_leader, crashed_eligible_replica)}
"""No seed draws these. The first needs `--storage diskless`, and the second gets a separate controller."""
COMPACTS: Final = {"long_absence": True, "failed_follower": False} | dict.fromkeys(DISK_CONDITIONS, False)
"""Whether the run compacts, for conditions that depend on it. Compacting runs roll their first segment early."""
CONDITIONS: Final[dict[str, Callable[[Client], Awaitable[None]]]] = {
    each.__name__: each
    for each in (
        *(full_disk, failed_follower, swapped_addresses, unplugged_disk),
        *(long_absence, recreated_topic, replaced_coordinator, quiet_partitions),
    )
} | DISK_CONDITIONS
