"""Sans-I/O health checks with causes and remedies, for the console's "Why?" and `ottla why`."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from ottla._common.member_events import MemberChange
from ottla._common.queues import redrive_group
from ottla._common.terminal import printable
from ottla._common.topic_partition import TopicPartition
from ottla._common.topics import is_internal, is_service_topic
from ottla._protocol.messages.describe_groups import MemberEvent
from ottla.client import GroupDescription
from ottla.console.availability import NO_CONTROLLER, REMEDY
from ottla.console.bucket_health import of_bucket
from ottla.console.formatting import counted, duration, number, size, some
from ottla.console.mirror_health import of_mirrors
from ottla.console.queue_health import of_share_group
from ottla.console.snapshot import SEVERITIES, ClusterSnapshot, Finding, GroupState, OpenTransaction, Severity
from ottla.console.storage_health import corrupt_replicas, of_storage
from ottla.errors import ErrorCode

LATE_MS: Final = 30_000
"""The time after which an open transaction or an unresponsive controller causes a warning."""
LAG_EXPLAINED_MS: Final = 10_000
LAG_ALARMING_MS: Final = 70_000
"""Lag between these two limits is only a note: by default consumers commit every 5 s, and Connect every 60 s."""
STUCK_MS: Final = 6_000
"""An offset counts as stuck only if it is unchanged for longer than a commit interval."""
RECENT_MS: Final = 10 * 60 * 1000
STORM: Final = 3
"""The number of separate membership changes within `RECENT_MS` at which a group "keeps rebalancing"."""
DISK_REMEDY: Final = "Mount or repair the disk, and restart the broker."
DISK_FULL_SHARE: Final = 0.9
REBALANCING: Final = ("PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling")
REMOVALS: Final = (MemberChange.SESSION_TIMEOUT, MemberChange.REBALANCE_TIMEOUT)

_REMEDIES: Final[Mapping[str, str]] = {
    MemberChange.SESSION_TIMEOUT: "Its process died, stalled or lost the network. If it only pauses, raise the "
    "session timeout.",
    MemberChange.REBALANCE_TIMEOUT: "It was still handling records. Lower max.poll.records or raise "
    "max.poll.interval.ms.",
    MemberChange.LEFT: "Members leave when they close or exceed max.poll.interval.ms. With group.instance.id a restart "
    "causes no rebalance.",
    MemberChange.REJOINED: "Members rejoin when subscriptions or topics change, and after a cooperative handover.",
    MemberChange.GONE: "This broker does not report why a member left. The coordinator's log has the reason.",
}


def worst_first(findings: Iterable[Finding]) -> list[Finding]:
    return sorted(findings, key=lambda finding: SEVERITIES.index(finding.severity))


def of_cluster(snapshot: ClusterSnapshot, now_ms: int) -> list[Finding]:
    """Return all findings that need attention. The groups' findings must already be computed."""
    found = [
        *of_brokers(snapshot, now_ms),
        *of_storage(snapshot, now_ms),
        *of_bucket(snapshot),
        *of_mirrors(snapshot),
        *of_partitions(snapshot, snapshot.degraded, now_ms),
        *(of_transaction(snapshot, transaction, now_ms) for transaction in snapshot.transactions.values()),
        *(finding for group in snapshot.groups.values() for finding in group.findings if finding.group is not None),
        *(finding for queue in snapshot.queues.values() for finding in queue.findings),
        *of_strays(snapshot),
        *of_unreplicated(snapshot),
    ]
    return worst_first(finding for finding in found if finding.severity in ("bad", "warning"))


def of_topic(snapshot: ClusterSnapshot, name: str, now_ms: int, *, index: int | None = None) -> list[Finding]:
    """Return the findings for the replicas and open transactions of a topic, or of one of its partitions."""
    degraded = {name: [i for i in snapshot.degraded.get(name, ()) if index in (None, i)]}
    found = [*of_controller(snapshot), *of_partitions(snapshot, degraded, now_ms), *of_bucket(snapshot, name, index)]
    found += of_storage(snapshot, now_ms, name, index)
    found += of_mirrors(snapshot, name, index)
    for partition, transaction in snapshot.transactions.items():
        if partition.topic == name and index in (None, partition.partition):
            found.append(of_transaction(snapshot, transaction, now_ms))
    return worst_first(found)


def of_controller(snapshot: ClusterSnapshot) -> Iterator[Finding]:
    """Yield a finding if there is no active controller. It is the root cause of most others, so it comes first."""
    if snapshot.no_controller is not None:
        cause = snapshot.no_controller.removeprefix(f"{NO_CONTROLLER}: ")
        effect = "No leader is elected and no ISR shrinks, so acks=all fails wherever an in-sync replica is down."
        yield Finding("bad", NO_CONTROLLER, f"{cause[0].upper()}{cause[1:]}\n{effect}", REMEDY)


def of_brokers(snapshot: ClusterSnapshot, now_ms: int) -> Iterator[Finding]:
    """Yield findings for a lost quorum, unresponsive brokers, offline or full disks, and lagging controllers."""
    yield from of_controller(snapshot)
    for broker_id, error in snapshot.unresponsive.items():
        remedy = "Check the process, and whether its advertised.listeners can be reached from here."
        yield Finding("bad", f"Broker {broker_id} does not respond", f"The cluster lists it, but {error}.", remedy)
    for broker_id, directories in snapshot.log_dirs.items():
        for disk in directories:
            name = f"Log directory {disk.log_dir} of broker {broker_id}"
            if disk.error_code is not ErrorCode.NONE:
                why = f"The broker reports {disk.error_code.name}."
                yield Finding("bad", f"{name} is offline", why, DISK_REMEDY)
            elif 0 <= disk.usable_bytes < disk.total_bytes * (1 - DISK_FULL_SHARE):
                why = f"{size(disk.usable_bytes)} of {size(disk.total_bytes)} are free."
                yield Finding("warning", f"{name} is nearly full", why, "Lower the retention of the largest topics.")
    if (quorum := snapshot.quorum) is not None:
        newest_ms = max((voter.last_fetch_ms for voter in quorum.voters), default=now_ms)
        for voter in quorum.voters:
            what, heard_ms = quorum.high_watermark - voter.log_end_offset, voter.last_fetch_ms
            if what > 0 and newest_ms - heard_ms > LATE_MS:
                heard = "since its election" if heard_ms < 0 else f"for {duration(newest_ms - heard_ms)}"
                why = f"The leader has not heard from it {heard}."
                if voter.log_end_offset >= 0:  # a new leader does not know it
                    why += f" It lacks {counted(what, 'metadata record')}."
                remedy = "Start it again: metadata can change only while a majority of the voters runs."
                yield Finding("warning", f"Controller {voter.node_id} is behind", why, remedy)


def of_strays(snapshot: ClusterSnapshot) -> Iterator[Finding]:
    """Yield a finding for each log directory that has stray partitions."""
    for broker_id, directories in snapshot.log_dirs.items():
        for path, strays in ((disk.log_dir, strays) for disk in directories for strays in disk.strays):
            found = f"{counted(strays.count, 'stray partition')} with {size(strays.size_bytes)}"
            yield Finding(
                "warning",
                f"Log directory {path} of broker {broker_id} has {found}",
                "They were deleted or replaced while the broker or the disk was offline. Retention ignores them.",
                "If their records are not needed, run this on the broker's host. It notices within a minute:",
                _stray_removal(path),
            )


def of_unreplicated(snapshot: ClusterSnapshot) -> Iterator[Finding]:
    """Yield a finding if coordinators, the registry or Connect depend on one disk in a cluster of three or more."""
    diskless = {at.topic for (at, _), remote in snapshot.remote.items() if remote.is_diskless}
    names = sorted(
        name
        for name, topic in snapshot.topics.items()
        if (is_internal(name) or is_service_topic(name)) and name not in diskless
        if any(len(view.replicas) == 1 and snapshot.is_up(view.leader_id) for view in topic.view.partitions.values())
    )
    if names and len(snapshot.brokers) >= 3:
        yield Finding(
            "warning",
            f"Internal topics have one replica: {some(names)}",
            "Their groups, transactions, schemas or connectors stop with one broker, and can be lost with its disk.",
            "A cluster that was restored, or began with one broker, does not add replicas by itself. For each, run:",
            f"ottla topics set-replicas {names[0]} --replication-factor 3 --execute",
        )


def _stray_removal(log_dir: str) -> str:
    """Return the command that deletes stray partitions. It has a placeholder if the path cannot be shown as it is."""
    path = shlex.quote(f"{log_dir}/") if log_dir.startswith("/") and log_dir.isprintable() else "LOG_DIR"
    return f"find {path} -mindepth 1 -maxdepth 1 -type d -name '*-stray' -exec rm -r {{}} +"


def of_partitions(snapshot: ClusterSnapshot, degraded: Mapping[str, Iterable[int]], now_ms: int) -> Iterator[Finding]:
    """Yield one finding per cause and broker, covering all affected partitions."""
    causes: dict[tuple[bool, str, int], list[TopicPartition]] = {}
    corrupt = corrupt_replicas(snapshot)
    for name, indexes in degraded.items():
        for index in indexes:
            partition, view = TopicPartition(name, index), snapshot.topics[name].view.partitions[index]
            is_offline, moving = not snapshot.is_up(view.leader_id), snapshot.reassignments.get(partition)
            for replica in view.replicas:
                if is_offline and view.leader_id in snapshot.unresponsive and replica != view.leader_id:
                    continue  # the leader is the cause, and no other replica has been elected yet
                if not snapshot.is_up(replica):
                    cause = "down"
                elif (partition, replica) in corrupt:
                    cause = "damaged"
                elif replica in view.offline_replicas:
                    cause = "disk"
                elif replica in view.isr:
                    continue
                elif is_offline:
                    cause = "waiting"
                else:
                    cause = "moving" if moving is not None and replica in moving.adding else "slow"
                causes.setdefault((is_offline, cause, replica), []).append(partition)
    for (is_offline, cause, broker_id), partitions in causes.items():
        copies = [snapshot.copied(partition, broker_id) for partition in partitions]
        has = f"{size(sum(done for done, _ in copies))} of the leader's {size(sum(total for _, total in copies))}"
        lost_ms = snapshot.lost_ms.get(broker_id)
        since = "" if lost_ms is None else f" It left the cluster {duration(now_ms - lost_ms)} ago."
        why, remedy = {
            "down": (f"Broker {broker_id} is down or fenced.{since}", "Start it again, or reassign its replicas."),
            "disk": (
                f"The disk with the replica on broker {broker_id} has failed, or was unmounted or replaced.",
                DISK_REMEDY,
            ),
            "damaged": (
                f"The replica on broker {broker_id} has damaged records.",
                "It rejoins the ISR when it has copied them from another replica.",
            ),
            "moving": (f"A reassignment copies to broker {broker_id}, which has {has}.", "This ends by itself."),
            "waiting": (
                f"Broker {broker_id} runs but may lack acknowledged records, so it may not lead. The election waits "
                "for a replica that was in sync or, after a crash of them all, for every replica to report its log.",
                "Bring the other replicas back. `ottla cluster elect-leaders --unclean` elects the most complete log "
                "of the running brokers instead, which can lose records.",
            ),
            "slow": (
                f"Broker {broker_id} runs but is out of sync: it has {has}.",
                "After a restart it catches up by itself. Otherwise check its disk, network and replication throttles.",
            ),
        }[cause]
        if is_offline and cause == "down":
            remedy = "Start it again."  # a reassignment needs a leader to copy from
        if is_offline and cause in ("down", "disk") and not snapshot.no_controller:
            remedy += " If its records are lost permanently, see `ottla topics accept-loss --help`."
        severity: Severity = "bad" if is_offline else "note" if cause == "moving" else "warning"
        state = f"{'is' if len(partitions) == 1 else 'are'} {'offline' if is_offline else 'under-replicated'}"
        partitions.sort(key=lambda partition: partition.topic.startswith("_"))
        what = f"{counted(len(partitions), 'partition')} {state}: {some(partitions)}"
        yield Finding(severity, what, why, remedy, topic=partitions[0].topic)


def of_transaction(snapshot: ClusterSnapshot, transaction: OpenTransaction, now_ms: int) -> Finding:
    """Explain a stuck last stable offset: the producer, the transaction's age, and the command that aborts it."""
    producer, known, age_ms = transaction.producer, transaction.known_as, now_ms - transaction.since_ms
    partition, start = producer.partition, producer.transaction_start_offset
    what = f"The last stable offset of {partition} is stuck at {start}"
    blocked = f"read_committed consumers cannot see {counted(transaction.blocked_records, 'record')}"
    if transaction.coordinator_error:
        why = f"Producer {producer.producer_id} opened a transaction {duration(age_ms)} ago, so {blocked}."
        why += f"\nIts coordinator may be unavailable: {transaction.coordinator_error}."
        remedy = "Do not abort it: the coordinator ends it when it is back, and may commit it."
        return Finding("bad", what, why, remedy, topic=partition.topic)
    severity: Severity
    if known is None:
        severity = "bad"
        why = f"Producer {producer.producer_id} opened a transaction {duration(age_ms)} ago that no coordinator lists"
        remedy = "It hangs, unless ACLs hide its transactional id from you. This aborts it:"
        verb, target = ["abort", "--start-offset", str(start)], f"{partition.topic}:{partition.partition}"
    else:
        severity = "warning" if age_ms > LATE_MS else "note"
        why = f"Producer {producer.producer_id} ({known.transactional_id}) opened a transaction {duration(age_ms)} ago"
        remedy = f"It times out in {duration(known.timeout_ms - age_ms)}. This aborts it now, and fences the producer:"
        verb, target = ["fence"], known.transactional_id
    targets = ["--", target] if target.startswith("-") else [target]
    command = shlex.join(["ottla", "transactions", *verb, "-b", snapshot.servers, *targets])
    return Finding(severity, what, f"{why}, so {blocked}.", remedy, command, topic=partition.topic)


def describe_event(event: MemberEvent) -> str:
    """Describe a member event without the member's name: `was removed after 45 s without a heartbeat`."""
    waited = duration(event.waited_ms)
    texts: dict[str, str] = {
        MemberChange.REJOINED: "requested a rebalance",
        MemberChange.SESSION_TIMEOUT: f"was removed after {waited} without a heartbeat",
        MemberChange.REBALANCE_TIMEOUT: f"was removed after it held up a rebalance for {waited}",
        MemberChange.GONE: "left or was removed"
        + (f" after {waited} without a new commit" if event.waited_ms >= STUCK_MS else ""),
    }
    is_telling = event.reason and event.change != MemberChange.JOINED
    return texts.get(event.change, event.change) + (f' ("{event.reason}")' if is_telling else "")


def of_group(snapshot: ClusterSnapshot, group: GroupState, now_ms: int) -> list[Finding]:
    """Explain why a group lags, is stuck or keeps rebalancing."""
    if group.description is None:
        return []
    queues = [queue for queue in snapshot.queues.values() if queue.description.group_id == group.group_id]
    if queues or group.group_id in map(redrive_group, snapshot.queues):
        lagging = []
    elif group.jobs is not None:  # its start offset says little: one slow record holds it back
        lagging = [*_of_missed(group), *of_share_group(group, group.jobs, len(group.description.members))]
    else:
        lagging = [*_of_missed(group), *_of_lag(snapshot, group, group.description)]
    own = [*lagging, *_of_membership(group, group.description, now_ms)]
    found = [replace(finding, group=group.group_id) for finding in own]
    for lag in group.lags:
        transaction = snapshot.transactions.get(lag.partition)
        if transaction is not None and (lag.committed or 0) <= (transaction.producer.transaction_start_offset or 0):
            found.insert(0, of_transaction(snapshot, transaction, now_ms))
    topics = {lag.partition.topic for lag in group.lags} | {t for m in group.description.members for t in m.topics}
    degraded = {name: snapshot.degraded[name] for name in sorted(topics & snapshot.degraded.keys())}
    found += [finding for finding in of_partitions(snapshot, degraded, now_ms) if finding.severity == "bad"]
    found += [finding for queue in queues for finding in queue.findings]
    if not (lagging or queues) and all(finding.severity == "note" for finding in found):
        what = f"It is {counted(group.lag, 'record')} and {duration(group.lag_ms)} behind."
        why = what if group.lag else "It has no lag." if group.known_lag == 0 else "It has no offsets."
        found.append(Finding("good", f"Group {group.group_id} is healthy", why, group=group.group_id))
    return worst_first(found)


def _of_membership(group: GroupState, description: GroupDescription, now_ms: int) -> Iterator[Finding]:
    name, members = group.group_id, description.members
    recent = [e for e in group.events if e.time_ms > now_ms - RECENT_MS and e.change != MemberChange.JOINED]
    removed = [event for event in recent if event.change in REMOVALS]
    if recent and (removed or group.kind != "share"):  # no member of a share group waits for a rebalance
        shown = sorted({*recent[-3:], *removed[-2:]}, key=lambda event: -event.time_ms)
        why = "\n".join(
            f"{duration(now_ms - e.time_ms)} ago {printable(e.client_id)} at {e.client_host.lstrip('/')} "
            f"{printable(describe_event(e))}."
            for e in shown
        )
        remedy = _REMEDIES.get((removed or recent)[-1].change, "")
        if group.kind != "share" and len({event.time_ms // 2000 for event in recent}) >= STORM:
            what = f"Group {name} keeps rebalancing: {len(recent)} changes in {duration(now_ms - recent[0].time_ms)}"
            yield Finding("warning", what, why, remedy)
        elif removed:
            yield Finding("warning", f"Group {name} lost {counted(len(removed), 'member')}", why, remedy)
        else:
            yield Finding("note", f"The members of group {name} changed", why, remedy)
    if description.state in REBALANCING:
        late = sorted({m.client_id for m in members if m.target is not None and m.assignment != m.target})
        why = f"It waits for {some(late) or 'all members'} to take the new assignment."
        yield Finding("warning", f"Group {name} is rebalancing", why, "A busy member can take max.poll.interval.ms.")
    idle = [member.client_id for member in members if not member.assignment]
    if idle and description.state == "Stable" and 0 < len(group.lags) < len(members) and group.kind != "share":
        why = f"It has {len(members)} members for {counted(len(group.lags), 'partition')}."
        yield Finding("note", f"Group {name} has idle members: {some(idle)}", why, "Add partitions, or stop them.")


def _connector_remedy(group_id: str) -> str | None:
    """Return the next step for a lagging group that is named like those of Connect."""
    if (name := group_id.removeprefix("connect-")) == group_id:
        return None
    if (replayed := name.removesuffix("-replay")) != name:
        return f"If these are dead letters of the connector {replayed}, fix their cause and replay them."
    return f"If it is the connector {name}'s, `ottla connect status` says whether its tasks are failed or stalled."


def _of_missed(group: GroupState) -> Iterator[Finding]:
    name, lags = group.group_id, group.lags
    if lost := [lag.partition for lag in lags if lag.committed is not None and lag.committed < lag.log_start_offset]:
        why = "They were deleted before the group read them. Its consumers continue by auto.offset.reset."
        yield Finding("bad", f"Group {name} missed records of {some(lost)}", why, "Raise retention.ms, or read faster.")


def _of_lag(snapshot: ClusterSnapshot, group: GroupState, description: GroupDescription) -> Iterator[Finding]:
    name, total, lags = group.group_id, group.lag, group.lags
    if lags and all(lag.committed is None for lag in lags):
        yield Finding("note", f"Group {name} has committed no offsets", "Its lag is not known before a member commits.")
    if not total or group.lag_ms == 0:
        return
    what = (
        f"Group {name} is {counted(total, 'record')}{f' and {duration(group.lag_ms)}' if group.lag_ms else ''} behind"
    )
    if not description.members and group.seen_ms - group.outside_commits_ms[0] > 2 * LAG_ALARMING_MS:
        remedy = _connector_remedy(name) or "Start its consumers, or delete the group if it is obsolete."
        yield Finding("bad", what, "It has no members.", remedy)
    elif group.lag_ms is None:
        yield Finding("note", what, "Their age is not known: they have no timestamps, or may not be read from here.")
    elif group.lag_ms > LAG_EXPLAINED_MS:
        for finding in _of_slow_readers(snapshot, group, description, what):
            yield finding if group.lag_ms > LAG_ALARMING_MS else replace(finding, severity="note")


def _of_slow_readers(
    snapshot: ClusterSnapshot, group: GroupState, description: GroupDescription, what: str
) -> Iterator[Finding]:
    total, lags = group.lag, group.lags
    late = [lag for lag in lags if group.waits_ms.get(lag.partition, 0) > LAG_EXPLAINED_MS]
    stuck = [lag for lag in late if group.seen_ms - group.committed_ms[lag.partition] >= STUCK_MS]
    trend, largest = group.lag_history.trend(), max(lags, key=lambda lag: lag.lag or 0)
    if trend < 0:
        why = (
            f"It catches up by {number(-trend)} records per second, and needs about {duration(total / -trend * 1000)}."
        )
        yield Finding("note", what, why)
    elif stuck:
        places = some([lag.partition for lag in stuck])
        if readers := sorted({member.client_id for lag in stuck for member in lag.members}):
            still = duration(group.seen_ms - max(group.committed_ms[lag.partition] for lag in stuck))
            why = f"{some(readers)} sent heartbeats but committed nothing in {places} for at least {still}."
            remedy = f"Read the member's log, and the record at offset {stuck[0].committed} of {stuck[0].partition}."
            remedy = _connector_remedy(group.group_id) or remedy
        else:
            why, remedy = f"No member is assigned {places}.", "Subscribe to the topic again, or delete these offsets."
        yield Finding("bad", what, why, remedy)
    elif len(lags) > 1 and (largest.lag or 0) * 10 >= total * 9:
        reader = some([member.client_id for member in largest.members]) or "no member"
        why = f"Nearly all of the lag is in {largest.partition}, which {reader} reads."
        yield Finding("warning", what, why, "Check whether that member is slow, or a few keys have most records.")
    else:
        written = sum(
            snapshot.topics[t].rate.last for t in {lag.partition.topic for lag in lags} & snapshot.topics.keys()
        )
        why = f"Producers write {number(written)} records per second, and it reads {number(max(0, written - trend))}."
        has_idle_partitions = len(lags) > len(description.members) or group.kind == "share"
        remedy = (
            "Add consumers."
            if has_idle_partitions
            else "Every partition has a consumer: add partitions, or process faster."
        )
        yield Finding("warning", what, why, remedy)
