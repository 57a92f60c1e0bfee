"""What a restore brings back and loses, by topic, group and application."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla._common.topics import CONSUMER_OFFSETS, TRANSACTION_STATE, is_internal
from ottla._native import decode_batches
from ottla.broker.config.queues import delay_target, queue_group
from ottla.broker.coordinator.core.record_schema import MalformedRecord
from ottla.broker.coordinator.core.replaying import to_replay
from ottla.broker.coordinator.core.shard import LoadedRecord, TransactionMarker
from ottla.broker.groups.core import records as group_records
from ottla.broker.metadata.core.held_records import (
    AccessControlEntryRecord,
    DelegationTokenRecord,
    UserScramCredentialRecord,
)
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.transactions.core import records as transaction_records
from ottla.broker.transactions.core.transaction import IDLE_STATES, TopicPartition, Transaction

_STREAMS_TOPIC: Final = re.compile(r".+-(changelog|repartition)")
_ACTIVE_TOPIC: Final = re.compile(r"status-topic-([^:]+):connector-(.+)")
_KEY_TYPES: Final = ("SCHEMA", "NOOP", "CONFIG", "MODE", "CONTEXT", "DELETE_SUBJECT", "CLEAR_SUBJECT")
"""The types of the keys in a registry's topic."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicReport:
    topic: str
    storage: str
    """`diskless`, `tiered`, `backed up` or `local`."""
    partitions: int
    offsets: int
    """How many offsets come back. Markers and compaction make the number of records smaller."""
    lost_offsets: int
    """How many are known not to come back. Unless `loses` is empty, there may be more."""
    loses: str
    """What does not come back, in words. Empty if nothing is lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupReport:
    group: str
    partitions: int
    """For how many partitions it has an offset."""
    lowered: dict[str, tuple[int, int]]
    """By partition, a committed offset beyond the restored log, and the end to which it is lowered."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplicationReport:
    application: str
    kind: str
    """`streams`, `connector` or `registry`."""
    is_intact: bool
    outcome: str


@dataclass(slots=True)
class Restored:
    """The outcome of a restore, or what a dry run expects."""

    cluster_id: str
    """In a dry run with a time, empty: the restore creates a new cluster."""
    topics: list[str] = field(default_factory=list)
    empty_topics: list[str] = field(default_factory=list)
    """Those of `topics` whose records were not in the bucket."""
    tiered_topics: list[str] = field(default_factory=list)
    """Those of `topics` that lack the records that were not uploaded yet."""
    incomplete_topics: list[str] = field(default_factory=list)
    """With a time, those of `topics` from which compaction, retention or deletion may have removed records since."""
    incomplete_queues: list[str] = field(default_factory=list)
    """The job queues that may lack unfinished or delayed jobs."""
    by_topic: list[TopicReport] = field(default_factory=list)
    by_group: list[GroupReport] = field(default_factory=list)
    by_application: list[ApplicationReport] = field(default_factory=list)
    open_transactions: list[str] = field(default_factory=list)
    """The transactional ids whose transactions are aborted."""
    access_changes: list[str] = field(default_factory=list)
    """With a time, each later change of a user, an ACL or a delegation token, which the restore undoes."""
    topic_settings: dict[str, dict[str, str]] = field(default_factory=dict)
    """By topic, the retention and cleanup settings that it had from the old brokers, and now has as its own."""
    broker_settings: dict[str, str] = field(default_factory=dict)
    """The static settings with which to start the node: the bucket, and the old brokers' defaults and expiry times."""
    is_secured: bool = False
    """Whether the old brokers had TLS, logins or an authorizer. The bucket does not hold those settings."""
    replicated_topics: list[str] = field(default_factory=list)
    """Those of `topics` that had several replicas. They now have one, also after brokers are added."""
    default_replication_factor: int = 1
    """The old brokers'. It is not among `broker_settings`, because a single node could then create no topic."""
    acls: int = 0
    lowered_offsets: int = 0
    aborted_transactions: int = 0
    """Counted per partition. A dry run leaves this 0."""

    def find_incomplete_queues(self, configs: Mapping[str, Mapping[str, str]]) -> None:
        """Set `incomplete_queues` from the reports of the topics, given their settings."""
        tiered = (each.topic for each in self.by_topic if each.loses and each.topic in self.tiered_topics)
        lacking = {*self.empty_topics, *self.incomplete_topics, *tiered}
        queues = {name if queue_group(configs[name]) else delay_target(configs[name]) for name in lacking}
        self.incomplete_queues = sorted(queues - {""})


def _member(data: bytes, name: str) -> object:
    """Return a member of a JSON object, or None for any other data. Clients write these topics."""
    with suppress(ValueError, KeyError, TypeError, RecursionError):
        return json.loads(data)[name]
    return None


class ServiceState:
    """What the backed-up topics say about groups, transactions, schemas and connectors."""

    def __init__(self) -> None:
        self.offsets: dict[tuple[str, str, int], int | None] = {}
        """By group, topic and partition. None if it was deleted."""
        self.transactions: dict[str, Transaction] = {}
        self.schema_ids: dict[str, int] = {}
        """By the topic of a registry, the highest id that it is known to have issued."""
        self._schemas: dict[str, dict[bytes, bool]] = defaultdict(dict)
        self._connect: dict[str, bool] = {}
        """Whether each key of Connect's topics has a value."""
        self._pending: dict[tuple[TopicPartition, int], dict[tuple[str, str, int], int | None]] = defaultdict(dict)
        """The offsets of open transactions, by partition and producer id."""

    def replay(self, at: TopicPartition, batches: bytes) -> None:
        for batch in decode_batches(batches):
            for record in to_replay(batch):
                if isinstance(record, TransactionMarker):
                    self.end(at, record.producer_id, is_commit=record.commit)
                    continue
                with suppress(MalformedRecord):  # a coordinator skips it too
                    if at[0] == CONSUMER_OFFSETS:
                        self._replay_offset(at, record)
                    elif at[0] == TRANSACTION_STATE:
                        self._replay_transaction(record)
                    elif record.key.startswith(b'{"keytype":"SCHEMA"'):
                        self._schemas[at[0]][record.key] = record.value is not None
                    elif record.key.startswith((b"connector-", b"status-topic-", b"[")):
                        self._connect[record.key.decode(errors="replace")] = record.value is not None

    def note_schema_ids(self, topic: str, batches: bytes) -> None:
        for batch in () if is_internal(topic) else decode_batches(batches):
            for _, _, key, value, _ in batch.records:
                if key and b'"keytype"' in key and _member(key, "keytype") in _KEY_TYPES:
                    found = _member(value or b"", "id")
                    schema_id = found if isinstance(found, int) and found < 2**31 else 0
                    self.schema_ids[topic] = max(self.schema_ids.get(topic, 0), schema_id)

    def end(self, at: TopicPartition, producer_id: int, *, is_commit: bool) -> None:
        pending = self._pending.pop((at, producer_id), {})
        self.offsets |= pending if is_commit else {}

    def _replay_offset(self, at: TopicPartition, record: LoadedRecord) -> None:
        if isinstance(key := group_records.decode_key(record.key), group_records.OffsetCommitKey):
            offsets = self.offsets if record.producer_id < 0 else self._pending[at, record.producer_id]
            value = None if record.value is None else group_records.decode_offset_commit_value(record.value)
            offsets[key.group, key.topic, key.partition] = None if value is None else value.offset

    def _replay_transaction(self, record: LoadedRecord) -> None:
        if not isinstance(content := transaction_records.decode(record.key, record.value), int):
            self.transactions.pop(content.transactional_id, None)
            if content.transaction is not None:
                self.transactions[content.transactional_id] = content.transaction

    def open_transactions(self) -> list[str]:
        return sorted(
            n for n, each in self.transactions.items() if each.state not in IDLE_STATES and not each.is_commit
        )

    def groups(self, ends: Mapping[TopicPartition, int]) -> list[GroupReport]:
        by_group: dict[str, dict[TopicPartition, int]] = defaultdict(dict)
        for (group, topic, index), offset in sorted(self.offsets.items()):
            if offset is not None and (topic, index) in ends:
                by_group[group][topic, index] = offset
        return [
            GroupReport(
                group=group,
                partitions=len(offsets),
                lowered={f"{at[0]}-{at[1]}": (offset, ends[at]) for at, offset in offsets.items() if offset > ends[at]},
            )
            for group, offsets in by_group.items()
        ]

    def applications(self, restored: Restored) -> list[ApplicationReport]:
        """Judge the applications by `restored.by_topic` and `restored.by_group`."""
        lacking = {each.topic for each in restored.by_topic if each.loses}
        found = [*self._streams(restored, lacking), *self._connectors(restored, lacking)]
        for topic, highest_id in sorted(self.schema_ids.items()):
            outcome = f"Schema versions: {sum(self._schemas[topic].values())}. New ids skip those after {highest_id}."
            found.append(ApplicationReport(application=topic, kind="registry", is_intact=True, outcome=outcome))
        return found

    def _streams(self, restored: Restored, lacking: Collection[str]) -> list[ApplicationReport]:
        groups = {each.group: each for each in restored.by_group}
        by_application: dict[str, list[str]] = defaultdict(list)
        for topic in filter(_STREAMS_TOPIC.fullmatch, restored.topics):
            if owners := [group for group in groups if topic.startswith(f"{group}-")]:
                by_application[max(owners, key=len)].append(topic)
        found = []
        for name, topics in by_application.items():
            inputs = {partition.rpartition("-")[0] for partition in groups[name].lowered}
            broken = sorted(inputs.union(topic for topic in (*topics, CONSUMER_OFFSETS) if topic in lacking))
            outcome = "Its state matches its committed offsets."
            if broken:
                outcome = f"Its state may not match its offsets, as records of {', '.join(broken)} are lost. "
                outcome += "Run `ottla streams reset`, or it computes wrong results."
            found.append(ApplicationReport(application=name, kind="streams", is_intact=not broken, outcome=outcome))
        return found

    def _connectors(self, restored: Restored, lacking: Collection[str]) -> list[ApplicationReport]:
        keys = [key for key, has_value in self._connect.items() if has_value]
        active = [match.groups() for match in map(_ACTIVE_TOPIC.fullmatch, keys) if match]
        lowered = {each.group: each.lowered for each in restored.by_group}
        found = []
        for name in sorted(key.removeprefix("connector-") for key in keys if key.startswith("connector-")):
            broken = sorted({topic for topic, connector in active if connector == name and topic in lacking})
            if (is_ahead := lowered.get(f"connect-{name}")) is not None:
                broken = sorted(is_ahead)
                problem = f"Its destination has records that {', '.join(broken)} no longer has."
            else:
                problem = f"It sends the lost records of {', '.join(broken)} again only if you reset its offsets."
            outcome = problem if broken else "It continues from its committed offsets."
            found.append(ApplicationReport(application=name, kind="connector", is_intact=not broken, outcome=outcome))
        return found


def replicated_topics(image: MetadataImage) -> set[str]:
    return {t.name for t in image.topics.values() if any(len(p.replicas) > 1 for p in t.partitions.values())}


def access_changes(then: MetadataImage, now: MetadataImage) -> list[str]:
    """Describe what a return to earlier metadata does to users, ACLs and delegation tokens."""

    def users(image: MetadataImage) -> dict[str, set[UserScramCredentialRecord]]:
        found = defaultdict(set)
        for record in image.records_of_type(UserScramCredentialRecord):
            found[record.name].add(record)
        return found

    def acls(image: MetadataImage) -> set[str]:
        rules = (record.as_acl() for record in image.records_of_type(AccessControlEntryRecord))
        return {
            f"{acl.permission.name} {acl.principal} {acl.operation.name} on {acl.resource.name} {acl.name} "
            f"({acl.pattern.name}, host {acl.host})"
            for acl in rules
        }

    old, new, tokens = users(then), users(now), now.records_by_key(DelegationTokenRecord)
    changed = (name for name in old if name in new and old[name] != new[name])
    expired = (each for each in then.records_of_type(DelegationTokenRecord) if each.token_id not in tokens)
    return [
        *(f"The deleted user {name} is back." for name in sorted(old.keys() - new.keys())),
        *(f"The user {name} has an earlier password again." for name in sorted(changed)),
        *(f"The later user {name} is gone." for name in sorted(new.keys() - old.keys())),
        *(f"A deleted ACL is back: {acl}." for acl in sorted(acls(then) - acls(now))),
        *(f"A later ACL is gone: {acl}." for acl in sorted(acls(now) - acls(then))),
        *(f"The removed delegation token {each.token_id} of {each.owner} is back." for each in expired),
    ]
