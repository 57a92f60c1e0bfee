"""SHELL. A producer: `send` hands a record over to the accumulator, `Sender` carries batches to the brokers."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Unpack, cast

import anyio
import anyio.lowlevel

from ottla._native import Delivery, RecordAccumulator
from ottla.client.core.configuration import PRODUCER, accepts_config
from ottla.client.core.records import Headers, OffsetAndMetadata, ProducerRecord, RecordMetadata
from ottla.client.core.security_settings import SecuritySettings
from ottla.client.forks import refuse, watch
from ottla.client.network import ClientStatistics, Network, parse_servers, read_security
from ottla.client.producer_transaction import ProducerTransactions
from ottla.client.sender import Sender
from ottla.client.tracing import traced
from ottla.common.topic_partition import TopicPartition
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client.consumer import Consumer

Compression = Literal["none", "gzip", "snappy", "lz4", "zstd"]
Plain = bytes | None | tuple[bytes | None, bytes | None]
"""A value, or key and value."""
Row = tuple[str, int | None, bytes | None, bytes | None, int, Headers]
"""A whole record as a plain tuple: topic, partition, key, value, timestamp_ms, headers."""

CLOSE_TIMEOUT_AFTER_ERROR_S = 1.0
"""How long what was sent may take to be written when the block ends by an exception."""


async def wait_for(delivery: Delivery) -> RecordMetadata:
    """Wait until a record is acknowledged. Raises KafkaError."""
    while (event := delivery.event(anyio.Event)) is not None:
        await event.wait()
    if (error := delivery.error) is not None:
        raise error.with_traceback(None)
    place = delivery.place()
    assert place is not None
    offset, timestamp_ms = place
    return RecordMetadata(topic=delivery.topic, partition=delivery.partition, offset=offset, timestamp_ms=timestamp_ms)


def _not_now(*_: object) -> Literal["closed"]:
    """What `append` is after the end, and outside of transactions."""
    return "closed"


class Deliveries:
    """Many records on their way. `await deliveries.wait()` says how many were written, or raises KafkaError."""

    def __init__(self) -> None:
        self._by_batch: list[Delivery] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def end_offsets(self) -> dict[TopicPartition, int]:
        """For each partition, the offset behind the last of these records that is acknowledged."""
        ends: dict[TopicPartition, int] = {}
        for delivery in self._by_batch:
            if (place := delivery.place()) is not None:
                partition = TopicPartition(delivery.topic, delivery.partition)
                ends[partition] = max(ends.get(partition, 0), place[0] + 1)
        return ends

    async def wait(self) -> int:
        """Wait until all are acknowledged. Raises KafkaError: the first error there is."""
        waiting = list(reversed(self._by_batch))
        while waiting:
            delivery = waiting.pop()
            while (event := delivery.event(anyio.Event)) is not None:
                await event.wait()
            if parts := delivery.parts():
                waiting += parts
            elif (error := delivery.error) is not None:
                raise error.with_traceback(None)
        return self._count


class Producer:
    """`async with Producer("localhost:9092") as producer: await producer.send("topic", b"value", key=b"key")`.

    `send` hands a record over and returns its delivery, which may be awaited. An error of a record whose delivery
    nobody awaits is raised by the next `send`, by `flush` or at the end of the block, which flushes.

    Idempotent unless told otherwise or acks is not "all": a batch that is sent again is written once (KIP-98).
    """

    @accepts_config(PRODUCER)
    def __init__(
        self,
        bootstrap_servers: str | Sequence[str] | Mapping[str, object],
        *,
        client_id: str = "ottla-producer",
        acks: Literal["all", 0, 1] = "all",
        enable_idempotence: bool | None = None,
        compression_type: Compression = "none",
        compression_level: int | None = None,
        linger_ms: int = 5,
        batch_size: int = 256 * 1024,
        buffer_memory_bytes: int = 32 * 1024 * 1024,
        max_request_size: int = 64 * 1024 * 1024,
        request_timeout_ms: int = 30_000,
        delivery_timeout_ms: int = 120_000,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = 60_000,
        **security: Unpack[SecuritySettings],
    ) -> None:
        """Args:
        bootstrap_servers: "host:port,...", or settings by Kafka's names: {"bootstrap.servers": ..., "client.id": ...}.
        linger_ms: So long a batch waits for more records, unless `batch_size` bytes are there.
        buffer_memory_bytes: `send` waits while so much is neither acknowledged nor given up.
        max_request_size: Larger records are refused at once. The topic's max.message.bytes decides after that.
        transactional_id: For `transaction`. A newer producer with the same one shuts this one out.
        """
        if enable_idempotence and acks != "all":
            raise ValueError('an idempotent producer needs acks="all"')
        if transactional_id is not None and not (acks == "all" and enable_idempotence is not False):
            raise ValueError("a transactional producer is idempotent")
        self._transactional_id, self._transaction_timeout_ms = transactional_id, transaction_timeout_ms
        self._transactions: ProducerTransactions | None = None
        self._security = read_security(security)
        self._servers = parse_servers(cast(str, bootstrap_servers))
        self._client_id = client_id
        self._acks = -1 if acks == "all" else acks
        self._idempotent = acks == "all" if enable_idempotence is None else enable_idempotence
        self._request_timeout_ms = request_timeout_ms
        self._delivery_timeout_ms = delivery_timeout_ms
        self._max_request_size = max_request_size
        self._accumulator = RecordAccumulator(
            compression=compression_type,
            level=compression_level,
            batch_bytes_max=batch_size,
            memory_bytes_max=buffer_memory_bytes,
            record_bytes_max=max_request_size,
            linger_ms=linger_ms,
            delivery_timeout_ms=delivery_timeout_ms,
            seed=random.getrandbits(64),
            on_earlier=self._on_earlier,
            wait=self._wait_for,
        )
        self._append: Callable[..., Delivery | str] = _not_now if transactional_id else self._accumulator.append
        self._sender: Sender | None = None
        self._network: Network | None = None
        self._stack = AsyncExitStack()
        watch(self)

    def on_forked(self) -> None:
        self._append = refuse

    async def __aenter__(self) -> Producer:
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._network = Network(
            self._tasks,
            self._servers,
            client_id=self._client_id,
            request_timeout_ms=self._request_timeout_ms,
            security=self._security,
        )
        self._sender = Sender(
            self._network,
            self._tasks,
            self._accumulator,
            acks=self._acks,
            idempotent=self._idempotent,
            delivery_timeout_ms=self._delivery_timeout_ms,
            transactional_id=self._transactional_id,
        )
        if self._transactional_id is not None:
            self._transactions = ProducerTransactions(
                self._network,
                self._sender,
                self._accumulator,
                transactional_id=self._transactional_id,
                timeout_ms=self._transaction_timeout_ms,
            )
            self._sender.before_writing = self._transactions.add
        self._tasks.start_soon(self._sender.run)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        sender = self.sender
        try:
            if kind is None:
                await sender.flush()
            else:
                with anyio.move_on_after(CLOSE_TIMEOUT_AFTER_ERROR_S, shield=True):
                    await sender.flush()
        finally:
            self._sender, self._append = None, _not_now
            self._tasks.cancel_scope.cancel()
            await self._stack.aclose()
            sender.abandon(KafkaError(ErrorCode.OPERATION_NOT_ATTEMPTED, "the producer was closed before"))
        if kind is None:
            self._raise_unheard()
        return None

    @property
    def sender(self) -> Sender:
        if self._sender is None:
            raise RuntimeError("the producer is used outside its `async with` block")
        return self._sender

    @property
    def network(self) -> Network:
        if self._network is None:
            raise RuntimeError("the producer is used outside its `async with` block")
        return self._network

    async def send(
        self,
        topic: str,
        value: bytes | None,
        *,
        key: bytes | None = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
    ) -> Delivery:
        """Hand a record over; waits only for metadata and for room.

        Records with the same key go to the same partition, as those of Java's producer do. Without `timestamp_ms`
        (Unix time) it is now. Raises: KafkaError, also that of an earlier record whose delivery nobody awaited.
        """
        headers = traced(topic, headers)
        taken = self._append(topic, value, key, partition, headers, timestamp_ms)
        while isinstance(taken, str):
            await self._prepare(taken, topic, partition)
            taken = self._append(topic, value, key, partition, headers, timestamp_ms)
        return taken

    async def send_and_wait(
        self,
        topic: str,
        value: bytes | None,
        *,
        key: bytes | None = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
    ) -> RecordMetadata:
        """`send`, then wait until the record is acknowledged."""
        delivery = await self.send(
            topic, value, key=key, partition=partition, headers=headers, timestamp_ms=timestamp_ms
        )
        return await wait_for(delivery)

    async def send_many(
        self, records: Iterable[ProducerRecord] | Iterable[Plain] | Iterable[Row], *, topic: str | None = None
    ) -> Deliveries:
        """Hand many records over, at less cost than one by one: `await producer.send_many(values, topic="clicks")`.

        With a `topic`, values or pairs of key and value do. Raises: KafkaError; what was taken before stays taken.
        """
        deliveries = Deliveries()
        if self._append is _not_now:
            await self._prepare("closed", "", None)
        iterator = iter(records)
        refused: list[object] = []
        while True:
            taken, refusal = self._accumulator.append_many(topic, iterator, refused)
            deliveries._by_batch += taken
            deliveries._count += sum(delivery.count for delivery in taken)
            if refusal is None:
                return deliveries
            reason, record = refusal
            refused = [record]
            if isinstance(record, tuple) and topic is None:
                record = ProducerRecord(None, topic=record[0], partition=record[1])
            own = record if isinstance(record, ProducerRecord) else ProducerRecord(None)
            await self._prepare(reason, own.topic or topic or "", own.partition)

    @asynccontextmanager
    async def transaction(self, consumer: Consumer | None = None) -> AsyncIterator[None]:
        """What the block sends counts as a whole, or, if it raises, not at all; needs a `transactional_id`.

        With a `consumer` its positions are committed with it. After an exception the consumer reads once more what it
        had not committed. Consumers with isolation_level="read_committed" see committed transactions only.
        Raises: KafkaError, with the transaction aborted.
        """
        await self.begin_transaction()
        try:
            yield
            offsets = {} if consumer is None else consumer.positions()
            if consumer is None:
                await self.commit_transaction()
            else:
                await self.commit_transaction(consumer.group_id, offsets, consumer.identity())
                consumer.on_committed(offsets)
        except BaseException:
            await self.abort_transaction()
            if consumer is not None:
                consumer.rewind()
            raise

    def _transactional(self) -> ProducerTransactions:
        self.sender  # noqa: B018  # raises outside of the block
        if self._transactions is None:
            raise ValueError("transaction needs a producer with a transactional_id")
        return self._transactions

    async def init_transactions(self) -> None:
        """Shut out an earlier producer with the same transactional id now, and have its transaction ended.

        The first transaction does that too. Raises KafkaError.
        """
        await self._transactional().initialize()

    async def send_arrow(self, data: Any, *, topic: str | None = None) -> Deliveries:
        """Hand the rows of an Arrow table, batch or stream over, be it of Polars, DuckDB, pandas or pyarrow.

        The columns `key`, `value`, `partition`, `timestamp`, `headers` and `topic` are what they say. Without a `value`
        the other columns become a JSON object. Raises: KafkaError.
        """
        from ottla.client.arrow import producer_records

        return await self.send_many(producer_records(data, topic))

    async def begin_transaction(self) -> None:
        """For code that `transaction` does not fit. What follows ends with `commit_transaction` or `abort_transaction`.

        Raises KafkaError.
        """
        await self._transactional().begin()
        self._append = self._accumulator.append

    async def commit_transaction(
        self,
        group_id: str = "",
        offsets: Mapping[TopicPartition, OffsetAndMetadata] | None = None,
        identity: tuple[int, str, str | None] = (-1, "", None),
    ) -> None:
        """Wait for all records, and commit them, with offsets of a group if there are any.

        Args:
            identity: The generation, member id and instance id that the group's coordinator shall check: a member that
                the group went on without is refused.
        Raises: KafkaError. The transaction is open then, and has to be aborted.
        """
        transactions = self._transactional()
        self._append = _not_now
        if offsets:
            await transactions.add_offsets(group_id, offsets, identity)
        await transactions.commit()

    async def abort_transaction(self) -> None:
        """Never raises KafkaError: a coordinator that is away aborts it when the next one begins, or in time."""
        transactions = self._transactional()
        self._append = _not_now
        with anyio.CancelScope(shield=True), suppress(KafkaError):
            with anyio.move_on_after(self._request_timeout_ms / 1000):
                await transactions.abort()

    async def _prepare(self, refusal: str, topic: str, partition: int | None) -> None:
        """Do what the accumulator needs before it takes a record. Raises KafkaError."""
        sender = self.sender
        if refusal == "closed":
            text = "a producer with a transactional_id sends inside of `async with producer.transaction()`"
            raise KafkaError(ErrorCode.INVALID_TXN_STATE, text)
        if refusal == "checkpoint":
            await anyio.lowlevel.checkpoint()
            self._accumulator.on_checkpoint()
        elif refusal == "failure":
            self._raise_unheard()
        elif refusal == "memory":
            sender.wake()  # lingering is over
            await sender.settled.wait()
        elif refusal == "topic":
            await sender.find_topic(topic, timeout_ms=self._request_timeout_ms)
        elif refusal == "partition":
            await sender.refresh([topic])
            count = self.network.view.partition_count(topic)
            if partition is None or count is None or not 0 <= partition < count:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{topic}-{partition} does not exist")
        else:
            text = f"a record for {topic} has more than max_request_size={self._max_request_size} bytes"
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, text)

    def _raise_unheard(self) -> None:
        """Raise the error of records whose deliveries nobody awaited."""
        if (unheard := self._accumulator.take_unheard()) is not None:
            error, count = unheard
            error.add_note(f"{count} {'record was' if count == 1 else 'records were'} not written")
            raise error.with_traceback(None)

    def _on_earlier(self) -> None:
        """The accumulator has something to send. `ottla.client.sync` calls from another thread."""
        if self._sender is not None:
            self._sender.wake()

    def _wait_for(self, delivery: Delivery) -> Any:
        """What `Delivery.wait` returns."""
        return wait_for(delivery)

    def statistics(self) -> ClientStatistics:
        """Connections and requests of this client so far."""
        return self.network.statistics()

    async def flush(self) -> None:
        """Send all that was handed over without lingering, and wait until it is acknowledged or given up.

        Raises: KafkaError of a record whose delivery nobody awaited.
        """
        await self.sender.flush()
        self._raise_unheard()
