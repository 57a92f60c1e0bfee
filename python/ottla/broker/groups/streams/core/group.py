"""The state of a streams group (KIP-1071), with its reconciliation and task assignor.

Members run tasks, each identified by a subtopology and a partition. An active task runs on one member at a time: its
next owner waits until the previous owner has acknowledged the revocation.

Source: Kafka's `StreamsGroup`, `StreamsGroupMember` and `CurrentAssignmentBuilder`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import IntEnum
from typing import Any, Final, TypeAlias, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.coordinator.core.timeline import Timeline
from ottla.broker.groups.core.modern_group import ModernGroup, ModernGroupState, ModernMember
from ottla.broker.groups.core.modern_records import GroupKey
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.streams.core.records import (
    CODEC,
    HeldTasks,
    StreamsCurrentAssignmentValue,
    StreamsGroupEpochValue,
    StreamsMemberValue,
    StreamsTargetMemberValue,
    StreamsTopologyKey,
    StreamsTopologyValue,
    Tasks,
)
from ottla.broker.groups.streams.core.topology import configure, input_topics
from ottla.errors import ErrorCode

TaskSet: TypeAlias = frozenset[tuple[str, int]]
"""Pairs of subtopology id and partition."""
NO_TASKS: Final[TaskSet] = frozenset()
V = TypeVar("V")


class MemberState(IntEnum):
    """The reconciliation state of a member, as stored in records."""

    STABLE = 0
    UNREVOKED_TASKS = 1
    UNRELEASED_TASKS = 2


class StreamsTarget(Struct, frozen=True, kw_only=True):
    """The target assignment of one member."""

    active: TaskSet = NO_TASKS
    standby: TaskSet = NO_TASKS


class StreamsMember(ModernMember, frozen=True, kw_only=True):
    """A member of a streams group."""

    metadata: StreamsMemberValue | None = None
    active: TaskSet = NO_TASKS
    standby: TaskSet = NO_TASKS
    revoking: TaskSet = NO_TASKS
    """Active tasks pending revocation."""

    def with_assignment(self, value: StreamsCurrentAssignmentValue | None) -> StreamsMember:
        if value is None:
            return self
        return replace(
            self,
            member_epoch=value.member_epoch,
            previous_member_epoch=value.previous_member_epoch,
            state=value.state,
            active=task_set(value.active_tasks),
            standby=task_set(value.standby_tasks),
            revoking=task_set(value.active_tasks_pending_revocation),
        )

    def assignment_value(self) -> StreamsCurrentAssignmentValue:
        return StreamsCurrentAssignmentValue(
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            state=self.state,
            active_tasks=task_ids(self.active, HeldTasks),
            standby_tasks=task_ids(self.standby, HeldTasks),
            warmup_tasks=(),
            active_tasks_pending_revocation=task_ids(self.revoking, HeldTasks),
        )


def task_ids(tasks: TaskSet, entry: Callable[..., V]) -> tuple[V, ...]:
    """Convert tasks to their form in records and messages: one `entry` per subtopology."""
    found: dict[str, list[int]] = {}
    for subtopology, partition in sorted(tasks):
        found.setdefault(subtopology, []).append(partition)
    return tuple(entry(subtopology_id=sub, partitions=tuple(partitions)) for sub, partitions in found.items())


def task_set(entries: Iterable[Any]) -> TaskSet:
    """The inverse of `task_ids`."""
    return frozenset((entry.subtopology_id, partition) for entry in entries for partition in entry.partitions)


class StreamsGroup(ModernGroup[StreamsMember, StreamsTarget]):
    """A streams group."""

    type_name = "streams"
    codec = CODEC
    initial_epoch = 0
    member_type = StreamsMember
    empty_target = StreamsTarget()

    def __init__(self, group_id: str, timeline: Timeline) -> None:
        super().__init__(group_id, timeline)
        self.shutdown_requested_by: str | None = None
        """The member that requested the shutdown of the whole application."""
        self.endpoint_epoch = 0
        """Incremented when the assignment or endpoint of any member may have changed."""
        self.requested_ms: dict[str, int] = {}
        """When the creation of each internal topic was last requested, in monotonic milliseconds."""

    @property
    def topology(self) -> StreamsTopologyValue | None:
        return self._values.get(StreamsTopologyKey)

    @property
    def committed_topology(self) -> StreamsTopologyValue | None:
        return self._values.get_committed(StreamsTopologyKey)

    def committed_state(self, topics: Topics) -> ModernGroupState:
        topology = self.committed_topology
        if self.members.has_committed and (topology is None or configure(topology.subtopologies, topics).problem):
            return ModernGroupState.NOT_READY
        return super().committed_state(topics)

    def is_subscribed_to(self, topic: str) -> bool:
        if self.topology is None or not len(self.members):
            return False
        return any(topic in input_topics(sub) for sub in self.topology.subtopologies)

    def _read_target(self, value: StreamsTargetMemberValue) -> StreamsTarget:
        return StreamsTarget(active=task_set(value.active_tasks), standby=task_set(value.standby_tasks))

    def _target_value(self, target: StreamsTarget) -> StreamsTargetMemberValue:
        active, standby = task_ids(target.active, Tasks), task_ids(target.standby, Tasks)
        return StreamsTargetMemberValue(active_tasks=active, standby_tasks=standby, warmup_tasks=())

    def _records_after_removal(self, members: Collection[StreamsMember], topics: Topics) -> list[CoordinatorRecord]:
        value = self._values.get(CODEC.epoch.key) or StreamsGroupEpochValue(epoch=0, metadata_hash=0)
        return [self.group_record(CODEC.epoch.key, replace(value, epoch=value.epoch + 1))]

    def replay(self, key: GroupKey, value: Any, *, offset: int) -> None:
        super().replay(key, value, offset=offset)
        if type(key) in (CODEC.member.key, CODEC.assignment.key):
            self.endpoint_epoch += 1
        if type(key) is CODEC.member.key and not len(self.members):
            self.shutdown_requested_by = None

    def rebuild(self) -> None:
        self.endpoint_epoch += 1
        self.requested_ms.clear()


def reconciled(
    member: StreamsMember, epoch: int, target: StreamsTarget, owned: TaskSet | None, others: TaskSet
) -> StreamsMember:
    """Return the member after one reconciliation step.

    Args:
        epoch: The assignment epoch of `target`.
        owned: The active tasks that the member reports, or None if the request omits them.
        others: The active tasks that other members own, including those pending revocation.
    """
    if member.revoking and (owned is None or owned & member.revoking):
        return member  # the revocation is not acknowledged yet
    surplus = member.active - target.active
    if surplus:
        return replace(
            member,
            state=MemberState.UNREVOKED_TASKS,
            active=member.active & target.active,
            standby=member.standby & target.standby,
            revoking=surplus,
        )
    free = target.active - others
    state = MemberState.STABLE if free == target.active else MemberState.UNRELEASED_TASKS
    new = replace(member, state=state, active=free, standby=target.standby - free, revoking=NO_TASKS)
    if member.member_epoch != epoch:
        new = replace(new, member_epoch=epoch, previous_member_epoch=member.member_epoch)
    return new


def assign_tasks(
    tasks: Mapping[str, int],
    stateful: Iterable[str],
    members: Mapping[str, tuple[str, StreamsTarget]],
    *,
    standby_replicas: int,
) -> dict[str, StreamsTarget]:
    """Assign tasks evenly, and keep them on their previous members where possible (Kafka's `sticky` assignor).

    Args:
        tasks: The number of tasks by subtopology id.
        stateful: The subtopologies that get standby tasks.
        members: The process id and previous target assignment by member id.
    """
    everything = [(sub, partition) for sub, count in sorted(tasks.items()) for partition in range(count)]
    if not members:
        return {}
    share, extra = divmod(len(everything), len(members))
    active: dict[str, set[tuple[str, int]]] = {member: set() for member in sorted(members)}
    left = set(everything)
    for member in sorted(members, key=lambda m: (-len(members[m][1].active), m)):
        limit = share + (extra > 0)
        active[member].update(sorted(members[member][1].active & left)[:limit])
        left -= active[member]
        extra -= len(active[member]) > share
    for task in sorted(left):
        limit = share + (extra > 0)
        free = [member for member in active if len(active[member]) < limit]
        chosen = min(free, key=lambda m: (task not in members[m][1].standby, len(active[m]), m))
        active[chosen].add(task)
        extra -= len(active[chosen]) > share
    standby: dict[str, set[tuple[str, int]]] = {member: set() for member in active}
    with_state = set(stateful)
    for task in everything if standby_replicas else ():
        if task[0] not in with_state:
            continue
        used = {members[member][0] for member in active if task in active[member]}
        for _ in range(standby_replicas):
            free = [member for member in standby if members[member][0] not in used]
            if not free:
                break
            chosen = min(free, key=lambda m: (task not in members[m][1].standby, len(standby[m]), m))
            standby[chosen].add(task)
            used.add(members[chosen][0])
    return {m: StreamsTarget(active=frozenset(active[m]), standby=frozenset(standby[m])) for m in active}


def check_member(group: StreamsGroup, *, member_id: str, epoch: int) -> ErrorCode:
    """Check whether a client may commit or fetch offsets: it must be a member, unless the group is empty."""
    if epoch < 0 and not len(group.members):
        return ErrorCode.NONE
    member = group.members.get(member_id)
    if member is None:
        return ErrorCode.UNKNOWN_MEMBER_ID
    # The member may not know its new epoch yet, and owns its tasks until it acknowledges their revocation.
    known = (member.member_epoch, member.previous_member_epoch)
    return ErrorCode.NONE if epoch in known else ErrorCode.STALE_MEMBER_EPOCH
