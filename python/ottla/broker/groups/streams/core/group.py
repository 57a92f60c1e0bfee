"""A streams group of KIP-1071: what its records say, and what follows from it.

Its members run tasks, named by subtopology and partition. A task runs in one place at a time: who shall have it waits
until the one that has it says that it let go.

Source: Kafka's `StreamsGroup`, `StreamsGroupMember` and `CurrentAssignmentBuilder`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from enum import IntEnum, StrEnum
from typing import Any, Final, TypeAlias, TypeVar

from ottla._common.frozen import frozen
from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.groups.streams.core import records as streams_records
from ottla.broker.groups.streams.core.records import (
    HeldTasks,
    StreamsCurrentAssignmentKey,
    StreamsCurrentAssignmentValue,
    StreamsGroupEpochValue,
    StreamsGroupKey,
    StreamsKey,
    StreamsMemberKey,
    StreamsMemberValue,
    StreamsTargetMemberKey,
    StreamsTargetMemberValue,
    StreamsTargetMetadataKey,
    StreamsTargetMetadataValue,
    StreamsTopologyKey,
    StreamsTopologyValue,
    StreamsValue,
    Tasks,
)
from ottla.errors import ErrorCode

TaskSet: TypeAlias = frozenset[tuple[str, int]]
"""Subtopology and partition."""
NO_TASKS: Final[TaskSet] = frozenset()
V = TypeVar("V")


class StreamsGroupState(StrEnum):
    """Written as the wire spells it."""

    EMPTY = "Empty"
    NOT_READY = "NotReady"
    ASSIGNING = "Assigning"
    RECONCILING = "Reconciling"
    STABLE = "Stable"
    DEAD = "Dead"


class MemberState(IntEnum):
    """Where a member is on its way to its target; written into records."""

    STABLE = 0
    UNREVOKED_TASKS = 1
    UNRELEASED_TASKS = 2


@frozen
class StreamsTarget:
    active: TaskSet = NO_TASKS
    standby: TaskSet = NO_TASKS

    def value(self) -> StreamsTargetMemberValue:
        return StreamsTargetMemberValue(
            active_tasks=_written(self.active, Tasks), standby_tasks=_written(self.standby, Tasks), warmup_tasks=()
        )


@frozen
class StreamsMember:
    """A member as of its latest records."""

    member_id: str
    metadata: StreamsMemberValue | None = None
    member_epoch: int = 0
    previous_member_epoch: int = -1
    state: int = MemberState.STABLE
    active: TaskSet = NO_TASKS
    standby: TaskSet = NO_TASKS
    revoking: TaskSet = NO_TASKS
    """Active tasks that it was asked to let go of."""

    def metadata_record(self, group_id: str) -> CoordinatorRecord:
        return streams_records.record(StreamsMemberKey(group=group_id, member=self.member_id), self.metadata)

    def assignment_record(self, group_id: str) -> CoordinatorRecord:
        value = StreamsCurrentAssignmentValue(
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            state=self.state,
            active_tasks=_written(self.active, HeldTasks),
            standby_tasks=_written(self.standby, HeldTasks),
            warmup_tasks=(),
            active_tasks_pending_revocation=_written(self.revoking, HeldTasks),
        )
        return streams_records.record(StreamsCurrentAssignmentKey(group=group_id, member=self.member_id), value)


def by_subtopology(tasks: TaskSet) -> dict[str, tuple[int, ...]]:
    found: dict[str, list[int]] = {}
    for subtopology, partition in sorted(tasks):
        found.setdefault(subtopology, []).append(partition)
    return {subtopology: tuple(partitions) for subtopology, partitions in found.items()}


def _written(tasks: TaskSet, kind: Any) -> tuple[Any, ...]:
    return tuple(kind(subtopology_id=sub, partitions=partitions) for sub, partitions in by_subtopology(tasks).items())


def task_set(tasks: Iterable[Any] | None) -> TaskSet:
    """Of records or of requests."""
    return frozenset((found.subtopology_id, partition) for found in tasks or () for partition in found.partitions)


class StreamsGroup:
    """One group. It exists as long as there is a record of its epoch or of a member."""

    def __init__(self, group_id: str, timeline: Timeline) -> None:
        self.group_id: Final = group_id
        self._facts: TimelineDict[type[StreamsKey], StreamsValue] = TimelineDict(timeline)
        self.members: TimelineDict[str, StreamsMember] = TimelineDict(timeline)
        self.targets: TimelineDict[str, StreamsTarget] = TimelineDict(timeline)
        self.stopped_by: str | None = None
        """A member that has asked for the end of the whole application."""
        self.endpoint_epoch = 0
        """Moves when what members have or where they are reached changes."""
        self.asked_ms: dict[str, int] = {}
        """When a topic was asked for, in monotonic milliseconds."""

    @property
    def exists(self) -> bool:
        return StreamsGroupKey in self._facts or len(self.members) > 0

    @property
    def is_committed(self) -> bool:
        return self._facts.get_committed(StreamsGroupKey) is not None or self.members.has_committed

    @property
    def is_blank(self) -> bool:
        """Whether nothing is left of it and nothing can come back."""
        return all(d.is_blank for d in (self._facts, self.members, self.targets))

    def _fact(self, key: type[StreamsKey], kind: type[V], *, committed: bool = False) -> V | None:
        value = self._facts.get_committed(key) if committed else self._facts.get(key)
        return value if isinstance(value, kind) else None

    def epoch_value(self, *, committed: bool = False) -> StreamsGroupEpochValue:
        found = self._fact(StreamsGroupKey, StreamsGroupEpochValue, committed=committed)
        return found or StreamsGroupEpochValue(epoch=0, metadata_hash=0)

    def assignment_epoch(self, *, committed: bool = False) -> int:
        """The group epoch for which the targets were computed."""
        found = self._fact(StreamsTargetMetadataKey, StreamsTargetMetadataValue, committed=committed)
        return 0 if found is None else found.assignment_epoch

    def topology(self, *, committed: bool = False) -> StreamsTopologyValue | None:
        return self._fact(StreamsTopologyKey, StreamsTopologyValue, committed=committed)

    def target_of(self, member_id: str) -> StreamsTarget:
        return self.targets.get(member_id) or StreamsTarget()

    def state(self, *, is_ready: bool) -> StreamsGroupState:
        """As it is committed."""
        members = [member for _, member in self.members.committed_items()]
        epoch = self.epoch_value(committed=True).epoch
        if not members:
            return StreamsGroupState.EMPTY
        if not is_ready:
            return StreamsGroupState.NOT_READY
        if epoch > self.assignment_epoch(committed=True):
            return StreamsGroupState.ASSIGNING
        if any(member.state != MemberState.STABLE or member.member_epoch != epoch for member in members):
            return StreamsGroupState.RECONCILING
        return StreamsGroupState.STABLE

    def is_subscribed_to(self, topic: str) -> bool:
        topology = self.topology()
        if topology is None or not len(self.members):
            return False
        return any(
            topic in sub.source_topics or topic in [t.name for t in sub.repartition_source_topics]
            for sub in topology.subtopologies
        )

    # What records change

    def replay(self, key: StreamsKey, value: StreamsValue | None, *, offset: int) -> None:
        if isinstance(key, StreamsTargetMemberKey):
            if isinstance(value, StreamsTargetMemberValue):
                target = StreamsTarget(active=task_set(value.active_tasks), standby=task_set(value.standby_tasks))
                self.targets.put(key.member, target, offset=offset)
            else:
                self.targets.remove(key.member, offset=offset)
        elif isinstance(key, StreamsMemberKey):
            self.endpoint_epoch += 1
            old = self.members.get(key.member)
            if isinstance(value, StreamsCurrentAssignmentValue):
                new = replace(
                    old or StreamsMember(member_id=key.member),
                    member_epoch=value.member_epoch,
                    previous_member_epoch=value.previous_member_epoch,
                    state=value.state,
                    active=task_set(value.active_tasks),
                    standby=task_set(value.standby_tasks),
                    revoking=task_set(value.active_tasks_pending_revocation),
                )
                self.members.put(key.member, new, offset=offset)
            elif isinstance(value, StreamsMemberValue):
                new = replace(old or StreamsMember(member_id=key.member), metadata=value)
                self.members.put(key.member, new, offset=offset)
            elif not isinstance(key, StreamsCurrentAssignmentKey):
                self.members.remove(key.member, offset=offset)
                if not len(self.members):
                    self.stopped_by = None
        elif value is None:
            self._facts.remove(type(key), offset=offset)
        else:
            self._facts.put(type(key), value, offset=offset)

    def rebuild(self) -> None:
        """Records were taken back."""
        self.endpoint_epoch += 1
        self.asked_ms.clear()


def reconciled(
    member: StreamsMember, epoch: int, target: StreamsTarget, owned: TaskSet | None, others: TaskSet
) -> StreamsMember:
    """The member a step nearer to its target.

    Args:
        epoch: The group epoch that the target is of.
        owned: Active tasks that the member says it has; None: it said nothing.
        others: Active tasks that others have or have not let go of.
    """
    if member.revoking and (owned is None or owned & member.revoking):
        return member  # it has not let go yet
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
    """Each task to one member, as even as possible; it stays where it was. Kafka's assignor `sticky`.

    Args:
        members: Member -> its process and its last target.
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
    """Whether somebody may commit or fetch offsets: an administrator of an empty group, or a member."""
    if epoch < 0 and not len(group.members):
        return ErrorCode.NONE
    member = group.members.get(member_id)
    if member is None:
        return ErrorCode.UNKNOWN_MEMBER_ID
    # It may not have heard of its new epoch yet, and has its tasks until it says that it let go.
    known = (member.member_epoch, member.previous_member_epoch)
    return ErrorCode.NONE if epoch in known else ErrorCode.STALE_MEMBER_EPOCH


def streams_member_tombstones(group_id: str, member_id: str) -> list[CoordinatorRecord]:
    """What takes a member away."""
    return [
        streams_records.record(kind(group=group_id, member=member_id), None)
        for kind in (StreamsCurrentAssignmentKey, StreamsTargetMemberKey, StreamsMemberKey)
    ]


def streams_tombstones_of(group: StreamsGroup) -> list[CoordinatorRecord]:
    """What takes a whole group away."""
    found = [r for m, _ in group.members.items() for r in streams_member_tombstones(group.group_id, m)]
    kinds = (StreamsTargetMetadataKey, StreamsTopologyKey, StreamsGroupKey)
    return found + [streams_records.record(kind(group=group.group_id), None) for kind in kinds]
