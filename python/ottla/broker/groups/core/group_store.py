"""All groups of one shard: the durable state, and the classic groups in memory.

Only `replay` changes the durable state, which has a committed and a latest view. Consumer, share and streams groups
consist of durable state alone. Classic groups are built from it after loading, and then diverge from it: the log has no
pending members, and shows a rebalancing group as it was before the rebalance.

A *simple* group has offsets but no metadata. It belongs to clients that assign partitions manually.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from ottla._protocol.messages.join_group import JoinGroupResponse
from ottla._protocol.messages.sync_group import SyncGroupResponse
from ottla.broker.coordinator.core.record_schema import MalformedRecord, RecordContent
from ottla.broker.coordinator.core.shard import LoadedRecord, Outcome, TransactionMarker
from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.groups.classic.core.group import ClassicGroup
from ottla.broker.groups.consumer.core.group import ConsumerGroup
from ottla.broker.groups.core import records
from ottla.broker.groups.core.modern_group import ModernGroup, ModernGroups
from ottla.broker.groups.core.offset_store import OffsetStore
from ottla.broker.groups.core.records import GroupMetadataKey, GroupMetadataValue, OffsetCommitKey, OffsetCommitValue
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.share.core.group import ShareGroup
from ottla.broker.groups.streams.core.group import StreamsGroup
from ottla.errors import ErrorCode


class GroupTable:
    """The groups of one partition of `__consumer_offsets`."""

    def __init__(self) -> None:
        self.timeline = Timeline()
        self.metadata: TimelineDict[str, GroupMetadataValue] = TimelineDict(self.timeline)
        self.offsets = OffsetStore(self.timeline)
        self.topics = Topics()
        """The cluster's current topics."""
        self.consumers = ModernGroups(ConsumerGroup, self.timeline)
        self.shares = ModernGroups(ShareGroup, self.timeline)
        self.streams = ModernGroups(StreamsGroup, self.timeline)
        self.modern: tuple[ModernGroups[Any], ...] = (self.consumers, self.shares, self.streams)
        self._modern_by_key = {each.key: groups for groups in self.modern for each in groups.group_type.codec.types}
        self.groups: dict[str, ClassicGroup] = {}
        """Classic groups."""
        self._simple: set[str] = set()
        """Simple groups. They remain, empty, after their last offset is deleted, until they expire."""
        self.is_live = False
        """Whether loading has finished, so that each replayed record also updates `groups`."""
        self.foreign_records: dict[int, int] = {}
        """The number of records of unsupported kinds, by kind."""
        self._changed: set[str] = set()
        """The groups that changed since the last `take_changed`."""
        self.malformed_records = 0
        """The number of records that could not be decoded. They are skipped, so that other groups stay available."""

    def follow(self, topics: Topics) -> None:
        """Switch to new topic metadata, and have the groups that subscribe to changed topics check their hash."""
        changed = topics.changed_since(self.topics)
        self.topics = topics
        # Streams groups are left out, because they check their topics on every heartbeat.
        for group in (*self.consumers, *self.shares) if changed else ():
            if any(group.is_subscribed_to(topic) for topic in changed):
                group.checked_at_epoch = None

    def get_modern(self, group_id: str) -> ModernGroup[Any, Any] | None:
        """Return the consumer, share or streams group that has this id."""
        return self.streams.get(group_id) or self.shares.get(group_id) or self.consumers.get(group_id)

    def replay(self, record: LoadedRecord) -> None:
        content = record.content
        if isinstance(content, records.OffsetCommits):
            self.offsets.put_all(content.group_id, content.values(record.offset), offset=record.offset)
            self._on_offset_committed(content.group_id, content.wall_ms)
            return
        if content is None:
            try:
                content = records.decode(record.key, record.value, record_offset=record.offset)
            except MalformedRecord:
                self.malformed_records += 1
                return
        if not isinstance(content, RecordContent):
            assert isinstance(content, int)
            self.foreign_records[content] = self.foreign_records.get(content, 0) + 1
            return
        key, value = content.key, content.value  # faster than unpacking a named tuple
        kind = type(key)
        if kind is OffsetCommitKey:
            self._replay_offset(key, value, record)
            return
        self.note_change(key.group)
        if kind is GroupMetadataKey:
            self._replay_metadata(key.group, value, record.offset)
        else:
            groups = self._modern_by_key[kind]
            groups.replay(key, value, offset=record.offset)
            if self.is_live and value is not None and groups is not self.shares and key.group in self.groups:
                # The id now belongs to a consumer or streams group. The classic group with this id either only stored
                # offsets (a simple group), or was deleted by an earlier record.
                self._drop(key.group)

    def replay_marker(self, marker: TransactionMarker) -> None:
        self.offsets.end_transaction(marker.producer_id, commit=marker.commit, offset=marker.offset)

    def _replay_offset(self, key: OffsetCommitKey, value: OffsetCommitValue | None, record: LoadedRecord) -> None:
        if value is None:
            self.offsets.remove(key, offset=record.offset)
            return
        if value.record_offset < 0:
            value = replace(value, record_offset=record.offset)
        self.offsets.put(key, value, producer_id=record.producer_id, offset=record.offset)
        self._on_offset_committed(key.group, value.commit_timestamp_ms)

    def _on_offset_committed(self, group_id: str, wall_ms: int) -> None:
        if self.is_live and group_id not in self.groups and not self.is_consumer_or_streams(group_id):
            self._create_simple(group_id, wall_ms=wall_ms)

    def _replay_metadata(self, group_id: str, value: GroupMetadataValue | None, offset: int) -> None:
        if value is not None:
            self.metadata.put(group_id, value, offset=offset)
            if self.is_live and group_id not in self.groups:
                self.groups[group_id] = ClassicGroup.from_record(group_id, value)  # downgraded from a consumer group
            return
        self.metadata.remove(group_id, offset=offset)
        if self.is_live:
            self._drop(group_id)

    def note_change(self, group_id: str) -> None:
        """Mark a group as changed in a way that may affect the responses to its heartbeats or offset commits."""
        if self.is_live:
            self._changed.add(group_id)

    def take_changed(self) -> set[str]:
        """Return and clear the groups that changed. Offset commits do not count as changes."""
        changed, self._changed = self._changed, set()
        return changed

    def go_live(self) -> None:
        """Finish loading: build the classic groups from the replayed log."""
        self.is_live = True
        self.rebuild_missing()

    def commit(self, high_watermark: int) -> None:
        self.timeline.commit(high_watermark)

    def rollback(self, end_offset: int) -> None:
        """Roll back the durable state, and drop or restore the classic groups that depended on it."""
        self._note_all()
        self.timeline.rollback(end_offset)
        for groups in self.modern:
            groups.rebuild()
        for group_id, group in list(self.groups.items()):
            is_idle = not group.members and not group.pending_members
            if is_idle and (self.is_consumer_or_streams(group_id) or not self.is_durable(group_id)):
                self._drop(group_id)
        self.rebuild_missing()
        self._note_all()

    def _note_all(self) -> None:
        self._changed.update(self.groups, (group.group_id for groups in self.modern for group in groups))

    def rebuild_missing(self) -> None:
        for group_id, value in self.metadata.items():
            if group_id not in self.groups and not self.is_consumer_or_streams(group_id):
                self.groups[group_id] = ClassicGroup.from_record(group_id, value)
        for group_id in self.offsets.group_ids():
            if group_id not in self.groups and not self.is_consumer_or_streams(group_id):
                self._create_simple(group_id, wall_ms=-1)

    def create(self, group_id: str, *, wall_ms: int) -> ClassicGroup:
        self.note_change(group_id)
        group = self.groups[group_id] = ClassicGroup(group_id, state_timestamp_ms=wall_ms)
        return group

    def _create_simple(self, group_id: str, *, wall_ms: int) -> None:
        self.create(group_id, wall_ms=wall_ms)
        self._simple.add(group_id)

    def is_consumer_or_streams(self, group_id: str) -> bool:
        """Whether the id belongs to a modern group that stores its offsets here."""
        return self.consumers.get(group_id) is not None or self.streams.get(group_id) is not None

    def is_durable(self, group_id: str) -> bool:
        """Whether the latest view has classic metadata or offsets of the group."""
        return group_id in self.metadata or self.offsets.has_group(group_id)

    def is_known(self, group_id: str) -> bool:
        """Whether a classic group is visible to describe and list requests: it is committed or simple."""
        return (
            self.metadata.get_committed(group_id) is not None
            or group_id in self._simple
            or self.offsets.has_committed_group(group_id)
        )

    def known_groups(self) -> Iterator[ClassicGroup]:
        return (group for group_id, group in self.groups.items() if self.is_known(group_id))

    def superseded(self) -> list[str]:
        """Return the ids of the classic groups that, after a rollback, belong to a consumer group again."""
        return [group_id for group_id in self.groups if self.consumers.get(group_id) is not None]

    def static_member_id(self, group_id: str, group_instance_id: str) -> str | None:
        """Return the member id of a static member in the latest view of the log."""
        value = self.metadata.get(group_id)
        members = () if value is None else value.members
        return next((m.member_id for m in members if m.group_instance_id == group_instance_id), None)

    def evict(self, group_id: str, error: ErrorCode, out: Outcome) -> None:
        """Drop a classic group from memory, and fail its parked requests with `error`."""
        self.release(self.groups[group_id], error, out)
        self._drop(group_id)

    @staticmethod
    def release(group: ClassicGroup, error: ErrorCode, out: Outcome) -> None:
        """Fail all parked JoinGroup and SyncGroup requests of a group with `error`."""
        for member in group.members.values():
            token = group.unpark_join(member)
            if token is not None:
                out.reply(token, JoinGroupResponse(error_code=error, member_id=member.member_id))
            token, member.sync_token = member.sync_token, None
            if token is not None:
                out.reply(token, SyncGroupResponse(error_code=error))

    def _drop(self, group_id: str) -> None:
        self.note_change(group_id)
        self._simple.discard(group_id)
        group = self.groups.pop(group_id, None)
        if group is not None:
            for member_id in [*group.members, *group.pending_members]:
                group.remove(member_id)
            group.join_phase.at_ms = group.sync_phase.at_ms = None
