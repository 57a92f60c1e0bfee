"""ShareFetch and ShareAcknowledge (KIP-932).

Source: Kafka's `KafkaApis` (handleShareFetchRequest, handleShareAcknowledgeRequest).
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ottla._auth.acl import Operation
from ottla._protocol.messages import share_acknowledge, share_fetch
from ottla._protocol.messages.share_acknowledge import ShareAcknowledgeRequest, ShareAcknowledgeResponse
from ottla._protocol.messages.share_fetch import ShareFetchRequest, ShareFetchResponse
from ottla.broker.metadata.core.features import SHARE_VERSION_FEATURE
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import PendingReply, chained, finished, result_of
from ottla.broker.share.core.acknowledgement import Acknowledgement
from ottla.broker.share.core.sessions import FINAL_EPOCH, INITIAL_EPOCH, SessionKey, ShareSession, TopicPartition
from ottla.broker.share.fetches import Acknowledgements, Acknowledging, Fetched, FetchParams, ShareFetches
from ottla.broker.share.runtime import SharePartitions
from ottla.errors import ErrorCode, KafkaError

UNKNOWN_PARTITIONS_MAX: Final = 1_000
"""How many more partitions a session may have than exist in the cluster."""
BATCH_OPTIMIZED, RECORD_LIMIT = 0, 1
"""The acquire modes, which determine whether `max_records` is a strict limit (KIP-1206)."""

Errors = dict[TopicPartition, KafkaError | None]


@dataclass(slots=True)
class ShareFetchApi:
    metadata: MetadataPublisher
    share_fetches: ShareFetches
    share_partitions: SharePartitions

    def handle_share_fetch(self, context: RequestContext, request: ShareFetchRequest) -> Any:
        """Serve a fetch, without a task if it continues a session whose partitions are loaded."""
        fetches, named = self.share_fetches, _named_partitions(request.topics)
        try:
            key, wanted = self._session_key(request), self._wanted(context, request)
            is_continued = context.is_immediate and request.share_session_epoch > INITIAL_EPOCH
            if not (is_continued and fetches.is_loaded(key, wanted.access, named)):
                return self._fetch_in_task(context, request, key, wanted)
            session, begun = self._begin(context, request, key, named)
        except KafkaError as error:
            return ShareFetchResponse(error_code=error.code, error_message=error.message)

        def respond(found: dict[TopicPartition, Fetched]) -> ShareFetchResponse | PendingReply:
            return finished(begun.result, lambda get: self._fetch_response(key, found, get()))

        found = fetches.fetch_loaded(key, session, wanted) if wanted.max_bytes > 0 < wanted.max_records else {}
        return chained(found, respond) if isinstance(found, PendingReply) else respond(found)

    async def _fetch_in_task(
        self, context: RequestContext, request: ShareFetchRequest, key: SessionKey, wanted: FetchParams
    ) -> ShareFetchResponse:
        try:
            session, begun = self._begin(context, request, key, _named_partitions(request.topics))
        except KafkaError as error:
            return ShareFetchResponse(error_code=error.code, error_message=error.message)
        epoch = request.share_session_epoch
        found: dict[TopicPartition, Fetched] = {}
        if epoch != FINAL_EPOCH and wanted.max_bytes > 0 and wanted.max_records != 0:
            if epoch == INITIAL_EPOCH:
                found = {at: Fetched() for at in session.partitions}
            if wanted.max_records > 0:
                found |= await self.share_fetches.fetch(key, session, wanted)
        errors = await result_of(begun.result())
        if epoch == FINAL_EPOCH:
            await self.share_fetches.end_session(key, session)
        return self._fetch_response(key, found, errors)

    def _begin(
        self, context: RequestContext, request: ShareFetchRequest, key: SessionKey, named: Acknowledgements
    ) -> tuple[ShareSession, Acknowledging]:
        """Apply a fetch to its session, and apply its acknowledgements. May raise `KafkaError`."""
        forgotten = request.forgotten_topics_data
        session = self.share_fetches.sessions.fetch(
            key,
            request.share_session_epoch,
            connection_id=context.connection.session_id,
            owner=context.connection.principal,
            wanted=named,
            forgotten=[(topic.topic_id, i) for topic in forgotten for i in topic.partitions] if forgotten else (),
            acknowledges=any(named.values()),
            partitions_max=UNKNOWN_PARTITIONS_MAX + self.share_partitions.partition_count,
        )
        may_renew, is_fetching = request.is_renew_ack, context.is_immediate
        return session, self.share_fetches.acknowledge(key, named, may_renew=may_renew, is_fetching=is_fetching)

    def _fetch_response(
        self, key: SessionKey, found: dict[TopicPartition, Fetched], errors: Errors
    ) -> ShareFetchResponse:
        for at, error in errors.items():
            found.setdefault(at, Fetched()).acknowledge_error = error
        rows: dict[uuid.UUID | None, list[share_fetch.PartitionData]] = {}
        for (topic_id, index), one in found.items():
            rows.setdefault(topic_id, []).append(_partition_response(index, one))
        topics = [share_fetch.ShareFetchableTopicResponse(topic_id=i, partitions=tuple(of)) for i, of in rows.items()]
        lock_ms = self.share_fetches.settings_of(key.group_id).partitions.record_lock_duration_ms
        return ShareFetchResponse(acquisition_lock_timeout_ms=lock_ms, responses=tuple(topics))

    def handle_share_acknowledge(self, context: RequestContext, request: ShareAcknowledgeRequest) -> Any:
        """Serve acknowledgements, without a task unless they close the session."""
        if request.share_session_epoch == FINAL_EPOCH:
            return self._close_in_task(request)
        try:
            key, _, begun = self._acknowledge(request)
        except KafkaError as error:
            return ShareAcknowledgeResponse(error_code=error.code, error_message=error.message)
        return finished(begun.result, lambda get: self._acknowledge_response(key, get()))

    async def _close_in_task(self, request: ShareAcknowledgeRequest) -> ShareAcknowledgeResponse:
        try:
            key, session, begun = self._acknowledge(request)
        except KafkaError as error:
            return ShareAcknowledgeResponse(error_code=error.code, error_message=error.message)
        errors = await result_of(begun.result())
        await self.share_fetches.end_session(key, session)
        return self._acknowledge_response(key, errors)

    def _acknowledge(self, request: ShareAcknowledgeRequest) -> tuple[SessionKey, ShareSession, Acknowledging]:
        fetches, key = self.share_fetches, self._session_key(request)
        session = fetches.sessions.acknowledge(key, request.share_session_epoch)
        return key, session, fetches.acknowledge(key, _named_partitions(request.topics), may_renew=request.is_renew_ack)

    def _acknowledge_response(self, key: SessionKey, errors: Errors) -> ShareAcknowledgeResponse:
        rows: dict[uuid.UUID | None, list[share_acknowledge.PartitionData]] = {}
        for (topic_id, index), error in errors.items():
            code, message = (ErrorCode.NONE, None) if error is None else (error.code, error.message)
            row = share_acknowledge.PartitionData(partition_index=index, error_code=code, error_message=message)
            rows.setdefault(topic_id, []).append(row)
        topics = [
            share_acknowledge.ShareAcknowledgeTopicResponse(topic_id=i, partitions=tuple(of)) for i, of in rows.items()
        ]
        lock_ms = self.share_fetches.settings_of(key.group_id).partitions.record_lock_duration_ms
        return ShareAcknowledgeResponse(acquisition_lock_timeout_ms=lock_ms, responses=tuple(topics))

    def _session_key(self, request: Any) -> SessionKey:
        """Return the request's session key. Raise `KafkaError` if share groups are disabled or an id is missing."""
        if not self.metadata.image.features.get(SHARE_VERSION_FEATURE):
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
        if not request.group_id or not request.member_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "The group id and the member id must not be empty.")
        return SessionKey(request.group_id, request.member_id)

    def _wanted(self, context: RequestContext, request: ShareFetchRequest) -> FetchParams:
        """Validate and return the fetch parameters, or raise `KafkaError` (INVALID_REQUEST)."""
        if request.is_renew_ack and (
            request.max_bytes or request.max_records or request.min_bytes or request.max_wait_ms
        ):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, "A fetch that renews locks returns no records: its limits must be 0."
            )
        if request.share_acquire_mode not in (BATCH_OPTIMIZED, RECORD_LIMIT):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"There is no acquire mode {request.share_acquire_mode}.")
        if request.max_bytes < 0:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "max_bytes must not be negative.")
        acls = self.metadata.image.records_by_key(AccessControlEntryRecord)
        return FetchParams(
            max_wait_ms=request.max_wait_ms,
            min_bytes=request.min_bytes,
            max_bytes=request.max_bytes,
            max_records=request.max_records,
            batch_size=max(1, request.batch_size),
            is_limit_strict=request.share_acquire_mode == RECORD_LIMIT,
            may_read=partial(self._may_read, context),
            may_create=context.may_create,
            access=(context.connection.principal, context.connection.peer[0], acls),
        )

    def _may_read(self, context: RequestContext, topic_id: uuid.UUID | None) -> bool:
        """Return whether the client may fetch from a topic of its share session. True for an unknown topic."""
        topic = None if topic_id is None else self.metadata.image.topics.get(topic_id)
        return topic is None or context.may(Operation.READ, topic.name)


def _named_partitions(topics: Iterable[Any]) -> Acknowledgements:
    """Return the partitions of a request, each with its acknowledgements, if any. Repeated partitions are merged."""
    found: dict[TopicPartition, list[Acknowledgement]] = {}
    for topic in topics:
        for partition in topic.partitions:
            batches = found.setdefault((topic.topic_id, partition.partition_index), [])
            for batch in partition.acknowledgement_batches:
                batches.append(Acknowledgement(batch.first_offset, batch.last_offset, batch.acknowledge_types))
    return found


def _partition_response(index: int, found: Fetched) -> share_fetch.PartitionData:
    acquired = [
        share_fetch.AcquiredRecords(first_offset=first, last_offset=last, delivery_count=count)
        for first, last, count in found.acquired
    ]
    row = share_fetch.PartitionData(partition_index=index, records=found.records, acquired_records=tuple(acquired))
    if (error := found.error) is not None:
        row = replace(row, error_code=error.code, error_message=error.message)
    if (error := found.acknowledge_error) is not None:
        row = replace(row, acknowledge_error_code=error.code, acknowledge_error_message=error.message)
    return row
