"""The consumer's public interface. `Reader` does the background work on the client thread."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence, Sized
from functools import partial
from typing import Any, Generic, Literal, Self, TypeVar, Unpack, overload

from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord, RecordSlice
from ottla._schemas.registry.pending import SchemaPending
from ottla.client._configuration import CONSUMER, accepts_config
from ottla.client._consumer.base import ConsumerBase
from ottla.client._consumer.core.assignors import Assignor
from ottla.client._consumer.core.subscription import OffsetReset
from ottla.client._consumer.decoding import Decoder, DecodingClient, OnDecodeError
from ottla.client._consumer.fetcher import FetchOptions
from ottla.client._consumer.group_protocol import GroupOptions, chosen_assignors
from ottla.client._consumer.reader import ReaderOptions
from ottla.client._consumer.runner import StopRequest
from ottla.client._consumer.running import Order, Retry, run
from ottla.client._handlers import Handler
from ottla.client._names import topic_names
from ottla.client._network.network import ClosedClient
from ottla.client._network.signal import checkpoint
from ottla.client._records import K, V
from ottla.client._security_settings import SecuritySettings
from ottla.client._topic import Topic, TopicKey, TopicName, TopicValue

CHECKPOINT_AFTER_S = 0.001
"""Maximum time `poll` runs without yielding to other tasks."""

Batch = TypeVar("Batch", bound=Sized)


class Consumer(ConsumerBase, DecodingClient, Generic[K, V]):
    """Reads records from topics, alone or as a member of a consumer group.

    Use it as `async with Consumer("localhost:9092", group_id="g") as consumer`. Call `subscribe` or `assign`, then
    iterate over the consumer, or use `batches`, `poll` or `run`. Leaving the block commits, if automatic commits are
    enabled and no exception was raised, and leaves the group.
    """

    @accepts_config(CONSUMER)
    def __init__(
        self,
        bootstrap_servers: str | Sequence[str] | Mapping[str, object] | None = None,
        *,
        topic: Topic[K, V] | TopicName | None = None,
        group_id: str | None = None,
        client_id: str = "ottla-consumer",
        group_instance_id: str | None = None,
        group_protocol: Literal["auto", "classic", "consumer"] = "auto",
        group_remote_assignor: str | None = None,
        auto_offset_reset: Literal["earliest", "latest", "none"] = "earliest",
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
        isolation_level: Literal["read_uncommitted", "read_committed"] = "read_committed",
        allow_auto_create_topics: bool = False,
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
        """Configure the consumer. It connects on first use.

        Args:
            bootstrap_servers: `"host:port,..."`, a list of addresses, or a mapping of Kafka properties. The default
                is the cluster in the connection file, `OTTLA_CLIENT_CONFIG`, which is read when the client opens.
            topic: A `Topic` or a name to subscribe to. Type checkers infer the records' types from a `Topic`.
            group_id: The group. Required for `subscribe` and for commits.
            client_id: Identifies the client in broker logs and quotas.
            group_instance_id: Makes this a static member, which can restart without a rebalance (KIP-345).
            group_protocol: `"auto"` uses `"consumer"` (KIP-848) if the broker supports it and no `assignors` are given,
                and `"classic"` otherwise.
            group_remote_assignor: The broker-side assignor of the consumer protocol.
            auto_offset_reset: Where to start without a valid committed offset. `"latest"`, Kafka's default, skips the
                existing records. With `"none"`, `poll` raises.
            enable_auto_commit: Commit positions periodically in `poll`, and on close.
            auto_commit_interval_ms: Interval between automatic commits.
            assignors: For the classic protocol: `"range"`, `"roundrobin"`, `"sticky"`, `"cooperative-sticky"`, or a
                custom `lowlevel.Assignor`.
            session_timeout_ms: Classic protocol: the coordinator evicts a member after this long without a heartbeat.
            heartbeat_interval_ms: Classic protocol: interval between heartbeats.
            max_poll_interval_ms: The consumer leaves its group after this long without a `poll` (KIP-62).
            fetch_max_wait_ms: Maximum time a broker waits for `fetch_min_bytes`.
            fetch_min_bytes: The amount of data that a broker waits for.
            fetch_max_bytes: Soft limit for a fetch response.
            max_partition_fetch_bytes: Soft limit for one partition in a fetch response.
            isolation_level: `"read_committed"` hides open and aborted transactions. `"read_uncommitted"`, the default
                of Java's consumer, returns their records too.
            allow_auto_create_topics: Let the broker create subscribed topics that do not exist. By default the
                consumer logs a warning, waits for such a topic, and reads it from its first record.
            client_rack: Lets brokers redirect fetches to a replica with the same `broker.rack` (KIP-392).
            request_timeout_ms: Upper bound for a request, including retries.
            metadata_max_age_ms: Interval between metadata refreshes.
            max_poll_records: The default limit for `poll`.
            key_deserializer: Converts keys from bytes; see `ottla.client.serializers`. Null keys bypass it.
            value_deserializer: The same for values.
            on_decode_error: If a deserializer fails, `"raise"` raises `DecodeError` until the application seeks past
                the record, `"skip"` skips it, and `"dead_letter"` writes it to `dead_letter_topic`.
            dead_letter_topic: The topic for `on_decode_error="dead_letter"`, and the default for `run`.
            **security: TLS and SASL settings; see `SecuritySettings`.

        Raises:
            ValueError: A setting is unknown, invalid, or conflicts with another.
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
        self._topic, self._max_poll_records = topic, max_poll_records
        self._dead_letter_topic = dead_letter_topic
        undecodable_topic = dead_letter_topic if on_decode_error == "dead_letter" else None
        self._decoder = Decoder(key_deserializer, value_deserializer, on_decode_error, undecodable_topic, self)
        self._stop = StopRequest()
        self._checkpoint_s = 0.0

    async def close(self) -> None:
        """Close the consumer as the end of its block would: commit automatic offsets, and leave the group.

        While an exception that was raised after `start` is being handled, as in `finally` or `except`, it does not
        commit, because the records of the last poll may be unprocessed. If a loop over the last poll was left early,
        as by an exception that was caught, it commits only the records before the one at which the loop stopped.

        Does nothing if the consumer is not open.
        """
        if self._must_close:
            self._reader.repeats_current = True
        await (super().close() if sys.exception() is self._earlier_error else self.__aexit__(*sys.exc_info()))

    def _on_closed(self) -> None:
        self._stop.clear()
        super()._on_closed()

    def _on_assigning(self, topics: list[str]) -> None:
        self._decoder.declare(topics, keeps_types=True)

    async def _shutdown(self, *, has_failed: bool) -> None:
        await self._reader.shutdown(has_failed=has_failed)
        await self._decoder.aclose()

    @overload
    async def subscribe(
        self, topics: Topic[TopicKey, TopicValue] | Sequence[Topic[TopicKey, TopicValue]]
    ) -> Consumer[TopicKey, TopicValue]: ...
    @overload
    async def subscribe(
        self, topics: TopicName | None = None, *, pattern: str | re.Pattern[str] | None = None
    ) -> Self: ...
    @overload
    async def subscribe(self, topics: Collection[str]) -> Consumer[Any, Any]: ...
    async def subscribe(
        self, topics: Any = None, *, pattern: str | re.Pattern[str] | None = None
    ) -> Consumer[Any, Any]:
        """Subscribe to topics, whose partitions the group divides among its members.

        Replaces the previous subscription, and takes effect in the next `poll`.

        Args:
            topics: One or several `Topic`s or names. Each `Topic` is decoded with its own types.
            pattern: Instead of names, a Python regular expression that must match a topic's whole name. Internal topics
                and the consumer's dead-letter topic never match. New topics are found every `metadata_max_age_ms`, in
                both group protocols.

        Returns:
            This consumer. For type checkers, it has the types of the `Topic`.

        Raises:
            ValueError: The consumer has no `group_id`, the pattern is invalid, both or neither argument is given,
                or a `Topic` needs a schema registry and the connection has none.
        """
        if self._options.group_id is None:
            raise ValueError("subscribe needs a group_id; use assign to read without a group")
        if (topics is None) == (pattern is None):
            raise ValueError("subscribe needs either topics or pattern=")
        try:
            compiled = None if pattern is None else re.compile(pattern)
        except re.error as error:
            raise ValueError(f"pattern={pattern!r} is not a regular expression: {error}") from error
        reader, names = self._open_reader, [] if topics is None else sorted(set(topic_names(topics)))
        self._decoder.declare([topics] if isinstance(topics, str) else topics or ())
        with self._lock:
            if self._dead_letter_topic is not None:
                reader.exclude(self._dead_letter_topic)
            reader.subscribe(names, compiled)
        return self

    async def poll(self, timeout_ms: int = 1_000, *, max_records: int | None = None) -> list[ConsumerRecord[K, V]]:
        """Return records as soon as some are available. A cancelled call consumes no record.

        Args:
            timeout_ms: Maximum time to wait for records. A deserializer's wait for a schema registry is additional.
            max_records: The default is `max_poll_records`.

        Returns:
            Records in offset order within each partition; an empty list after the timeout.

        Raises:
            ConnectionError: A deserializer's schema registry is unavailable. The next call tries the record again.
            DecodeError: A deserializer failed, with `on_decode_error="raise"`.
            KafkaError: A non-retriable error occurred, or no broker was ever reached.
        """
        deadline_s, subscription = time.monotonic() + timeout_ms / 1000, self._subscription
        limit = self._max_poll_records if max_records is None else max_records
        while True:
            records: list[Any] = await self._wait_for(subscription.take, limit, deadline_s) or []
            if not self._decoder.is_needed:
                return self._reader.track(records)
            decoded: list[ConsumerRecord[K, V]] = []
            try:
                decoded, error = self._decoder.decode(records)
            finally:
                with self._lock:
                    subscription.put_back(records[len(decoded) :])
            if decoded or error is None:
                return self._reader.track(decoded)
            if await self._skip(records[0], error) and time.monotonic() >= deadline_s:
                return []

    async def _skip(self, record: ConsumerRecord, error: Exception | SchemaPending) -> bool:
        """Apply `Decoder.dispose` to the next unread record. It stays unread unless it is skipped."""
        if not await self._decoder.dispose(record, error):
            return False
        with self._lock:
            if self._subscription.unread and self._subscription.unread[-1] is record:
                self._subscription.unread.pop()
        return True

    async def poll_raw(self, timeout_ms: int = 1_000, *, max_records: int = 10_000) -> RecordSlice:
        """Like `poll`, but return records of one topic, without deserializing or creating an object for each."""
        deadline_s = time.monotonic() + timeout_ms / 1000
        return await self._wait_for(self._subscription.take_slice, max_records, deadline_s) or RecordSlice([])

    async def _wait_for(self, take: Callable[..., Batch], records_max: int, deadline_s: float) -> Batch | None:
        if records_max < 1:
            raise ValueError(f"max_records={records_max}: it must be at least 1")
        if time.monotonic() - self._checkpoint_s > CHECKPOINT_AFTER_S:
            await checkpoint()
            self._checkpoint_s = time.monotonic()
        reader = self._open_reader
        while True:
            if self._open_reader is not reader:
                raise ClosedClient("the consumer was closed while a call was waiting for records")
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
        """Iterate over records indefinitely. `commit` covers only those already returned."""
        return self

    async def __anext__(self) -> ConsumerRecord[K, V]:
        if (record := self._next_unread()) is not None:
            return record
        while not (records := await self.poll(max_records=1 if self._decoder.is_needed else None)):
            pass
        rest: list[Any] = records[1:]
        if rest or self._decoder.is_needed:
            with self._lock:
                self._subscription.put_back(rest)
                if self._decoder.is_needed:
                    self._subscription.read_ahead(self._max_poll_records)
        return records[0]

    def _next_unread(self) -> ConsumerRecord[Any, Any] | None:
        """The fast path of iteration. Returns `None` if a poll is needed."""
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
            subscription.put_back([record])  # `poll` handles the decoding error
        return None

    def batches(self, *, max_records: int | None = None) -> Batches[list[ConsumerRecord[K, V]]]:
        """Iterate indefinitely over non-empty results of `poll`, each of at most `max_records`."""
        return Batches(partial(self.poll, max_records=max_records))

    def read_to_end(self) -> Batches[list[ConsumerRecord[K, V]]]:
        """Like `batches`, but stop once all partitions reach the end offsets they had at the first iteration.

        Raises:
            ValueError: During iteration, if the consumer has subscribed. Use `assign`.
        """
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
        """Iterate indefinitely over Arrow record batches, each of one topic.

        Args:
            schema: The columns of the values, in any form that `ottla.scan` takes, such as the class of a `Topic`. The
                values may be JSON objects, or in any format of the schema registry. `on_decode_error` applies to those
                that do not fit. By default nothing is decoded, and the columns are the fields of the records.
            max_records: Maximum rows per batch.

        Returns:
            An async iterator of `pyarrow.RecordBatch`. Without pyarrow it yields `RecordSlice`, which Polars accepts.

        Raises:
            TypeError: `schema` is not supported.
            DecodeError: During iteration, for a value that does not fit, with `on_decode_error="raise"`.
            ConnectionError: During iteration, if the schema registry is unavailable.
        """
        from ottla.client._consumer.arrow import converter, longest_valid

        convert = converter(schema, self._decoder)

        async def poll() -> Any:
            if not (raw := await self.poll_raw(max_records=max_records)):
                return None
            try:
                batch, rest, error = longest_valid(raw, convert)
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

    # fmt: off
    @overload
    async def run(
        self, handler: Callable[[ConsumerRecord[K, V]], object], *,
        concurrency: int = 16, order: Order = "partition", retry: Retry | int = 0,
        dead_letter_topic: str | None = None, handle_sigterm: bool = True,
    ) -> None: ...
    @overload  # the type of a consumer does not follow its `subscribe`
    async def run(
        self: Consumer[bytes, bytes], handler: Callable[[ConsumerRecord[Any, Any]], object], *,
        concurrency: int = 16, order: Order = "partition", retry: Retry | int = 0,
        dead_letter_topic: str | None = None, handle_sigterm: bool = True,
    ) -> None: ...
    # fmt: on
    async def run(
        self,
        handler: Callable[[ConsumerRecord[Any, Any]], object],
        *,
        concurrency: int = 16,
        order: Order = "partition",
        retry: Retry | int = 0,
        dead_letter_topic: str | None = None,
        handle_sigterm: bool = True,
    ) -> None:
        """Call `handler(record)` for each record, with bounded concurrency, until stopped or cancelled.

        A record is committed once it and all earlier ones are handled, regardless of `enable_auto_commit`. After
        `request_stop` or SIGTERM, running handlers finish, their records are committed, and the call returns.
        Cancellation also commits, but it cancels the running handlers.

        Args:
            handler: Processes one record. An `async def` is cancelled if its partition is revoked. A plain function
                runs in a thread, and is waited for instead.
            concurrency: Maximum number of concurrent handlers.
            order: Records with the same `"key"`, or of the same `"partition"`, are handled sequentially.
            retry: The number of retries after a handler raises, or a `Retry`.
            dead_letter_topic: Receives a record whose retries are exhausted. The default is the consumer's.
            handle_sigterm: Stop on SIGTERM, if this is the main thread and the program has no handler for the signal.
                A second SIGTERM ends the process.

        Raises:
            Exception: The handler's last error, if there is no `dead_letter_topic` or the record comes from it.
            KafkaError: As for `poll`.
            TypeError: The handler is a generator, whose body would never run.
        """
        reader = self._open_reader
        if dead_letter_topic is not None:
            with self._lock:
                reader.exclude(dead_letter_topic)
        was_automatic, reader.auto_commit = reader.auto_commit, False
        try:
            with self._stop.during_run(handle_sigterm=handle_sigterm) as stop:
                await run(
                    self,
                    self.poll,
                    Handler(handler, concurrency),
                    concurrency=concurrency,
                    order=order,
                    retry=retry,
                    dead_letter_topic=dead_letter_topic or self._dead_letter_topic,
                    commit_interval_ms=self._options.auto_commit_interval_ms,
                    stop=stop,
                )
        finally:
            self.rewind()  # unhandled records must not be committed on close
            reader.auto_commit = was_automatic

    def request_stop(self) -> None:
        """Make `run` finish its running handlers, commit and return. If `run` has not started, it will return at once.

        Any thread, handler or signal handler may call this. It does not wait.
        """
        self._stop.request()


class Batches(Generic[Batch]):
    """An async iterator of non-empty batches. It is not a generator, so leaving the loop needs no cleanup."""

    def __init__(self, poll: Callable[[], Awaitable[Batch]]) -> None:
        self._poll = poll

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        while not (batch := await self._poll()):
            pass
        return batch
