"""OffsetCommit, OffsetFetch, OffsetDelete and offset expiry.

The caller responds for unknown partitions and passes on the rest.

Source: Kafka's `OffsetMetadataManager`, `ClassicGroup.validateOffsetCommit` and `offsetExpirationCondition`.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain, repeat
from operator import attrgetter

from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from ottla._protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from ottla._protocol.messages.offset_fetch import (
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopics,
)
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply, Write
from ottla.broker.groups.classic.core.group import ClassicGroup, GroupState
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.consumer.core.group import ConsumerGroup
from ottla.broker.groups.consumer.core.offsets import check_commit, check_fetch
from ottla.broker.groups.core import records
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.lost_offsets import within_log
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.groups.streams.core.group import StreamsGroup, check_member
from ottla.errors import ErrorCode

GROUP_ID_NOT_FOUND_VERSION_MIN = 9
RENEWALS = 100
"""A repeated commit is written this often per retention period, so its offset expires at most 1 % early."""
_TIMESTAMP_MS_MAX = 2**63 - 1
_INDEX = attrgetter("partition_index")


class Offsets:
    """Handles the offset requests of all groups."""

    def __init__(self, table: GroupTable, rebalancing: Rebalancing) -> None:
        self._table = table
        self._rebalancing = rebalancing

    # Committing

    def commit(
        self,
        request: OffsetCommitRequest,
        caller: Caller,
        now: Instant,
        topics: Sequence[OffsetCommitRequestTopic] | None = None,
        *,
        skips_repeats: bool = False,
    ) -> Outcome:
        """Commit the offsets of a request, or reject all of them if the group does not accept the commit.

        Args:
            topics: The request's topics with both names and ids resolved; None if the request has both already.
            skips_repeats: Whether to write nothing for a commit that would only renew recent timestamps.
        """
        requested = request.topics if topics is None else topics
        error = self._check_commit(request, requested, caller)
        if error is not ErrorCode.NONE:
            return Outcome().reply(caller.token, commit_error(requested, error))
        group = self._table.groups.get(request.group_id)
        if group is not None and group.state in (GroupState.STABLE, GroupState.PREPARING_REBALANCE):
            self._rebalancing.renew_session(group.members[request.member_id], now)
        metadata_max = self._rebalancing.config.offset_metadata_max_bytes
        if request.retention_time_ms == -1 and _metadata_fits(requested, metadata_max):
            if skips_repeats and self._is_repeat(request.group_id, requested, now.wall_ms):
                return Outcome().write((), Reply(caller.token, commit_error(requested, ErrorCode.NONE)))
            commits = records.OffsetCommits(request.group_id, requested, now.wall_ms)
            reply = Reply(caller.token, commit_error(requested, ErrorCode.NONE))
            return Outcome([], [Write(commits.records(), (reply,), content=commits)])
        expire_timestamp_ms = -1
        if request.retention_time_ms != -1:
            expire_timestamp_ms = min(now.wall_ms + request.retention_time_ms, _TIMESTAMP_MS_MAX)
        group_id, wall_ms = request.group_id, now.wall_ms
        written: list[CoordinatorRecord] = []
        responses = []
        for topic in requested:
            name, topic_id = topic.name, topic.topic_id
            partitions = []
            for p in topic.partitions:
                metadata, index = p.committed_metadata, p.partition_index
                if metadata and utf16_length(metadata) > metadata_max:
                    partitions.append(_partition_response(index, ErrorCode.OFFSET_METADATA_TOO_LARGE))
                    continue
                value = OffsetCommitValue(
                    p.committed_offset, p.committed_leader_epoch, metadata or "", wall_ms, expire_timestamp_ms, topic_id
                )
                written.append(records.offset_commit(group_id, name, index, value))
                partitions.append(_partition_response(index, ErrorCode.NONE))
            responses.append(OffsetCommitResponseTopic(name=name, topic_id=topic_id, partitions=tuple(partitions)))
        reply = Reply(caller.token, OffsetCommitResponse(topics=tuple(responses)))
        return Outcome([], [Write(written, (reply,))])

    def _is_repeat(self, group_id: str, topics: Iterable[OffsetCommitRequestTopic], wall_ms: int) -> bool:
        store, since_ms = self._table.offsets, wall_ms - self._rebalancing.config.offsets_retention_ms // RENEWALS
        return all(
            (value := store.get(group_id, topic.name, p.partition_index)) is not None
            and (value.offset, value.leader_epoch) == (p.committed_offset, p.committed_leader_epoch)
            and (value.metadata, value.topic_id) == (p.committed_metadata or "", topic.topic_id)
            and value.commit_timestamp_ms > since_ms
            and value.expire_timestamp_ms == -1
            and not store.is_pending(group_id, topic.name, p.partition_index)
            for topic in topics
            for p in topic.partitions
        )

    def is_settled(self, request: OffsetCommitRequest, caller: Caller) -> bool:
        """Whether this member's commits in this generation are accepted for all partitions until the group changes."""
        if self._check_commit(request, (), caller) is not ErrorCode.NONE:
            return False
        if (consumers := self._table.consumers.get(request.group_id)) is not None:
            member = consumers.members.get(request.member_id)
            # An older epoch is accepted only for some partitions.
            return member is None or member.member_epoch == request.generation_id_or_member_epoch
        group = self._table.groups.get(request.group_id)
        if group is None:
            return self._table.streams.get(request.group_id) is not None
        return group.state in (GroupState.STABLE, GroupState.EMPTY)

    @property
    def metadata_bytes_max(self) -> int:
        """`offset.metadata.max.bytes`."""
        return self._rebalancing.config.offset_metadata_max_bytes

    def _check_commit(
        self, request: OffsetCommitRequest, topics: Sequence[OffsetCommitRequestTopic], caller: Caller
    ) -> ErrorCode:
        if self._table.shares.get(request.group_id) is not None:
            return ErrorCode.GROUP_ID_NOT_FOUND  # the share coordinator stores the offsets of share groups
        generation_id = request.generation_id_or_member_epoch
        if (streams := self._table.streams.get(request.group_id)) is not None:
            return check_member(streams, member_id=request.member_id, epoch=generation_id)
        consumers = self._table.consumers.get(request.group_id)
        if consumers is not None:
            return check_commit(
                consumers,
                [(t.topic_id, p.partition_index) for t in topics for p in t.partitions],
                member_id=request.member_id,
                instance_id=request.group_instance_id,
                epoch=generation_id,
                api_version=caller.api_version,
            )
        group = self._table.groups.get(request.group_id)
        if group is None:
            if not records.fits_in_key(request.group_id):
                return ErrorCode.INVALID_GROUP_ID
            if generation_id < 0:
                return ErrorCode.NONE  # a client that assigns partitions manually
            if caller.api_version >= GROUP_ID_NOT_FOUND_VERSION_MIN:
                return ErrorCode.GROUP_ID_NOT_FOUND
            return ErrorCode.ILLEGAL_GENERATION
        if generation_id < 0 and group.state is GroupState.EMPTY:
            return ErrorCode.NONE  # an admin client, or a client that assigns partitions manually
        if generation_id < 0 and not request.member_id and request.group_instance_id is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        error = group.check_member(request.member_id, request.group_instance_id)
        if error is not ErrorCode.NONE:
            return error
        if generation_id != group.generation_id:
            return ErrorCode.ILLEGAL_GENERATION
        if group.state is GroupState.COMPLETING_REBALANCE:
            # The member knows the generation but not yet its assignment, so it cannot commit for this generation.
            return ErrorCode.REBALANCE_IN_PROGRESS
        return ErrorCode.NONE

    # Fetching

    def fetch(self, request: OffsetFetchRequestGroup) -> OffsetFetchResponseGroup:
        """Return the committed offsets of a group. A partition without one has offset -1 and no error."""
        store = self._table.offsets
        error = self._check_fetch(request, self._table.consumers.get_committed(request.group_id), is_committed=True)
        if error is not ErrorCode.NONE:
            return OffsetFetchResponseGroup(group_id=request.group_id, error_code=error)
        if request.topics is None:
            found: dict[str, list[OffsetFetchResponsePartitions]] = {}
            for (topic, partition), value in self.listed(request.group_id):
                found.setdefault(topic, []).append(_fetched(partition, value))
            topics = [OffsetFetchResponseTopics(name=t, partitions=tuple(p)) for t, p in found.items()]
        else:
            topics = [
                OffsetFetchResponseTopics(
                    name=topic.name,
                    topic_id=topic.topic_id,
                    partitions=tuple(
                        [
                            self._requested(topic, p, store.get_committed(request.group_id, topic.name, p))
                            for p in topic.partition_indexes
                        ]
                    ),
                )
                for topic in request.topics
            ]
        return OffsetFetchResponseGroup(group_id=request.group_id, topics=tuple(topics))

    def listed(self, group_id: str) -> Iterator[tuple[tuple[str, int], OffsetCommitValue]]:
        """Yield the committed offsets of a group, without those of deleted topics."""
        image, items = self._table.topics.image, self._table.offsets.committed_items(group_id)
        return ((at, within_log(image, at, value)) for at, value in items if self._has_topic(value))

    def _requested(
        self, topic: OffsetFetchRequestTopics, partition: int, value: OffsetCommitValue | None
    ) -> OffsetFetchResponsePartitions:
        if value is not None:
            value = within_log(self._table.topics.image, (topic.name, partition), value)
        return _fetched(partition, value, topic.topic_id)

    def _has_topic(self, value: OffsetCommitValue) -> bool:
        """Whether the offset's topic still exists. An offset outlives a topic that is deleted during a failover."""
        return value.topic_id is None or value.topic_id in self._table.topics.image.topics

    def fetch_stable(self, request: OffsetFetchRequestGroup, caller: Caller) -> Outcome:
        """Reply with the latest offsets once they are committed. Open transactions yield UNSTABLE_OFFSET_COMMIT."""
        store = self._table.offsets
        error = self._check_fetch(request, self._table.consumers.get(request.group_id), is_committed=False)
        if error is not ErrorCode.NONE:
            response = OffsetFetchResponseGroup(group_id=request.group_id, error_code=error)
            return Outcome().write((), Reply(caller.token, response))
        wanted: Iterable[OffsetFetchRequestTopics]
        if request.topics is None:
            found: dict[str, list[int]] = {}
            for (topic, partition), value in store.items(request.group_id):
                if self._has_topic(value):
                    found.setdefault(topic, []).append(partition)
            wanted = [OffsetFetchRequestTopics(name=t, partition_indexes=tuple(p)) for t, p in found.items()]
        else:
            wanted = request.topics
        topics = [
            OffsetFetchResponseTopics(
                name=topic.name,
                topic_id=topic.topic_id,
                partitions=tuple(
                    [
                        OffsetFetchResponsePartitions(
                            partition_index=p,
                            committed_offset=-1,
                            metadata="",
                            error_code=ErrorCode.UNSTABLE_OFFSET_COMMIT,
                        )
                        if store.is_pending(request.group_id, topic.name, p)
                        else self._requested(topic, p, store.get(request.group_id, topic.name, p))
                        for p in topic.partition_indexes
                    ]
                ),
            )
            for topic in wanted
        ]
        response = OffsetFetchResponseGroup(group_id=request.group_id, topics=tuple(topics))
        return Outcome().write((), Reply(caller.token, response))

    def _check_fetch(
        self, request: OffsetFetchRequestGroup, group: ConsumerGroup | None, *, is_committed: bool
    ) -> ErrorCode:
        if (streams := self._table.streams.get(request.group_id)) is not None and request.member_id is not None:
            return check_member(streams, member_id=request.member_id, epoch=request.member_epoch)
        if group is None:
            return ErrorCode.NONE
        return check_fetch(group, member_id=request.member_id, epoch=request.member_epoch, is_committed=is_committed)

    # Deleting

    def delete(self, request: OffsetDeleteRequest, caller: Caller) -> Outcome:
        """Delete offsets of topics that no member subscribes to."""
        out = Outcome()
        error = self._check_delete(request.group_id)
        if error is not ErrorCode.NONE:
            return out.reply(caller.token, OffsetDeleteResponse(error_code=error))
        group = (
            self._table.consumers.get(request.group_id)
            or self._table.streams.get(request.group_id)
            or self._table.groups[request.group_id]
        )
        store = self._table.offsets
        tombstones = []
        topics = []
        for topic in request.topics:
            result = ErrorCode.NONE
            if group.is_subscribed_to(topic.name):
                result = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
            partitions = []
            for p in topic.partitions:
                partitions.append(OffsetDeleteResponsePartition(partition_index=p.partition_index, error_code=result))
                at = (topic.name, p.partition_index)
                is_kept = store.get(request.group_id, *at) is not None or store.is_pending(request.group_id, *at)
                if result is ErrorCode.NONE and is_kept:
                    tombstones.append(records.offset_commit_tombstone(request.group_id, *at))
            topics.append(OffsetDeleteResponseTopic(name=topic.name, partitions=tuple(partitions)))
        return out.write(tombstones, Reply(caller.token, OffsetDeleteResponse(topics=tuple(topics))))

    def _check_delete(self, group_id: str) -> ErrorCode:
        if not group_id:
            return ErrorCode.INVALID_GROUP_ID
        if self._table.is_consumer_or_streams(group_id):
            return ErrorCode.NONE
        group = self._table.groups.get(group_id)
        if group is None:
            return ErrorCode.GROUP_ID_NOT_FOUND
        if group.state is not GroupState.EMPTY and not group.is_consumer_group:
            return ErrorCode.NON_EMPTY_GROUP  # the subscriptions of a non-consumer group are unknown
        return ErrorCode.NONE

    def tombstones_of_group(self, group_id: str) -> list[CoordinatorRecord]:
        """Build the tombstones of all offsets of a group, including pending transactional ones."""
        store = self._table.offsets
        partitions = dict.fromkeys([at for at, _ in store.items(group_id)])
        partitions.update(dict.fromkeys(store.pending_partitions(group_id)))
        return [records.offset_commit_tombstone(group_id, *at) for at in partitions]

    def tombstones_of_topics(self, deleted: Mapping[str, uuid.UUID]) -> list[CoordinatorRecord]:
        """Build the tombstones of the offsets of deleted topics, sparing those of a new topic with the same name.

        Pending transactional offsets are included: if they were committed later, the group would start in the middle of
        the new topic.
        """
        store = self._table.offsets
        committed = ((group_id, *item) for group_id in sorted(store.group_ids()) for item in store.items(group_id))
        gone = dict.fromkeys(
            (group_id, at)
            for group_id, at, value in chain(committed, store.pending_items())
            if at[0] in deleted and value.topic_id in (None, deleted[at[0]])
        )
        return [records.offset_commit_tombstone(group_id, *at) for group_id, at in gone]

    def expire(
        self, group: ClassicGroup | ConsumerGroup | StreamsGroup, *, wall_ms: int, tombstones: list[CoordinatorRecord]
    ) -> bool:
        """Append the tombstones of expired offsets. Returns whether the group then has no offsets left."""
        store = self._table.offsets
        items = store.items(group.group_id)
        pending = store.pending_partitions(group.group_id)
        if not items:
            return not pending
        counts_from_empty_ms: int | None = None
        if isinstance(group, ClassicGroup) and group.protocol_type is not None:
            if group.state is GroupState.EMPTY:
                # Old record versions have no state timestamp, which reads as -1.
                counts_from_empty_ms = None if group.state_timestamp_ms == -1 else group.state_timestamp_ms
            elif not (group.is_consumer_group and group.subscribed is not None and group.state is GroupState.STABLE):
                return False
        is_all_gone = not pending
        for (topic, partition), value in items:
            base_ms = value.commit_timestamp_ms if counts_from_empty_ms is None else counts_from_empty_ms
            if value.expire_timestamp_ms != -1:
                is_expired = wall_ms >= value.expire_timestamp_ms
            else:
                is_expired = wall_ms - base_ms >= self._rebalancing.config.offsets_retention_ms
            if is_expired and not group.is_subscribed_to(topic) and (topic, partition) not in pending:
                tombstones.append(records.offset_commit_tombstone(group.group_id, topic, partition))
            else:
                is_all_gone = False
        return is_all_gone


def _metadata_fits(topics: Iterable[OffsetCommitRequestTopic], length_max: int) -> bool:
    for topic in topics:
        for p in topic.partitions:
            if p.committed_metadata and utf16_length(p.committed_metadata) > length_max:
                return False
    return True


@lru_cache(maxsize=10_000)
def _partition_response(partition: int, error: ErrorCode) -> OffsetCommitResponsePartition:
    return OffsetCommitResponsePartition(partition_index=partition, error_code=error)


def commit_error(topics: Iterable[OffsetCommitRequestTopic], error: ErrorCode) -> OffsetCommitResponse:
    """Build a response with the same error for every partition, because there is no top-level error field."""
    found = []
    for topic in topics:
        partitions = tuple(map(_partition_response, map(_INDEX, topic.partitions), repeat(error)))
        found.append(OffsetCommitResponseTopic(name=topic.name, topic_id=topic.topic_id, partitions=partitions))
    return OffsetCommitResponse(topics=tuple(found))


def _fetched(
    partition: int, value: OffsetCommitValue | None, topic_id: uuid.UUID | None = None
) -> OffsetFetchResponsePartitions:
    """Build a partition's response. Ignore an offset whose topic id differs from the current `topic_id`."""
    if value is None or (topic_id is not None and value.topic_id not in (None, topic_id)):
        return OffsetFetchResponsePartitions(partition_index=partition, committed_offset=-1, metadata="")
    return OffsetFetchResponsePartitions(
        partition_index=partition,
        committed_offset=value.offset,
        committed_leader_epoch=value.leader_epoch,
        metadata=value.metadata,
    )


def utf16_length(text: str | None) -> int:
    """Return the length in UTF-16 code units, which Kafka compares with `offset.metadata.max.bytes`."""
    if text is None:
        return 0
    return len(text) if text.isascii() else len(text.encode("utf-16-le")) // 2
