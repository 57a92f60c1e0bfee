"""The watcher's latest snapshot of the cluster. Times are Unix milliseconds."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from ottla._common.dead_letters import Origin
from ottla._common.member_events import MemberChange
from ottla._common.topic_partition import TopicPartition
from ottla._common.topics import is_service_topic
from ottla._protocol.messages.describe_groups import MemberEvent
from ottla._protocol.messages.describe_log_dirs import (
    BucketUse,
    DescribeLogDirsResult,
    RemotePartition,
    ScrubProgress,
    StorageCondition,
)
from ottla.client import (
    Broker,
    GroupDescription,
    JobCounts,
    Mirror,
    PartitionLag,
    ProducerState,
    QueueDescription,
    QuorumDescription,
    Reassignment,
    TopicView,
    TransactionDescription,
)
from ottla.console.history import Series

EVENTS_MAX: Final = 200

Severity = Literal["bad", "warning", "note", "good"]
SEVERITIES: Final = ("bad", "warning", "note", "good")


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of a health check: symptom, cause and remedy. `command` is a complete shell command."""

    severity: Severity
    what: str
    why: str
    remedy: str = ""
    command: str = ""
    topic: str | None = None
    group: str | None = None
    queue: str | None = None


@dataclass(slots=True)
class TopicState:
    view: TopicView
    starts: dict[int, int] = field(default_factory=dict)
    ends: dict[int, int] = field(default_factory=dict)
    """High watermarks by partition."""
    records: int | None = None
    """Counted by offset, so transaction markers and compacted records count too."""
    size: int | None = None
    """The total size of all replicas, in bytes."""
    remote_size: int | None = None
    """The size in the bucket, in bytes. None if the topic is neither tiered nor diskless."""
    mirror: Mirror | None = None
    """Set while the topic is a read-only copy of another cluster's."""
    written_ms: int | None = None
    """The time of the last write: 0 if the topic is empty, None if not yet known."""
    rate: Series = field(default_factory=Series)
    """Records per second, without transaction markers."""
    record_shares: dict[int, float] = field(default_factory=dict)
    """For partitions with transactions, the fraction of the latest offsets that are not markers."""
    sampled_round: dict[int, int] = field(default_factory=dict)
    """The watcher's round in which each partition was last checked for markers."""
    readers: dict[str, int] = field(default_factory=dict)
    """The lag of each group in this topic."""
    seen_ms: int = 0

    @property
    def is_internal(self) -> bool:
        """Whether the topic holds the state of the brokers, the registry or Connect."""
        return self.view.is_internal or is_service_topic(self.view.name)

    def on_ends(self, ends: Mapping[int, int], now_ms: int) -> None:
        """Update the high watermarks. `ends` omits partitions whose leaders did not respond."""
        shares = self.record_shares
        written = sum(max(0, end - self.ends.get(index, end)) * shares.get(index, 1) for index, end in ends.items())
        if self.seen_ms and now_ms > self.seen_ms:
            self.rate.add(now_ms, written * 1000 / (now_ms - self.seen_ms))
        self.ends.update(ends)
        self.seen_ms = now_ms
        self.records = sum(max(0, end - self.starts.get(index, 0)) for index, end in self.ends.items())
        if written:
            self.written_ms = now_ms
        elif not self.records and self.written_ms is None and len(self.ends) == len(self.view.partitions):
            self.written_ms = 0


@dataclass(slots=True)
class GroupState:
    group_id: str
    kind: str = ""
    state: str = ""
    assignor: str = ""
    """The last known assignor, because a classic group reports none during a rebalance."""
    instances: Sequence[str] = ()
    """For a Streams application, the `application.server` of each instance."""
    description: GroupDescription | None = None
    lags: Sequence[PartitionLag] = ()
    jobs: JobCounts | None = None
    """For a share group of Ottla's brokers that is no queue, its unfinished records by state."""
    waits_ms: dict[TopicPartition, int] = field(default_factory=dict)
    """The age of the oldest uncommitted record, for the partitions where it was fetched."""
    timestamps_ms: dict[tuple[TopicPartition, int], int] = field(default_factory=dict)
    """The timestamps of the records at the committed offsets."""
    lag_history: Series = field(default_factory=Series)
    wait_history: Series = field(default_factory=Series)
    """Lag in seconds."""
    events: Sequence[MemberEvent] = ()
    has_causes: bool = False
    """Whether the coordinator reported `events`. Otherwise they come from comparing descriptions."""
    committed_ms: dict[TopicPartition, int] = field(default_factory=dict)
    """The time at which each partition's current committed offset was first seen."""
    findings: Sequence[Finding] = ()
    outside_commits_ms: tuple[int, int] = (0, 0)
    """The last two times at which the offsets changed while the group had no members.

    A single change indicates an offset reset. Repeated changes indicate a consumer that uses `assign`.
    """
    requested_s: float = 0.0
    """The monotonic time at which `description` was requested."""
    seen_ms: int = 0

    @property
    def lag(self) -> int:
        return sum(lag.lag or 0 for lag in self.lags)

    @property
    def known_lag(self) -> int | None:
        """The total lag, or None if the group has no offsets and could be far behind."""
        return self.lag if any(lag.lag is not None for lag in self.lags) else None

    @property
    def lag_ms(self) -> int | None:
        waits = [self.waits_ms[lag.partition] for lag in self.lags if lag.lag and lag.partition in self.waits_ms]
        return max(waits, default=0 if self.known_lag == 0 else None)

    @property
    def severity(self) -> str:
        return self.findings[0].severity if self.findings else "good"

    def on_described(
        self, new: GroupDescription, lags: Sequence[PartitionLag], events: Sequence[MemberEvent] | None, now_ms: int
    ) -> None:
        """Update the group. Merge the coordinator's `events`, or infer events if it reports none (None)."""
        self.has_causes = events is not None
        merged = dict.fromkeys([*self.events, *(self._differences(new, now_ms) if events is None else events)])
        self.events = sorted(merged, key=lambda event: event.time_ms)[-EVENTS_MAX:]
        before = {lag.partition: lag.committed for lag in self.lags}
        self.committed_ms = {
            lag.partition: self.committed_ms[lag.partition]
            if before.get(lag.partition, -1) == lag.committed
            else now_ms
            for lag in lags
        }
        was_empty = self.description is not None and not self.description.members
        if was_empty and not new.members and any(before.get(lag.partition, -1) != lag.committed for lag in lags):
            self.outside_commits_ms = self.outside_commits_ms[1], now_ms
        self.description, self.kind, self.state, self.lags = new, new.kind, new.state, lags
        self.assignor = new.assignor or self.assignor
        self.seen_ms = now_ms
        self.lag_history.add(now_ms, self.lag)

    def _differences(self, new: GroupDescription, now_ms: int) -> list[MemberEvent]:
        """Infer member events. For a departed member, `waited_ms` is the time since its partitions' last commit."""
        if self.description is None:
            return []
        old, now = ({member.member_id: member for member in group.members} for group in (self.description, new))
        return [
            MemberEvent(
                time_ms=now_ms,
                change=MemberChange.JOINED if member_id in now else MemberChange.GONE,
                member_id=member_id,
                client_id=member.client_id,
                client_host=member.client_host,
                waited_ms=now_ms - max((self.committed_ms.get(p, now_ms) for p in member.assignment), default=now_ms),
            )
            for member_id, member in (old | now).items()
            if (member_id in old) != (member_id in now)
        ]


@dataclass(slots=True)
class QueueState:
    description: QueueDescription
    waiting_history: Series = field(default_factory=Series)
    last_death: Origin | None = None
    """What the latest dead letter says, if it could be read."""
    last_death_ms: int = 0
    findings: Sequence[Finding] = ()
    seen_ms: int = 0

    @property
    def severity(self) -> str:
        return self.findings[0].severity if self.findings else "good"


@dataclass(frozen=True, slots=True)
class OpenTransaction:
    """The transaction that holds a partition's last stable offset back."""

    producer: ProducerState
    known_as: TransactionDescription | None
    """The coordinator's description. None if no coordinator has it open in this partition, so that it hangs."""
    since_ms: int
    blocked_records: int
    coordinator_error: str = ""
    """Why not all coordinators could be queried. It is then unknown whether the transaction hangs."""


@dataclass(slots=True)
class ClusterSnapshot:
    servers: str
    cluster_id: str | None = None
    brokers: dict[int, Broker] = field(default_factory=dict)
    lost_ms: dict[int, int] = field(default_factory=dict)
    """The time at which each lost broker disappeared from the metadata."""
    leaders: Counter[int] = field(default_factory=Counter)
    replicas: Counter[int] = field(default_factory=Counter)
    """The replica count by broker."""
    round_trips: dict[int, Series] = field(default_factory=dict)
    """The round-trip time of an empty Fetch in ms, by broker."""
    unresponsive: dict[int, str] = field(default_factory=dict)
    """The error for each broker that is in the metadata but did not respond."""
    quorum: QuorumDescription | None = None
    no_controller: str | None = None
    """If there is no active controller, a sentence that says so, with the cause."""
    log_dirs: dict[int, Sequence[DescribeLogDirsResult]] = field(default_factory=dict)
    sizes: dict[tuple[TopicPartition, int], int] = field(default_factory=dict)
    """Bytes by partition and broker."""
    remote: dict[tuple[TopicPartition, int], RemotePartition] = field(default_factory=dict)
    """The tiered and diskless replicas, by partition and broker."""
    buckets: dict[int, BucketUse] = field(default_factory=dict)
    """Each broker's requests to the object store."""
    storage: dict[int, Sequence[StorageCondition]] = field(default_factory=dict)
    """The damaged, repaired, set-aside and lost records, by broker."""
    scrubs: dict[int, ScrubProgress] = field(default_factory=dict)
    reassignments: dict[TopicPartition, Reassignment] = field(default_factory=dict)
    topics: dict[str, TopicState] = field(default_factory=dict)
    degraded: dict[str, list[int]] = field(default_factory=dict)
    """By topic, the partitions that are offline or under-replicated."""
    rate: Series = field(default_factory=Series)
    """Records per second, excluding internal topics."""
    groups: dict[str, GroupState] = field(default_factory=dict)
    queues: dict[str, QueueState] = field(default_factory=dict)
    queue_names: list[str] = field(default_factory=list)
    """All queues. `queues` may still lack some, because each round has a time budget."""
    transactions: dict[TopicPartition, OpenTransaction] = field(default_factory=dict)
    findings: list[Finding] = field(default_factory=list)
    current_error: str | None = None
    """The error if the whole cluster is unreachable."""
    gaps: dict[str, str] = field(default_factory=dict)
    """The error for each part of the state that the last poll could not read."""
    seen_ms: int = 0

    @property
    def undescribed_queues(self) -> int:
        return len(set(self.queue_names) - self.queues.keys())

    def is_up(self, broker_id: int) -> bool:
        """Return whether a broker is in the metadata and responds."""
        return broker_id in self.brokers and broker_id not in self.unresponsive

    def copied(self, partition: TopicPartition, broker_id: int) -> tuple[int, int]:
        """Return the sizes of a replica and of its leader, in bytes."""
        topic = self.topics.get(partition.topic)
        view = None if topic is None else topic.view.partitions.get(partition.partition)
        total = 0 if view is None else self.sizes.get((partition, view.leader_id), 0)
        return min(total, self.sizes.get((partition, broker_id), 0)), total
