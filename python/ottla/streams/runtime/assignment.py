"""Assigns tasks to group members: balanced, sticky, and close to existing state. Sans-I/O.

Members exchange their state and their assignments as JSON in the user data of the classic protocol. The rules follow
Kafka's HighAvailabilityTaskAssignor (KIP-441).
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from ottla.streams.errors import StreamsError
from ottla.streams.runtime.layout import TaskId

PROTOCOL: Final = "ottla-streams"
"""The name of the assignor. Java applications use a different one, so they cannot join the group."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberState:
    """What a stream thread reports when it joins the group. After Kafka's `KafkaStreamsState` (KIP-924).

    `task.assignor.class` receives one for each member. A task id is a `(subtopology, partition)` tuple.
    """

    process_id: str
    """Identifies the instance. All of its threads report the same id."""
    host: str = ""
    """The instance's `application.server`, or an empty string."""
    transactional_id: str = ""
    active: tuple[TaskId, ...] = ()
    """The tasks that the thread currently runs."""
    progress: Mapping[TaskId, int] = field(default_factory=dict)
    """For each task whose state the instance has, the sum of its changelog offsets."""
    tags: Mapping[str, str] = field(default_factory=dict)
    """The instance's `client.tag.*` settings, without the prefix."""
    is_stopping: bool = False
    """The member requests the shutdown of the whole application after an error."""


@dataclass(slots=True, kw_only=True)
class Share:
    """The tasks assigned to one stream thread.

    Modelled on Kafka's `KafkaStreamsAssignment` (KIP-924). Despite its name, it is unrelated to share groups.
    """

    active: list[TaskId] = field(default_factory=list)
    """The tasks that it processes."""
    standby: list[TaskId] = field(default_factory=list)
    """The tasks whose state it replicates."""
    warmup: list[TaskId] = field(default_factory=list)
    """Standby tasks that become active on this member once they have caught up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    standby_replicas: int = 0
    acceptable_lag: int = 10_000
    max_warmups: int = 2
    rack_aware_tags: tuple[str, ...] = ()


def assign(
    members: Mapping[str, MemberState], tasks: Iterable[TaskId], stateful: Collection[int], rules: Rules
) -> dict[str, Share]:
    """Assign each task to one member, as evenly as possible, and its standbys to other instances."""
    shares = {member: Share() for member in sorted(members)}
    if not shares:
        return shares
    progress = _progress(members)
    wanted = _even(members, sorted(tasks), progress)
    warmups = 0
    for task, member in wanted.items():
        known = progress.get(task, {})
        process = members[member].process_id
        best = max(known.values(), default=0)
        runner = member
        if task.subtopology in stateful and best - known.get(process, 0) > rules.acceptable_lag:
            ahead = [m for m in shares if best - known.get(members[m].process_id, -best) <= rules.acceptable_lag]
            runner = min(ahead, key=lambda m: (task not in members[m].active, len(shares[m].active), m))
            if warmups < rules.max_warmups:
                warmups += 1
                shares[member].warmup.append(task)
        shares[runner].active.append(task)
    if rules.standby_replicas:
        _add_standbys(members, shares, stateful, progress, rules)
    return shares


TaskAssignor: TypeAlias = Callable[[Mapping[str, MemberState], dict[str, Share]], Mapping[str, Share]]
"""Takes the members and the built-in assignment, both by member id. Returns the assignment to use (KIP-924)."""


def reassign(
    assignor: TaskAssignor, members: Mapping[str, MemberState], proposed: dict[str, Share]
) -> dict[str, Share]:
    """Call `task.assignor.class`. Raises StreamsError if it fails or returns an invalid assignment."""
    tasks = {task for share in proposed.values() for task in share.active}
    try:
        shares = {member: Share() for member in members} | dict(assignor(members, proposed))
        if unknown := shares.keys() - members.keys():
            raise ValueError(f"there is no member {min(unknown)}")
        if sorted(task for share in shares.values() for task in share.active) != sorted(tasks):
            raise ValueError("each task must be active on exactly one member")
        held = [(members[m].process_id, t) for m, s in shares.items() for t in (*s.active, *s.standby, *s.warmup)]
        if len(set(held)) < len(held) or any(task not in tasks for _, task in held):
            raise ValueError("a standby must be a known task that its instance does not already have")
    except Exception as error:
        raise StreamsError(f"task.assignor.class: {error}") from error
    return shares


def _progress(members: Mapping[str, MemberState]) -> dict[TaskId, dict[str, int]]:
    """Task -> process id -> the sum of its changelog offsets."""
    found: dict[TaskId, dict[str, int]] = {}
    for state in members.values():
        for task, position in state.progress.items():
            processes = found.setdefault(task, {})
            processes[state.process_id] = max(position, processes.get(state.process_id, 0))
    return found


def _even(
    members: Mapping[str, MemberState], tasks: list[TaskId], progress: Mapping[TaskId, Mapping[str, int]]
) -> dict[TaskId, str]:
    """Task -> member. A task stays with its member unless that member has too many."""
    share, extra = divmod(len(tasks), len(members))
    wanted: dict[TaskId, str] = {}
    loads = dict.fromkeys(sorted(members), 0)
    there = set(tasks)
    for member in sorted(members, key=lambda m: (-len(members[m].active), m)):
        mine = [task for task in members[member].active if task in there and task not in wanted]
        # Prefer to move tasks whose state other instances already have. Break ties evenly across sub-topologies.
        process = members[member].process_id
        mine.sort(key=lambda task: (sum(p != process for p in progress.get(task, ())), task.partition, task))
        limit = share + (extra > 0)
        for task in mine[:limit]:
            wanted[task] = member
        loads[member] = len(mine[:limit])
        extra -= loads[member] > share
    for task in tasks:
        if task not in wanted:
            known = progress.get(task, {})
            limit = share + (extra > 0)
            member = min(
                (m for m in loads if loads[m] < limit),
                key=lambda m: (-known.get(members[m].process_id, 0), loads[m], m),
            )
            wanted[task] = member
            loads[member] += 1
            extra -= loads[member] > share
    return dict(sorted(wanted.items()))


def _add_standbys(
    members: Mapping[str, MemberState],
    shares: Mapping[str, Share],
    stateful: Collection[int],
    progress: Mapping[TaskId, Mapping[str, int]],
    rules: Rules,
) -> None:
    runners = {task: member for member, share in shares.items() for task in share.active}
    for task, runner in sorted(runners.items()):
        if task.subtopology not in stateful:
            continue
        used = [runner, *(member for member, share in shares.items() if task in share.warmup)]
        for _ in range(rules.standby_replicas - len(used) + 1):
            processes = {members[member].process_id for member in used}
            free = [member for member in shares if members[member].process_id not in processes]
            if not free:
                break

            def cost(member: str, task: TaskId = task, used: list[str] = used) -> tuple[int, bool, int, str]:
                tags = members[member].tags
                same = sum(
                    tags.get(tag) == members[other].tags.get(tag) for tag in rules.rack_aware_tags for other in used
                )
                has_state = members[member].process_id in progress.get(task, ())
                return same, not has_state, len(shares[member].standby), member

            chosen = min(free, key=cost)
            shares[chosen].standby.append(task)
            used.append(chosen)


# ---- user data ----


def encode_state(state: MemberState) -> bytes:
    return json.dumps(
        {
            "process": state.process_id,
            "host": state.host,
            "transactional_id": state.transactional_id,
            "active": [str(task) for task in state.active],
            "progress": {str(task): position for task, position in state.progress.items()},
            "tags": dict(state.tags),
            "stopping": state.is_stopping,
        }
    ).encode()


def decode_state(data: bytes) -> MemberState:
    """Raises ValueError or KeyError for malformed data."""
    found = json.loads(data)
    return MemberState(
        process_id=found["process"],
        host=found["host"],
        transactional_id=found["transactional_id"],
        active=tuple(TaskId.parse(task) for task in found["active"]),
        progress={TaskId.parse(task): position for task, position in found["progress"].items()},
        tags=found["tags"],
        is_stopping=found["stopping"],
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceView:
    """What every member knows about one member, for routing queries and fencing."""

    process_id: str = ""
    host: str
    transactional_id: str = ""
    active: tuple[TaskId, ...]
    standby: tuple[TaskId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Assigned:
    """The assignment that one member receives."""

    share: Share
    members: Mapping[str, InstanceView]
    is_stopping: bool = False
    stopped_by: tuple[str, ...] = ()
    """The process ids of the instances that requested the application's shutdown."""


def encode_assigned(member: str, shares: Mapping[str, Share], members: Mapping[str, MemberState]) -> bytes:
    def texts(tasks: Iterable[TaskId]) -> list[str]:
        return [str(task) for task in tasks]

    all_members: dict[str, Any] = {
        each: [
            members[each].process_id,
            members[each].host,
            members[each].transactional_id,
            texts(share.active),
            texts(share.standby + share.warmup),
        ]
        for each, share in shares.items()
    }
    share = shares[member]
    return json.dumps(
        {
            "active": texts(share.active),
            "standby": texts(share.standby),
            "warmup": texts(share.warmup),
            "members": all_members,
            "stopping": any(state.is_stopping for state in members.values()),
            "stopped_by": [state.process_id for state in members.values() if state.is_stopping],
        }
    ).encode()


def decode_assigned(data: bytes) -> Assigned:
    """Raises ValueError or KeyError for malformed data."""
    found = json.loads(data)

    def tasks(texts: Iterable[str]) -> list[TaskId]:
        return [TaskId.parse(text) for text in texts]

    return Assigned(
        share=Share(active=tasks(found["active"]), standby=tasks(found["standby"]), warmup=tasks(found["warmup"])),
        members={
            member: InstanceView(
                process_id=process_id,
                host=host,
                transactional_id=transactional_id,
                active=tuple(tasks(active)),
                standby=tuple(tasks(standby)),
            )
            for member, (process_id, host, transactional_id, active, standby) in found["members"].items()
        },
        is_stopping=found["stopping"],
        stopped_by=tuple(found.get("stopped_by", ())),
    )
