"""The state of a share group (KIP-932).

Members share partitions, so nothing has to be revoked: a member takes its whole target assignment at once. Only
partitions whose state the share coordinator has initialized can be assigned (`StatePartitions`).

Source: Kafka's `ShareGroup` and `ShareGroupMember`.
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Collection, Container, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import field
from msgspec.structs import replace

from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.coordinator.core.timeline import Timeline
from ottla.broker.groups.core.assignors.model import Target
from ottla.broker.groups.core.modern_group import ModernGroupState, ModernMember, PartitionGroup, add_counts
from ottla.broker.groups.core.modern_records import read_partitions, write_partitions
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.share.core.records import (
    CODEC,
    NamedPartitions,
    NamedTopic,
    ShareCurrentAssignmentValue,
    ShareMemberMetadataValue,
    ShareStatePartitionsKey,
    ShareStatePartitionsValue,
)

_NO_METADATA: Final = ShareMemberMetadataValue(rack_id=None, client_id="", client_host="", subscribed_topic_names=())


class NamedSet(NamedTuple):
    """Partitions of a topic, with its name."""

    name: str
    partitions: frozenset[int]


class StatePartitions(NamedTuple):
    """The partitions that have state in the share coordinator, by topic id."""

    initializing: Mapping[uuid.UUID, NamedSet] = {}
    initialized: Mapping[uuid.UUID, NamedSet] = {}
    """Further partitions of these topics start at offset 0. One that was created under a subscription has none yet."""
    deleting: Mapping[uuid.UUID, str] = {}
    """Topic names by id."""

    def record(self, group_id: str) -> CoordinatorRecord:
        value = ShareStatePartitionsValue(
            initializing_topics=_named(self.initializing),
            initialized_topics=_named(self.initialized),
            deleting_topics=tuple(NamedTopic(topic_id=i, topic_name=name) for i, name in self.deleting.items()),
        )
        return CODEC.record(ShareStatePartitionsKey(group=group_id), value)

    def known(self) -> Mapping[uuid.UUID, NamedSet]:
        """Return the partitions that have state or may have it."""
        return union(self.initializing, self.initialized)

    def without_topics(self, topic_ids: Iterable[uuid.UUID]) -> StatePartitions:
        gone = set(topic_ids)
        return StatePartitions(
            {topic_id: found for topic_id, found in self.initializing.items() if topic_id not in gone},
            {topic_id: found for topic_id, found in self.initialized.items() if topic_id not in gone},
            {topic_id: name for topic_id, name in self.deleting.items() if topic_id not in gone},
        )

    def with_initializing(self, topics: Mapping[uuid.UUID, NamedSet]) -> StatePartitions:
        """Mark partitions as initializing, and cancel a pending deletion of their topics."""
        return self._replace(
            initializing=union(self.initializing, topics),
            deleting={i: name for i, name in self.deleting.items() if i not in topics},
        )

    def with_initialized(self, topics: Mapping[uuid.UUID, NamedSet]) -> StatePartitions:
        return self.without_initializing(topics)._replace(initialized=union(self.initialized, topics))

    def without_initializing(self, topics: Mapping[uuid.UUID, NamedSet]) -> StatePartitions:
        left = {}
        for topic_id, found in self.initializing.items():
            partitions = found.partitions - (topics[topic_id].partitions if topic_id in topics else frozenset())
            if partitions:
                left[topic_id] = found._replace(partitions=partitions)
        return self._replace(initializing=left)


def union(*maps: Mapping[uuid.UUID, NamedSet]) -> dict[uuid.UUID, NamedSet]:
    found: dict[uuid.UUID, NamedSet] = {}
    for topics in maps:
        for topic_id, more in topics.items():
            before = found.get(topic_id)
            found[topic_id] = more if before is None else NamedSet(more.name, before.partitions | more.partitions)
    return found


def _named(topics: Mapping[uuid.UUID, NamedSet]) -> tuple[NamedPartitions, ...]:
    return tuple(
        NamedPartitions(topic_id=topic_id, topic_name=found.name, partitions=tuple(sorted(found.partitions)))
        for topic_id, found in topics.items()
    )


def _read_named(topics: Iterable[NamedPartitions]) -> dict[uuid.UUID, NamedSet]:
    return {t.topic_id: NamedSet(t.topic_name, frozenset(t.partitions)) for t in topics}


class ShareMember(ModernMember, frozen=True, kw_only=True):
    """A member of a share group. Its reconciliation state is always stable."""

    metadata: ShareMemberMetadataValue = _NO_METADATA
    assigned: Target = field(default_factory=dict)

    @property
    def topics(self) -> tuple[str, ...]:
        """The subscribed topic names."""
        return self.metadata.subscribed_topic_names

    def with_assignment(self, value: ShareCurrentAssignmentValue | None) -> ShareMember:
        if value is None:
            return replace(self, member_epoch=-1, previous_member_epoch=-1, assigned={})
        epoch, assigned = value.member_epoch, read_partitions(value.assigned_partitions)
        return replace(self, member_epoch=epoch, previous_member_epoch=value.previous_member_epoch, assigned=assigned)

    def assignment_value(self) -> ShareCurrentAssignmentValue:
        return ShareCurrentAssignmentValue(
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            state=self.state,
            assigned_partitions=write_partitions(self.assigned),
        )


class ShareGroup(PartitionGroup[ShareMember]):
    """A share group. It also counts as existing if its only record is a `StatePartitions` record."""

    type_name = "share"
    codec = CODEC
    member_type = ShareMember

    def __init__(self, group_id: str, timeline: Timeline) -> None:
        super().__init__(group_id, timeline)
        self.subscribers: Counter[str] = Counter()
        """The number of subscribed members by topic name."""
        self.requested_ms: dict[uuid.UUID, int] = {}
        """When the initialization of each topic's state was last requested, in monotonic milliseconds."""
        self.assigns_all = False
        """Whether this coordinator's last targets gave every member all partitions."""

    @property
    def exists(self) -> bool:
        return super().exists or ShareStatePartitionsKey in self._values

    @property
    def is_committed(self) -> bool:
        return super().is_committed or self._values.get_committed(ShareStatePartitionsKey) is not None

    @property
    def states(self) -> StatePartitions | None:
        """None until the first initialization is requested."""
        return _states(self._values.get(ShareStatePartitionsKey))

    @property
    def committed_states(self) -> StatePartitions | None:
        return _states(self._values.get_committed(ShareStatePartitionsKey))

    def committed_state(self, topics: Topics) -> ModernGroupState:
        return ModernGroupState.STABLE if self.members.has_committed else ModernGroupState.EMPTY

    def is_subscribed_to(self, topic: str) -> bool:
        return topic in self.subscribers

    def has_unassigned(self, existing: Container[uuid.UUID]) -> bool:
        """Whether an existing, subscribed topic has an initialized partition that is in no member's target."""
        states = self.states
        if states is None or not len(self.members):
            return False
        left = {
            (topic_id, partition)
            for topic_id, found in states.initialized.items()
            if topic_id in existing and found.name in self.subscribers
            for partition in found.partitions
        }
        for _, target in self.targets.items():
            if not left:
                break  # every heartbeat checks this, and often the first target has all partitions
            left.difference_update((topic_id, at) for topic_id, partitions in target.items() for at in partitions)
        return bool(left)

    def _records_after_removal(self, members: Collection[ShareMember], topics: Topics) -> list[CoordinatorRecord]:
        left = self.subscribers - Counter(name for member in members for name in member.topics)
        return [self.epoch_record(self.epoch + 1, topics.hash_of(left))]

    def _update_indexes(self, old: ShareMember | None, new: ShareMember | None) -> None:
        add_counts(self.subscribers, () if old is None else old.topics, -1)
        add_counts(self.subscribers, () if new is None else new.topics, 1)

    def rebuild(self) -> None:
        self.subscribers.clear()
        self.requested_ms.clear()
        self.assigns_all = False
        super().rebuild()


def _states(value: ShareStatePartitionsValue | None) -> StatePartitions | None:
    if value is None:
        return None
    return StatePartitions(
        _read_named(value.initializing_topics),
        _read_named(value.initialized_topics),
        {t.topic_id: t.topic_name for t in value.deleting_topics},
    )
