"""What happens during a migration: faults of both clusters and of the command, and the operators' changes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from ottla._protocol.messages import alter_partition_reassignments as reassignments
from ottla._protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.simulation.cluster import faults
from tests.simulation.cluster.clients import Client
from tests.simulation.cluster.mirroring.command import HOST
from tests.simulation.cluster.mirroring.workload import (
    COMPACTED,
    PLAIN,
    TRANSACTIONAL,
    UNSTABLE,
    produce_plainly,
    producer_ids,
    root,
    values,
)

if TYPE_CHECKING:
    from tests.simulation.cluster.mirroring.world import Cluster, MirrorWorld
    from tests.simulation.cluster.node import Node

TOPICS: Final = {
    PLAIN[0]: {"segment.ms": "1500"},
    TRANSACTIONAL[0]: {},
    COMPACTED[0]: {"cleanup.policy": "compact", "segment.ms": "700", "min.cleanable.dirty.ratio": "0.01"},
    UNSTABLE[0]: {"ottla.sync.enable": "false"},
}
FAULTS: Final = (
    *(faults.kill, faults.kill_while_writing, faults.stop, faults.freeze, faults.keep_python_busy),
    *(faults.isolate, faults.cut_one_link, faults.reset_connections, faults.stall_disk),
)
"""None of them loses a record."""
DURATIONS_S: Final = (0.2, 1, 3)


async def _create(client: Client, name: str, **more: str) -> None:
    configs = tuple(CreatableTopicConfig(name=key, value=value) for key, value in (TOPICS[name] | more).items())
    topic = CreatableTopic(name=name, num_partitions=1, replication_factor=1, configs=configs)
    request = CreateTopicsRequest(topics=(topic,), timeout_ms=1_500)
    outcomes = ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_REPLICATION_FACTOR
    while (
        await client.request(None, ApiKey.CREATE_TOPICS, 7, request, lambda all: all.topics[0], outcomes)
    ).error_code is outcomes[1]:
        await client.rest(0.4)


async def _wait_formed(client: Client) -> None:
    request = MetadataRequest(topics=())
    while len((metadata := await client.request(None, ApiKey.METADATA, 9, request)).brokers) < len(
        client.world.brokers
    ):
        await client.rest(0.2)
    client.world.cluster_id = metadata.cluster_id


async def prepare_source(client: Client) -> None:
    await _wait_formed(client)
    world = root(client)
    for name in TOPICS:
        drops_tombstones = name == COMPACTED[0] and world.random.random() < 0.4
        world.judge.may_diverge |= {name} if drops_tombstones else set()
        await _create(client, name, **({"delete.retention.ms": "1000"} if drops_tombstones else {}))


async def prepare_target(client: Client) -> None:
    """Have each broker cache a block of low producer ids."""
    await _wait_formed(client)
    await producer_ids(client)


async def delete_topic(client: Client, name: str) -> None:
    client.world.trace("OPERATOR deletes", name)
    request = DeleteTopicsRequest(topic_names=(name,), timeout_ms=1_500)
    outcomes = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,)
    await client.request(None, ApiKey.DELETE_TOPICS, 5, request, lambda all: all.responses[0], outcomes)


def _running(cluster: Cluster) -> list[Node]:
    return [node for node in cluster.nodes if node.process is not None]


def _disturb(cluster: Cluster) -> None:
    if running := _running(cluster):
        fault, node, duration_s = (cluster.random.choice(each) for each in (FAULTS, running, DURATIONS_S))
        cluster.trace(fault.__name__, node.host, duration_s)
        fault(cast("Any", cluster), node, duration_s)


async def disturb_source(world: MirrorWorld) -> None:
    _disturb(world.source)


async def disturb_target(world: MirrorWorld) -> None:
    _disturb(world.target)


async def kill_source(world: MirrorWorld) -> None:
    world.random.choice(world.source.nodes).kill()


async def kill_target_leader(world: MirrorWorld) -> None:
    at = world.random.choice((PLAIN, TRANSACTIONAL))
    for node in _running(world.target):
        if world.judge.leads(node, at):
            faults.kill_while_writing(cast("Any", world.target), node, 0)


async def fail_target_power(world: MirrorWorld) -> None:
    """Only the last node loses power. If it is alone, the copy loses its tail, and the command must restore that."""
    node = world.target.nodes[-1]
    node.loses_power = node.process is not None
    node.kill()


async def kill_command(world: MirrorWorld) -> None:
    if world.commands:
        world.random.choice(world.commands).kill()


async def isolate_command(world: MirrorWorld) -> None:
    """Hold a request back, so that it arrives after those of a later command."""
    for node in world.random.choice((world.source, world.target)).nodes:
        way = world.random.choice(((HOST, node.host), (node.host, HOST)))
        world.loop.after(world.random.choice(DURATIONS_S), world.network.cut(*way))


async def _while_commands_are_down(world: MirrorWorld, change: Callable[[], Awaitable[None]]) -> None:
    """Make a change of the source, which in most runs no command sees until it is complete."""
    is_unobserved = world.random.random() < 0.7
    world.holds_commands += is_unobserved
    for command in list(world.commands) * is_unobserved:
        command.kill()
    await change()
    await trio.sleep(world.random.choice((0, 1)) * is_unobserved)
    world.holds_commands -= is_unobserved


async def truncate_source(world: MirrorWorld) -> None:
    async def fail_power() -> None:
        world.judge.may_diverge.add(UNSTABLE[0])
        for node in _running(world.source):
            node.loses_power = True
            node.kill()
            node.start()
        if world.random.random() < 0.7:
            await world.source.as_client("burst", outgrow)

    async def outgrow(client: Client) -> None:
        while (await produce_plainly(client, UNSTABLE, *values(1))).base_offset < world.judge.copied[UNSTABLE]:
            pass

    await _while_commands_are_down(world, fail_power)


async def recreate_source_topic(world: MirrorWorld) -> None:
    async def recreate(client: Client) -> None:
        world.judge.may_diverge.add(UNSTABLE[0])
        await delete_topic(client, UNSTABLE[0])
        await _create(client, UNSTABLE[0])

    await _while_commands_are_down(world, lambda: world.source.as_client("admin", recreate))


async def delete_source_records(world: MirrorWorld) -> None:
    """Delete a prefix, which may end within a batch or a transaction, and beyond the copy."""

    async def delete(client: Client) -> None:
        at = world.random.choice((PLAIN, TRANSACTIONAL))
        offset = await client.latest_offset(at)
        offset = world.random.choice((offset, world.random.randint(0, offset)))
        topic = DeleteRecordsTopic(name=at[0], partitions=(DeleteRecordsPartition(partition_index=0, offset=offset),))
        await client.request(at, ApiKey.DELETE_RECORDS, 2, DeleteRecordsRequest(topics=(topic,), timeout_ms=1_500))

    await world.source.as_client("admin", delete)


async def add_source_partition(world: MirrorWorld) -> None:
    async def add(client: Client) -> None:
        topic = CreatePartitionsTopic(name=PLAIN[0], count=2, assignments=None)
        request = CreatePartitionsRequest(topics=(topic,), timeout_ms=1_500)
        outcomes = ErrorCode.INVALID_PARTITIONS, ErrorCode.INVALID_REPLICATION_FACTOR
        result = await client.request(None, ApiKey.CREATE_PARTITIONS, 3, request, lambda all: all.results[0], outcomes)
        world.plain_partitions = world.plain_partitions if result.error_code is outcomes[1] else 2

    await world.source.as_client("admin", add)


async def delete_copy(world: MirrorWorld) -> None:
    """The command creates it again with the same id, perhaps while a replica of the earlier copy is away."""
    if len(world.target.nodes) > 1:
        world.random.choice((faults.kill, faults.isolate))(cast("Any", world.target), world.target.nodes[-1], 3)
    await world.target.as_client("admin", delete_topic, world.random.choice((COMPACTED, UNSTABLE))[0])


async def reassign_copy(world: MirrorWorld) -> None:
    async def reassign(client: Client) -> None:
        name, nodes = world.random.choice(list(TOPICS)), world.target.nodes
        world.target.reassigned.add(name)
        replicas = tuple(node.node_id for node in world.random.sample(nodes, min(3, len(nodes))))
        wanted = (reassignments.ReassignablePartition(partition_index=0, replicas=replicas),)
        topics = (reassignments.ReassignableTopic(name=name, partitions=wanted),)
        request = reassignments.AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=1_500)
        await client.request(None, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, request)

    await world.target.as_client("admin", reassign)


ACTIONS: Final[tuple[Callable[[MirrorWorld], Awaitable[None]], ...]] = (
    *(kill_command, kill_command, isolate_command),
    *(kill_source, disturb_source, truncate_source, recreate_source_topic),
    *(delete_source_records, delete_source_records, add_source_partition),
    *(kill_target_leader, kill_target_leader, disturb_target, disturb_target, fail_target_power),
    *(delete_copy, reassign_copy),
)
