"""The share consumer: group members acquire individual records and acknowledge each (KIP-932)."""

from __future__ import annotations

import base64
import math
import time
import uuid
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextvars import Context
from typing import Any, Generic, Literal, Self, Unpack, overload

from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord
from ottla.client._configuration import SHARE_CONSUMER, accepts_config
from ottla.client._consumer.core.share_membership import ShareMembership
from ottla.client._consumer.core.share_session import Acknowledgement, Acquired
from ottla.client._consumer.decoding import Decoder, DecodingClient, OnDecodeError
from ottla.client._consumer.runner import StopRequest
from ottla.client._consumer.share_reader import ShareOptions, ShareReader
from ottla.client._consumer.share_running import JobRunner
from ottla.client._names import topic_names
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.forks import raise_forked
from ottla.client._network.signal import Event, checkpoint
from ottla.client._network.thread import client_thread, locked, log, on_client_thread
from ottla.client._records import K, V
from ottla.client._security_settings import SecuritySettings
from ottla.client._topic import Topic, TopicKey, TopicName, TopicValue
from ottla.errors import ErrorCode, KafkaError


class ShareConsumer(DecodingClient, Generic[K, V]):
    """Consumes topics as queues: any number of group members share each partition (KIP-932).

    Use it as `async with ShareConsumer("localhost:9092") as consumer`, and call `subscribe`. Then `run` calls a handler
    for each job. You can also iterate or `poll`: by default a record is then accepted when the next one is requested,
    or by `commit`, and `release`, `reject` and `renew` override that. `acquire` is for frameworks with their own loop.

    Closing never accepts a record: those that are unacknowledged then are redelivered.
    """

    @accepts_config(SHARE_CONSUMER)
    def __init__(
        self,
        bootstrap_servers: str | Sequence[str] | Mapping[str, object] | None = None,
        *,
        topic: Topic[K, V] | TopicName | None = None,
        group_id: str | None = None,
        client_id: str = "ottla-share-consumer",
        share_acknowledgement_mode: Literal["implicit", "explicit"] = "implicit",
        share_acquire_mode: Literal["record_limit", "batch_optimized"] = "record_limit",
        max_poll_records: int = 500,
        max_poll_interval_ms: int = 300_000,
        fetch_max_wait_ms: int = 500,
        fetch_min_bytes: int = 1,
        fetch_max_bytes: int = 50 * 1024 * 1024,
        client_rack: str | None = None,
        request_timeout_ms: int = 30_000,
        key_deserializer: Callable[[bytes], K] | None = None,
        value_deserializer: Callable[[bytes], V] | None = None,
        on_decode_error: OnDecodeError = "raise",
        dead_letter_topic: str | None = None,
        **security: Unpack[SecuritySettings],
    ) -> None:
        """Configure the consumer. It joins its group after `subscribe`.

        Args:
            bootstrap_servers: `"host:port,..."`, a list of addresses, or a mapping of Kafka properties. The default
                is the cluster in the connection file, `OTTLA_CLIENT_CONFIG`, which is read when the client opens.
            topic: A `Topic` or a name to subscribe to. Type checkers infer the records' types from a `Topic`.
            group_id: The share group. The default is the name of the subscribed topic, which is a queue's group.
            client_id: Identifies the client in broker logs and quotas.
            share_acknowledgement_mode: With `"implicit"`, each `poll` accepts the unacknowledged records of the
                previous one. With `"explicit"`, every record must be acknowledged before the next `poll`.
            share_acquire_mode: With `"record_limit"`, the consumer acquires only the records that a call requests.
                With `"batch_optimized"`, it acquires whole batches of about `max_poll_records` and buffers them. That
                is faster for iteration, but other members cannot have them, and closing costs them a delivery attempt
                (KIP-1206).
            max_poll_records: The default limit for `poll`.
            max_poll_interval_ms: After this long without a `poll` or `renew`, the consumer releases its records and
                leaves the group, until the next `poll`. It is also the default timeout of `run`'s jobs.
            fetch_max_wait_ms: Maximum time a broker waits for `fetch_min_bytes`.
            fetch_min_bytes: The amount of data that a broker waits for.
            fetch_max_bytes: Soft limit for a fetch response.
            client_rack: The rack that this member reports to the coordinator.
            request_timeout_ms: Upper bound for a request, including retries.
            key_deserializer: Converts keys from bytes; see `ottla.client.serializers`. Null keys bypass it.
            value_deserializer: The same for values.
            on_decode_error: As for `Consumer`. `"raise"` releases the record; `"skip"` and `"dead_letter"` reject it.
            dead_letter_topic: The topic for `on_decode_error="dead_letter"`.
            **security: TLS and SASL settings; see `SecuritySettings`.

        Raises:
            ValueError: A setting is unknown or invalid.
        """
        super().__init__(bootstrap_servers, client_id, request_timeout_ms, security)
        self._decoder = Decoder(key_deserializer, value_deserializer, on_decode_error, dead_letter_topic, self)
        self._is_explicit = share_acknowledgement_mode == "explicit"
        self._topic, self._max_records = topic, max_poll_records
        self._options = ShareOptions(
            fetch_max_wait_ms=fetch_max_wait_ms,
            fetch_min_bytes=fetch_min_bytes,
            fetch_max_bytes=fetch_max_bytes,
            max_poll_interval_ms=max_poll_interval_ms,
            batch_records=max_poll_records if share_acquire_mode == "batch_optimized" else 0,
        )
        for name, value in (("max_poll_records", max_poll_records), ("max_poll_interval_ms", max_poll_interval_ms)):
            _check_positive(name, value)
        self._group_id, self._client_rack = group_id, client_rack
        self._stop = StopRequest()
        self._renew()

    def _renew(self) -> None:
        member_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        self._membership = ShareMembership(
            group_id=self._group_id or "", member_id=f"m{member_id[1:]}", rack_id=self._client_rack
        )  # the id starts with "m", because Kafka's tools would parse a leading dash as an option
        self._returned: dict[int, tuple[ConsumerRecord[Any, Any], Acquired]] = {}
        """The records that await an acknowledgement, by `id`: two deliveries of one offset may be among them."""
        self._polled: list[ConsumerRecord[Any, Any]] = []
        """The records that `poll` has returned last."""

    _role = "READ"

    def _on_opened(self) -> None:
        self._reader = ShareReader(self.network, self._tasks, self._membership, self._options)
        self._lock = client_thread().lock
        client_thread().call_soon(self._reader.start)

    def _on_closed(self) -> None:
        self._stop.clear()

    def _on_error(self, error: Exception) -> None:
        self._reader.on_error(error)

    async def _shutdown(self, *, has_failed: bool) -> None:
        await self._reader.close()
        await self._decoder.aclose()

    @property
    def _open_reader(self) -> ShareReader:
        _ = self.network  # raises if the client is not open
        return self._reader

    @overload
    async def subscribe(
        self, topics: Topic[TopicKey, TopicValue] | Sequence[Topic[TopicKey, TopicValue]]
    ) -> ShareConsumer[TopicKey, TopicValue]: ...
    @overload
    async def subscribe(self, topics: TopicName) -> Self: ...
    @overload
    async def subscribe(self, topics: Collection[str]) -> ShareConsumer[Any, Any]: ...
    async def subscribe(self, topics: Any) -> ShareConsumer[Any, Any]:
        """Subscribe to one or several `Topic`s or names, replacing the previous subscription.

        Returns:
            This consumer. For type checkers, it has the types of the `Topic`.

        Raises:
            ValueError: The consumer has no `group_id`, and this is not its one topic. Or a `Topic` needs a schema
                registry, and the connection has none.
        """
        _, names = self._open_reader, tuple(sorted(set(topic_names(topics))))
        self._decoder.declare([topics] if isinstance(topics, str) else topics)
        await self._subscribe(names)
        return self

    @on_client_thread
    async def _subscribe(self, names: tuple[str, ...]) -> None:
        reader, membership = self._open_reader, self._membership
        if names and self._group_id is None:
            if names != (membership.group_id or names[0],):
                raise ValueError(
                    f"cannot subscribe to {', '.join(names)} without a group_id: the group is named after the "
                    "consumer's one topic. Use one consumer for each queue, or set group_id"
                )
            membership.group_id = names[0]
        reader.subscribe(names)

    @locked
    def assignment(self) -> list[TopicPartition]:
        """Return the partitions from which this member acquires records, sorted. It is empty until it has joined."""
        names = {topic.topic_id: topic.name for topic in self.network.view.topics.values()}
        places = self._membership.assignment
        return sorted(TopicPartition(names[topic_id], index) for topic_id, index in places if topic_id in names)

    # Jobs

    # fmt: off
    @overload
    async def run(
        self, handler: Callable[[ConsumerRecord[K, V]], object], *,
        concurrency: int = 16, timeout_ms: int | None = None, handle_sigterm: bool = True,
    ) -> None: ...
    @overload  # the type of a consumer does not follow its `subscribe`
    async def run(
        self: ShareConsumer[bytes, bytes], handler: Callable[[ConsumerRecord[Any, Any]], object], *,
        concurrency: int = 16, timeout_ms: int | None = None, handle_sigterm: bool = True,
    ) -> None: ...
    # fmt: on
    async def run(
        self,
        handler: Callable[[ConsumerRecord[Any, Any]], object],
        *,
        concurrency: int = 16,
        timeout_ms: int | None = None,
        handle_sigterm: bool = True,
    ) -> None:
        """Call `handler(record)` for each job, with bounded concurrency, until stopped or cancelled.

        A job is accepted when its handler returns. If the handler raises or times out, that is logged, and the job is
        released for another attempt. The handler may call `reject(record)` to fail a job permanently, and
        `delivery_count(record)` for the number of the attempt.

        Jobs are acquired only for free slots, and their locks are renewed while they run. After `request_stop` or
        SIGTERM, the acquired jobs finish and the call returns. Cancellation cancels the handlers and releases their
        jobs. A job can run twice, for example after a broker has failed.

        Args:
            handler: Processes one job. A plain function runs in a thread, which cannot be cancelled: after the
                timeout its job is released, and it keeps its slot until it returns.
            concurrency: Maximum number of concurrent handlers.
            timeout_ms: Time after which a handler is cancelled. The default is `max_poll_interval_ms`.
            handle_sigterm: Stop on SIGTERM, if this is the main thread and the program has no handler for the signal.
                A second SIGTERM ends the process.

        Raises:
            KafkaError: A non-retriable error occurred. A job that cannot be decoded is only logged and released.
            RuntimeError: There is no subscription.
            ValueError: An argument is invalid, or `share_acquire_mode` is `"batch_optimized"`.
        """
        await self._run(handler, concurrency, timeout_ms, None, handle_sigterm=handle_sigterm)

    async def _run(
        self, handler: Any, concurrency: int, timeout_ms: int | None, context: Context | None, *, handle_sigterm: bool
    ) -> None:
        hold_s = self._hold_s("run", "timeout_ms", timeout_ms)
        if not self._membership.topics:
            raise RuntimeError("the share consumer has no subscription: call subscribe(queue) before run")
        with self._stop.during_run(handle_sigterm=handle_sigterm) as stop:
            await JobRunner(self, handler, concurrency, hold_s, stop, context).run()

    def request_stop(self) -> None:
        """Make `run` finish its jobs and return. If `run` has not started, it will return at once.

        Any thread, handler or signal handler may call this. It does not wait.
        """
        self._stop.request()

    async def acquire(
        self, max_records: int = 1, *, timeout_ms: int = 1_000, hold_ms: int | None = None
    ) -> list[ConsumerRecord[K, V]]:
        """Acquire records whose locks are renewed until they are acknowledged.

        Unlike `poll`, this accepts nothing, and may be called while earlier records are held, also concurrently. Call
        `accept`, `release` or `reject` for each record, from any thread and in any order.

        Args:
            max_records: The maximum number of records.
            timeout_ms: Maximum time to wait, as for `poll`.
            hold_ms: Time after which an unacknowledged record is released. The default is `max_poll_interval_ms`.

        Returns:
            The records; an empty list after the timeout.

        Raises:
            KafkaError: A non-retriable error occurred, including `DecodeError`.
            ValueError: An argument is invalid, or `share_acquire_mode` is `"batch_optimized"`.
        """
        _check_positive("max_records", max_records)
        hold_s = self._hold_s("acquire", "hold_ms", hold_ms)
        await checkpoint()
        return await self._take(max_records, timeout_ms / 1000, hold_s)

    def _hold_s(self, method: str, name: str, hold_ms: int | None) -> float:
        _ = self.network  # raises if the client is not open
        if self._options.batch_records:
            raise ValueError(f'{method} takes only what it can start: it needs share_acquire_mode="record_limit"')
        return _check_positive(name, self._options.max_poll_interval_ms if hold_ms is None else hold_ms) / 1000

    # Records

    async def poll(self, timeout_ms: int = 1_000, *, max_records: int | None = None) -> list[ConsumerRecord[K, V]]:
        """Acquire records, which are locked for this member until they are acknowledged or the lock expires.

        Args:
            timeout_ms: Maximum time to wait. Below 100 ms, the fetch continues after the call, for the next one.
            max_records: The default is `max_poll_records`.

        Returns:
            The records; an empty list after the timeout.

        Raises:
            KafkaError: A non-retriable error occurred, including `DecodeError`.
            RuntimeError: In explicit mode, records of the previous poll are unacknowledged.
        """
        return await self._poll(_check_positive("max_records", max_records or self._max_records), timeout_ms / 1000)

    async def _poll(self, limit: int, timeout_s: float) -> list[ConsumerRecord[K, V]]:
        if self._polled:
            _ = self.network  # raises if the client is not open
            if self._is_explicit and (count := sum(id(record) in self._returned for record in self._polled)):
                raise RuntimeError(f"{count} records are unacknowledged: accept, release or reject them first")
            self._accept_polled()
        await checkpoint()
        records = await self._take(limit, timeout_s, 0.0)
        self._polled += records
        return records

    async def _take(
        self, limit: int, timeout_s: float, hold_s: float, stop: Event | None = None
    ) -> list[ConsumerRecord[Any, Any]]:
        """Acquire and decode records. Their locks are renewed for `hold_s`."""
        reader, deadline_s = self._open_reader, time.monotonic() + timeout_s
        while taken := await reader.take(limit, timeout_s, stop):
            records = await self._decode(taken) if self._decoder.is_needed else [one.record for one in taken]
            now_s = time.monotonic()
            for record, one in zip(records, taken, strict=False):
                one.renew_until_s = hold_s and now_s + hold_s
                self._returned[id(record)] = record, one
            if records:
                return records
            timeout_s = deadline_s - now_s
        return []

    async def _decode(self, taken: list[Acquired]) -> list[ConsumerRecord[Any, Any]]:
        """Decode the first records, and put the others back. A first record that fails follows `on_decode_error`."""
        decoded: list[ConsumerRecord[Any, Any]] = []
        outcome = None
        try:
            records, error = self._decoder.decode([one.record for one in taken])
            if error is not None and not records and await self._decoder.dispose(taken[0].record, error):
                outcome = Acknowledgement.REJECT
            decoded = records
        except KafkaError:
            outcome = Acknowledgement.RELEASE
            raise
        finally:  # a wait for the schema registry must not count as a delivery attempt
            if len(decoded) < len(taken):
                with self._lock:
                    self._reader.put_back(taken[len(decoded) + (outcome is not None) :])
                    if outcome is not None:
                        taken[0].session.acknowledge(taken[0], outcome, time.monotonic())
                        self._reader.send_soon()
        return decoded

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ConsumerRecord[K, V]:
        """Return the next record. In implicit mode, this accepts the previous one."""
        return (await self._poll(1, math.inf))[0]

    def delivery_count(self, record: ConsumerRecord[Any, Any]) -> int:
        """Return how often a record has been delivered, including this time.

        Raises:
            KeyError: The record is already acknowledged.
        """
        if (entry := self._returned.get(id(record))) is None:
            raise KeyError(f"{_place(record)} is already acknowledged")
        return entry[1].delivery_count

    def accept(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Mark records as processed. Any thread may call this. It does not wait for the broker, as `commit` does."""
        self._acknowledge(Acknowledgement.ACCEPT, records)

    def release(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Make records available for redelivery. Like `accept`, this does not wait."""
        self._acknowledge(Acknowledgement.RELEASE, records)

    def reject(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Archive records without redelivery; in a queue, they become dead letters. This does not wait."""
        self._acknowledge(Acknowledgement.REJECT, records)

    @locked
    def _acknowledge(self, outcome: Acknowledgement, records: Collection[ConsumerRecord[Any, Any]]) -> None:
        if self._is_inherited:
            raise_forked()
        if not records:
            return
        for record in records:
            if id(record) not in self._returned:
                self._on_not_held(record)
            self._settle(outcome, (record,))
        self._reader.send_soon()

    def _settle(self, outcome: Acknowledgement, records: Iterable[ConsumerRecord[Any, Any]]) -> None:
        """Queue the outcome of those records that have none yet. The next `_take` or `send_soon` sends it."""
        with self._lock:
            now_s = time.monotonic()
            for record in records:
                if (entry := self._returned.pop(id(record), None)) is None:
                    continue
                one = entry[1]
                if one.outcome is not None and outcome is not Acknowledgement.RELEASE:
                    self._on_not_held(record)
                one.session.acknowledge(one, outcome, now_s)

    def _accept_polled(self) -> None:
        polled, self._polled = self._polled, []
        self._settle(Acknowledgement.ACCEPT, polled)

    def _on_not_held(self, record: ConsumerRecord[Any, Any]) -> None:
        text = f"{_place(record)} is already acknowledged or released: INVALID_RECORD_STATE"
        log.warning("%s; the later acknowledgement has no effect", text)
        self._reader.rejected = self._reader.rejected or KafkaError(ErrorCode.INVALID_RECORD_STATE, text)

    @on_client_thread
    async def renew(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Extend the locks of these records, or of all returned records that are unacknowledged (KIP-1222).

        Raises:
            KafkaError: A lock has expired, so another member may have the record, or the broker cannot renew locks.
        """
        entries = [self._returned.get(id(record), (record, None)) for record in records] or [*self._returned.values()]
        await self._open_reader.renew([one for _, one in entries if one is not None])
        for record, one in entries:
            is_held = one is not None and not one.is_ended and one.outcome is None
            code = one.renewal_error if one is not None and is_held else ErrorCode.INVALID_RECORD_STATE
            if code is not ErrorCode.NONE and (records or id(record) in self._returned):
                raise KafkaError(code, f"the lock of {_place(record)} was not renewed: {code.name}")

    @on_client_thread
    async def commit(self) -> None:
        """Send pending acknowledgements, and wait for the brokers. Implicit mode first accepts the last `poll`.

        Raises:
            KafkaError: An acknowledgement failed since the last `commit`. Its records may be redelivered.
        """
        reader = self._open_reader
        if not self._is_explicit:
            self._accept_polled()
        limit_ms = self._options.fetch_max_wait_ms + self._request_timeout_ms
        if not await reader.flush(limit_ms / 1000):
            raise ConnectionLost(f"the acknowledgements were not confirmed within {limit_ms} ms")
        rejected, reader.rejected = reader.rejected, None
        if rejected is not None:
            raise rejected.with_traceback(None)


def _check_positive(name: str, value: int) -> int:
    if value < 1:
        raise ValueError(f"{name}={value}: it must be at least 1")
    return value


def _place(record: ConsumerRecord[Any, Any]) -> str:
    return f"the record of {record.topic}-{record.partition} at offset {record.offset}"
