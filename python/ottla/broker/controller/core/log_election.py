"""The choice of a leader by comparing logs, for a partition without a sound and live replica that is eligible.

After a power cut, the metadata cannot tell which replica has the most records: each may have lost an unsynced tail. So
brokers report their logs, and the most complete one wins. See docs/decisions/log-elections.md.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from ottla.broker.metadata.core.image import BrokerRegistration, PartitionRegistration, Replica
from ottla.broker.metadata.core.log_reports import LogReport, LogState
from ottla.broker.metadata.core.records import (
    DIRECTORY_FAILED,
    NO_LEADER,
    NO_LEADER_CHANGE,
    MetadataRecord,
    PartitionChangeRecord,
    RemoveTopicRecord,
)


class LogReports:
    """The latest reports. They are not in the metadata log: brokers repeat them, so a new controller gets them too."""

    def __init__(self) -> None:
        self._reports: dict[Replica, dict[int, tuple[int, LogReport]]] = {}
        """The broker epoch and the report, by partition and broker."""

    def add(self, broker: BrokerRegistration, report: LogReport) -> None:
        of_partition = self._reports.setdefault((report.topic_id, report.partition), {})
        of_partition[broker.broker_id] = (broker.broker_epoch, report)

    def before_replay(self, record: MetadataRecord) -> None:
        """Drop the reports that a new leader epoch or the deletion of a topic makes obsolete."""
        if not self._reports:
            return
        if isinstance(record, PartitionChangeRecord) and record.leader != NO_LEADER_CHANGE:
            self._reports.pop((record.topic_id, record.partition_id), None)
        elif isinstance(record, RemoveTopicRecord):
            self._reports = {at: reports for at, reports in self._reports.items() if at[0] != record.topic_id}

    def current(
        self, at: Replica, partition: PartitionRegistration, live: Mapping[int, BrokerRegistration]
    ) -> dict[int, LogReport]:
        """Return the reports of live replicas that still describe their logs, by broker."""
        current = {}
        for broker_id, (broker_epoch, report) in self._reports.get(at, {}).items():
            if broker_id not in live or broker_id not in partition.replicas:
                continue
            # A log changes under a leader, and may lose its tail whenever its broker restarts.
            if report.leader_epoch == partition.leader_epoch and broker_epoch == live[broker_id].broker_epoch:
                current[broker_id] = report
        return current


class LogElection(Struct, frozen=True, kw_only=True):
    """What the controller knows about the replicas of one partition that has no leader."""

    partition: PartitionRegistration
    brokers: Mapping[int, BrokerRegistration]
    reports: Mapping[int, LogReport]
    is_unclean: bool
    """Whether an unclean election is enabled or requested, which does not wait for replicas that are offline."""

    def is_pending(self) -> bool:
        """Return whether a live replica has yet to report, or is being repaired. Both end within seconds."""
        return not self._has_live_reports() or any(log.state is LogState.REPAIRING for log in self.reports.values())

    def winner(self) -> int:
        """Return the replica to elect, or NO_LEADER if the partition must wait."""
        if not self._has_live_reports():
            return NO_LEADER
        logs = self._open_logs()
        eligible = self.partition.isr or self.partition.eligible_leader_replicas
        # An eligible replica gets here only if it is corrupt. It still has the true end of the log, and perhaps
        # acknowledged records that no other replica has, so it is preferred to any that is not eligible.
        candidates = {replica: log for replica, log in logs.items() if replica in eligible}
        if not candidates:
            if not self.is_unclean and (eligible or not self._has_every_report(logs)):
                return NO_LEADER
            candidates = logs
        if not candidates:
            return NO_LEADER
        if candidates[self._most_complete(candidates)].state is LogState.REPAIRING:
            return NO_LEADER  # any other choice would truncate records that the repair can still save
        sound = {replica: log for replica, log in candidates.items() if log.state is LogState.SOUND}
        if not self.is_unclean:
            # A replica cannot copy past offsets that no one has intact, so it may be days behind a corrupt leader.
            # Electing it would truncate all that was acknowledged since, most of which can still be served.
            durable_offset = candidates[self._most_complete(candidates)].durable_offset
            sound = {replica: log for replica, log in sound.items() if log.end_offset >= durable_offset}
        return self._most_complete(sound or candidates)

    def _is_online(self, replica: int) -> bool:
        broker = self.brokers.get(replica)
        return broker is not None and broker.is_live and broker.has_directory(self.partition.directory_of(replica))

    def _has_live_reports(self) -> bool:
        return all(replica in self.reports for replica in filter(self._is_online, self.partition.replicas))

    def _open_logs(self) -> dict[int, LogReport]:
        """Return the reports of the logs that could lead, in the order of the replicas."""
        online = filter(self._is_online, self.partition.replicas)
        reports = {replica: self.reports[replica] for replica in online}
        return {replica: log for replica, log in reports.items() if log.state is not LogState.OFFLINE}

    def _has_every_report(self, logs: Mapping[int, LogReport]) -> bool:
        return all(replica in logs or self._is_expendable(replica) for replica in self.partition.replicas)

    def _is_expendable(self, replica: int) -> bool:
        """Return whether a replica's log is gone for good, and the others have what it had acknowledged."""
        if replica in self.partition.last_known_elr:
            return False  # the last leader may have been the only replica in sync
        broker = self.brokers.get(replica)
        if broker is None:
            return True  # an operator has unregistered it
        directory = self.partition.directory_of(replica)
        # The broker of a failed log is still trying to recover it.
        return broker.is_live and directory != DIRECTORY_FAILED and not broker.has_directory(directory)

    def _most_complete(self, logs: Mapping[int, LogReport]) -> int:
        """Return the replica with the highest last epoch, and then the highest end offset."""
        last_leader = next(iter(self.partition.last_known_elr), NO_LEADER)
        if last_leader in logs:
            # A leader can commit records of an earlier epoch without writing any in its own. A deposed leader's
            # uncommitted tail then has the higher epoch (the Raft paper's figure 8). The last leader was in sync, so
            # whatever was committed is either in its log, or continues it.
            logs = {replica: log for replica, log in logs.items() if not _diverges(log, logs[last_leader])}

        def rank(replica: int) -> tuple[int, int, bool]:
            log = logs[replica]
            return log.last_epoch, log.end_offset, log.state is LogState.SOUND

        # Of equal logs, `max` returns the first, which is the preferred leader.
        return max(logs, key=rank)


def _diverges(log: LogReport, other: LogReport) -> bool:
    """Return whether `log` has records of a later epoch at offsets where `other` has its last records."""
    if not other.epochs:
        return False
    return any(start.epoch > other.last_epoch and start.offset < other.end_offset for start in log.epochs)
