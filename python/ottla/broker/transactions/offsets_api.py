"""TxnOffsetCommit: adds or verifies the offsets partition in the transaction, then calls the group coordinator.

Source: Kafka's `KafkaApis.handleTxnOffsetCommitRequest` and `GroupCoordinatorService.commitTransactionalOffsets`.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from ottla.broker.coordinator.core.shard import Producer
from ottla.broker.groups.core.transactional_offsets import txn_commit_error
from ottla.broker.groups.entries import merged
from ottla.broker.groups.forks import within_shared_past
from ottla.broker.groups.requests import caller_of
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.metadata.core.history import FORK_POINTS
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import Get, PendingReply, chained, finished
from ottla.broker.transactions.verifier import (
    OFFSETS_ADD_FROM,
    Results,
    TransactionVerifier,
    offsets_error,
)
from ottla.errors import ErrorCode, KafkaError

_TOPIC_IDS_FROM: Final = 6
_LOADING_KNOWN_FROM: Final = 2
"""The first version of TxnOffsetCommit that supports COORDINATOR_LOAD_IN_PROGRESS."""


@dataclass(slots=True)
class TxnOffsetApi:
    metadata: MetadataPublisher
    groups: GroupCoordinator
    verifier: TransactionVerifier

    def handle_txn_offset_commit(
        self, context: RequestContext, request: TxnOffsetCommitRequest
    ) -> TxnOffsetCommitResponse | PendingReply:
        accepted, rejected = self._split_unknown(context, request)

        def key(topic: TxnOffsetCommitResponseTopic) -> object:
            return topic.topic_id if context.version >= _TOPIC_IDS_FROM else topic.name

        def finish(get: Get) -> TxnOffsetCommitResponse:
            try:
                response: TxnOffsetCommitResponse = get()
            except KafkaError as failure:
                code = failure.code
                if code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and context.version < _LOADING_KNOWN_FROM:
                    code = ErrorCode.COORDINATOR_NOT_AVAILABLE
                response = txn_commit_error(accepted, code)
            return TxnOffsetCommitResponse(topics=merged(rejected, response.topics, key)) if rejected else response

        if not accepted.topics:
            return TxnOffsetCommitResponse(topics=merged(rejected, (), key))
        return finished(partial(self._commit, context, accepted), finish)

    def _split_unknown(
        self, context: RequestContext, request: TxnOffsetCommitRequest
    ) -> tuple[TxnOffsetCommitRequest, list[TxnOffsetCommitResponseTopic]]:
        """Return the request for the existing partitions, with names and ids resolved, and the errors for the rest."""
        image = self.metadata.image
        accepted: list[TxnOffsetCommitRequestTopic] = []
        rejected: list[TxnOffsetCommitResponseTopic] = []
        for requested in request.topics:
            error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            if context.version >= _TOPIC_IDS_FROM:
                topic = None if requested.topic_id is None else image.topics.get(requested.topic_id)
                if topic is None:
                    error = ErrorCode.UNKNOWN_TOPIC_ID
            else:
                topic = image.topic(requested.name)
            existing = {} if topic is None else topic.partitions
            unknown = [p.partition_index for p in requested.partitions if p.partition_index not in existing]
            if unknown or topic is None:
                partitions = [TxnOffsetCommitResponsePartition(partition_index=p, error_code=error) for p in unknown]
                rejected.append(
                    TxnOffsetCommitResponseTopic(
                        name=requested.name, topic_id=requested.topic_id, partitions=tuple(partitions)
                    )
                )
            known = (
                tuple(p for p in requested.partitions if p.partition_index in existing)
                if unknown
                else requested.partitions
            )
            if known:
                assert topic is not None
                if FORK_POINTS in image.configs:
                    known = tuple(within_shared_past(image, request.group_id, topic, p) for p in known)
                accepted.append(replace(requested, name=topic.name, topic_id=topic.topic_id, partitions=known))
        return replace(request, topics=tuple(accepted)), rejected

    def _commit(self, context: RequestContext, request: TxnOffsetCommitRequest) -> object | PendingReply:
        """Verify that the producer's transaction includes the group's partition, and then write the offsets."""
        if not request.group_id:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
        partition = self.groups.partition_for(request.group_id)
        at, producer_id, epoch = (CONSUMER_OFFSETS, partition), request.producer_id, request.producer_epoch
        adds, guard = context.version >= OFFSETS_ADD_FROM, None
        if adds or self.verifier.is_enabled:
            guard = self.groups.begin_verification(partition, producer_id, epoch, supports_epoch_bump=adds)
        producer = Producer(producer_id, epoch, guard)

        def write(results: Results) -> object | PendingReply:
            if results[at] is not ErrorCode.NONE:
                raise KafkaError(offsets_error(results[at], version=context.version))
            return self.groups.runtime.write_nowait(
                partition,
                lambda machine, token, now: machine.transactional_offsets.commit(
                    request, caller_of(context, token, is_named=True), producer, now
                ),
            )

        if not guard:
            return write({at: ErrorCode.NONE})
        verify = partial(self.verifier.add_or_verify, request.transactional_id, producer_id, epoch, [at], adds=adds)

        def results_of(get: Get) -> Results:
            try:
                results: Results = get()
            except KafkaError as failure:
                return {at: failure.code}
            return results

        found = finished(verify, results_of)
        return chained(found, write) if isinstance(found, PendingReply) else write(found)
