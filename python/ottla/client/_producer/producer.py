"""The producer: `send` appends records to the accumulator, and `Sender` transmits its batches."""

from __future__ import annotations

import random
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from types import TracebackType
from typing import Any, Generic, Literal, TypeAlias, Unpack, overload

import anyio

from ottla._native import Delivery, RecordAccumulator
from ottla._schemas.registry.pending import SchemaPending
from ottla.client._configuration import PRODUCER, accepts_config
from ottla.client._deferred import call_with_schemas, wait_for_schema
from ottla.client._network.network import ClosedClient
from ottla.client._network.signal import checkpoint, is_blocking
from ottla.client._network.thread import log
from ottla.client._producer.at_exit import close_timeout_s, open_producers
from ottla.client._producer.base import ABORT_TIMEOUT_MS, ProducerBase, closed_append
from ottla.client._producer.delays import checked_delay, delayed
from ottla.client._producer.deliveries import Deliveries, DeliveryWaits
from ottla.client._producer.sender import Sender
from ottla.client._producer.serializing import Serializers, SerializersByTopic
from ottla.client._producer.transaction import ProducerTransactions
from ottla.client._records import Headers, K, ProducerRecord, RecordMetadata, V, check_timestamp
from ottla.client._security_settings import SecuritySettings
from ottla.client._topic import Topic, TopicKey, TopicName, TopicValue
from ottla.client._topic_serdes import Binder
from ottla.client._tracing import Sending, is_tracing
from ottla.errors import ErrorCode, KafkaError

Compression = Literal["none", "gzip", "snappy", "lz4", "zstd"]
Row = tuple[str, int | None, bytes | None, bytes | None, int, Headers]
"""A whole record as a plain tuple: topic, partition, key, value, timestamp_ms, headers."""

Item: TypeAlias = ProducerRecord[K, V] | tuple[K | None, V | None] | V | None
"""What `send_many` takes for one record."""

LINGER_MS = 5
YIELD_BYTES = 1024 * 1024
"""Above this many buffered bytes, a blocking caller yields to the client thread at each checkpoint."""


class Producer(ProducerBase, Generic[K, V]):
    """Writes records to topics, in batches.

    Use it as `async with Producer("localhost:9092") as producer: await producer.send("topic", b"value")`. Leaving the
    block flushes. If a record fails and its delivery is never awaited, the next `send` or `flush`, or the end of the
    block, raises the error.

    If the process exits while producers are open, it waits up to 10 seconds in total for their records, and prints to
    stderr how many were not delivered. An open transaction is aborted. `os._exit` and fatal signals skip this.
    """

    _is_shared = True

    @accepts_config(PRODUCER)
    def __init__(
        self,
        bootstrap_servers: str | Sequence[str] | Mapping[str, object] | None = None,
        *,
        client_id: str = "ottla-producer",
        acks: Literal["all", 0, 1] = "all",
        enable_idempotence: bool | None = None,
        compression_type: Compression = "none",
        compression_level: int | None = None,
        linger_ms: int | None = None,
        batch_size: int = 256 * 1024,
        buffer_memory_bytes: int = 32 * 1024 * 1024,
        max_request_size: int = 64 * 1024 * 1024,
        request_timeout_ms: int = 30_000,
        delivery_timeout_ms: int = 120_000,
        retries: int = 2**31 - 1,
        retry_backoff_ms: int = 100,
        max_block_ms: int | None = None,
        metadata_max_age_ms: int = 300_000,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = 60_000,
        key_serializer: Callable[[K], bytes | None] | None = None,
        value_serializer: Callable[[V], bytes | None] | None = None,
        **security: Unpack[SecuritySettings],
    ) -> None:
        """Configure the producer. It connects on the first `send`.

        Args:
            bootstrap_servers: `"host:port,..."`, a list of addresses, or a mapping of Kafka properties. The default
                is the cluster in the connection file, `OTTLA_CLIENT_CONFIG`, which is read when the client opens.
            client_id: Identifies the client in broker logs and quotas.
            acks: Wait for `"all"` in-sync replicas, for the leader only (1), or for no acknowledgement (0).
            enable_idempotence: Write a retried batch only once (KIP-98). Enabled by default with `acks="all"`.
            compression_type: The codec for batches.
            compression_level: The codec's level (KIP-390). `None` uses its default.
            linger_ms: Maximum time a batch waits for more records. With `None` it is 5, but the batch of a
                `send_and_wait` waits only while another batch is in flight.
            batch_size: A batch of this many bytes is sent at once.
            buffer_memory_bytes: Limit for unacknowledged records. `send` waits while it is reached.
            max_request_size: Records with more bytes are rejected at once. The topic's `max.message.bytes` also
                applies.
            request_timeout_ms: Maximum wait for a response.
            delivery_timeout_ms: Maximum time from `send` to the acknowledgement, including retries (KIP-91).
            retries: Maximum number of retries of a batch.
            retry_backoff_ms: Delay before a retry.
            max_block_ms: Maximum time `send` waits for metadata or buffer space. `None` waits `request_timeout_ms` for
                metadata, and for space until earlier records are settled.
            metadata_max_age_ms: Interval between metadata refreshes.
            transactional_id: Enables transactions. A newer producer with the same id fences this one (KIP-98).
            transaction_timeout_ms: The coordinator aborts a transaction that stays open for longer.
            key_serializer: Converts keys to bytes; see `ottla.client.serializers`. `None` keys bypass it.
            value_serializer: The same for values.
            **security: TLS and SASL settings; see `SecuritySettings`.

        Raises:
            ValueError: A setting is unknown, invalid, or conflicts with another.
        """
        super().__init__(bootstrap_servers, client_id, request_timeout_ms, security)
        if enable_idempotence and acks != "all":
            raise ValueError('an idempotent producer needs acks="all"')
        if transactional_id is not None and not (acks == "all" and enable_idempotence is not False):
            raise ValueError("a transactional producer must be idempotent")
        self._transactional_id, self._transaction_timeout_ms = transactional_id, transaction_timeout_ms
        self._transactions: ProducerTransactions | None = None
        self._close_timeout_s = close_timeout_s(None)
        self._serializers = Serializers(key_serializer, value_serializer)
        self._by_topic: SerializersByTopic | None = None
        self._is_plain = False
        """Neither serializers nor tracing are in use. `_send_slow_path` rechecks this at least every millisecond."""
        self._max_block_ms = max_block_ms
        self._tuning = {
            "retries": retries,
            "retry_backoff_ms": retry_backoff_ms,
            "metadata_max_age_ms": metadata_max_age_ms,
        }
        self._buffer_memory_bytes = buffer_memory_bytes
        self._hurries, linger_ms = linger_ms is None, LINGER_MS if linger_ms is None else linger_ms
        if delivery_timeout_ms <= linger_ms:
            raise ValueError(f"delivery_timeout_ms={delivery_timeout_ms} must be greater than linger_ms")
        if buffer_memory_bytes < 1:
            raise ValueError("buffer_memory_bytes=0: no record would ever fit")
        self._acks = -1 if acks == "all" else acks
        self._idempotent = acks == "all" if enable_idempotence is None else enable_idempotence
        self._delivery_timeout_ms, self._lingers = delivery_timeout_ms, linger_ms > 0
        self._max_request_size = max_request_size
        self._new_accumulator = partial(
            RecordAccumulator,
            compression=compression_type,
            level=compression_level,
            batch_bytes_max=batch_size,
            memory_bytes_max=buffer_memory_bytes,
            record_bytes_max=max_request_size,
            linger_ms=linger_ms,
            delivery_timeout_ms=delivery_timeout_ms,
        )
        self._renew()

    def _renew(self) -> None:
        self._waits = DeliveryWaits()
        weak = weakref.proxy(self)  # the garbage collector cannot detect cycles through a native object
        self._accumulator = self._new_accumulator(
            seed=random.getrandbits(64),
            on_earlier=partial(Producer._on_earlier, weak),
            on_unencrypted=partial(Producer._on_unencrypted, weak),
            wait=partial(self._wait_for, self._waits),
        )
        self._append: Callable[..., Delivery | str] = closed_append

    def on_forked(self) -> None:
        """Disable the copy of this producer in a forked child. Called automatically."""
        super().on_forked()
        self._waits.is_inherited = self._is_inherited
        self._append = closed_append

    _role = "WRITE"

    def _read_config(self) -> str:
        note = super()._read_config()
        self._serializers = self._serializers.bound(Binder.of(self._registry))
        return note

    def _on_opened(self) -> None:
        self._sender = Sender(
            self.network,
            self._tasks,
            self._accumulator,
            acks=self._acks,
            idempotent=self._idempotent,
            borrows=not self._lingers,
            delivery_timeout_ms=self._delivery_timeout_ms,
            transactional_id=self._transactional_id,
            **self._tuning,
        )
        if self._transactional_id is not None:
            self._transactions = ProducerTransactions(
                self.network,
                self._tasks,
                self._sender,
                self._accumulator,
                transactional_id=self._transactional_id,
                timeout_ms=self._transaction_timeout_ms,
            )
            self._sender.before_writing = self._transactions.add
        else:
            self._append = self._accumulator.append
        open_producers[self] = None

    def _on_closed(self) -> None:
        open_producers.pop(self, None)
        self._by_topic = None

    async def close(self) -> None:
        """Flush and close the producer, as the end of its block would. Does nothing if it is not open.

        While an exception is being handled, as in `finally`, it stops waiting after 10 seconds without a broker.

        Raises:
            KafkaError: A record was not written.
        """
        if self._starts > 1:
            self._starts -= 1
            await self.flush()
        else:
            await super().close()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._must_close:
            if self._accumulator.buffered_bytes and not self._is_inherited:
                log.error("%s was still open when the interpreter ended: records may be lost", self._client_id)
            return
        self._append, self._close_timeout_s = closed_append, close_timeout_s(None if self._transactions else error)
        try:
            if kind is None:
                await self._sender.flush_to_close(is_failing=sys.exception() is not self._earlier_error)
                if self._transactions is None:
                    self._raise_unreported()
        finally:
            await super().__aexit__(kind, error, trace)

    async def _shutdown(self, *, has_failed: bool) -> None:
        with anyio.move_on_after(self._close_timeout_s):
            if self._transactions is not None:
                if self._transactions.is_uncommitted and not has_failed:
                    text = "%s closed with an open transaction, which is aborted: call commit_transaction() first"
                    log.warning(text, self._client_id)
                # An open transaction would block read_committed consumers.
                await self._transactions.abort(timeout_ms=ABORT_TIMEOUT_MS)
            await self._sender.flush()
        self._sender.close(
            KafkaError(ErrorCode.OPERATION_NOT_ATTEMPTED, "the producer was closed before the record was acknowledged")
        )
        if (lost := self._take_unreported()) is not None:  # logged here, because the caller's wait can be interrupted
            log.warning("%s closed, and %d records may not be written: %s", self._client_id, lost[1], lost[0])

    @property
    def _open_sender(self) -> Sender:
        _ = self.network  # raises if the client is not open
        return self._sender

    # fmt: off
    @overload
    async def send(
        self, topic: Topic[TopicKey, TopicValue], value: TopicValue | None, *, key: TopicKey | None = None,
        partition: int | None = None, headers: Headers = (), timestamp_ms: int | None = None,
        delay_ms: float | None = None,
    ) -> Delivery: ...
    @overload
    async def send(
        self, topic: TopicName, value: V | None, *, key: K | None = None, partition: int | None = None,
        headers: Headers = (), timestamp_ms: int | None = None, delay_ms: float | None = None,
    ) -> Delivery: ...
    # fmt: on
    async def send(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        delay_ms: float | None = None,
    ) -> Delivery:
        """Enqueue a record. Waits only for topic metadata, for buffer space, and for a serializer's schema registry.

        Args:
            topic: A `Topic`, whose types serialize the key and the value, or a name. It is created if the broker allows
                automatic creation.
            value: The value. `None` writes a tombstone.
            key: Records with the same key go to the same partition, the one that Java's producer chooses.
            partition: Overrides the partitioner.
            headers: A mapping, or (name, value) pairs.
            timestamp_ms: Unix milliseconds. The default is the current time, or for a delayed job that of its release.
            delay_ms: For a job queue, how long the brokers hold the record back, from 0 to 30 days. It counts from
                the moment when a broker has the record. The `RecordMetadata` is that of the topic `TOPIC.delayed`.

        Returns:
            The record's delivery. Its `wait` method returns the `RecordMetadata`.

        Raises:
            KafkaError: The topic or partition is unavailable, the record is too large, `max_block_ms` expired, or an
                earlier record failed and its delivery was not awaited. With `delay_ms`, also if the topic is no queue.
            TypeError: The key or value is not of the `Topic`'s type, or is not bytes and there is no serializer.
            ValueError: The timestamp is negative, the delay is out of range, the value does not fit its schema, or
                the `Topic` needs a schema registry and the connection has none.
        """
        taken = (
            self._is_plain
            and delay_ms is None
            and (timestamp_ms is None or timestamp_ms >= 0)
            and self._append(topic, value, key, partition, headers, timestamp_ms)
        )
        if type(taken) is Delivery:
            return taken
        return await self._send_slow_path(topic, value, key, partition, headers, timestamp_ms, delay_ms=delay_ms)

    async def _send_slow_path(
        self,
        topic: str,
        value: object,
        key: object,
        partition: int | None,
        headers: Headers,
        timestamp_ms: int | None,
        hurries: bool = False,
        *,
        delay_ms: float | None = None,
        waits: bool = False,
        is_traced: bool = False,
    ) -> Delivery:
        if not is_traced and is_tracing():
            with Sending(str.__str__(topic), self._client_id) as span:
                record = topic, value, key, partition, span.headers(headers), timestamp_ms, hurries
                delivery = await self._send_slow_path(*record, delay_ms=delay_ms, is_traced=True)
                if waits:
                    span.on_written(await self._waits.metadata(delivery))
                return delivery
        check_timestamp(timestamp_ms)
        delay_ms = 0 if delay_ms is None else checked_delay(delay_ms)
        serializers = self._serializers
        if type(topic) is Topic:
            serializers, topic = (self._by_topic or self._open_by_topic()).of(topic), topic.name
        while serializers.is_needed:
            try:
                key, value = serializers.pair(topic, key, value)
                break
            except SchemaPending as raised:
                pending = raised
            await wait_for_schema(pending)
        headers = headers and serializers.headers(headers)
        self._is_plain = not (is_traced or serializers.is_needed)
        if delay_ms:
            timeout_ms = self._max_block_ms or self._request_timeout_ms
            topic, partition, headers = await delayed(
                self.network, topic, partition, headers, timestamp_ms, delay_ms, timeout_ms=timeout_ms
            )
            timestamp_ms = None
            self._sender.queue_topics.add(topic)
        if hurries:
            self._open_sender.borrows = True
            self._on_checkpoint()  # the wait for the acknowledgement yields to other tasks
        while isinstance(taken := self._append(topic, value, key, partition, headers, timestamp_ms, hurries), str):
            await self._prepare(taken, topic, partition)
        return taken

    # fmt: off
    @overload
    async def send_and_wait(
        self, topic: Topic[TopicKey, TopicValue], value: TopicValue | None, *, key: TopicKey | None = None,
        partition: int | None = None, headers: Headers = (), timestamp_ms: int | None = None,
        delay_ms: float | None = None,
    ) -> RecordMetadata: ...
    @overload
    async def send_and_wait(
        self, topic: TopicName, value: V | None, *, key: K | None = None, partition: int | None = None,
        headers: Headers = (), timestamp_ms: int | None = None, delay_ms: float | None = None,
    ) -> RecordMetadata: ...
    # fmt: on
    async def send_and_wait(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        delay_ms: float | None = None,
    ) -> RecordMetadata:
        """Send a record as `send` does, and wait for its acknowledgement.

        Returns:
            The record's partition, offset and timestamp.

        Raises:
            KafkaError: The record was not written.
        """
        record = topic, value, key, partition, headers, timestamp_ms, self._hurries
        try:
            is_plain = self._is_plain and delay_ms is None and (timestamp_ms is None or timestamp_ms >= 0)
            taken = is_plain and self._append(*record)
            if type(taken) is not Delivery:
                taken = await self._send_slow_path(*record, delay_ms=delay_ms, waits=True)
        except BaseException:
            self._on_interrupted()
            raise
        return await self._waits.metadata(taken)

    def _open_by_topic(self) -> SerializersByTopic:
        _ = self.network  # raises if the client is not open
        self._by_topic = self._by_topic or SerializersByTopic(self._serializers, Binder.of(self._registry))
        return self._by_topic

    @overload
    async def send_many(self, records: Iterable[TopicValue | None], *, topic: Topic[Any, TopicValue]) -> Deliveries: ...
    @overload
    async def send_many(
        self, records: Iterable[tuple[TopicKey | None, TopicValue | None]], *, topic: Topic[TopicKey, TopicValue]
    ) -> Deliveries: ...
    @overload
    async def send_many(
        self, records: Iterable[Item[K, V]] | Iterable[Row], *, topic: TopicName | None = None
    ) -> Deliveries: ...
    @overload
    async def send_many(
        self, records: Iterable[ProducerRecord[Any, Any]], *, topic: str | None = None
    ) -> Deliveries: ...
    async def send_many(self, records: Iterable[Any], *, topic: Any = None) -> Deliveries:
        """Enqueue many records, with less overhead than calling `send` for each.

        Args:
            records: `ProducerRecord`s. With `topic`, also plain values or (key, value) pairs.
            topic: The `Topic` or the name for records that have none.

        Returns:
            One object to wait for all records.

        Raises:
            KafkaError: As for `send`. Records that were already enqueued are still sent.
        """
        source, serializers = iter(records), self._open_by_topic()
        if not serializers.of(topic).is_needed:
            source = chain(first := list(islice(source, 1)), source)
            if not (first and isinstance(first[0], ProducerRecord)):  # each of those may have a `Topic`
                return await self._send_all(source, topic)
        return await self._serialize_all(source, topic)

    async def _serialize_all(self, source: Iterator[Any], topic: Any, earlier: Deliveries | None = None) -> Deliveries:
        serializers = self._open_by_topic()
        held: list[tuple[Any, SchemaPending]] = []
        deliveries = await self._send_all(serializers.records(source, topic, held), topic, earlier)
        while held:
            record, pending = held.pop()
            await wait_for_schema(pending)
            await self._send_all(serializers.records(chain([record], source), topic, held), topic, deliveries)
        return deliveries

    async def _send_all(
        self, iterator: Iterator[object], topic: str | None, earlier: Deliveries | None = None, is_traced: bool = False
    ) -> Deliveries:
        topic = topic and str.__str__(topic)
        if not is_traced and is_tracing():
            with Sending(topic, self._client_id) as span:
                return await self._send_all(span.records(iterator), topic, earlier, is_traced=True)
        deliveries = Deliveries(self._waits) if earlier is None else earlier
        rejected: list[object] = []
        while True:
            if self._append is closed_append:
                await self._prepare("closed", "", None)
            try:
                taken, rejection = self._accumulator.append_many(topic, iterator, rejected)
            except BaseException:
                self._on_interrupted()
                raise
            deliveries._by_batch += taken
            deliveries._count += sum(delivery.count for delivery in taken)
            if rejection is None:
                return deliveries
            reason, record = rejection
            rejected = [record]
            if isinstance(record, tuple) and topic is None:
                record = ProducerRecord(None, topic=record[0], partition=record[1])
            own = record if isinstance(record, ProducerRecord) else ProducerRecord(None)
            await self._prepare(reason, own.topic or topic or "", own.partition)

    async def send_arrow(self, data: Any, *, topic: str | None = None) -> Deliveries:
        """Enqueue each row of an Arrow table, batch or stream as a record. Requires pyarrow.

        Args:
            data: Data from Polars, DuckDB, pandas or pyarrow. A column that is a field of the `Topic`'s class sets
                that field, whatever its name. Otherwise `key`, `partition`, `timestamp`, `headers` and `topic` set
                those of the record, and so do `_key`, `_timestamp` and `_headers`, which take precedence. The other
                columns form an object, unless `value` is the only one. See "Tables" in docs/client.md.
            topic: The topic of rows that name none. A `Topic` converts each key and value to its type.

        Returns:
            One object to wait for all records.

        Raises:
            KafkaError: As for `send_many`.
            TypeError: The column for the records' timestamps has neither timestamps nor integers.
        """
        from ottla._columns.records import load_pyarrow

        load_pyarrow()
        from ottla.client._producer.arrow import TableRecords, batches_of

        records_of = TableRecords(topic, self._open_by_topic().of(topic).serdes)
        send = self._serialize_all if type(topic) is Topic else self._send_all
        deliveries = Deliveries(self._waits)
        for batch in batches_of(data):
            await send(iter(await call_with_schemas(records_of, batch)), topic, deliveries)
        return deliveries

    async def _prepare(self, rejection: str, topic: str, partition: int | None) -> None:
        """Resolve the reason why the accumulator did not accept a record, or raise `KafkaError`."""
        sender = self._open_sender
        if rejection == "closed" and self._transactions is None:
            raise ClosedClient("the producer is being closed")
        if rejection == "closed":
            text = "a producer with a transactional_id can send only inside `async with producer.transaction()`"
            raise KafkaError(ErrorCode.INVALID_TXN_STATE, text)
        if rejection == "checkpoint":
            if is_blocking() and self._accumulator.buffered_bytes > YIELD_BYTES:
                time.sleep(0)  # noqa: ASYNC251  # there is no event loop that would release the GIL
            await checkpoint()
            self._on_checkpoint()
        elif rejection == "failure":
            self._raise_unreported()
        elif rejection == "memory":
            await sender.wait_for_memory(self._buffer_memory_bytes, self._max_block_ms)
        elif rejection == "topic":
            await sender.find_topic(topic, timeout_ms=self._max_block_ms or self._request_timeout_ms)
        elif rejection == "partition":
            await sender.refresh([topic])
            if partition is None or not 0 <= partition < (self.network.view.partition_count(topic) or 0):
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{topic}-{partition} does not exist")
        else:
            text = f"a record for {topic} has more than max_request_size={self._max_request_size} bytes"
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, text)

    def _on_checkpoint(self) -> None:
        if self._waits.has_settled:
            self._raise_unreported()
        self._accumulator.on_checkpoint()

    def _take_unreported(self) -> tuple[BaseException, int] | None:
        if self._transactions is not None:
            self._waits.discard_abandoned()  # the commit raises these errors, and an abort must discard them
        found = [
            one for one in (self._accumulator.take_unawaited_error(), self._waits.take_unreported()) if one is not None
        ]
        return (found[0][0], sum(count for _, count in found)) if found else None

    def _raise_unreported(self) -> None:
        """Raise the error of failed records whose deliveries were not awaited."""
        if (unreported := self._take_unreported()) is not None:
            error, count = unreported
            error.add_note(f"{count} {'record was' if count == 1 else 'records were'} not written")
            raise error.with_traceback(None)

    def _on_earlier(self) -> None:
        self._sender.wake()

    def _on_unencrypted(self, socket: int) -> None:
        self._sender.write_lent(socket)

    def _on_interrupted(self) -> None:
        """Wake the sender after Ctrl-C, which may have interrupted the accumulator's one call of `_on_earlier`."""
        if self._must_close:
            self._sender.wake()

    @staticmethod
    def _wait_for(waits: DeliveryWaits, delivery: Delivery) -> Any:
        """Return the awaitable for `Delivery.wait`."""
        return waits.start(delivery)

    async def flush(self) -> None:
        """Send all enqueued records without lingering, and wait until each is acknowledged or has failed.

        Raises:
            KafkaError: A record failed and its delivery was not awaited.
        """
        await self._open_sender.flush()
        self._raise_unreported()


def discard_cancelled_errors(producer: Producer[Any, Any]) -> None:
    """Discard the errors of deliveries whose waits were cancelled, so that no later call raises them.

    For callers that have already reported the failure in another way, such as a timeout.
    """
    producer._waits.discard_abandoned()
