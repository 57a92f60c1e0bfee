"""SHELL. A consumer as the application calls it. `Reader` does the work, on the client thread."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence, Sized
from functools import partial
from typing import Any, Generic, Literal, Self, TypeVar, Unpack

from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord, RecordSlice
from ottla.client._configuration import CONSUMER, accepts_config
from ottla.client._consumer.base import ConsumerBase
from ottla.client._consumer.core.assignors import Assignor
from ottla.client._consumer.core.subscription import OffsetReset
from ottla.client._consumer.decoding import Decoder, OnDecodeError
from ottla.client._consumer.fetcher import FetchOptions
from ottla.client._consumer.group_protocol import GroupOptions, chosen_assignors
from ottla.client._consumer.reader import ReaderOptions
from ottla.client._consumer.running import Order, Retry, run
from ottla.client._network.signal import checkpoint
from ottla.client._records import K, V
from ottla.client._security_settings import SecuritySettings

CHECKPOINT_AFTER_S = 0.001
"""So long `poll` goes on without letting other tasks run."""

Batch = TypeVar("Batch", bound=Sized)


class Consumer(ConsumerBase, Generic[K, V]):
    """`async with Consumer("localhost:9092", group_id="g") as consumer: await consumer.subscribe("clicks")`.

    Then `async for record in consumer`, `async for records in consumer.batches()`, or `await consumer.poll()`. Without
    a `group_id` use `assign`. Leaving the block commits (with auto commit on) and leaves the group.
    """

    @accepts_config(CONSUMER)
    def __init__(
        self,
        bootstrap_servers: str | Sequence[str] | Mapping[str, object],
        *,
        group_id: str | None = None,
        client_id: str = "ottla-consumer",
        group_instance_id: str | None = None,
        group_protocol: Literal["auto", "classic", "consumer"] = "auto",
        group_remote_assignor: str | None = None,
        auto_offset_reset: Literal["earliest", "latest", "none"] = "latest",
        enable_auto_commit: bool = True,
        auto_commit_interval_ms: int = 5_000,
        assignors: Sequence[Assignor | str] | None = None,
        session_timeout_ms: int = 45_000,
        heartbeat_interval_ms: int = 3_000,
        max_poll_interval_ms: int = 300_000,
        fetch_max_wait_ms: int = 500,
        fetch_min_bytes: int = 1,
        fetch_max_bytes: int = 50 * 1024 * 1024,
        max_partition_fetch_bytes: int = 1024 * 1024,
        isolation_level: Literal["read_uncommitted", "read_committed"] = "read_uncommitted",
        allow_auto_create_topics: bool = True,
        client_rack: str | None = None,
        request_timeout_ms: int = 30_000,
        metadata_max_age_ms: int = 30_000,
        max_poll_records: int = 500,
        key_deserializer: Callable[[bytes], K] | None = None,
        value_deserializer: Callable[[bytes], V] | None = None,
        on_decode_error: OnDecodeError = "raise",
        dead_letter_topic: str | None = None,
        **security: Unpack[SecuritySettings],
    ) -> None:
        """Args:
        bootstrap_servers: "host:port,...", or settings by Kafka's names: {"bootstrap.servers": ..., "client.id": ...}.
        group_protocol: "auto" is "consumer" (KIP-848: the broker assigns) where the broker has it and no `assignors`
            are given, else "classic".
        assignors: For a classic group: "range", "roundrobin", "sticky", "cooperative-sticky", or some of your own.
        client_rack: Where this client is: brokers may send it to a replica in the same `broker.rack` (KIP-392).
        key_deserializer, value_deserializer: Turn bytes into objects; see `ottla.client.serializers`.
        on_decode_error: If one of them raises: "raise" DecodeError until the application seeks past the record, "skip"
            the record, or write it to `dead_letter_topic` ("dead_letter").
        """
        if group_protocol == "consumer" and assignors is not None:
            raise ValueError('assignors are for group_protocol="classic": with "consumer" the broker assigns')
        group = GroupOptions(
            protocol="classic" if group_protocol == "auto" and assignors is not None else group_protocol,
            assignors=chosen_assignors(assignors),
            group_instance_id=group_instance_id,
            session_timeout_ms=session_timeout_ms,
            heartbeat_interval_ms=heartbeat_interval_ms,
            max_poll_interval_ms=max_poll_interval_ms,
            rack=client_rack,
            remote_assignor=group_remote_assignor,
        )
        fetch = FetchOptions(
            max_wait_ms=fetch_max_wait_ms,
            min_bytes=fetch_min_bytes,
            max_bytes=fetch_max_bytes,
            partition_bytes_max=max_partition_fetch_bytes,
            read_committed=isolation_level == "read_committed",
            reset=OffsetReset(auto_offset_reset),
            rack=client_rack,
        )
        options = ReaderOptions(
            group_id=group_id,
            group=group,
            fetch=fetch,
            enable_auto_commit=enable_auto_commit,
            auto_commit_interval_ms=auto_commit_interval_ms,
            allow_auto_create_topics=allow_auto_create_topics,
            metadata_max_age_ms=metadata_max_age_ms,
        )
        super().__init__(bootstrap_servers, client_id, request_timeout_ms, security, options)
        self._max_poll_records = max_poll_records
        self._decoder = Decoder(key_deserializer, value_deserializer, on_decode_error, dead_letter_topic, self)
        self._checkpoint_s = 0.0

    async def _shutdown(self, *, has_failed: bool) -> None:
        await self._reader.shutdown(has_failed=has_failed)
        await self._decoder.aclose()

    async def poll(self, timeout_ms: int = 1_000, *, max_records: int | None = None) -> list[ConsumerRecord[K, V]]:
        """Return records as soon as there are some, or nothing when `timeout_ms` has passed.

        A poll that is cancelled has taken no record. Raises: KafkaError, DecodeError among them.
        """
        deadline_s, subscription = time.monotonic() + timeout_ms / 1000, self._subscription
        limit = self._max_poll_records if max_records is None else max_records
        while True:
            records: list[Any] = await self._wait_for(subscription.take, limit, deadline_s) or []
            if not self._decoder.is_needed:
                return records
            decoded: list[ConsumerRecord[K, V]] = []
            try:
                decoded, error = self._decoder.decode(records)
            finally:
                with self._lock:
                    subscription.put_back(records[len(decoded) :])
            if decoded or error is None:
                return decoded
            await self._skip(records[0], error)
            if time.monotonic() >= deadline_s:
                return []

    async def _skip(self, record: ConsumerRecord, error: Exception) -> None:
        """The next unread record cannot be decoded. It stays the next one until it is disposed of."""
        await self._decoder.dispose(record, error)
        with self._lock:
            if self._subscription.unread and self._subscription.unread[-1] is record:
                self._subscription.unread.pop()

    async def poll_raw(self, timeout_ms: int = 1_000, *, max_records: int = 10_000) -> RecordSlice:
        """As `poll`, but of one topic, without deserializers, and without a Python object for each record."""
        deadline_s = time.monotonic() + timeout_ms / 1000
        return await self._wait_for(self._subscription.take_slice, max_records, deadline_s) or RecordSlice([])

    async def _wait_for(self, take: Callable[..., Batch], records_max: int, deadline_s: float) -> Batch | None:
        if records_max < 1:
            raise ValueError(f"max_records={records_max}: it must be at least 1")
        if time.monotonic() - self._checkpoint_s > CHECKPOINT_AFTER_S:
            await checkpoint()
            self._checkpoint_s = time.monotonic()
        while True:
            reader = self._open_reader
            with self._lock:
                taken = take(records_max=records_max) if reader.on_poll() else None
                reader.after_poll()
                left_s = deadline_s - time.monotonic()
                if taken or left_s <= 0:
                    return taken
                wakeup = reader.wakeup.next()
            await wakeup.wait(min(left_s, 1.0, self._options.group.max_poll_interval_ms / 4000))
            self._checkpoint_s = time.monotonic()

    def __aiter__(self) -> Self:
        """Hand records out one by one, without end. `commit` commits those that were handed out."""
        return self

    async def __anext__(self) -> ConsumerRecord[K, V]:
        if (record := self._next_unread()) is not None:
            return record
        while not (records := await self.poll(max_records=1 if self._decoder.is_needed else None)):
            pass
        rest: list[Any] = records[1:]
        with self._lock:
            self._subscription.put_back(rest)
            if self._decoder.is_needed:
                self._subscription.read_ahead(self._max_poll_records)
        return records[0]

    def _next_unread(self) -> ConsumerRecord[Any, Any] | None:
        """The quick way of an iteration; None: it must poll."""
        subscription = self._subscription
        if not subscription.unread or self._is_inherited:
            return None
        with self._lock:
            if not subscription.unread or self._reader.wants_poll:
                return None
            record = subscription.unread.pop()
        if not self._decoder.is_needed:
            return record
        if decoded := self._decoder.decode([record])[0]:
            return decoded[0]
        with self._lock:
            subscription.put_back([record])  # `poll` deals with its error
        return None

    def batches(self, *, max_records: int | None = None) -> Batches[list[ConsumerRecord[K, V]]]:
        """Hand out what is there, some records at a time, without end."""
        return Batches(partial(self.poll, max_records=max_records))

    def read_to_end(self) -> Batches[list[ConsumerRecord[K, V]]]:
        """As `batches`, until the assigned partitions are read at least to where they end at the first batch."""
        ends: list[dict[TopicPartition, int]] = []

        async def poll() -> list[ConsumerRecord[K, V]]:
            if not ends:
                if self._open_reader.is_subscribed:
                    raise ValueError("read_to_end needs partitions from `assign`: a group's assignment can change")
                ends.append(await self.end_offsets())
            if all((self.position(at) or 0) >= end for at, end in ends[0].items()):
                raise StopAsyncIteration
            return await self.poll(50)

        return Batches(poll)

    def arrow(self, schema: Any = None, *, max_records: int = 10_000) -> Batches[Any]:
        """Hand out Arrow record batches, each of one topic, without end. Rust builds the columns.

        A batch is a `pyarrow.RecordBatch`. Without pyarrow it is a `RecordSlice`, which Polars takes just as well.

        Args:
            schema: A `pyarrow.Schema`: the values are JSON objects, whose fields become the columns. `on_decode_error`
                says what happens to a value that does not fit.
        """
        from ottla.client._consumer.arrow import longest_valid

        async def poll() -> Any:
            if not (raw := await self.poll_raw(max_records=max_records)):
                return None
            try:
                batch, rest, error = longest_valid(raw, schema)
            except BaseException:
                with self._lock:
                    self._subscription.put_back(raw.records())
                raise
            with self._lock:
                self._subscription.put_back(rest)
            if batch is None and error is not None:
                await self._skip(rest[0], error)
            return batch

        return Batches(poll)

    async def run(
        self,
        handler: Callable[[ConsumerRecord[K, V]], Awaitable[object]],
        *,
        concurrency: int = 16,
        order: Order = "partition",
        retry: Retry | int = 0,
        dead_letter_topic: str | None = None,
    ) -> None:
        """Await `handler(record)` for each record, with bounded concurrency, until cancelled.

        A record is committed when it and all before it are done with, whatever `enable_auto_commit` says.

        Args:
            order: What is handled one after the other: the records of a "key", or of a "partition".
            retry: How often a record is given to a handler again that raises.
            dead_letter_topic: Where a record goes then. None: `run` raises the handler's error.
        Raises: KafkaError, and what a handler raises.
        """
        reader = self._open_reader
        was_automatic, reader.auto_commit = reader.auto_commit, False
        try:
            await run(
                self,
                self.poll,
                handler,
                concurrency=concurrency,
                order=order,
                retry=retry,
                dead_letter_topic=dead_letter_topic,
                commit_interval_ms=self._options.auto_commit_interval_ms,
            )
        finally:
            self.rewind()  # what was not done with is not committed at the end of the block
            reader.auto_commit = was_automatic


class Batches(Generic[Batch]):
    """`async for batch in ...`. It is no generator, so leaving the loop needs no cleanup."""

    def __init__(self, poll: Callable[[], Awaitable[Batch]]) -> None:
        self._poll = poll

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        while not (batch := await self._poll()):
            pass
        return batch
