"""A producer's transactions (KIP-98): atomic writes to several partitions, together with consumer offsets.

The producer registers each partition with the coordinator before writing to it. All brokers since Kafka 0.11 accept
this, including those that add partitions implicitly (KIP-890).

A dedicated task ends each transaction, and retries until the coordinator responds. It outlives a caller that is
cancelled or times out, and the next transaction waits for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

from ottla._common.topic_partition import TopicPartition
from ottla._native import RecordAccumulator
from ottla._protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from ottla._protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
)
from ottla._protocol.messages.end_txn import EndTxnRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla._protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
)
from ottla._protocol.versions import ApiKey
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.network import Network
from ottla.client._network.signal import Event
from ottla.client._network.thread import Tasks, on_client_thread
from ottla.client._producer.sender import Sender
from ottla.client._records import OffsetAndMetadata
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client._consumer.base import ConsumerBase

KEY_TYPE_TRANSACTION: Final = 1
ADD_PARTITIONS_VERSION_MAX: Final = 3
"""Later versions are for requests between brokers."""
EXPLICIT_VERSION_MAX: Final = 4
"""For EndTxn and TxnOffsetCommit. From version 5, brokers add partitions implicitly."""

_DENIED: Final = ErrorCode.TOPIC_AUTHORIZATION_FAILED
_MOVED = frozenset({ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE})
_FENCED = frozenset({ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH})


class ProducerTransactions:
    def __init__(
        self,
        network: Network,
        tasks: Tasks,
        sender: Sender,
        accumulator: RecordAccumulator,
        *,
        transactional_id: str,
        timeout_ms: int,
    ) -> None:
        self._network, self._sender, self._accumulator = network, sender, accumulator
        self._transactional_id, self._timeout_ms = transactional_id, timeout_ms
        self._partitions: set[TopicPartition] = set()
        self._tasks = tasks
        self._is_known = False
        """Whether the coordinator may know of the open transaction."""
        self._needs_new_epoch = False
        """Whether to bump the epoch, because a request of an earlier transaction may still reach a broker."""
        self._ended: Event | None = None
        """Set when the background task has ended the most recent transaction."""
        self._rejection: KafkaError | None = None
        """The error with which the coordinator rejected the commit."""
        self._adding = asyncio.Lock()
        self.is_open: bool = False

    @on_client_thread
    async def initialize(self) -> None:
        """Fence earlier producers with this transactional id, and end their transaction. Raises `KafkaError`."""
        await self._wait_ended()
        await self._new_epoch(-1, -1)

    async def _new_epoch(self, producer_id: int, producer_epoch: int) -> None:
        message = InitProducerIdRequest(
            transactional_id=self._transactional_id,
            transaction_timeout_ms=self._timeout_ms,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
        )
        response: InitProducerIdResponse = await self._request(ApiKey.INIT_PRODUCER_ID, message)
        self._sender.set_identity(response.producer_id, response.producer_epoch)
        self._sender.failure, self._rejection, self._needs_new_epoch = None, None, False

    @on_client_thread
    async def prepare(self) -> None:
        """Prepare for `begin`. Raises `KafkaError`: `PRODUCER_FENCED` if another producer has taken over."""
        self._check_closed()
        await self._wait_ended()
        sender = self._sender
        if sender.producer_id < 0 or sender.failure is not None or self._needs_new_epoch:
            # Send the current id and epoch (KIP-360), so that a fenced producer cannot fence its successor.
            await self._new_epoch(sender.producer_id, sender.producer_epoch)

    def begin(self) -> None:
        self._check_closed()
        self._partitions.clear()
        self._is_known, self._ended, self.is_open = False, None, True

    @property
    def is_uncommitted(self) -> bool:
        """Whether the open transaction has records or offsets, and its commit has not been requested."""
        return self.is_open and self._ended is None and (self._is_known or self._accumulator.buffered_bytes > 0)

    def _check_closed(self) -> None:
        if self.is_open:
            raise KafkaError(ErrorCode.INVALID_TXN_STATE, "a transaction is already open: commit or abort it first")

    def _check_open(self) -> None:
        if not self.is_open:
            raise KafkaError(ErrorCode.INVALID_TXN_STATE, "no transaction is open: call begin_transaction first")

    async def add(self, partitions: set[TopicPartition]) -> None:
        """Register partitions with the coordinator before writing to them. Raises `KafkaError`."""
        async with self._adding:
            new = partitions - self._partitions
            if not new:
                return
            self._is_known = True
            topics: dict[str, list[int]] = {}
            for topic, index in sorted(new):
                topics.setdefault(topic, []).append(index)
            message = AddPartitionsToTxnRequest(
                v3_and_below_transactional_id=self._transactional_id,
                v3_and_below_producer_id=self._sender.producer_id,
                v3_and_below_producer_epoch=self._sender.producer_epoch,
                v3_and_below_topics=tuple(
                    AddPartitionsToTxnTopic(name=t, partitions=tuple(indexes)) for t, indexes in topics.items()
                ),
            )

            def first_error(response: AddPartitionsToTxnResponse) -> ErrorCode:
                results = [r for t in response.results_by_topic_v3_and_below for r in t.results_by_partition]
                codes = [r.partition_error_code for r in results if r.partition_error_code is not ErrorCode.NONE]
                for topic in response.results_by_topic_v3_and_below:
                    if any(r.partition_error_code is _DENIED for r in topic.results_by_partition):
                        raise KafkaError(_DENIED, f"topic {topic.name!r}: {_DENIED.name}")
                # If one partition is rejected, the others are "not attempted".
                return min(codes, key=lambda code: code is ErrorCode.OPERATION_NOT_ATTEMPTED, default=ErrorCode.NONE)

            await self._request(
                ApiKey.ADD_PARTITIONS_TO_TXN, message, code_of=first_error, version_max=ADD_PARTITIONS_VERSION_MAX
            )
            self._partitions |= new

    @on_client_thread
    async def add_offsets(
        self,
        group_id: str,
        offsets: Mapping[TopicPartition, OffsetAndMetadata],
        identity: tuple[int, str, str | None],
    ) -> None:
        """Commit a group's offsets with the transaction. Raises KafkaError: the member may have lost its partitions."""
        self._check_open()
        if self._ended is not None:
            return  # the commit is being retried, and its transaction already includes the offsets
        sender, self._is_known = self._sender, True
        await self._request(
            ApiKey.ADD_OFFSETS_TO_TXN,
            AddOffsetsToTxnRequest(
                transactional_id=self._transactional_id,
                producer_id=sender.producer_id,
                producer_epoch=sender.producer_epoch,
                group_id=group_id,
            ),
        )
        topics: dict[str, list[TxnOffsetCommitRequestPartition]] = {}
        for (topic, index), offset in offsets.items():
            topics.setdefault(topic, []).append(
                TxnOffsetCommitRequestPartition(
                    partition_index=index,
                    committed_offset=offset.offset,
                    committed_leader_epoch=offset.leader_epoch,
                    committed_metadata=offset.metadata,
                )
            )
        generation_id, member_id, group_instance_id = identity
        message = TxnOffsetCommitRequest(
            transactional_id=self._transactional_id,
            group_id=group_id,
            producer_id=sender.producer_id,
            producer_epoch=sender.producer_epoch,
            topics=tuple(TxnOffsetCommitRequestTopic(name=t, partitions=tuple(ps)) for t, ps in topics.items()),
            generation_id=generation_id,
            member_id=member_id,
            group_instance_id=group_instance_id,
        )

        def first_error(response: TxnOffsetCommitResponse) -> ErrorCode:
            codes = [p.error_code for t in response.topics for p in t.partitions]
            return next((code for code in codes if code is not ErrorCode.NONE), ErrorCode.NONE)

        await self._request(
            ApiKey.TXN_OFFSET_COMMIT, message, code_of=first_error, group_id=group_id, version_max=EXPLICIT_VERSION_MAX
        )

    @on_client_thread
    async def commit(self) -> None:
        """Commit. Raises the `KafkaError` of a failed record or of the coordinator; the transaction stays open."""
        self._check_open()
        if self._ended is None:
            await self._sender.flush()
            self._check_open()  # a concurrent abort, as at exit, has dropped the records that the flush waited for
            if self._sender.failure is not None:
                raise self._sender.failure.with_traceback(None)
            self._start_ending(committed=True)
        await self._wait_ended()
        if self._rejection is not None:
            raise self._rejection.with_traceback(None)
        self.is_open = False

    async def abort(self, *, timeout_ms: int) -> None:
        """Abort, unless the commit is already in flight. Waits at most `timeout_ms` for the coordinator."""
        if self.is_open and self._ended is None:
            self._start_ending(committed=False)
        self.is_open = False
        if self._ended is not None:
            await self._ended.wait(timeout_ms / 1000)

    def _start_ending(self, *, committed: bool) -> None:
        self._ended, self._rejection = Event(), None
        self._tasks.start_soon(self._end, committed, self._ended)

    async def _wait_ended(self) -> None:
        if (ended := self._ended) is not None:
            await ended.wait(self._network.request_timeout_ms / 1000)
            if not ended.is_set:
                text = f"the coordinator has not confirmed the end of the transaction of {self._transactional_id!r}"
                raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"{text}: {self._network.current_error or 'it is busy'}")

    async def _end(self, committed: bool, ended: Event) -> None:
        sender = self._sender
        if committed:
            self._rejection = await self._send_end(committed=True)
        else:
            sender.may_retry = False
            sender.abandon_waiting(KafkaError(ErrorCode.OPERATION_NOT_ATTEMPTED, "the transaction was aborted"))
            await sender.flush()
            sender.may_retry = True
            self._accumulator.take_unawaited_error()  # the caller already has the exception that caused the abort
        if not committed or self._rejection is not None:
            await self._send_end(committed=False)
        ended.set()

    async def _send_end(self, *, committed: bool) -> KafkaError | None:
        """Send EndTxn, and return the coordinator's error if it rejects the request."""
        message = EndTxnRequest(
            transactional_id=self._transactional_id,
            producer_id=self._sender.producer_id,
            producer_epoch=self._sender.producer_epoch,
            committed=committed,
        )
        while self._is_known:
            try:
                await self._request(ApiKey.END_TXN, message, version_max=EXPLICIT_VERSION_MAX)
                break
            except KafkaError as error:
                if not error.retriable:
                    return error
        return None

    async def _request(
        self,
        api: ApiKey,
        message: Any,
        *,
        code_of: Callable[[Any], ErrorCode] = lambda response: response.error_code,
        group_id: str | None = None,
        version_max: int | None = None,
    ) -> Any:
        """Send a request to the transaction or group coordinator, with retries. Raises `KafkaError`."""
        key, key_type = (self._transactional_id, KEY_TYPE_TRANSACTION) if group_id is None else (group_id, 0)

        async def once() -> Any:
            node_id = await self._network.coordinator(key, key_type=key_type)
            try:
                response = await self._network.send(node_id, api, message, version_max=version_max)
            except ConnectionLost:
                self._needs_new_epoch = True
                raise
            code = code_of(response)
            if code in _MOVED:
                self._network.invalidate_coordinator(key, key_type=key_type)
            if code in _FENCED:
                text = f"another producer uses transactional_id {self._transactional_id!r}: this one is fenced"
                text += " (or its transaction timed out); init_transactions() takes the id back"
                raise KafkaError(ErrorCode.PRODUCER_FENCED, text)
            if code is not ErrorCode.NONE:
                raise KafkaError(code, f"{api.name} of {self._transactional_id!r}: {code.name}")
            return response

        try:
            return await self._network.retrying(once)
        except BaseException:
            self._needs_new_epoch = True
            raise


class Transaction:
    """The async context manager that `Producer.transaction` returns."""

    def __init__(
        self,
        begin: Callable[[], Awaitable[None]],
        commit: Callable[..., Awaitable[None]],
        abort: Callable[[], Awaitable[None]],
        consumer: ConsumerBase | None,
    ) -> None:
        self._begin, self._commit, self._abort, self._consumer = begin, commit, abort, consumer

    async def __aenter__(self) -> None:
        if self._consumer is not None:
            self._consumer._enter_transaction()
        try:
            if self._consumer is not None:
                await self._consumer._open_reader.wait_for_commits()  # they must not overwrite this one's offsets
            await self._begin()
        except BaseException:
            if self._consumer is not None:
                self._consumer.rewind()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        consumer = self._consumer
        offsets: dict[TopicPartition, OffsetAndMetadata] = {}
        is_committed = False
        try:
            if kind is None and consumer is None:
                await self._commit()
            elif kind is None and consumer is not None:
                offsets, identity = consumer._offsets_for_transaction()
                await self._commit(consumer.group_id, offsets, identity)
                consumer.on_committed(offsets)
            is_committed = kind is None
        finally:
            if not is_committed:
                if consumer is not None:
                    consumer.rewind(in_doubt=offsets)
                await self._abort()
