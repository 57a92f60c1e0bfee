"""Sans-I/O findings about damaged, repaired, set-aside and lost records, which brokers report in DescribeLogDirs."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from ottla._common.storage_conditions import ConditionKind
from ottla._common.topic_partition import TopicPartition
from ottla._common.topics import SYNC_ENABLE
from ottla._protocol.messages.describe_log_dirs import ScrubProgress, StorageCondition
from ottla.console.formatting import duration, size, some
from ottla.console.snapshot import ClusterSnapshot, Finding

LINES_MAX: Final = 10
"""The most ranges that one finding lists."""


@dataclass(frozen=True, slots=True)
class _Group:
    """The conditions of one kind on one broker."""

    broker_id: int
    conditions: Sequence[StorageCondition]
    now_ms: int
    servers: str
    has_other_replicas: bool
    """False if each of the partitions is known to have only this replica."""

    @property
    def places(self) -> str:
        partitions = dict.fromkeys(map(_place, self.conditions))
        return some(list(partitions))

    @property
    def topic(self) -> str | None:
        return self.conditions[0].topic or None

    @property
    def lines(self) -> str:
        lines = [self._line(condition) for condition in self.conditions[:LINES_MAX]]
        if len(self.conditions) > LINES_MAX:
            lines.append(f"There are {len(self.conditions) - LINES_MAX:,} more. `ottla why topic` lists a topic's.")
        return "\n".join(lines)

    def _line(self, condition: StorageCondition) -> str:
        parts = [_place(condition)]
        if condition.first_offset >= 0:
            last = condition.end_offset - 1 if condition.end_offset >= 0 else "the end"
            parts.append(f"offsets {condition.first_offset} to {last}")
        if condition.time_ms >= 0:
            parts.append(f"{duration(self.now_ms - condition.time_ms)} ago")
        return f"{', '.join(parts)}: {condition.reason}."


def _place(condition: StorageCondition) -> str:
    if condition.partition_index < 0:
        return condition.topic or condition.path
    return str(TopicPartition(condition.topic, condition.partition_index))


def _corrupt(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} has damaged records without an intact copy: {group.places}"
    if group.has_other_replicas:
        start = "Start any stopped replica: the repair then continues by itself. Otherwise put"
    else:
        start = "Put"
    remedy = (
        f"{start} the segment back from a backup while the broker is stopped. If the records are lost for good,"
        " this lets consumers skip those of the first line:"
    )
    first = group.conditions[0]
    setting = f"ottla.accept.lost.offsets={first.partition_index}:{first.first_offset}-{first.end_offset - 1}"
    command = shlex.join(["ottla", "configs", "set", "topic", "-b", group.servers, "--", first.topic, setting])
    return Finding("bad", what, group.lines, remedy, command, topic=group.topic)


def _repairing(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} is repairing damaged records: {group.places}"
    return Finding("warning", what, group.lines, "It copies them from another replica by itself.", topic=group.topic)


def _unverified(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} has segments that are damaged or unreadable: {group.places}"
    remedy = "Check the broker's disk, and free as much space as one segment takes. The scrub then tries again."
    return Finding("bad", what, group.lines, remedy, topic=group.topic)


def _journal_fault(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} found its journal damaged at startup: {group.places}"
    remedy = (
        "If the host had lost power, its latest acknowledged records may be missing. Other replicas restore them;"
        " check topics that have only one. Check the broker's disk."
    )
    return Finding("warning", what, group.lines, remedy)


def _repaired(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} has repaired damaged records: {group.places}"
    return Finding("warning", what, group.lines, "No record was lost. Check the broker's disk.", topic=group.topic)


def _accepted(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} has given up damaged records, as the topic's setting allows: {group.places}"
    remedy = "Have the producers send them again, and remove ottla.accept.lost.offsets from the topic."
    return Finding("warning", what, group.lines, remedy, topic=group.topic)


def _set_aside(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} has set aside records that consumers may have seen: {group.places}"
    remedy = "The leader does not have them. Delete the files when you no longer need them. On the broker's host:"
    return Finding("warning", what, group.lines, remedy, _dump_command(group), topic=group.topic)


def _truncated(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} has set aside records that a new leader did not have: {group.places}"
    remedy = "Unless the election was unclean, none was acknowledged with acks=all. On the broker's host:"
    return Finding("note", what, group.lines, remedy, _dump_command(group), topic=group.topic)


def _dump_command(group: _Group) -> str:
    return shlex.join(["ottla", "dump", "--records", *(each.path for each in group.conditions[:LINES_MAX])])


def _lost(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} has lost records in a power failure: {group.places}"
    remedy = "They had not been synced. With ottla.sync.enable=true, acknowledged records survive."
    return Finding("warning", what, group.lines, remedy, topic=group.topic)


def _possibly_lost(group: _Group) -> Finding:
    what = f"Broker {group.broker_id} may have lost records that were not synced: {group.places}"
    remedy = (
        "New records reuse these offsets, and groups that were beyond them continue there. Have the producers send"
        f" their last records again. With {SYNC_ENABLE}=true, acknowledged records survive."
    )
    return Finding("warning", what, group.lines, remedy, topic=group.topic)


def _unsynced(group: _Group) -> Finding:
    what = f"Topics that need syncs are not synced: {group.places}"
    command = shlex.join(["ottla", "configs", "set", "topic", group.conditions[0].topic, f"{SYNC_ENABLE}=true"])
    return Finding("warning", what, group.lines, "For each, run:", command, topic=group.topic)


_FINDINGS: Final[Mapping[str, Callable[[_Group], Finding]]] = {
    ConditionKind.CORRUPT: _corrupt,
    ConditionKind.REPAIRING: _repairing,
    ConditionKind.UNVERIFIED: _unverified,
    ConditionKind.JOURNAL_FAULT: _journal_fault,
    ConditionKind.REPAIRED: _repaired,
    ConditionKind.ACCEPTED: _accepted,
    ConditionKind.SET_ASIDE: _set_aside,
    ConditionKind.TRUNCATED: _truncated,
    ConditionKind.LOST: _lost,
    ConditionKind.POSSIBLY_LOST: _possibly_lost,
    ConditionKind.UNSYNCED: _unsynced,
}


def of_storage(
    snapshot: ClusterSnapshot, now_ms: int, topic: str | None = None, index: int | None = None
) -> Iterator[Finding]:
    """Yield one finding per broker and kind of condition: for the whole cluster, or for one topic or partition."""
    for broker_id, conditions in snapshot.storage.items():
        chosen = _chosen(conditions, topic, index)
        for kind, describe in _FINDINGS.items():
            if of_kind := [each for each in chosen if each.kind == kind]:
                has_other_replicas = not all(_has_one_replica(snapshot, each) for each in of_kind)
                yield describe(_Group(broker_id, of_kind, now_ms, snapshot.servers, has_other_replicas))


def _has_one_replica(snapshot: ClusterSnapshot, condition: StorageCondition) -> bool:
    topic = snapshot.topics.get(condition.topic)
    view = None if topic is None else topic.view.partitions.get(condition.partition_index)
    return view is not None and len(view.replicas) == 1


def corrupt_replicas(snapshot: ClusterSnapshot) -> set[tuple[TopicPartition, int]]:
    """Return the replicas that have damaged records now, as partition and broker."""
    return {
        (TopicPartition(condition.topic, condition.partition_index), broker_id)
        for broker_id, conditions in snapshot.storage.items()
        for condition in conditions
        if condition.kind in (ConditionKind.CORRUPT, ConditionKind.REPAIRING)
    }


def lacks_copy(snapshot: ClusterSnapshot, topic: str | None = None, index: int | None = None) -> bool:
    """Return whether a replica has damaged records that it cannot repair, anywhere or in one topic or partition."""
    chosen = (_chosen(conditions, topic, index) for conditions in snapshot.storage.values())
    return any(condition.kind == ConditionKind.CORRUPT for conditions in chosen for condition in conditions)


def _chosen(conditions: Sequence[StorageCondition], topic: str | None, index: int | None) -> list[StorageCondition]:
    return [each for each in conditions if topic in (None, each.topic) and index in (None, each.partition_index)]


def of_scrubs(snapshot: ClusterSnapshot, now_ms: int) -> Iterator[Finding]:
    """Yield a note with each broker's progress in verifying its closed segments."""
    if snapshot.scrubs:
        lines = (f"Broker {broker_id}: {_progress(scrub, now_ms)}" for broker_id, scrub in snapshot.scrubs.items())
        yield Finding("note", "The scrub verifies closed segments in the background", "\n".join(lines))


def _progress(scrub: ScrubProgress, now_ms: int) -> str:
    current = f"{size(scrub.verified_bytes)} of {size(scrub.total_bytes)} are verified."
    if scrub.last_pass_ms < 0:
        return f"{current} No pass has ended yet."
    return f"{current} The last pass ended {duration(now_ms - scrub.last_pass_ms)} ago."
