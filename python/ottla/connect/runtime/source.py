"""The source task loop: poll, transform, convert, produce, and commit the offsets of acknowledged records."""

from __future__ import annotations

import logging
import time
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import trio

from ottla._common.position import topic_id_text
from ottla.client import Deliveries, Delivery, Producer
from ottla.client.lowlevel import Event
from ottla.connect.api import ConnectError, Json, RetriableError, SourceRecord, SourceTask, SourceValues
from ottla.connect.pipeline import Produced, StageError
from ottla.connect.runtime.calls import Calls, Retries, is_overridden, stop_task, until_available
from ottla.connect.runtime.parts import Parts
from ottla.connect.runtime.task_topics import TopicCreation
from ottla.connect.runtime.tolerance import Tolerance, ToleranceExceeded
from ottla.connect.runtime.unsynced import UnsyncedTopics
from ottla.connect.worker.histories import TopicIds, is_end_note
from ottla.connect.worker.offsets import offset_record, partition_key
from ottla.errors import ErrorCode, KafkaError

log = logging.getLogger("ottla.connect.source")

Offsets = list[tuple[Json, Json]]
Failure = tuple[ToleranceExceeded, SourceRecord]
"""The error that fails a task, and the record that caused it."""
RECORD_ERRORS = (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP)
POLLS_IN_FLIGHT_MAX = 8
"""Backpressure: a source that is faster than the brokers waits, which bounds its memory use."""
SMALL_BYTES = 4096
"""The size of a value that every topic is assumed to accept."""
LARGE_BYTES = 1_000_000
"""The size above which a topic may accept one value and reject a smaller one that compresses less."""
LAST_COMMIT_TIMEOUT_S = 10


class Worker(Protocol):
    """The source runner's interface to its worker."""

    async def read_offsets(self, cluster_id: str | None) -> Offsets: ...
    async def write_offsets(self, offsets: Offsets, topic_ids: TopicIds) -> None: ...
    async def on_topics(self, topics: set[str]) -> None: ...
    async def on_healthy(self) -> None: ...


class Context:
    """The implementation of `ottla.connect.api.SourceContext`."""

    def __init__(self, connector: str, task: int, client_settings: Mapping[str, str] | None = None) -> None:
        self.connector, self.task, self.client_settings = connector, task, client_settings
        self.resources = AsyncExitStack()
        self.progress: tuple[int, int | None, str] | None = None
        self._offsets: dict[str, tuple[Json, Json]] = {}
        self.beginnings: Offsets = []
        self.advanced: Offsets = []
        self.is_preview = False

    def report_progress(self, done: int, total: int | None = None, *, what: str = "records") -> None:
        self.progress = done, total, what

    def offset(self, partition: Json) -> Json:
        return self._offsets.get(partition_key(partition), ({}, {}))[1]

    def offsets(self) -> Sequence[tuple[Json, Json]]:
        return list(self._offsets.values())

    def begin_at(self, partition: Json, offset: Json) -> None:
        self.beginnings.append((partition, offset))

    def advance(self, partition: Json, offset: Json) -> None:
        self.advanced.append((partition, offset))

    def on_offsets(self, offsets: Offsets) -> None:
        self._offsets |= {partition_key(partition): (partition, offset) for partition, offset in offsets}


@dataclass(slots=True)
class _Sent:
    """The in-flight records of one call of `poll`."""

    records: Sequence[SourceRecord]
    kept: Sequence[SourceRecord]
    """The records that passed the transforms and converters."""
    topics: set[str]
    deliveries: Deliveries | list[Delivery]
    advanced: Offsets | None = None
    """The offsets to commit in place of those of the records."""

    @property
    def offsets(self) -> Offsets:
        return last_offsets(self.kept) if self.advanced is None else self.advanced


def last_offsets(records: Sequence[SourceRecord]) -> Offsets:
    """Return the last offset of each source partition in these records."""
    last = records[-1:] if isinstance(records, SourceValues) else records
    if last and (offset := last[-1].source_offset) is not None:
        partition = last[-1].source_partition  # most tasks have one partition object for all records
        if not [record for record in last if record.source_partition is not partition]:
            return [(partition, offset)]
    seen: set[int] = set()
    newest: dict[str, tuple[Json, Json]] = {}
    for record in reversed(last):
        if record.source_offset is not None and id(record.source_partition) not in seen:
            seen.add(id(record.source_partition))
            newest.setdefault(partition_key(record.source_partition), (record.source_partition, record.source_offset))
    return list(newest.values())


def offsets_before(records: Sequence[SourceRecord], failed: SourceRecord) -> Offsets:
    """Return the offsets that resume at or before a record of a poll, whose records may share one offset."""
    index = next(index for index, record in enumerate(records) if record is failed)
    keys = [(partition_key(record.source_partition), partition_key(record.source_offset or {})) for record in records]
    unsent = set(keys[index:])
    return last_offsets([record for record, key in zip(records[:index], keys, strict=False) if key not in unsent])


async def send_one(producer: Producer, record: Produced) -> Delivery:
    """Send a record whose delivery the caller awaits later."""
    topic, partition, key, value, timestamp_ms, headers = record
    delivery = await producer.send(
        topic, value, key=key, partition=partition, headers=headers, timestamp_ms=timestamp_ms
    )
    delivery.event(Event)  # mark the delivery as awaited, so that a later `send` does not raise its error
    return delivery


class SourceRunner:
    """The driver of one source task, from `start` to `stop`."""

    def __init__(
        self,
        task: SourceTask[Any],
        context: Context,
        worker: Worker,
        producer: Producer,
        parts: Parts,
        *,
        tolerance: Tolerance,
        topics: TopicCreation,
        unsynced: UnsyncedTopics,
        flush_interval_ms: int,
        offsets_topics: Sequence[str],
    ) -> None:
        """With `offsets_topics`, records and offsets are written in one transaction, the offsets to these topics."""
        self._task, self._context, self._worker, self._producer = task, context, worker, producer
        self._transforms, self._converters = parts.transforms, parts.converters
        self._tolerance, self._retries, self._topics = tolerance, Retries(parts.common), topics
        self._flush_interval_ms, self._config_topic = flush_interval_ms, parts.config_topic
        self._offsets_topics, self._unsynced = offsets_topics, unsynced
        self._transaction_interval_ms = _transaction_interval_ms(parts.common, flush_interval_ms)
        self._calls, self._can_reject = Calls(), is_overridden(task.on_rejected)
        self._stop = trio.Event()
        self._sent: deque[_Sent] = deque()
        self._enqueued, self._drained = trio.Event(), trio.Event()
        self._written: dict[str, tuple[Json, Json]] = {}
        """The offsets of acknowledged records that are not yet committed."""
        self._written_topic_ids: dict[str, str | None] = {}
        """The topics of those records, each with the id that it had at its first one."""
        self._committing = trio.Lock()
        self._accepted_bytes = defaultdict[str, int](lambda: SMALL_BYTES)
        """By topic: the largest value so far. A larger one is sent alone, so that a failure writes no successor."""

    def stop(self) -> None:
        """Stop after the current call of `poll`."""
        self._stop.set()

    async def run(self) -> None:
        """Run the task until it stops, or raise the error that fails it."""
        # The offsets stand for records in one cluster. Another would get only the later records.
        cluster_id = await until_available(self._producer.network.pin_cluster, self._pause)
        if self._offsets_topics:
            async with self._producer.transaction():
                pass  # fences the task's previous producer, so that the offsets read next are final
        stored = await self._worker.read_offsets(cluster_id)
        await self._unsynced.verify(stored)
        self._context.on_offsets([pair for pair in stored if not is_end_note(pair[0])])
        try:
            await self._calls(self._task.start)
            await self._keep(self._context.beginnings)
            await self._worker.on_healthy()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._fail_when_replaced)
                nursery.start_soon(self._unsynced.watch)
                if self._offsets_topics:
                    await self._run_in_transactions()
                else:
                    await self._run()
                nursery.cancel_scope.cancel()
        finally:
            await stop_task(self._calls, self._task)

    async def _fail_when_replaced(self) -> None:
        reason = await self._producer.network.wait_until_replaced()
        await self._commit()
        raise RetriableError(f"{reason}: the task must start again, at its offsets for that cluster")

    async def _advance(self) -> None:
        """Commit the offsets that advanced without a record."""
        offsets, self._context.advanced = self._context.advanced, []
        if offsets and not self._offsets_topics:
            self._sent.append(_Sent((), (), set(), [], offsets))
            self._enqueued.set()
        elif offsets:
            await self._keep(offsets)
            await self._calls(self._task.on_committed, offsets)

    async def _keep(self, offsets: Offsets) -> None:
        if not offsets:
            return
        if not self._offsets_topics:
            await self._worker.write_offsets(offsets, {})
            return
        async with self._producer.transaction():
            await self._send_offsets(offsets)

    async def _send_offsets(self, offsets: Iterable[tuple[Json, Json]]) -> None:
        for partition, offset in offsets:
            key, value = offset_record(self._context.connector, partition, offset)
            for topic in self._offsets_topics:
                await self._producer.send(topic, value, key=key)

    async def _pause(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._stop.wait()

    async def _poll(self) -> Sequence[SourceRecord]:
        async def once() -> Any:
            return () if self._stop.is_set() else await self._calls(self._task.poll)

        entered = trio.current_time()
        records: Sequence[SourceRecord] = await self._retries(once, self._pause) or ()
        if records:
            self._context.on_offsets(last_offsets(records))
            self._context.advanced.clear()
        elif trio.current_time() - entered < 0.001:
            await self._pause(0.05)  # avoid a busy loop if `poll` does not wait
        return records

    async def _convert(
        self, records: Sequence[SourceRecord]
    ) -> tuple[list[Produced], Sequence[SourceRecord], Failure | None]:
        """Return the serialized records, their originals, and the failure that ended the poll, if it is not tolerated.

        Dropped records do not advance offsets, as in Kafka.
        """
        produced, kept, now_ms = list[Produced](), list[SourceRecord](), time.time_ns() // 1_000_000
        make = self._process if self._transforms else self._converters.to_kafka
        for record in records:
            try:
                made = make(record, now_ms)
            except StageError as error:
                try:
                    made = await self._retries.convert(partial(make, record, now_ms), self._pause)
                except StageError:
                    if failure := await self._failure_of(error, record):
                        return produced, kept, failure
                    continue
            if made is not None:
                produced.append(made)
                kept.append(record)
        return produced, kept, None

    async def _on_error(self, error: StageError, record: SourceRecord) -> None:
        """Handle a failed record. This may raise `ToleranceExceeded` or `KafkaError`."""
        try:
            await self._tolerance.on_error(error, record)
        except (ToleranceExceeded, KafkaError) as failure:  # a dead letter can be too large as well
            if not self._can_reject or (isinstance(failure, KafkaError) and failure.code not in RECORD_ERRORS):
                raise
        else:
            if self._tolerance.topic:
                return
            await self._calls(self._task.on_skipped, record)
        if self._can_reject:
            await self._calls(self._task.on_rejected, record, error.error)

    async def _prepare(self, topics: set[str]) -> None:
        """Create the missing topics. A source may take their names from its system, as a mirror does."""
        if self._config_topic and self._config_topic in topics:
            raise ConnectError(f"a record is for {self._config_topic}, the worker's config topic: exclude or rename it")
        await self._topics.prepare(topics)

    async def _send(self, records: Sequence[SourceRecord]) -> _Sent:
        """Pass the records to the producer. This may raise `KafkaError` or `ToleranceExceeded`."""
        # A task that tolerates errors has to know which records the broker rejects.
        one_by_one = self._tolerance.tolerates_all or self._can_reject or is_overridden(self._task.on_offsets_assigned)
        if isinstance(records, SourceValues) and not (self._transforms or one_by_one):
            values = self._converters.values_to_kafka(records)
            if values and max(map(len, filter(None, values)), default=0) <= self._accepted_bytes[records.topic]:
                await self._prepare(topics := {records.topic})
                return _Sent(records, records, topics, await self._producer.send_many(values, topic=records.topic))
        polled = list(records)
        produced, kept, failure = await self._convert(polled)
        await self._prepare(topics := {record[0] for record in produced})
        deliveries: Deliveries | list[Delivery]
        if one_by_one:
            deliveries = [await send_one(self._producer, record) for record in produced]
        else:
            deliveries, rejection = await self._send_many(produced, kept)
            failure = rejection or failure
        if failure is not None:  # as in Kafka, the records before the failed one are written
            self._sent.append(_Sent((), kept, topics, deliveries, offsets_before(polled, failure[1])))
            self._enqueued.set()
            raise failure[0]
        if one_by_one or is_overridden(self._task.on_written):
            return _Sent(records, kept, topics, deliveries)
        return _Sent((), (), topics, deliveries, last_offsets(kept))  # free the records while they are in the cache

    async def _send_many(
        self, produced: Sequence[Produced], kept: Sequence[SourceRecord]
    ) -> tuple[Deliveries | list[Delivery], Failure | None]:
        """Send records, up to a large one that is rejected. Return the pending deliveries, and the rejection."""
        start = 0
        for index in [index for index, record in enumerate(produced) if len(record[3] or b"") > SMALL_BYTES]:
            topic, size_bytes = produced[index][0], len(produced[index][3] or b"")
            if size_bytes <= self._accepted_bytes[topic]:
                continue
            await (deliveries := await self._producer.send_many(produced[start:index])).wait()
            try:
                await (await send_one(self._producer, produced[index]))
                self._accepted_bytes[topic] = min(size_bytes, LARGE_BYTES)
            except KafkaError as error:
                if error.code not in RECORD_ERRORS:
                    raise
                rejection = StageError("KAFKA_PRODUCE", "ottla.client.Producer", error)
                if failure := await self._failure_of(rejection, kept[index]):
                    return deliveries, failure
            start = index + 1
        return await self._producer.send_many(produced[start:] if start else produced), None

    async def _failure_of(self, error: StageError, record: SourceRecord) -> Failure | None:
        """Handle a failed record, and return the failure if it is not tolerated."""
        try:
            await self._on_error(error, record)
        except ToleranceExceeded as exceeded:
            return exceeded, record
        return None

    async def _reject_denied(self, records: Sequence[SourceRecord], error: KafkaError) -> None:
        """Return records to their senders if the ACLs deny the write, which no record is at fault for. Or raise."""
        if not self._can_reject or error.code is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise error
        for record in records:
            await self._calls(self._task.on_rejected, record, error)

    async def _wait(self, sent: _Sent) -> None:
        """Wait for acknowledgements, then notify the task. This may raise `KafkaError` or `ToleranceExceeded`."""
        await self._unsynced.check_new()
        if isinstance(sent.deliveries, Deliveries):
            await sent.deliveries.wait()
        else:
            written = []
            for record, delivery in zip(sent.kept, sent.deliveries, strict=True):
                try:
                    written.append((record, (await delivery).offset))
                except KafkaError as error:
                    if error.code in RECORD_ERRORS:
                        await self._on_error(StageError("KAFKA_PRODUCE", "ottla.client.Producer", error), record)
                    else:
                        await self._reject_denied([record], error)
            await self._calls(self._task.on_offsets_assigned, written)
        if not self._offsets_topics:  # a transaction has already committed its offsets
            self._written |= {partition_key(pair[0]): pair for pair in sent.offsets}
            for topic in sent.topics - self._written_topic_ids.keys():
                self._written_topic_ids[topic] = topic_id_text(self._producer.network.view.topic_id(topic))
        await self._calls(self._task.on_written, sent.records)
        await self._worker.on_topics(sent.topics)

    def _process(self, record: SourceRecord, now_ms: int) -> Produced | None:
        """Transform and convert a record, or raise `StageError`."""
        transformed = self._transforms.apply(record)
        return None if transformed is None else self._converters.to_kafka(transformed, now_ms)

    # at least once

    async def _run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow)
            nursery.start_soon(self._commit_regularly)
            try:
                await self._poll_and_send()
            except Exception:
                # Without a last commit, each automatic restart would write the same records again.
                with trio.move_on_after(LAST_COMMIT_TIMEOUT_S):
                    try:
                        await self._drain_and_commit()
                    except Exception as error:
                        log.warning("the failed task's last commit failed too: %r", error)
                raise
            await self._drain_and_commit()
            nursery.cancel_scope.cancel()

    async def _poll_and_send(self) -> None:
        while not self._stop.is_set():
            records = await self._poll()
            if not records:
                await self._advance()
                continue
            try:
                self._sent.append(await self._send(records))
                self._unsynced.on_sent(self._sent[-1].topics)
            except KafkaError as error:
                await self._reject_denied(records, error)
                self._sent.append(_Sent(records, (), set(), []))
            del records
            self._enqueued.set()
            while len(self._sent) > POLLS_IN_FLIGHT_MAX:
                await self._drained.wait()

    async def _drain_and_commit(self) -> None:
        while self._sent:
            await self._drained.wait()
        await self._commit()

    async def _follow(self) -> None:
        """Wait for the in-flight records, in order."""
        while True:
            while self._sent:
                await self._wait(self._sent[0])
                self._sent.popleft()
                self._drained.set()
                self._drained = trio.Event()
            self._enqueued = trio.Event()
            await self._enqueued.wait()

    async def _commit_regularly(self) -> None:
        while True:
            await trio.sleep(self._flush_interval_ms / 1000)
            await self._commit()

    async def _commit(self) -> None:
        async with self._committing:
            written, self._written = self._written, {}
            if offsets := list(written.values()):
                if (notes := await self._unsynced.before_commit()) is None:
                    self._written = written | self._written
                    return
                topic_ids, self._written_topic_ids = self._written_topic_ids, {}
                await self._worker.write_offsets([*notes, *offsets], topic_ids)
                await self._calls(self._task.on_committed, offsets)

    # exactly once

    async def _run_in_transactions(self) -> None:
        while not self._stop.is_set():
            if records := await self._poll():
                await self._write_or_reject(records, trio.current_time() + self._transaction_interval_ms / 1000)
            await self._advance()

    async def _write_or_reject(self, records: Sequence[SourceRecord], deadline: float) -> None:
        """Write a transaction. If one record aborts it and the task can reject records, bisect to find that record."""
        polled: list[SourceRecord] = []
        try:
            await self._write_transaction(records, deadline, polled)
        except KafkaError as error:
            records = [*records, *polled]
            if not self._can_reject or error.code not in RECORD_ERRORS:
                await self._reject_denied(records, error)
                await self._calls(self._task.on_written, records)
            elif middle := len(records) // 2:
                await self._write_or_reject(records[:middle], 0)
                await self._write_or_reject(records[middle:], 0)
            else:
                await self._on_error(StageError("KAFKA_PRODUCE", "ottla.client.Producer", error), records[0])
                await self._calls(self._task.on_written, records)

    async def _write_transaction(
        self, records: Sequence[SourceRecord], deadline: float, polled: list[SourceRecord]
    ) -> None:
        """Write one transaction. If the task can reject records, those polled meanwhile are appended to `polled`."""
        everything: list[_Sent] = []
        offsets: dict[str, tuple[Json, Json]] = {}
        async with self._producer.transaction():
            while True:
                everything.append(sent := await self._send(records))
                self._unsynced.on_sent(sent.topics)
                offsets |= {partition_key(pair[0]): pair for pair in sent.offsets}
                if trio.current_time() >= deadline or self._stop.is_set():
                    break
                records = await self._poll()
                polled += records if self._can_reject else ()
            await self._send_offsets(offsets.values())
        for sent in everything:
            await self._wait(sent)
        await self._calls(self._task.on_committed, list(offsets.values()))


def _transaction_interval_ms(config: Mapping[str, Any], flush_interval_ms: int) -> int:
    """Return the transaction duration for `transaction.boundary`, where 0 means one call of `poll`."""
    if str(config["transaction.boundary"]).lower() != "interval":
        return 0
    interval: int | None = config["transaction.boundary.interval.ms"]
    return flush_interval_ms if interval is None else interval
