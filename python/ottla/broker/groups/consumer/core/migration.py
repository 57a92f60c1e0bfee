"""Online migration between the classic and the consumer protocol (KIP-848).

A classic group is upgraded when a member with the consumer protocol joins, and downgraded when the last one leaves.

Source: Kafka's `ConsumerGroup.fromClassicGroup`, `ClassicGroup.fromConsumerGroup` and their callers in
`GroupMetadataManager`.
"""

from __future__ import annotations

from collections.abc import Collection

from ottla.broker.coordinator.core.record_schema import RecordContent
from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.coordinator.core.timeline import Timeline
from ottla.broker.groups.classic.core.group import ClassicGroup
from ottla.broker.groups.classic.core.subscription import (
    CONSUMER_PROTOCOL_TYPE,
    encode_assignment,
    parse_assignment,
    parse_subscription,
)
from ottla.broker.groups.consumer.core.group import ConsumerGroup, ConsumerMember
from ottla.broker.groups.consumer.core.records import ClassicMemberMetadata, ClassicProtocol, MemberMetadataValue
from ottla.broker.groups.core import records
from ottla.broker.groups.core.modern_group import Rejected
from ottla.broker.groups.core.records import GroupMetadataValue, MemberMetadata
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.errors import ErrorCode


def upgrade(classic: ClassicGroup, topics: Topics) -> list[CoordinatorRecord]:
    """Build the records that convert a classic group to a consumer group with the same assignment.

    Raises:
        Rejected: GROUP_ID_NOT_FOUND if the members are not consumers, or their metadata cannot be interpreted.
    """
    group_id = classic.group_id
    if classic.protocol_type != CONSUMER_PROTOCOL_TYPE:
        raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"{group_id} is not a group of consumers.")
    protocol = classic.protocol_name or classic.select_protocol()
    epoch = classic.generation_id
    members = []
    for member in classic.members.values():
        subscription = parse_subscription(member.metadata(protocol))
        assigned = parse_assignment(member.assignment)
        if subscription is None or assigned is None:
            raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"What {group_id} has of {member.member_id} cannot be read.")
        if assigned.has_user_data:
            raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"{group_id} uses a custom assignor.")
        topic_ids = topics.image.topic_ids
        members.append(
            ConsumerMember(
                member_id=member.member_id,
                metadata=MemberMetadataValue(
                    instance_id=member.group_instance_id,
                    rack_id=subscription.rack_id,
                    client_id=member.client_id,
                    client_host=member.client_host,
                    subscribed_topic_names=tuple(sorted(set(subscription.topics))),
                    subscribed_topic_regex="",
                    rebalance_timeout_ms=member.rebalance_timeout_ms,
                    server_assignor=None,
                    classic_member_metadata=ClassicMemberMetadata(
                        session_timeout_ms=member.session_timeout_ms,
                        supported_protocols=tuple(
                            ClassicProtocol(name=p.name, metadata=p.metadata) for p in member.protocols
                        ),
                    ),
                ),
                member_epoch=epoch,
                previous_member_epoch=epoch,
                assigned={
                    topic_ids[name]: dict.fromkeys(sorted(partitions), epoch)
                    for name, partitions in assigned.partitions.items()
                    if name in topic_ids and partitions
                },
            )
        )
    names = {name for member in members for name in member.metadata.subscribed_topic_names}
    targets = {m.member_id: {t: frozenset(epochs) for t, epochs in m.assigned.items()} for m in members}
    group = ConsumerGroup(group_id, Timeline())
    return [
        records.group_metadata_tombstone(group_id),
        *map(group.metadata_record, members),
        group.epoch_record(epoch, topics.hash_of(names)),
        *group.target_records(targets, epoch, wall_ms=0),
        *map(group.assignment_record, members),
    ]


def as_replayed(group_id: str, written: Collection[CoordinatorRecord]) -> ConsumerGroup:
    """Replay records into a scratch group outside the table, to base decisions on them before they are written."""
    group = ConsumerGroup(group_id, Timeline())
    for offset, record in enumerate(written):
        content = record.content
        if isinstance(content, RecordContent) and not isinstance(content.key, records.GroupMetadataKey):
            group.replay(content.key, content.value, offset=offset)
    return group


def downgrade(group: ConsumerGroup, leaving: Collection[str], topics: Topics, *, wall_ms: int) -> GroupMetadataValue:
    """Build the classic group that remains without the `leaving` members. All others must be classic members."""
    stay = [m for _, m in group.members.items() if m.member_id not in leaving]
    supported = [
        {p.name: p.metadata for p in m.metadata.classic_member_metadata.supported_protocols}
        for m in stay
        if m.metadata.classic_member_metadata is not None
    ]
    assert len(supported) == len(stay)
    protocol = next(name for name in supported[0] if all(name in others for others in supported))
    members = []
    for member, protocols in zip(stay, supported, strict=True):
        assert member.metadata.classic_member_metadata is not None
        subscription = parse_subscription(protocols[protocol])
        partitions = {topics.name_of(t): p for t, p in group.target_of(member.member_id).items()}
        members.append(
            MemberMetadata(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                client_id=member.metadata.client_id,
                client_host=member.metadata.client_host,
                rebalance_timeout_ms=member.metadata.rebalance_timeout_ms,
                session_timeout_ms=member.metadata.classic_member_metadata.session_timeout_ms,
                subscription=protocols[protocol],
                assignment=encode_assignment(
                    {name: p for name, p in partitions.items() if name is not None},
                    version=0 if subscription is None else subscription.version,
                ),
            )
        )
    return GroupMetadataValue(
        protocol_type=CONSUMER_PROTOCOL_TYPE,
        generation=group.epoch,
        protocol=protocol,
        leader=members[0].member_id,
        current_state_timestamp_ms=wall_ms,
        members=tuple(members),
    )
