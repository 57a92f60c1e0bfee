"""TxnOffsetCommit: offsets that take effect when the producer's transaction commits.

The caller verifies beforehand that the transaction is open. This module checks that the group accepts the commit. The
offsets stay pending in `OffsetStore` until the transaction marker arrives.

Source: Kafka's `OffsetMetadataManager.commitTransactionalOffset` and `ClassicGroup.validateOffsetCommit` (KIP-447).
"""

from __future__ import annotations

from typing import Final

from ottla._protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Producer, Reply
from ottla.broker.groups.classic.core.group import GroupState
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.consumer.core.offsets import check_commit
from ottla.broker.groups.core import records
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.offsets import utf16_length
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.groups.streams.core.group import check_member
from ottla.errors import ErrorCode

NEW_ERRORS_VERSION_MIN: Final = 6
"""The first version of TxnOffsetCommit whose clients understand STALE_MEMBER_EPOCH and GROUP_ID_NOT_FOUND."""


class TransactionalOffsets:
    """Handles TxnOffsetCommit."""

    def __init__(self, table: GroupTable, rebalancing: Rebalancing) -> None:
        self._table = table
        self._rebalancing = rebalancing

    def commit(self, request: TxnOffsetCommitRequest, caller: Caller, producer: Producer, now: Instant) -> Outcome:
        """Store the offsets of a request as pending, or reject all of them if the group does not accept the commit.

        Args:
            producer: The request's producer, with the verification guard of its transaction.
        """
        error = self._check(request, caller.api_version)
        if error is not ErrorCode.NONE:
            return Outcome().reply(caller.token, txn_commit_error(request, error))
        metadata_max = self._rebalancing.config.offset_metadata_max_bytes
        writes: list[CoordinatorRecord] = []
        topics = []
        for topic in request.topics:
            partitions = []
            for p in topic.partitions:
                result = ErrorCode.NONE
                if utf16_length(p.committed_metadata) > metadata_max:
                    result = ErrorCode.OFFSET_METADATA_TOO_LARGE
                else:
                    value = OffsetCommitValue(
                        p.committed_offset,
                        p.committed_leader_epoch,
                        p.committed_metadata or "",
                        now.wall_ms,
                        -1,
                        topic.topic_id,
                    )
                    writes.append(records.offset_commit(request.group_id, topic.name, p.partition_index, value))
                partitions.append(
                    TxnOffsetCommitResponsePartition(partition_index=p.partition_index, error_code=result)
                )
            topics.append(
                TxnOffsetCommitResponseTopic(name=topic.name, topic_id=topic.topic_id, partitions=tuple(partitions))
            )
        reply = Reply(caller.token, TxnOffsetCommitResponse(topics=tuple(topics)))
        return Outcome().write(writes, reply, producer=producer)

    def _check(self, request: TxnOffsetCommitRequest, api_version: int) -> ErrorCode:
        has_new_errors = api_version >= NEW_ERRORS_VERSION_MIN
        if not request.group_id or not records.fits_in_key(request.group_id):
            return ErrorCode.INVALID_GROUP_ID
        if self._table.shares.get(request.group_id) is not None:
            return ErrorCode.GROUP_ID_NOT_FOUND
        consumers = self._table.consumers.get(request.group_id)
        if consumers is not None:
            topic_ids = self._table.topics.image.topic_ids
            error = check_commit(
                consumers,
                [(topic_ids.get(t.name), p.partition_index) for t in request.topics for p in t.partitions],
                member_id=request.member_id,
                instance_id=request.group_instance_id,
                epoch=request.generation_id,
                api_version=None,
            )
            is_stale = error is ErrorCode.STALE_MEMBER_EPOCH
            return ErrorCode.ILLEGAL_GENERATION if is_stale and not has_new_errors else error
        if (streams := self._table.streams.get(request.group_id)) is not None:
            error = check_member(streams, member_id=request.member_id, epoch=request.generation_id)
            is_stale = error is ErrorCode.STALE_MEMBER_EPOCH
            return ErrorCode.ILLEGAL_GENERATION if is_stale and not has_new_errors else error
        group = self._table.groups.get(request.group_id)
        if group is None:
            # A client without a generation assigns partitions manually.
            if request.generation_id < 0:
                return ErrorCode.NONE
            return ErrorCode.GROUP_ID_NOT_FOUND if has_new_errors else ErrorCode.ILLEGAL_GENERATION
        if request.generation_id < 0 and group.state is GroupState.EMPTY:
            return ErrorCode.NONE
        if request.generation_id < 0 and not request.member_id and request.group_instance_id is None:
            return ErrorCode.NONE  # older request versions have no member id, so only the producer epoch is checked
        error = group.check_member(request.member_id, request.group_instance_id)
        if error is not ErrorCode.NONE:
            return error
        # Unlike OffsetCommit, this is accepted during a rebalance, as long as the generation matches.
        return ErrorCode.NONE if request.generation_id == group.generation_id else ErrorCode.ILLEGAL_GENERATION


def txn_commit_error(request: TxnOffsetCommitRequest, error: ErrorCode) -> TxnOffsetCommitResponse:
    """Build a response with the same error for every partition, because there is no top-level error field."""
    return TxnOffsetCommitResponse(
        topics=tuple(
            TxnOffsetCommitResponseTopic(
                name=t.name,
                topic_id=t.topic_id,
                partitions=tuple(
                    [
                        TxnOffsetCommitResponsePartition(partition_index=p.partition_index, error_code=error)
                        for p in t.partitions
                    ]
                ),
            )
            for t in request.topics
        )
    )
