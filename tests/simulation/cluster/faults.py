"""Faults and operator actions for a simulated cluster."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._protocol.messages import add_raft_voter, describe_quorum
from ottla._protocol.messages import alter_partition_reassignments as reassignments
from ottla._protocol.messages import incremental_alter_configs as configs
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest
from ottla._protocol.messages.describe_topic_partitions import DescribeTopicPartitionsRequest
from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from ottla._protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config import ResourceType
from ottla.errors import ErrorCode
from tests.simulation.cluster import files
from tests.simulation.cluster.checks import PASSING_TOPIC
from tests.simulation.cluster.clients import SEGMENT_MS, At, Client
from tests.simulation.cluster.network import CONTROLLER_PORT
from tests.simulation.cluster.node import Node

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World


def kill(world: World, node: Node, _: float) -> None:
    node.kill()


def kill_while_writing(world: World, node: Node, _: float) -> None:
    process = node.process
    node.disk.crash_after(world.random.randrange(6))
    world.loop.after(0.5, lambda: node.process is process and node.kill())


def kill_all(world: World, _: Node, __: float) -> None:
    for node in world.nodes:
        node.loses_power |= world.is_synced and node.process is not None
        node.kill()


def fail_power(world: World, node: Node, duration_s: float) -> None:
    if world.is_synced or world.may_lose_data(node):
        node.loses_power = True
    kill_while_writing(world, node, duration_s)


def cut_power(world: World, node: Node, duration_s: float) -> None:
    """Cut the power of any set of nodes: all at the same moment, or each in the middle of a write."""
    if not world.is_synced:
        fail_power(world, node, duration_s)
        return
    running = [node for node in world.nodes if node.process is not None]
    is_simultaneous = world.random.random() < 0.5
    for each in world.random.sample(running, world.random.randint(1, len(running))):
        each.loses_power = True
        (kill if is_simultaneous else kill_while_writing)(world, each, duration_s)


def corrupt_files(world: World, node: Node, duration_s: float) -> None:
    """End the one node that may lose data, and corrupt files before it returns.

    Often the other nodes end too, so that it can return as a leader.
    """
    node = world.lossy_node(node)
    node.corrupt_before_start = world.random.choice(CORRUPTERS)
    end = world.random.choice((stop, stop, kill, fail_power))
    for each in world.random.choice(([node], world.brokers)):
        if each.process is not None:
            end(world, each, duration_s)


def replace_disk(world: World, node: Node, _: float) -> None:
    node = world.nodes[-1]
    if world.network.aliases:
        return  # a new node that is misrouted to the wrong controller assumes that it is misconfigured, and exits
    if node.settings["process.roles"] == "broker" and world.may_lose_data(node):
        node.kill()
        node.replace_disk()
        node.has_lost_disk = True


def stop(world: World, node: Node, _: float) -> None:
    assert node.process is not None
    node.process.server.stop()


def freeze(world: World, node: Node, duration_s: float) -> None:
    assert node.process is not None
    node.process.freeze(duration_s)


def keep_python_busy(world: World, node: Node, duration_s: float) -> None:
    assert node.process is not None
    world.loop.pause(node.process, duration_s)


def isolate(world: World, node: Node, duration_s: float) -> None:
    """Isolate a node from everything, or from everything but the clients."""
    _cut(world, node, world.random.choice((world.hosts, world.hosts[1:])), duration_s)


def cut_one_link(world: World, node: Node, duration_s: float) -> None:
    _cut(world, node, [world.random.choice(world.hosts)], duration_s)


def _cut(world: World, node: Node, others: list[str], duration_s: float) -> None:
    out, back = [(node.host, other) for other in others], [(other, node.host) for other in others]
    for way in world.random.choice((out, back, out + back)):
        world.loop.after(duration_s, world.network.cut(*way))


def reset_connections(world: World, _: Node, __: float) -> None:
    for link in [link for link in world.network.links if world.random.random() < 0.3]:
        link.reset()


def fill_disk(world: World, node: Node, duration_s: float) -> None:
    node.may_fail = True
    node.disk.set_free_bytes(world.random.choice((0, 300, 1 << 20)))
    world.loop.after(duration_s, node.disk.heal)


def stall_disk(world: World, node: Node, duration_s: float) -> None:
    node.disk_busy_until_s = monotonic() + duration_s


def fail_disk(world: World, node: Node, duration_s: float) -> None:
    """Inject I/O errors. The controller counts a failed log as lost if its broker restarts before recovery."""
    if world.is_synced or world.may_lose_data(node):
        node.may_fail = True
        node.disk.fail(world.random.choice(("write", "sync")), path_suffix=".log", times=2, errno=errno.EIO)
        world.loop.after(duration_s, node.disk.heal)


def lose_writes_at_sync(world: World, node: Node, duration_s: float) -> None:
    """Fail a partition's next sync, at a segment roll or shutdown, and drop the unwritten data."""
    if world.is_synced or world.may_lose_data(node):
        node.may_fail = node.drops_pages = True
        topic = world.random.choice(world.topics)
        for log_dir in node.log_dirs:
            node.disk.lose_writes_at_sync(f"{log_dir}/{topic}-0")
        world.loop.after(max(duration_s, SEGMENT_MS / 1000), node.disk.heal)


def swap_addresses(world: World, node: Node, duration_s: float) -> None:
    """Make the names of two nodes lead to each other, as stale DNS entries do, and reset the connections to them."""
    network, other = world.network, world.conditions.choice([each for each in world.brokers if each is not node])
    if not network.aliases and all(Path(each.log_dirs[0], "meta.properties").exists() for each in world.nodes):
        network.aliases = {node.host: other.host, other.host: node.host}
        world.loop.after(duration_s, network.aliases.clear)
        for link in [link for link in network.links if link.processes[1].host in network.aliases]:
            link.reset()


def unplug_log_dir(world: World, node: Node, duration_s: float) -> None:
    """Restart a broker without its second log directory, and later with it."""

    def restart_with(log_dirs: list[str]) -> None:
        node.settings["log.dirs"] = ",".join(log_dirs)
        node.kill()
        node.start()

    if "," in node.settings["log.dirs"] and world.may_lose_data(node):
        restart_with(node.log_dirs[:1])
        world.loop.after(duration_s, restart_with, node.log_dirs)


async def elect_preferred_leaders(client: Client) -> None:
    await client.request(None, ApiKey.ELECT_LEADERS, 2, ElectLeadersRequest(topic_partitions=None, timeout_ms=1_500))


async def elect_uncleanly(client: Client, at: At) -> None:
    wanted = (TopicPartitions(topic=at[0], partitions=(at[1],)),)
    request = ElectLeadersRequest(election_type=1, topic_partitions=wanted, timeout_ms=1_500)
    await client.request(None, ApiKey.ELECT_LEADERS, 2, request)


async def elect_without_lost_last_leaders(client: Client) -> None:
    """End the one wait that needs an operator: all replicas have crashed, and the last leader's disk is gone.

    The other replicas have every committed record between them, so the checks still allow no loss.
    """
    described = await client.request(None, ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, DescribeTopicPartitionsRequest())
    for topic in described.topics:
        for partition in topic.partitions:
            has_eligible = partition.isr_nodes or partition.eligible_leader_replicas
            is_last_leader_lost = set(partition.last_known_elr or ()) & set(partition.offline_replicas)
            if is_last_leader_lost and not has_eligible:
                client.world.trace("unclean election", topic.name, partition.partition_index)
                await elect_uncleanly(client, (topic.name, partition.partition_index))


async def make_a_topic_again(client: Client) -> None:
    await client.create(PASSING_TOPIC)
    await client.request(
        None, ApiKey.DELETE_TOPICS, 5, DeleteTopicsRequest(topic_names=(PASSING_TOPIC,), timeout_ms=1_500)
    )
    await client.create(PASSING_TOPIC)


async def end_compaction(client: Client) -> None:
    """Turn compaction off. Replicas must still copy the remaining gaps."""
    policy = configs.AlterableConfig(name="cleanup.policy", value="delete")
    topic = configs.AlterConfigsResource(resource_type=ResourceType.TOPIC, resource_name="plain", configs=(policy,))
    request = configs.IncrementalAlterConfigsRequest(resources=(topic,))
    await client.request(None, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request, lambda all: all.responses[0])


async def reassign(client: Client) -> None:
    """Reassign the first partition of each topic, and sometimes revert that."""
    world = client.world
    chosen = tuple(node.node_id for node in world.random.sample(world.brokers, world.replication_factor))
    for replicas in world.random.choice(([chosen], [chosen], [chosen, None])):
        wanted = (reassignments.ReassignablePartition(partition_index=0, replicas=replicas),)
        names = (*world.topics, "__consumer_offsets", "__transaction_state", "__share_group_state")
        topics = tuple(reassignments.ReassignableTopic(name=name, partitions=wanted) for name in names)
        request = reassignments.AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=1_500)
        await client.request(None, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, request)


async def delete_records(client: Client) -> None:
    """Delete the records of one partition that the reader has read, if no other client needs them."""
    if "transactional" not in client.world.loads and client.world.loads:
        return
    at = "transactional" if client.world.loads else "plain", 0
    offset = max((place[2] for place, _ in client.world.history.read if place[:2] == at), default=0)
    await client.delete_records(at, offset)


async def remove_and_add_a_voter(client: Client) -> None:
    requested = describe_quorum.DescribeQuorumRequestTopicData(
        topic_name="__cluster_metadata", partitions=(describe_quorum.DescribeQuorumRequestPartitionData(),)
    )
    quorum = await client.request(
        None, ApiKey.DESCRIBE_QUORUM, 2, describe_quorum.DescribeQuorumRequest(topics=(requested,))
    )
    voter = client.world.random.choice(quorum.topics[0].partitions[0].current_voters)
    if voter.replica_directory_id is None:
        return
    named: dict[str, Any] = {"voter_id": voter.replica_id, "voter_directory_id": voter.replica_directory_id}
    rejections = ErrorCode.INVALID_REQUEST, ErrorCode.VOTER_NOT_FOUND, ErrorCode.DUPLICATE_VOTER
    await client.request(None, ApiKey.REMOVE_RAFT_VOTER, 0, RemoveRaftVoterRequest(**named), accepted=rejections)
    await trio.sleep(client.world.random.choice((0, 2)))
    listener = add_raft_voter.Listener(name="CONTROLLER", host=f"node{voter.replica_id}", port=CONTROLLER_PORT)
    request = add_raft_voter.AddRaftVoterRequest(**named, listeners=(listener,), timeout_ms=1_500)
    await client.request(None, ApiKey.ADD_RAFT_VOTER, 0, request, accepted=rejections)


CORRUPTERS: Final = (*[files.corrupt_partitions] * 4, *[files.corrupt_checkpoint] * 2, files.corrupt_metadata)
FAULTS: Final[tuple[Callable[[World, Node, float], None], ...]] = (
    *(kill, kill, kill_while_writing, kill_all, fail_power, cut_power, replace_disk, stop, stop),
    *(freeze, keep_python_busy, keep_python_busy, isolate, isolate, cut_one_link, cut_one_link, reset_connections),
    *(fill_disk, stall_disk, fail_disk, lose_writes_at_sync, corrupt_files, corrupt_files),
)
"""Each fault takes the affected node and its duration in seconds."""
DISK_FAULTS: Final = (stall_disk, stall_disk, fail_disk, lose_writes_at_sync, stop)
"""Faults that harsh runs inject more often. A shutdown syncs all logs."""
POWER_FAULTS: Final = (cut_power, cut_power, kill_all, corrupt_files, corrupt_files, corrupt_files, stall_disk, isolate)
"""The faults of `--power`."""
RARE_FAULTS: Final = (swap_addresses, unplug_log_dir)
"""Faults that are added to the others, drawn from `World.conditions`."""
OPERATIONS: Final = (
    elect_preferred_leaders,
    make_a_topic_again,
    end_compaction,
    reassign,
    delete_records,
    remove_and_add_a_voter,
)
