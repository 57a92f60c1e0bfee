"""Partition leadership: reactions to brokers leaving and returning, and requested or automatic elections."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from ottla._common.topics import ELECTION_ACCEPT_LOSS
from ottla._protocol.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from ottla.broker.config import TOPIC_KEYS, topic_setting
from ottla.broker.config.bucket import is_diskless
from ottla.broker.controller.core.cluster_control import ClusterControl
from ottla.broker.controller.core.configuration_control import ConfigurationControl
from ottla.broker.controller.core.log_election import LogElection, LogReports
from ottla.broker.controller.core.partition_change import ChangeContext, Election, Target, change_partition, without
from ottla.broker.controller.core.partition_loss import has_online_log, restart_empty
from ottla.broker.controller.core.result import ControllerResult, Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.features import ELR_VERSION_FEATURE
from ottla.broker.metadata.core.image import BrokerRegistration, PartitionRegistration, TopicImage
from ottla.broker.metadata.core.log_reports import LogReportsRequest, LogReportsResponse
from ottla.broker.metadata.core.records import (
    DIRECTORY_CORRUPT,
    DIRECTORY_FAILED,
    DIRECTORY_FULL,
    DIRECTORY_LOST,
    NO_LEADER,
    PartitionChangeRecord,
)
from ottla.errors import ErrorCode, KafkaError

_ELECTIONS: Final = {0: Election.PREFERRED, 1: Election.UNCLEAN, ELECTION_ACCEPT_LOSS: Election.UNCLEAN}
_OFFLINE: Final = (DIRECTORY_FAILED, DIRECTORY_LOST)
ELECTIONS_MAX: Final = 1000
"""Maximum number of automatic elections in one batch (Kafka's MAX_ELECTIONS_PER_IMBALANCE)."""

TargetOf = Callable[[PartitionRegistration], Target | None]
"""Returns the desired state of a partition, or None if the partition is not affected."""


class _Rules(Struct, frozen=True, kw_only=True):
    """The settings that all partitions of a topic share."""

    min_isr: int
    election: Election
    has_elr: bool
    is_diskless: bool


class PartitionControl:
    """Leader elections. Each method returns the partition changes to commit with the event that causes them."""

    def __init__(self, metadata: MetadataDelta, cluster: ClusterControl, configuration: ConfigurationControl) -> None:
        self._metadata = metadata
        self._cluster = cluster
        self._configuration = configuration
        self.log_reports: Final = LogReports()

    def change_context(self, topic: TopicImage, partition: PartitionRegistration) -> ChangeContext:
        """Return the cluster state that a change of this partition depends on."""
        return self._change_context(partition, self._rules(topic), self._live_brokers())

    def election(self, topic: TopicImage) -> Election:
        """Return the type of election to hold when a partition of this topic loses its leader."""
        return self._rules(topic).election

    def min_isr(self, topic: TopicImage) -> int:
        """Return the topic's min.insync.replicas, capped at its number of replicas."""
        return self._rules(topic).min_isr

    def _rules(self, topic: TopicImage) -> _Rules:
        overrides, config = self._metadata.config(2, topic.name), self._configuration.effective_config()
        min_isr, _ = topic_setting(TOPIC_KEYS["min.insync.replicas"], overrides, config)
        is_unclean, _ = topic_setting(TOPIC_KEYS["unclean.leader.election.enable"], overrides, config)
        return _Rules(
            min_isr=min(min_isr, len(topic.partitions[0].replicas)),
            election=Election.UNCLEAN if is_unclean else Election.ONLINE,
            has_elr=self._metadata.features.get(ELR_VERSION_FEATURE, 0) > 0,
            is_diskless=is_diskless(overrides),
        )

    def _live_brokers(self, *, joining: int | None = None, leaving: int | None = None) -> dict[int, BrokerRegistration]:
        """Return the live brokers, as they will be once the current batch adds `joining` and removes `leaving`."""
        return {
            broker_id: broker
            for broker_id, broker in self._metadata.brokers.items()
            if broker_id != leaving and (broker_id == joining or broker.is_live)
        }

    def _change_context(
        self, partition: PartitionRegistration, rules: _Rules, live: Mapping[int, BrokerRegistration]
    ) -> ChangeContext:
        def can_lead(replica: int) -> bool:
            broker = live.get(replica)
            if broker is None:
                return False
            # Skip the directory check for a sole replica: its broker finds the log itself, and no other broker could
            # lead.
            return len(partition.replicas) == 1 or broker.has_directory(partition.directory_of(replica))

        return ChangeContext(
            can_lead=can_lead,
            min_isr=rules.min_isr,
            has_elr=rules.has_elr,
            directory_for_new_replica=self._cluster.directory_for_new_replica,
            diskless_on=tuple(sorted(live)) if rules.is_diskless else None,
        )

    def _partitions(self) -> Iterator[tuple[TopicImage, int, PartitionRegistration]]:
        for topic in self._metadata.topics.values():
            for index, partition in topic.partitions.items():
                yield topic, index, partition

    def _changes(
        self,
        target_of: TargetOf,
        *,
        diskless: TargetOf | None = None,
        joining: int | None = None,
        leaving: int | None = None,
    ) -> list[PartitionChangeRecord]:
        """Return the changes of all partitions. `diskless` replaces `target_of` for diskless topics."""
        changes = []
        live = self._live_brokers(joining=joining, leaving=leaving)
        for topic in self._metadata.topics.values():
            rules = None
            is_spread = is_diskless(self._metadata.config(2, topic.name))  # the new leader depends on the index
            of_topic = diskless if diskless and is_spread else target_of
            decided: dict[PartitionRegistration, PartitionChangeRecord | None] = {}  # equal partitions change alike
            for index, partition in topic.partitions.items():
                if is_spread or partition not in decided:
                    decided[partition] = None
                    if (target := of_topic(partition)) is not None:
                        rules = rules or self._rules(topic)
                        context = self._change_context(partition, rules, live)
                        decided[partition] = change_partition(
                            topic.topic_id, index, partition, context, target, election=rules.election
                        )
                if (change := decided[partition]) is not None:
                    changes.append(replace(change, partition_id=index))
        return changes

    def on_broker_left(self, broker_id: int) -> list[PartitionChangeRecord]:
        """Remove a fenced or stopping broker from every ISR, and move its leaderships where possible."""

        def target_of(partition: PartitionRegistration) -> Target | None:
            if broker_id != partition.leader and broker_id not in partition.isr:
                return None
            return Target(isr=without(partition.isr, (broker_id,)))

        return self._changes(target_of, leaving=broker_id)

    def on_broker_restarted(self, broker_id: int, *, was_clean: bool) -> list[PartitionChangeRecord]:
        """Remove a restarted broker, which is still fenced, from every ISR.

        After a crash it may have lost acknowledged records, so it also leaves the ELR. The same applies to a log that
        had failed: the new process does not know that log's expected end offset.

        A partition whose only replica is on this broker stays unchanged until the broker is unfenced. No other broker
        could lead it, and a restart then costs one change per partition instead of two.
        """

        def target_of(partition: PartitionRegistration) -> Target | None:
            is_concerned = broker_id in partition.isr or broker_id in partition.eligible_leader_replicas
            if len(partition.replicas) == 1 or not (is_concerned or broker_id == partition.leader):
                return None
            has_all = was_clean and partition.directory_of(broker_id) != DIRECTORY_FAILED
            return Target(isr=without(partition.isr, (broker_id,)), crashed=None if has_all else broker_id)

        def diskless(partition: PartitionRegistration) -> Target | None:
            return Target() if partition.leader == broker_id else None

        return self._changes(target_of, diskless=diskless, leaving=broker_id)

    def on_broker_returned(self, broker_id: int) -> list[PartitionChangeRecord]:
        """Elect an unfenced broker for its leaderless partitions, and bump the leader epoch where it still leads."""

        def target_of(partition: PartitionRegistration) -> Target | None:
            if broker_id not in partition.replicas or partition.leader not in (NO_LEADER, broker_id):
                return None
            return Target(bumps_epoch=partition.leader == broker_id)

        def diskless(partition: PartitionRegistration) -> Target | None:
            return Target(bumps_epoch=True) if partition.leader in (NO_LEADER, broker_id) else None

        return self._changes(target_of, diskless=diskless, joining=broker_id)

    def on_directories_offline(
        self, broker_id: int, directories: Collection[uuid.UUID | None]
    ) -> list[PartitionChangeRecord]:
        """Remove a broker from the ISR of the partitions in its failed log directories."""

        def target_of(partition: PartitionRegistration) -> Target | None:
            if len(partition.replicas) == 1 or partition.directory_of(broker_id) not in directories:
                return None
            return Target(isr=without(partition.isr, (broker_id,))) if broker_id in partition.replicas else None

        # The broker is still live, but cannot lead these partitions.
        return self._changes(target_of, leaving=broker_id)

    def on_replica_assigned(self, broker_id: int, assignment: PartitionChangeRecord) -> PartitionChangeRecord | None:
        """Handle a broker's report that a replica's log is failed, lost, corrupt or full, or has recovered.

        A replica that has failed without known data loss may stay in the ELR, because its broker reports any loss
        before it brings the log online again.
        """
        topic, index = self._metadata.topics[assignment.topic_id], assignment.partition_id
        before = topic.partitions[index]
        after = before.merge(assignment)
        has_others = len(after.replicas) > 1 or is_diskless(self._metadata.config(2, topic.name))
        if (directory := after.directory_of(broker_id)) in _OFFLINE and has_others:
            crashed = broker_id if directory == DIRECTORY_LOST else None
            target = Target(isr=without(after.isr, (broker_id,)), crashed=crashed)
        elif directory == DIRECTORY_CORRUPT and has_others:
            target = Target(isr=without(after.isr, (broker_id,)), corrupt=broker_id)
        elif DIRECTORY_FULL in after.directories or DIRECTORY_CORRUPT in after.directories:
            target = Target()  # this replica may now replace a full or corrupt one
        elif before.directory_of(broker_id) in (*_OFFLINE, DIRECTORY_CORRUPT) and after.leader == NO_LEADER:
            target = Target()
        else:
            return None
        return change_partition(topic.topic_id, index, after, self.change_context(topic, after), target)

    def on_log_reports(self, request: LogReportsRequest) -> ControllerResult[LogReportsResponse]:
        """Note a broker's logs of leaderless partitions, and hold the elections that were waiting for them."""
        try:
            broker = self._cluster.check_broker_epoch(request.broker_id, request.broker_epoch)
        except KafkaError as rejected:
            return ControllerResult(response=LogReportsResponse(error_code=rejected.code))
        live = self._live_brokers()
        changes: dict[tuple[uuid.UUID, int], PartitionChangeRecord] = {}
        for report in request.reports:
            topic, index = self._metadata.topics.get(report.topic_id), report.partition
            partition = None if topic is None else topic.partitions.get(index)
            if topic is None or partition is None or partition.leader != NO_LEADER:
                continue
            self.log_reports.add(broker, report)
            rules = self._rules(topic)
            if rules.is_diskless:
                continue
            winner = self._log_election(topic, index, rules.election, live).winner()
            if winner == NO_LEADER:
                continue
            context = self._change_context(partition, rules, live)
            change = change_partition(topic.topic_id, index, partition, context, Target(winner=winner))
            if change is not None:
                changes[topic.topic_id, index] = change
        return ControllerResult(response=LogReportsResponse(), records=list(changes.values()))

    def _log_election(
        self, topic: TopicImage, index: int, election: Election, live: Mapping[int, BrokerRegistration]
    ) -> LogElection:
        partition = topic.partitions[index]
        return LogElection(
            partition=partition,
            brokers=self._metadata.brokers,
            reports=self.log_reports.current((topic.topic_id, index), partition, live),
            is_unclean=election is Election.UNCLEAN,
        )

    def leads_any(self, broker_id: int) -> bool:
        return any(partition.leader == broker_id for _, _, partition in self._partitions())

    def balance_leaders(self) -> list[PartitionChangeRecord]:
        """Elect preferred replicas that are back in sync, and leaders for leaderless partitions (unclean if enabled).

        Returns at most `ELECTIONS_MAX` changes. If that many are returned, more may be pending.
        """
        return list(islice(self._wanted_elections(), ELECTIONS_MAX))

    def _wanted_elections(self) -> Iterator[PartitionChangeRecord]:
        for topic, index, partition in self._partitions():
            if partition.leader == partition.preferred_leader:
                continue
            if partition.leader != NO_LEADER and partition.preferred_leader not in partition.isr:
                continue
            context = self.change_context(topic, partition)
            if partition.leader == NO_LEADER:
                election = self.election(topic)
            elif context.can_lead(partition.preferred_leader):
                election = Election.PREFERRED
            else:
                continue
            change = change_partition(topic.topic_id, index, partition, context, Target(), election=election)
            if change is not None:
                yield change

    def elect_leaders(self, request: ElectLeadersRequest) -> ControllerResult[ElectLeadersResponse]:
        election = _ELECTIONS.get(request.election_type)
        everywhere, accepts_loss = request.topic_partitions is None, request.election_type == ELECTION_ACCEPT_LOSS
        if accepts_loss and everywhere:
            election = None  # accepting data loss requires an explicit list of partitions
        wanted = (
            [(topic.name, sorted(topic.partitions)) for topic in self._metadata.topics.values()]
            if request.topic_partitions is None
            else [(topic.topic, list(topic.partitions)) for topic in request.topic_partitions]
        )
        records: dict[tuple[str, int], PartitionChangeRecord] = {}
        results = []
        for name, indexes in wanted:
            partition_results = []
            for index in indexes:
                code, text = ErrorCode.NONE, None
                try:
                    if election is None:
                        raise Rejected(ErrorCode.INVALID_REQUEST, f"There is no election type {request.election_type}.")
                    if (name, index) not in records:
                        records[name, index] = self._elect(name, index, election, accepts_loss=accepts_loss)
                except KafkaError as rejected:
                    code, text = rejected.code, rejected.message
                if not (everywhere and code is ErrorCode.ELECTION_NOT_NEEDED):
                    partition_results.append(PartitionResult(partition_id=index, error_code=code, error_message=text))
            results.append(ReplicaElectionResult(topic=name, partition_result=tuple(partition_results)))
        response = ElectLeadersResponse(
            error_code=ErrorCode.INVALID_REQUEST if election is None else ErrorCode.NONE,
            replica_election_results=tuple(results),
        )
        return ControllerResult(response=response, records=list(records.values()))

    def _elect(self, name: str, index: int, election: Election, *, accepts_loss: bool) -> PartitionChangeRecord:
        topic = self._metadata.topic(name)
        partition = None if topic is None else topic.partitions.get(index)
        if topic is None or partition is None:
            raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no partition {name}-{index}.")
        live = self._live_brokers()
        if election is Election.UNCLEAN and not any(has_online_log(partition, r, live) for r in partition.replicas):
            if accepts_loss:
                return restart_empty(topic, index, live)
            remedy = f"If its disks are lost, run `ottla topics accept-loss {name} {index}`."
            text = f"No replica of {name}-{index} that could take over is live. {remedy}"
            raise Rejected(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, text)
        if _needs_no_election(partition, election):
            raise Rejected(ErrorCode.ELECTION_NOT_NEEDED, f"{name}-{index} does not need an election.")
        context = self.change_context(topic, partition)
        change = change_partition(topic.topic_id, index, partition, context, Target(), election=election)
        if election is Election.UNCLEAN and (change is None or change.leader < 0):
            target = Target(winner=self._most_complete_live_replica(topic, index, live))
            change = change_partition(topic.topic_id, index, partition, context, target)
        wanted = partition.preferred_leader if election is Election.PREFERRED else None
        if change is None or change.leader < 0 or (wanted is not None and change.leader != wanted):
            code = (
                ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
                if election is Election.PREFERRED
                else ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE
            )
            raise Rejected(code, f"No replica of {name}-{index} that could take over is live.")
        return change

    def _most_complete_live_replica(self, topic: TopicImage, index: int, live: Mapping[int, BrokerRegistration]) -> int:
        """Return the winner of a requested unclean election.

        Raises:
            Rejected: REPLICA_NOT_AVAILABLE if a report or a repair is in progress, and ELIGIBLE_LEADERS_NOT_AVAILABLE
                if no log is open.
        """
        election = self._log_election(topic, index, Election.UNCLEAN, live)
        if (winner := election.winner()) != NO_LEADER:
            return winner
        if election.is_pending():
            text = f"The replicas of {topic.name}-{index} are still being compared or repaired. Try again."
            raise Rejected(ErrorCode.REPLICA_NOT_AVAILABLE, text)
        raise Rejected(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, f"No live replica can open {topic.name}-{index}.")


def _needs_no_election(partition: PartitionRegistration, election: Election) -> bool:
    if election is Election.PREFERRED:
        return partition.leader == partition.preferred_leader
    return partition.leader != NO_LEADER
