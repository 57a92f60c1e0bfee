"""Sends a producer's batches from the accumulator to the partition leaders.

An idempotent producer assigns sequence numbers per partition (KIP-98). Each partition has at most one batch in flight,
which keeps its numbers across retries. The broker may or may not have written an abandoned batch, so the producer then
obtains a new producer id, which restarts all sequences at 0.
"""

from __future__ import annotations

import asyncio
import math
import struct
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from ottla._common.queues import DELAY_SUFFIX
from ottla._common.topic_partition import TopicPartition
from ottla._native import PendingBatch, RecordAccumulator
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla._protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla._protocol.versions import ApiKey
from ottla.client._network.connection import Connection, OnResponse
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.network import RETRY_BACKOFF_MS, Network
from ottla.client._network.signal import Signal
from ottla.client._network.thread import Tasks, check_may_wait, client_thread, log, on_client_thread
from ottla.errors import ErrorCode, KafkaError

PRODUCE_VERSION_MAX = 11
"""Version 12 adds partitions to transactions implicitly (KIP-890); 13 identifies topics by id."""
LENT_VERSION_MIN = 9
"""The accumulator writes only the flexible layout."""
REQUEST_BYTES_MAX = 16 * 1024 * 1024
"""No more batches are added to a request of this size. Brokers reject requests above 100 MiB."""

DELETED_QUEUE_ATTEMPTS = 5
"""Earlier attempts may have reached brokers that do not know yet of a queue that was just created."""
_UNKNOWN = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)
_LOST_STATE = frozenset(
    {ErrorCode.UNKNOWN_PRODUCER_ID, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.INVALID_PRODUCER_EPOCH}
)
"""The partition's producer state differs from the producer's own, for example after `DeleteRecords`."""
ABANDON_AFTER_S = 10
"""How long `close` waits for unreachable brokers while an exception is being handled."""


class _Loan:
    """A leader connection lent to the accumulator, so that the caller writes a batch that does not linger."""

    api = ApiKey.PRODUCE

    def __init__(self, sender: Sender, connection: Connection, node_id: int) -> None:
        self._sender, self.connection, self._node_id = sender, connection, node_id
        self.version: int = connection.version(self.api, at_most=PRODUCE_VERSION_MAX)
        self.timeout_ms: int = sender._network.request_timeout_ms
        self._fields = struct.pack(">bhi", 0, sender._acks, self.timeout_ms)  # 0: no transactional id

    def begin(self, socket: int, is_encrypted: bool, header: bytes) -> None:
        self._sender._accumulator.lend(self._node_id, socket, is_encrypted, header + self._fields)

    def take_unwritten(self, socket: int) -> bytes:
        return self._sender._accumulator.take_unwritten(socket)

    def receive(self, socket: int, data: bytes) -> OnResponse | None:
        sender = self._sender
        if (waited_s := sender._accumulator.acknowledge_lent(socket, data)) is None:
            return None
        return partial(
            sender._network.on_response, self._node_id, self.api, time.monotonic() - waited_s, sender._on_settled
        )

    def end(self, socket: int) -> tuple[OnResponse, float, bytes] | None:
        sender = self._sender
        if (written := sender._accumulator.reclaim(socket)) is None:
            return None
        batch, waited_s, rest = written
        sender._in_flight.add(batch)
        on_response, began_s = partial(sender._on_response, [batch]), time.monotonic() - waited_s
        return partial(sender._network.on_response, self._node_id, self.api, began_s, on_response), waited_s, rest


class Sender:
    def __init__(
        self,
        network: Network,
        tasks: Tasks,
        accumulator: RecordAccumulator,
        *,
        acks: int,
        idempotent: bool,
        borrows: bool,
        delivery_timeout_ms: int,
        transactional_id: str | None,
        retries: int,
        retry_backoff_ms: int,
        metadata_max_age_ms: int,
    ) -> None:
        self._network, self._tasks, self._accumulator = network, tasks, accumulator
        self._acks, self._idempotent = acks, idempotent
        self._delivery_timeout_ms = delivery_timeout_ms
        self._transactional_id = transactional_id
        self._retries, self._retry_backoff_ms = retries, retry_backoff_ms
        self._metadata_max_age_s = metadata_max_age_ms / 1000
        self.producer_id: int = -1
        self.producer_epoch: int = -1
        self._identifying = asyncio.Lock()
        self.borrows: bool = borrows
        """Whether to borrow idle connections. That helps only batches that do not linger."""
        self._loans: dict[int, _Loan] = {}
        """By node id. A transactional producer has none."""
        self._in_flight: set[PendingBatch] = set()
        self._topics: set[str] = set()
        self.queue_topics: set[str] = set()
        """These are never created automatically: an ordinary topic of that name would swallow the jobs."""
        self._refreshing = False
        self._flushing: set[object] = set()
        self._thread = client_thread()
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._metadata_due_s = time.monotonic() + self._metadata_max_age_s
        self._last_error: Exception | None = None
        """The cause of the last retry."""
        self.may_retry: bool = True
        """False while a transaction is being aborted."""
        self.failure: Exception | None = None
        """The first failure of a record in the current transaction."""
        self.before_writing: Callable[[set[TopicPartition]], Awaitable[None]] | None = None
        """Adds partitions to the transaction."""
        self.settled: Signal = Signal()
        """Notified when a batch is acknowledged or fails."""

    def wake(self) -> None:
        """Schedule a check of the accumulator. Thread-safe."""
        self._thread.call_soon(self._on_wake)

    def write_lent(self, socket: int) -> None:
        """Encrypt and write the request that the accumulator has built for a lent connection. Thread-safe."""
        with self._thread.lock:
            for loan in self._loans.values():
                loan.connection.write_borrowed(socket)

    def _on_wake(self) -> None:
        self._reclaim()  # a direct socket write by `send` may have written only part of its request
        self._pump()

    def _reclaim(self) -> None:
        for loan in self._loans.values():
            loan.connection.reclaim()

    def _pump(self) -> None:
        """Send the batches that are ready, and set the timer for the next."""
        if self._is_closed:
            return
        accumulator, loop = self._accumulator, self._thread.loop
        for batch in accumulator.expire():
            text = f"{_name(batch)}: not written within {self._delivery_timeout_ms} ms (delivery.timeout.ms)"
            reason = self.last_error
            self._abandon(batch, KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"{text}; {reason}" if reason else text))
        if drained := accumulator.drain(bool(self._flushing)):
            self._in_flight.update(drained)
            for batches in _requests(drained):
                connection = self._network.ready(batches[0].leader_id, ApiKey.PRODUCE)
                has_identity = self.producer_id >= 0 or not self._idempotent
                if connection is not None and has_identity and self.before_writing is None and self._acks:
                    self._submit(connection, batches)
                else:
                    self._tasks.start_soon(self._prepare_and_submit, batches)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if (due_ms := accumulator.next_ready_in_ms(bool(self._flushing))) is not None:
            self._timer = loop.call_later(due_ms / 1000, self._pump)
            self._refresh_soon(accumulator.without_leader())

    async def flush(self, *, timeout_s: float | None = None) -> bool:
        """Stop lingering, and wait until all earlier records are acknowledged or have failed. Thread-safe.

        Returns:
            False after the timeout.
        """
        check_may_wait()
        deadline_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
        mark, token = self._accumulator.mark(), object()
        try:
            self._flushing.add(token)
            if self._accumulator.next_ready_in_ms(True) is not None:
                self.wake()
            while True:
                with self._thread.lock:
                    if self._accumulator.is_settled(mark):
                        return True
                    settled = self.settled.next()
                if (left_s := deadline_s - time.monotonic()) <= 0:
                    return False
                await settled.wait(None if timeout_s is None else left_s)
        finally:
            self._flushing.discard(token)

    async def flush_to_close(self, *, is_failing: bool) -> None:
        """Like `flush`, but report a wait for unreachable brokers. If the application `is_failing`, that wait is short.

        Raises:
            ConnectionLost: No broker has responded for `ABANDON_AFTER_S`.
        """
        outage_s, has_announced = 0, False
        while not await self.flush(timeout_s=1.0):
            outage_s = 0 if (failure := self._network.current_error) is None else outage_s + 1
            if outage_s == 1 and not has_announced:
                has_announced = True
                limit_s = min(self._delivery_timeout_ms / 1000, ABANDON_AFTER_S if is_failing else math.inf)
                text = "%s is closing, and waits up to %g s to send its last records: %s"
                log.warning(text, self._network.client_id, limit_s, failure)
            if is_failing and outage_s >= ABANDON_AFTER_S:
                raise ConnectionLost(f"the producer was closed, and its last records were not written: {failure}")

    async def wait_for_memory(self, limit_bytes: int, max_block_ms: int | None) -> None:
        """Wait until the buffer is below its limit. Raises `KafkaError` after `max_block_ms`. Thread-safe."""
        began_s = time.monotonic()
        self.wake()  # send batches without waiting for `linger_ms`
        while True:
            with self._thread.lock:
                if self._accumulator.buffered_bytes < limit_bytes:
                    return
                settled = self.settled.next()
            left_s = None if max_block_ms is None else began_s + max_block_ms / 1000 - time.monotonic()
            if left_s is not None and left_s <= 0:
                text = f"buffer_memory_bytes stayed full for max_block_ms={max_block_ms}: brokers are slow or down"
                raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)
            check_may_wait()
            await settled.wait(left_s)

    def close(self, error: KafkaError) -> None:
        """Fail all batches, including those in flight, and stop sending."""
        self._reclaim()
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        for batch in [*self._in_flight, *self._accumulator.clear()]:
            self._accumulator.fail(batch, error)
        self._in_flight.clear()
        self.settled.notify()

    def discard_unsettled(self) -> int:
        """Stop sending, and return the number of unsettled records. Unlike `close`, it raises in no other thread."""
        if not self._accumulator.buffered_bytes:
            return 0
        self._reclaim()
        self._is_closed = True
        return sum(batch.record_count for batch in [*self._in_flight, *self._accumulator.clear()])

    @property
    def last_error(self) -> Exception | None:
        """The probable reason why records are still unsettled."""
        return self._network.current_error or self._last_error

    def abandon_waiting(self, error: KafkaError) -> None:
        """Fail the batches that are not in flight."""
        for batch in self._accumulator.clear():
            if batch.attempts:  # the batch has sequence numbers, and the broker may have written it
                self._abandon(batch, error)
            else:
                self._accumulator.fail(batch, error)
        self.settled.notify()

    # metadata

    @on_client_thread
    async def find_topic(self, topic: str, *, timeout_ms: int) -> None:
        """Fetch a topic's metadata, creating the topic if the broker allows it. Raises `KafkaError`."""

        async def once() -> None:
            await self._network.refresh([topic], auto_create=topic not in self.queue_topics)
            if not self._network.view.partition_count(topic):
                raise self._network.view.error_of(topic)

        if not self._network.view.partition_count(topic):
            await self._network.retrying(once, timeout_ms=timeout_ms)
        self._update_leaders([topic])

    @on_client_thread
    async def refresh(self, topics: Iterable[str]) -> None:
        """Refresh the leaders of these topics. Raises `KafkaError`."""
        requested = set(topics)
        # Allow auto-creation for topics whose batches have no leader: a replaced broker may no longer have them.
        creatable = set(self._accumulator.without_leader()) - self.queue_topics
        await self._network.refresh(requested, auto_create=requested <= creatable)
        self._update_leaders(requested)

    def _update_leaders(self, topics: Iterable[str]) -> None:
        view = self._network.view
        for topic in topics:
            self._topics.add(topic)
            if self._is_deleted_queue(topic):
                continue  # its batches go to the former leaders, whose responses fail them
            leaders = [view.leader(TopicPartition(topic, p)) for p in range(view.partition_count(topic) or 0)]
            self._accumulator.set_leaders(topic, [-1 if leader is None else leader for leader in leaders])
        self.wake()

    def _is_deleted_queue(self, topic: str) -> bool:
        error = self._network.view.errors.get(topic)
        return topic in self.queue_topics and error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    def _keep_metadata_fresh(self) -> None:
        if (now_s := time.monotonic()) >= self._metadata_due_s:
            self._metadata_due_s = now_s + self._metadata_max_age_s
            self._refresh_soon(self._topics)

    def _refresh_soon(self, topics: Iterable[str]) -> None:
        requested = set(topics)
        if requested and not self._refreshing:
            self._refreshing = True
            self._tasks.start_soon(self._refresh_quietly, requested)

    async def _refresh_quietly(self, topics: set[str]) -> None:
        try:
            await self.refresh(topics)
        except KafkaError as error:
            self._last_error = error  # the batches wait until their delivery timeout
        await asyncio.sleep(RETRY_BACKOFF_MS / 1000)
        self._refreshing = False
        self.wake()

    # requests

    async def _prepare_and_submit(self, batches: list[PendingBatch]) -> None:
        network = self._network
        try:
            if self.before_writing is not None:
                await self.before_writing({TopicPartition(batch.topic, batch.partition) for batch in batches})
            connection = await network.connection(batches[0].leader_id)
            while self._idempotent and self.producer_id < 0:
                await self._identify()
                connection = await network.connection(batches[0].leader_id)
            if self._acks:
                self._submit(connection, batches)
                return
            version = connection.version(ApiKey.PRODUCE, at_most=PRODUCE_VERSION_MAX)
            await connection.send_without_response(
                ApiKey.PRODUCE, version, self._request(batches), network.request_timeout_ms
            )
        except Exception as error:
            self._on_response(batches, error)
        else:
            for batch in batches:
                self._acknowledge(batch, PartitionProduceResponse(base_offset=-1))
            self._on_settled()

    def _submit(self, connection: Connection, batches: list[PendingBatch]) -> None:
        on_response = partial(self._on_response, batches)
        try:
            request, node_id = self._request(batches), batches[0].leader_id
            if self.borrows and self._transactional_id is None:
                self._register_loan(connection, node_id)
            self._network.submit(
                connection, node_id, ApiKey.PRODUCE, request, on_response, version_max=PRODUCE_VERSION_MAX
            )
        except Exception as error:
            on_response(error)

    def _register_loan(self, connection: Connection, node_id: int) -> None:
        known = self._loans.get(node_id)
        if known is None or known.connection is not connection:
            self._loans.pop(node_id, None)
            if (loan := _Loan(self, connection, node_id)).version >= LENT_VERSION_MIN:
                self._loans[node_id] = loan

    def _on_response(self, batches: list[PendingBatch], response: ProduceResponse | Exception) -> None:
        if self._is_closed:
            return
        if isinstance(response, Exception):
            for batch in batches:
                self._retry_or_abandon(batch, response)
            return
        loan = self._loans.get(batches[0].leader_id)
        if loan is not None and (self.producer_id >= 0 or not self._idempotent):
            # Enable direct socket writes before the acknowledgement wakes the caller, so that the caller's next `send`
            # can write to this connection itself.
            loan.connection.lend(loan)
        results = {(t.name, p.index): p for t in response.responses for p in t.partition_responses}
        for batch in batches:
            self._on_result(batch, results.get((batch.topic, batch.partition)))
        self._on_settled()

    def _on_settled(self, _: object = None) -> None:
        """Wake waiters and send further batches, after batches were acknowledged or have failed."""
        self.settled.notify()
        self._keep_metadata_fresh()
        if self._timer is not None or self._accumulator.buffered_bytes:
            self._pump()

    def _request(self, batches: list[PendingBatch]) -> ProduceRequest:
        topics: dict[str, list[PartitionProduceData]] = {}
        for batch in batches:
            records = self._accumulator.build(batch, self._transactional_id is not None)
            topics.setdefault(batch.topic, []).append(PartitionProduceData(index=batch.partition, records=records))
        return ProduceRequest(
            transactional_id=self._transactional_id,
            acks=self._acks,
            timeout_ms=self._network.request_timeout_ms,
            topic_data=tuple(TopicProduceData(name=t, partition_data=tuple(d)) for t, d in topics.items()),
        )

    async def _identify(self) -> None:
        async with self._identifying:
            if self.producer_id >= 0:
                return
            message = InitProducerIdRequest(transaction_timeout_ms=60_000, producer_id=-1, producer_epoch=-1)
            response: InitProducerIdResponse = await self._network.send_any(ApiKey.INIT_PRODUCER_ID, message)
            if response.error_code is not ErrorCode.NONE:
                raise KafkaError(response.error_code, f"InitProducerId: {response.error_code.name}")
            self.set_identity(response.producer_id, response.producer_epoch)

    def set_identity(self, producer_id: int, producer_epoch: int) -> None:
        """Restart sequence numbers at 0 under this producer id. With -1, the next batch requests a new id."""
        self._reclaim()  # `send` must not write a batch without sequence numbers
        self.producer_id, self.producer_epoch = producer_id, producer_epoch
        self._accumulator.identify(producer_id, producer_epoch)

    # responses

    def _on_result(self, batch: PendingBatch, result: PartitionProduceResponse | None) -> None:
        if result is None:
            self._retry_or_abandon(batch, ConnectionLost(f"{_name(batch)} is missing from the response"))
            return
        code = result.error_code
        if code in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
            self._acknowledge(batch, result)
            return
        details = "; ".join(r.batch_index_error_message or "" for r in result.record_errors)
        text = f"{_name(batch)}: {result.error_message or code.name} {details}".strip()
        if code is ErrorCode.MESSAGE_TOO_LARGE:
            self._on_too_large(batch, text)
        elif code in _UNKNOWN and batch.attempts >= DELETED_QUEUE_ATTEMPTS and self._is_deleted_queue(batch.topic):
            remedy = f"run `ottla queues create {batch.topic.removesuffix(DELAY_SUFFIX)}`"
            self._abandon(batch, KafkaError(code, f"the queue's topic {batch.topic} was deleted: {remedy}"))
        elif code in _LOST_STATE and batch.attempts == 1 and self._transactional_id is None:
            # The batch was rejected on its first attempt, so it was not written and can be resent under a new producer
            # id.
            self._accumulator.reset_sequences(batch, is_rejected=False)
            self.set_identity(-1, -1)
            self._retry_or_abandon(batch, KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, text))
        else:
            self._retry_or_abandon(batch, KafkaError(code, text))

    def _on_too_large(self, batch: PendingBatch, text: str) -> None:
        self._accumulator.reset_sequences(batch, is_rejected=True)
        self._in_flight.discard(batch)
        if batch.record_count > 1:
            self._accumulator.split(batch)
            self.wake()
            return
        text += f". The record has {batch.size_bytes} bytes; the topic's max.message.bytes allows less."
        self._fail(batch, KafkaError(ErrorCode.MESSAGE_TOO_LARGE, text))

    def _retry_or_abandon(self, batch: PendingBatch, error: Exception) -> None:
        is_transient = isinstance(error, KafkaError) and error.retriable and self.may_retry
        if is_transient and batch.attempts <= self._retries and self._accumulator.retry(batch, self._retry_backoff_ms):
            log.info("retrying a batch for %s: %s", _name(batch), error)
            self._last_error = error
            self._refresh_soon(self._topics)
            self._in_flight.discard(batch)
            self.wake()
            return
        if is_transient:
            self._refresh_soon(self._topics)
        self._abandon(batch, error)

    def _abandon(self, batch: PendingBatch, error: Exception) -> None:
        if self._accumulator.reset_sequences(batch, is_rejected=False) and self._transactional_id is None:
            self.set_identity(-1, -1)
        self._fail(batch, error)

    def _fail(self, batch: PendingBatch, error: Exception) -> None:
        self._in_flight.discard(batch)
        if self._transactional_id is not None:
            self.failure = self.failure or error
        self._accumulator.fail(batch, error)
        self.settled.notify()
        self.wake()

    def _acknowledge(self, batch: PendingBatch, result: PartitionProduceResponse) -> None:
        self._in_flight.discard(batch)
        self._accumulator.acknowledge(batch, result.base_offset, result.log_append_time_ms)


def _name(batch: PendingBatch) -> str:
    return f"{batch.topic}-{batch.partition}"


def _requests(batches: list[PendingBatch]) -> list[list[PendingBatch]]:
    """Group batches into requests by leader, each of limited size."""
    requests: list[list[PendingBatch]] = []
    filling: dict[int, tuple[list[PendingBatch], int]] = {}
    for batch in batches:
        request, size_bytes = filling.get(batch.leader_id, ([], 0))
        if not request or size_bytes + batch.size_bytes > REQUEST_BYTES_MAX:
            request, size_bytes = [], 0
            requests.append(request)
        request.append(batch)
        filling[batch.leader_id] = (request, size_bytes + batch.size_bytes)
    return requests
