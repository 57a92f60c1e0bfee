"""SHELL. Carries a producer's batches from the accumulator to the leaders of their partitions.

An idempotent producer numbers its records in each partition (KIP-98). One batch of a partition is under way at a time,
and keeps its numbers when it is sent again. When a batch is given up, the broker may or may not have it: a new producer
id, which begins at 0 everywhere, leaves no gap.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import NamedTuple

from ottla._native import PendingBatch, RecordAccumulator
from ottla.client.connection import Connection, ConnectionLost
from ottla.client.network import RETRY_BACKOFF_MS, Network
from ottla.client.signal import Signal
from ottla.client.thread import Tasks, client_thread, log, on_client_thread
from ottla.common.topic_partition import TopicPartition
from ottla.errors import ErrorCode, KafkaError
from ottla.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla.protocol.versions import ApiKey

PRODUCE_VERSION_MAX = 11
"""From 12 on a broker adds partitions to transactions by itself (KIP-890); from 13 on topics go by id."""
REQUEST_BYTES_MAX = 16 * 1024 * 1024
"""A request takes no more batches from here on: brokers refuse more than 100 MiB."""

_LOST_STATE = frozenset(
    {ErrorCode.UNKNOWN_PRODUCER_ID, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.INVALID_PRODUCER_EPOCH}
)
"""The partition does not know the producer as it knows itself, such as after `DeleteRecords`."""


class Numbering(NamedTuple):
    """Whose a batch is, and the number of its first record."""

    producer_id: int = -1
    producer_epoch: int = -1
    base_sequence: int = -1


class Sender:
    def __init__(
        self,
        network: Network,
        tasks: Tasks,
        accumulator: RecordAccumulator,
        *,
        acks: int,
        idempotent: bool,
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
        self._sequences: dict[TopicPartition, int] = {}
        self._numberings: dict[TopicPartition, Numbering] = {}
        self._under_way: set[PendingBatch] = set()
        self._topics: set[str] = set()
        self._refreshing = False
        self._flushing = 0
        self._thread = client_thread()
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._metadata_due_s = self._thread.loop.time() + self._metadata_max_age_s
        self._last_error: Exception | None = None
        """Why a batch was last sent again."""
        self.may_retry: bool = True
        """False while a transaction is being aborted."""
        self.failure: Exception | None = None
        """Why a record of the transaction was given up."""
        self.before_writing: Callable[[set[TopicPartition]], Awaitable[None]] | None = None
        """Adds partitions to the transaction."""
        self.settled: Signal = Signal()
        """A batch was acknowledged or given up."""

    def wake(self) -> None:
        """Look at the accumulator soon. From any thread."""
        self._thread.call_soon(self._pump)

    def _pump(self) -> None:
        """Send the batches that are ready, and set the timer for the next."""
        if self._is_closed:
            return
        accumulator, loop = self._accumulator, self._thread.loop
        for batch in accumulator.expire():
            text = f"{_name(batch)}: not written within {self._delivery_timeout_ms} ms (delivery.timeout.ms)"
            reason = self._network.trouble or self._last_error
            self._give_up(batch, KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"{text}; {reason}" if reason else text))
        if drained := accumulator.drain(self._flushing > 0):
            self._under_way.update(drained)
            for batches in _requests(drained):
                connection = self._network.ready(batches[0].leader_id, ApiKey.PRODUCE)
                has_identity = self.producer_id >= 0 or not self._idempotent
                if connection is not None and has_identity and self.before_writing is None and self._acks:
                    self._submit(connection, batches)
                else:
                    self._tasks.start_soon(self._prepare_and_submit, batches)
            if loop.time() >= self._metadata_due_s:
                self._metadata_due_s = loop.time() + self._metadata_max_age_s
                self._refresh_soon(self._topics)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if (due_ms := accumulator.next_ready_in_ms(self._flushing > 0)) is not None:
            self._timer = loop.call_later(due_ms / 1000, self._pump)
            self._refresh_soon(accumulator.without_leader())

    @on_client_thread
    async def flush(self) -> None:
        """Wait until all that was taken before is acknowledged or given up, without lingering."""
        mark = self._accumulator.mark()
        self._flushing += 1
        try:
            self._pump()
            while not self._accumulator.is_settled(mark):
                await self.settled.wait()
        finally:
            self._flushing -= 1

    def close(self, error: KafkaError) -> None:
        """Give up all batches, also those under way, and send no more."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        for batch in [*self._under_way, *self._accumulator.clear()]:
            self._accumulator.fail(batch, error)
        self._under_way.clear()
        self.settled.notify()

    def abandon_waiting(self, error: KafkaError) -> None:
        """Give up the batches that are not under way."""
        for batch in self._accumulator.clear():
            if batch.attempts:  # it has sequence numbers, and the broker may have it
                self._give_up(batch, error)
            else:
                self._accumulator.fail(batch, error)
        self.settled.notify()

    # metadata

    @on_client_thread
    async def find_topic(self, topic: str, *, timeout_ms: int) -> None:
        """Learn of a topic, which is created where the broker allows it. Raises KafkaError."""

        async def once() -> None:
            await self._network.refresh([topic], auto_create=True)
            if not self._network.view.partition_count(topic):
                raise self._network.view.error_of(topic)

        if not self._network.view.partition_count(topic):
            await self._network.retrying(once, timeout_ms=timeout_ms)
        self._learn([topic])

    @on_client_thread
    async def refresh(self, topics: Iterable[str]) -> None:
        """Raises KafkaError."""
        asked = set(topics)
        # A broker that was replaced may lack a topic for which batches wait.
        await self._network.refresh(asked, auto_create=asked <= set(self._accumulator.without_leader()))
        self._learn(asked)

    def _learn(self, topics: Iterable[str]) -> None:
        view = self._network.view
        for topic in topics:
            self._topics.add(topic)
            leaders = [view.leader(TopicPartition(topic, p)) for p in range(view.partition_count(topic) or 0)]
            self._accumulator.set_leaders(topic, [-1 if leader is None else leader for leader in leaders])
        self.wake()

    def _refresh_soon(self, topics: Iterable[str]) -> None:
        asked = set(topics)
        if asked and not self._refreshing:
            self._refreshing = True
            self._tasks.start_soon(self._refresh_quietly, asked)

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
            await connection.send_unanswered(
                ApiKey.PRODUCE, version, self._request(batches), network.request_timeout_ms
            )
        except Exception as error:
            self._on_response(batches, error)
        else:
            for batch in batches:
                self._acknowledge(batch, PartitionProduceResponse(base_offset=-1))
            self.wake()

    def _submit(self, connection: Connection, batches: list[PendingBatch]) -> None:
        on_response = partial(self._on_response, batches)
        try:
            request, node_id = self._request(batches), batches[0].leader_id
            self._network.submit(
                connection, node_id, ApiKey.PRODUCE, request, on_response, version_max=PRODUCE_VERSION_MAX
            )
        except Exception as error:
            on_response(error)

    def _on_response(self, batches: list[PendingBatch], response: ProduceResponse | Exception) -> None:
        if self._is_closed:
            return
        if isinstance(response, Exception):
            for batch in batches:
                self._retry_or_give_up(batch, response)
            return
        answers = {(t.name, p.index): p for t in response.responses for p in t.partition_responses}
        for batch in batches:
            self._on_answer(batch, answers.get((batch.topic, batch.partition)))
        self._pump()

    def _request(self, batches: list[PendingBatch]) -> ProduceRequest:
        topics: dict[str, list[PartitionProduceData]] = {}
        for batch in batches:
            numbering = self._number(batch)
            records = batch.build(
                producer_id=numbering.producer_id,
                producer_epoch=numbering.producer_epoch,
                base_sequence=numbering.base_sequence,
                transactional=self._transactional_id is not None,
            )
            topics.setdefault(batch.topic, []).append(PartitionProduceData(index=batch.partition, records=records))
        return ProduceRequest(
            transactional_id=self._transactional_id,
            acks=self._acks,
            timeout_ms=self._network.request_timeout_ms,
            topic_data=tuple(TopicProduceData(name=t, partition_data=tuple(d)) for t, d in topics.items()),
        )

    def _number(self, batch: PendingBatch) -> Numbering:
        if not self._idempotent:
            return Numbering()
        partition = TopicPartition(batch.topic, batch.partition)
        numbering = self._numberings.get(partition)
        if numbering is None:
            numbering = Numbering(self.producer_id, self.producer_epoch, self._sequences.get(partition, 0))
            self._numberings[partition] = numbering
            self._sequences[partition] = (numbering.base_sequence + batch.record_count) & 0x7FFFFFFF
        return numbering

    async def _identify(self) -> None:
        async with self._identifying:
            if self.producer_id >= 0:
                return
            message = InitProducerIdRequest(transaction_timeout_ms=60_000, producer_id=-1, producer_epoch=-1)
            response: InitProducerIdResponse = await self._network.send_any(ApiKey.INIT_PRODUCER_ID, message)
            if response.error_code is not ErrorCode.NONE:
                raise KafkaError(response.error_code, f"InitProducerId: {response.error_code.name}")
            self.become(response.producer_id, response.producer_epoch)

    def become(self, producer_id: int, producer_epoch: int) -> None:
        """Number records from 0 on as this producer; -1: ask for a new id."""
        self.producer_id, self.producer_epoch = producer_id, producer_epoch
        self._sequences.clear()

    # answers

    def _on_answer(self, batch: PendingBatch, answer: PartitionProduceResponse | None) -> None:
        if answer is None:
            self._retry_or_give_up(batch, ConnectionLost(f"{_name(batch)} is missing from the response"))
            return
        code = answer.error_code
        if code in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
            self._acknowledge(batch, answer)
            return
        details = "; ".join(r.batch_index_error_message or "" for r in answer.record_errors)
        text = f"{_name(batch)}: {answer.error_message or code.name} {details}".strip()
        if code is ErrorCode.MESSAGE_TOO_LARGE:
            self._on_too_large(batch, text)
        elif code in _LOST_STATE and batch.attempts == 1 and self._transactional_id is None:
            # Refused at the first attempt, so nothing of it is there: it may come again under another id.
            self._forget_number(batch)
            self.become(-1, -1)
            self._retry_or_give_up(batch, KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, text))
        else:
            self._retry_or_give_up(batch, KafkaError(code, text))

    def _on_too_large(self, batch: PendingBatch, text: str) -> None:
        partition = TopicPartition(batch.topic, batch.partition)
        numbering = self._numberings.pop(partition, None)
        if numbering is not None and numbering.producer_id == self.producer_id:
            self._sequences[partition] = numbering.base_sequence
        self._under_way.discard(batch)
        if batch.record_count > 1:
            self._accumulator.split(batch)
            self.wake()
            return
        text += f". The record has {batch.size_bytes} bytes; the topic's max.message.bytes allows less."
        self._fail(batch, KafkaError(ErrorCode.MESSAGE_TOO_LARGE, text))

    def _retry_or_give_up(self, batch: PendingBatch, error: Exception) -> None:
        may_pass = isinstance(error, KafkaError) and error.retriable and self.may_retry
        if may_pass and batch.attempts <= self._retries and self._accumulator.retry(batch, self._retry_backoff_ms):
            log.info("a batch for %s is sent again: %s", _name(batch), error)
            self._last_error = error
            self._refresh_soon(self._topics)
            self._under_way.discard(batch)
            self.wake()
            return
        if may_pass:
            self._refresh_soon(self._topics)
        self._give_up(batch, error)

    def _give_up(self, batch: PendingBatch, error: Exception) -> None:
        if self._forget_number(batch) and self._transactional_id is None:
            self.become(-1, -1)
        self._fail(batch, error)

    def _fail(self, batch: PendingBatch, error: Exception) -> None:
        self._under_way.discard(batch)
        if self._transactional_id is not None:
            self.failure = self.failure or error
        self._accumulator.fail(batch, error)
        self.settled.notify()
        self.wake()

    def _acknowledge(self, batch: PendingBatch, answer: PartitionProduceResponse) -> None:
        self._forget_number(batch)
        self._under_way.discard(batch)
        self._accumulator.acknowledge(batch, answer.base_offset, answer.log_append_time_ms)
        self.settled.notify()

    def _forget_number(self, batch: PendingBatch) -> bool:
        return self._numberings.pop(TopicPartition(batch.topic, batch.partition), None) is not None


def _name(batch: PendingBatch) -> str:
    return f"{batch.topic}-{batch.partition}"


def _requests(batches: list[PendingBatch]) -> list[list[PendingBatch]]:
    """What goes into one request each: batches for one leader, not too many bytes."""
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
