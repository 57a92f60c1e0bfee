"""Known replication bugs, injected into the server on purpose. The simulation must detect each."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any

import trio
from msgspec.structs import replace

from ottla._common.queues import DELAY_STEP_MS
from ottla._native import DataPlane, ReplicatedPlane
from ottla._objects.store import ConditionFailed
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.controller.core.log_election import LogElection
from ottla.broker.controller.core.partition_control import PartitionControl
from ottla.broker.controller.core.tiering_control import TieringControl
from ottla.broker.coordinator.delegation import Delegation
from ottla.broker.groups.heartbeat_cache import HeartbeatCache
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.queues.core import levels, usage
from ottla.broker.queues.level import Level
from ottla.broker.queues.sizes import QueueSizes
from ottla.broker.remote import tails
from ottla.broker.remote.bucket import Bucket
from ottla.broker.remote.core import takeover
from ottla.broker.remote.core.layout import fence_key, wal_key
from ottla.broker.remote.core.wal import encode_directory
from ottla.broker.remote.janitor import Janitor
from ottla.broker.remote.wal import WriteAheadLog
from ottla.broker.remote.wal_reader import FencedLog
from ottla.broker.repair.runtime import Repairs
from ottla.broker.replication import manager
from ottla.broker.replication.losses import Losses
from ottla.broker.replication.manager import ReplicaManager
from ottla.broker.replication.runtime import IsrChanges, Proposal
from ottla.broker.rpc import dialer
from ottla.broker.share.core import partition as share_partition
from ottla.broker.share.core.partition import SharePartition
from ottla.broker.share.core.records import RecordState, Run
from ottla.broker.storage.directories import DirectoryAssignments
from ottla.broker.transactions import runtime as transactions
from tests.simulation.cluster.checks import PASSING_TOPIC, before
from tests.simulation.cluster.node import Node, current
from tests.simulation.cluster.world import World


def _replace(owner: object, name: str, change: Any) -> None:
    """Replace a method with `change`, which receives the original as its first argument."""
    method = getattr(owner, name)
    setattr(owner, name, lambda *arguments, **keywords: change(method, *arguments, **keywords))


def early_watermark(_: World) -> None:
    """Once all replicas are in sync, a leader waits for none of them."""
    hasty: dict[tuple[int, str, int], tuple[int, bool]] = {}
    """(Latest partition epoch, bug is active) by node and partition. The data plane ignores older epochs."""

    def lead(lead: Any, plane: Any, topic: str, indexes: Sequence[int], **role: Any) -> None:
        node_id = current().node.node_id
        # Exclude PASSING_TOPIC, because its partition epochs restart each time it is recreated.
        is_hasty = len(role["isr"]) == len(role["replicas"]) and topic != PASSING_TOPIC
        latest = role["partition_epoch"], is_hasty
        for index in indexes:
            hasty[node_id, topic, index] = max(latest, hasty.get((node_id, topic, index), latest))
        lead(plane, topic, indexes, **role | {"isr": [node_id] if is_hasty else role["isr"]})

    def take_isr_changes(take: Any, plane: Any) -> list[Proposal]:
        return [proposal for proposal in take(plane) if not hasty[current().node.node_id, *proposal[:2]][1]]

    _replace(ReplicatedPlane, "lead", lead)
    _replace(ReplicatedPlane, "take_isr_changes", take_isr_changes)
    _replace(ReplicaManager, "_log_config", lambda config, *a: config(*a) | {"min.insync.replicas": "1"})


def skipped_sync(_: World) -> None:
    """Segments are never synced."""
    before(Node, "start", lambda node: node.disk.fail("sync", path_suffix=".log", times=1 << 30, errno=None))


def acknowledged_before_sync(_: World) -> None:
    """The high watermark does not wait for syncs, whatever a topic's configuration says."""
    _replace(manager, "native_sync_settings", lambda settings, *arguments: dict.fromkeys(settings(*arguments), "false"))


def trusted_files(_: World) -> None:
    """A broker has no record of what its logs held, so it believes their files and checkpoints."""

    def remove_manifests(node: Node) -> None:
        for path in node.disk.paths() if node.process is None else ():
            if "log-manifest" in path:
                node.disk.corrupt(path, None)

    before(Node, "start", remove_manifests)


def no_repair(_: World) -> None:
    """Corruption is found and reported, and nothing is copied."""
    _replace(Repairs, "on_corruption_changed", lambda *_: None)


def last_leader_wins(_: World) -> None:
    """When no replica is eligible, the last leader is elected, whatever the others have."""

    def most_complete(most_complete: Any, election: LogElection, logs: Any) -> Any:
        last_leaders = [replica for replica in election.partition.last_known_elr if replica in logs]
        return last_leaders[0] if last_leaders else most_complete(election, logs)

    _replace(LogElection, "_most_complete", most_complete)


def unrecorded_loss(_: World) -> None:
    """A leader does not record where a power cut has ended its log, so groups keep their offsets."""
    _replace(Losses, "_add", lambda *_: None)


def no_epoch_check(_: World) -> None:
    """Skip the controller's broker epoch check, so it assumes that a restarted broker has lost no data."""
    _replace(PartitionControl, "on_broker_restarted", lambda restarted, *a, **_: restarted(*a, was_clean=True))


def isr_without_the_controller(_: World) -> None:
    """Let a leader shrink the ISR without the controller, using partition epochs between the controller's."""
    between = 1000

    def spread(enter: Any, *arguments: Any, **role: Any) -> None:
        enter(*arguments, **role | {"partition_epoch": round(role["partition_epoch"] * between)})

    async def propose(send: Any, changes: IsrChanges, proposals: Sequence[Proposal]) -> list[Proposal]:
        requested = []
        for topic, index, leader_epoch, epoch, members in proposals:
            partition, isr = changes._image().partition(topic, index), [node_id for node_id, _ in members]
            if partition is None or not set(isr) <= set(partition.isr):
                requested.append((topic, index, leader_epoch, epoch // between, members))
                continue
            role = {"leader_epoch": leader_epoch, "partition_epoch": (epoch + 1) / between, "isr": isr}
            changes._plane.lead(topic, [index], **role, replicas=partition.replicas, now_ms=now_ms(), wall_ms=wall_ms())
        return [(*again[:3], again[3] * between, again[4]) for again in await send(changes, requested)]

    _replace(ReplicatedPlane, "lead", spread)
    _replace(ReplicatedPlane, "follow", spread)
    _replace(IsrChanges, "_propose", propose)
    _replace(ReplicaManager, "_log_config", lambda config, *a: config(*a) | {"min.insync.replicas": "1"})


def missed_wake_up(world: World) -> None:
    """A broker sometimes loses the notifications of changed partitions."""

    def step(step: Any, plane: DataPlane, *arguments: Any) -> None:
        if world.conditions.random() < 0.2:
            plane.lose_changes()
        step(plane, *arguments)

    _replace(DataPlane, "step", step)


def unreported_full_disk(_: World) -> None:
    """A broker keeps its leaderships when its disk is full."""
    _replace(DirectoryAssignments, "set_full", lambda *_: None)


def unchecked_addresses(_: World) -> None:
    """A connection is kept whichever broker it leads to."""

    async def accept(stream: Any, address: Any, intended: Any) -> None:
        await trio.lowlevel.checkpoint()

    dialer._check_identity = accept


def unconfirmed_leadership(_: World) -> None:
    """A group coordinator returns stable offsets without checking that it still leads."""
    _replace(GroupCoordinator, "check_leadership", lambda *_: None)


def unreplayed_commits(world: World) -> None:
    """A group coordinator reads offsets without replaying the commits that the data plane has served."""
    world.commits_offsets = True
    _replace(Delegation, "catch_up", lambda catch_up, it, *, suspends: suspends and catch_up(it, suspends=True))


def kept_grants(world: World) -> None:
    """The data plane keeps serving a member's commits after its group has changed."""
    world.commits_offsets = True
    _replace(HeartbeatCache, "withdraw_groups", lambda *_: None)


def no_fence_check(_: World) -> None:
    """A diskless leader acknowledges what it has stored, without checking its fence."""

    async def is_fenced_after(_: WriteAheadLog, store: Any) -> bool:
        await store()
        return False

    WriteAheadLog._is_fenced_after = is_fenced_after


def fence_check_during_put(_: World) -> None:
    """A diskless leader checks its fence concurrently with the PUT."""

    async def is_fenced_after(log: WriteAheadLog, store: Any) -> bool:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store)
            return await log._bucket.exists(fence_key(log.name))

    WriteAheadLog._is_fenced_after = is_fenced_after


def list_before_fence(_: World) -> None:
    """A successor lists the write-ahead log before it writes the fence."""

    async def fence_and_list(log: FencedLog) -> Any:
        objects = await log._bucket.list(f"wal/{log._name}")
        await log._bucket.put(fence_key(log._name), b"")
        return objects

    FencedLog.fence_and_list = fence_and_list


def manifest_without_if_match(_: World) -> None:
    """Manifests are overwritten unconditionally."""

    async def overwrite(bucket: Bucket, key: str, content: bytes, *_: Any) -> str:
        await bucket.put(key, content)
        return ""

    Bucket.replace = overwrite


def seal_at_next_number(world: World) -> None:
    """In place of a fence, a successor creates the write-ahead log's next object, so that its writer cannot."""
    store, seal, sealed = world.store, encode_directory([]), set()
    assert store is not None

    def put(put: Any, key: str, content: bytes) -> None:
        if key.startswith("wal/") and store.objects.get(key, (b"",))[0] == seal:
            sealed.add(key.split("/")[1])
        else:
            put(key, content)

    async def is_fenced_after(log: WriteAheadLog, store: Any) -> bool:
        await store()
        return log.name in sealed

    async def fence_and_list(log: FencedLog) -> Any:
        while True:
            objects = await log._bucket.list(f"wal/{log._name}")
            number = int(objects[-1].key.rpartition("/")[2]) + 1 if objects else 0
            with contextlib.suppress(ConditionFailed):
                store.replace(wal_key(log._name, number), seal, None)
                return objects

    _replace(store, "put", put)
    WriteAheadLog._is_fenced_after = is_fenced_after
    FencedLog.fence_and_list = fence_and_list


def coordinator_older_than_records(_: World) -> None:
    """A restored coordinator continues from a backup that lags behind the diskless partitions."""
    transactions.first_producer_id = lambda _: 0
    manager.has_diskless_topic = tails.has_diskless_topic = lambda _: False


def unchecked_claims(_: World) -> None:
    """A leader relies on its manifest to learn of a restore, although a new partition has none."""

    async def check_owner(_: Janitor) -> None:
        await trio.lowlevel.checkpoint()

    Janitor.check_owner = check_owner
    Janitor.on_replaced = lambda _: None


def manifest_without_tiering_epoch(_: World) -> None:
    """A manifest counts as current although tiering was off since, and a crash has prevented its deletion."""

    async def never(_: Janitor) -> None:
        await trio.sleep_forever()

    relation = takeover.relation
    takeover.relation = lambda found, history: relation(replace(found, tiering_epoch=history.tiering_epoch), history)
    takeover.loss = lambda *_, **__: takeover.Loss.NO
    Janitor._delete_untiered = never


def tiering_ends_without_recall(_: World) -> None:
    """The objects are deleted as soon as tiering is off, whatever the replicas have."""
    TieringControl._is_complete = lambda *_: True


def backoff_lost_with_the_leader(_: World) -> None:
    """A new leader of a queue delivers released jobs at once."""
    _replace(SharePartition, "__init__", lambda init, *arguments, **given: init(*arguments, **given | {"now_ms": None}))


def unmerged_completions(_: World) -> None:
    """Completed jobs keep their history, so their ranges do not merge."""
    share_partition.completed = lambda first, last: Run(first, last, RecordState.ARCHIVED, first % 1000)  # type: ignore


def early_release(_: World) -> None:
    """A delayed job enters its queue when less than a step of its delay is left."""
    levels.is_due = lambda job, now_ms: job.due_ms - DELAY_STEP_MS <= now_ms


def advance_before_commit(_: World) -> None:
    """A level deletes its jobs as soon as it has begun to write their copies."""

    async def forward(forward: Any, level: Level, *arguments: Any) -> None:
        level._context.services.start_soon(forward, level, *arguments)

    _replace(Level, "_forward", forward)


def retention_past_the_start_offset(_: World) -> None:
    """Retention treats a queue like any other topic."""

    async def release(_: QueueSizes, __: Any, native: Any) -> None:
        native.set_unfinished_offset(1 << 40)

    QueueSizes._release_finished = release


def unlimited_grants(_: World) -> None:
    """A queue is measured only once."""
    usage.grant = lambda **_: 1 << 40
