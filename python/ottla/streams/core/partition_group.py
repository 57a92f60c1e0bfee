"""The input queues of a task. Source: Kafka's PartitionGroup and RecordQueue."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import compress
from typing import Any, Final, NamedTuple, TypeAlias

from ottla._common import fast_json
from ottla._native import RecordSlice, SourceRecords, SourceRun, source_records
from ottla._schemas.registry.framing import ID_HEADERS, framed, takes_ids
from ottla._schemas.registry.pending import RegistryUnavailable
from ottla.streams.config import StreamsConfig
from ottla.streams.core.context import TaskContext
from ottla.streams.core.heap import Heap
from ottla.streams.errors import KeyIdentityError, StreamsError
from ottla.streams.node_specs import SourceSpec
from ottla.streams.operators.node import Columns, Node, convert_all
from ottla.streams.records import NO_TIMESTAMP, InputRecord, Record, SourceRecord
from ottla.streams.schema_keys import registry_of

QUEUE_BYTES_MAX = 8 << 20

Queued: TypeAlias = tuple[Any, Any, int, SourceRecord]
"""Key, value, timestamp and source of a deserialized record. Timestamp -1 marks a placeholder for skipped records."""


class Deadline(NamedTuple):
    """The end of a time slice. It has passed once `clock()` exceeds `time`."""

    clock: Callable[[], float]
    time: float


NO_DEADLINE: Final = Deadline(float, 0.0)


class RecordQueue:
    """The buffered records of one partition. Only the first one is deserialized ahead of time."""

    __slots__ = (
        "_extractor",
        "_head",
        "_id_headers",
        "_is_exact",
        "_key",
        "_on_error",
        "_quick_value",
        "_raw",
        "_size",
        "_topic",
        "_value",
        "added",
        "node",
        "prefetched",
        "time",
    )

    def __init__(
        self,
        topic: str,
        node: Node,
        spec: SourceSpec,
        config: StreamsConfig,
        on_error: Callable[[str, SourceRecord, Exception], None],
        read_key: Callable[[bytes], Any] | None = None,
    ) -> None:
        """`on_error` is called for a record that cannot be deserialized, and raises unless it is to be skipped."""
        self.node = node
        self.added = 0
        self.prefetched = 0
        """How many of the added records a prefetch of their rows has covered or passed."""
        self.time = NO_TIMESTAMP
        """The partition time: the highest timestamp taken so far."""
        self._topic = topic
        keys, values = config.key_serde(spec.key_serde), config.value_serde(spec.value_serde)
        self._key, self._value = read_key or keys.deserialize, values.deserialize
        has_ids = takes_ids(values.deserialize), takes_ids(keys.deserialize) or registry_of(keys) or spec.copies_keys
        self._id_headers = frozenset(compress(ID_HEADERS, has_ids))
        self._quick_value = fast_json.strict_loads if self._value is fast_json.loads else self._value
        """If this fails, `read_head` tries `_value`."""
        self._extractor = spec.timestamp_extractor or config.default_timestamp_extractor
        self._on_error = on_error
        self._is_exact = "dead-letters" in config._kafka_exact
        self._raw = SourceRecords()
        self._head: Queued | None = None
        self._size = 0.0
        """The average bytes of key and value in the buffered records."""

    def __bool__(self) -> bool:
        return self._head is not None

    def head_timestamp(self) -> int:
        return NO_TIMESTAMP if self._head is None else self._head[2]

    def __len__(self) -> int:
        return len(self._raw) + (self._head is not None)

    def first_offset(self) -> int:
        """The offset of the first buffered record that is not done. A skipped one has had its dead letter."""
        assert self._head is not None
        return self._head[3].offset + (self._head[2] < 0)

    def next_keys(self, count: int) -> Iterator[bytes | None]:
        """The serialized keys of up to `count` records after the first one. They are created only if they are read."""
        yield from self._raw.peek_keys(count)

    def is_full(self, records_max: int) -> bool:
        """Whether it holds `records_max` records, or about `QUEUE_BYTES_MAX` of keys and values."""
        return len(self) >= records_max or len(self) * self._size >= QUEUE_BYTES_MAX

    def add(self, records: RecordSlice | Sequence[SourceRecord]) -> None:
        if self._is_exact and isinstance(records, RecordSlice):  # Kafka's sinks modify the input record
            records = [
                SourceRecord(r.topic, r.partition, InputRecord(r.offset, r.timestamp, r.key, r.value, r.headers))
                for r in source_records(records)
            ]
        if self._id_headers:
            records = _with_schema_ids(records, self._id_headers)
        old_bytes = self._size * len(self)
        self._size = (old_bytes + self._raw.extend(records)) / max(len(self), 1)
        self.added += len(records)
        self.read_head()

    def take(self) -> Queued:
        head = self._head
        assert head is not None
        self._head = None
        self.time = max(self.time, head[2])
        if self._raw:
            self.read_head()
        return head

    def take_run(self, limit: int, before: int, deadline: Deadline) -> Iterator[Queued]:
        """Take up to `limit` records: the first one, and the next ones while their timestamps are below `before`."""
        raw, read_key, read_value = self._raw, self._key, self._quick_value
        clock, until = deadline
        if self._extractor is not None:
            yield self.take()
            while (limit := limit - 1) and self._head is not None and self._head[2] < before and clock() <= until:
                yield self.take()
            return
        head, self._head = self._head, None
        assert head is not None
        time = max(self.time, head[2])
        yield head
        for _ in range(min(limit - 1, len(raw))):
            source = raw.popleft()
            key, value, timestamp = source.key, source.value, source.timestamp
            if not 0 <= timestamp < before or clock() > until:
                raw.appendleft(source)
                break
            try:
                head = (
                    key if key is None else read_key(key),
                    value if value is None else read_value(value),
                    timestamp,
                    source,
                )
            except Exception:
                raw.appendleft(source)  # put the record back: `read_head` reports its error
                break
            if timestamp > time:  # noqa: PLR1730  # calling max() is several times slower
                time = timestamp
            yield head
        self.time = time
        self.read_head()

    @property
    def is_plain(self) -> bool:
        """Whether the next record is a real one, and timestamps need no function. `run` and `run_with` require this."""
        return self._extractor is None and self.head_timestamp() >= 0

    def _start_run(self, limit: int, deadline: Deadline) -> SourceRun:
        head, self._head = self._head, None
        assert head is not None
        return SourceRun(head, self._raw, self._key, self._quick_value, limit, deadline)

    def run(self, context: TaskContext, limit: int, deadline: Deadline) -> None:
        """Forward the records of `take_run` to `Node.process_run`. Call `read_head` afterwards.

        Of the context, this sets only the source: to a view of the current record, which nothing may keep.
        """
        run: Any = self._start_run(limit, deadline)
        context.source = run
        try:
            self.node.forward_run(run)
        finally:
            context.source = run.source
        self.time = max(self.time, run.time)

    def run_with(
        self, other: RecordQueue, context: TaskContext, limit: int, deadline: Deadline, order: list[RecordQueue]
    ) -> None:
        """Like `take_alternating`, but forwards the records as `run` does. Then call `read_head` of `order[0]`."""
        run: Any
        record: Any
        queue, run, other_run = self, self._start_run(limit, deadline), other._start_run(limit, deadline)
        record, waiting = next(run), next(other_run)
        try:
            for left in range(limit - 1, -1, -1):
                key, value, timestamp, headers = record
                if timestamp > queue.time:  # noqa: PLR1730  # calling max() is several times slower
                    queue.time = timestamp
                context.source, forward = run, queue.node.forward
                forward(key, value, timestamp, headers)
                if not left or not (record := next(run, ())):
                    break
                if record[2] >= waiting[2]:
                    queue, other = other, queue
                    run, other_run = other_run, run
                    record, waiting = waiting, record
        finally:
            context.source, other._head = run.source, (*waiting[:3], other_run.source)
        order[0], order[1] = queue, other

    def take_alternating(
        self, other: RecordQueue, limit: int, deadline: Deadline, order: list[RecordQueue]
    ) -> Iterator[Queued]:
        """Take up to `limit` records of two queues in the order of the heap, until one queue is empty.

        `order` then has the queue of the last record, followed by the other one.
        """
        (clock, until), queue = deadline, self
        while True:
            head, order[0], order[1] = queue._head, queue, other
            assert head is not None
            if head[2] > queue.time:  # noqa: PLR1730  # calling max() is several times slower
                queue.time = head[2]
            queue._head = None
            yield head
            queue.read_head()
            limit -= 1
            if (head := queue._head) is None or not limit or clock() > until:
                return
            if head[2] >= other._head[2]:
                queue, other = other, queue

    def take_columns(self, limit: int) -> Columns | None:
        """Take up to `limit` records as columns. Takes none and returns None if any needs individual handling."""
        if self._extractor is not None or self._head is None or self._head[2] < 0:
            return None
        sources = [self._head[3], *(self._raw.popleft() for _ in range(min(limit - 1, len(self._raw))))]
        keys = convert_all(self._key, [source.key for source in sources])
        values = convert_all(self._value, [source.value for source in sources])
        timestamps = [source.timestamp for source in sources]
        if keys is None or values is None or min(timestamps) < 0:
            for source in reversed(sources[1:]):
                self._raw.appendleft(source)
            return None
        self._head, self.time = None, max(self.time, *timestamps)
        self.read_head()
        return Columns(keys, values, timestamps, [source.headers for source in sources], sources)

    def read_head(self) -> None:
        """Deserialize the next record, unless that has been done. Raises StreamsError."""
        skipped: SourceRecord | None = None
        while self._head is None and self._raw:
            raw = source = self._raw.popleft()
            try:
                key = None if raw.key is None else self._key(raw.key)
                value = None if raw.value is None else self._value(raw.value)
            except Exception as error:
                self._on_error(self.node.name, source, error)
                skipped = source
                continue
            timestamp = raw.timestamp
            if self._extractor is not None:
                timestamp = self._extract(Record(key, value, timestamp, raw.headers))
            elif timestamp < 0:
                raise StreamsError(
                    f"{self._topic}-{raw.partition} offset {raw.offset}: the record has no timestamp",
                    node=self.node.name,
                )
            if timestamp < 0:
                skipped = source
            else:
                self._head = (key, value, timestamp, source)
        if self._head is None and skipped is not None:
            self._head = (None, None, NO_TIMESTAMP, skipped)

    def as_stored(
        self, records: Sequence[SourceRecord], write_key: Callable[[Any], bytes], *, skips_unreadable: bool
    ) -> Iterator[SourceRecord]:
        """Convert records that a table has processed to those that its changelog would have. Raises StreamsError."""
        self.time = max(self.time, 0)  # an extractor may need one, and a restore may start at any record
        framed_records: Any = _with_schema_ids(records, self._id_headers) if self._id_headers else records
        for raw in (each for each in framed_records if each.key is not None):
            try:
                key, value = self._key(raw.key), None if raw.value is None else self._value(raw.value)
                data = None if key is None else write_key(key)
            except (RegistryUnavailable, KeyIdentityError) as error:
                raise StreamsError(f"cannot restore from {self._topic}: {error}", node=self.node.name) from error
            except Exception:
                if not skips_unreadable:  # the serde has changed, and fails when the row is used
                    yield raw
                continue
            timestamp = raw.timestamp
            if self._extractor is not None:
                timestamp = self._extract(Record(key, value, timestamp, raw.headers))
            if timestamp >= 0:
                self.time = max(self.time, timestamp)
                content = InputRecord(raw.offset, timestamp, data, None if value is None else raw.value, raw.headers)
                yield SourceRecord(raw.topic, raw.partition, content)

    def _extract(self, record: Record[Any, Any]) -> int:
        assert self._extractor is not None
        try:
            return self._extractor(record, self.time)
        except Exception as error:
            raise StreamsError(
                f"the timestamp extractor failed for a record of {self._topic}", node=self.node.name
            ) from error


def _with_schema_ids(
    records: RecordSlice | Sequence[SourceRecord], names: frozenset[str]
) -> RecordSlice | Sequence[SourceRecord]:
    """Move schema ids from these headers into the keys and values. A header would be wrong for the output's schema."""
    if isinstance(records, RecordSlice) and not any(map(records.has_header, names)):
        return records
    moved = []
    for record in source_records(records) if isinstance(records, RecordSlice) else records:
        ids = [header for header in record.headers if header[0] in names]
        key = None if record.key is None else framed(record.key, ids, is_key=True)
        value = None if record.value is None else framed(record.value, ids)
        headers = tuple(header for header in record.headers if header[0] not in names)
        content = InputRecord(record.offset, record.timestamp, key, value, headers)
        moved.append(SourceRecord(record.topic, record.partition, content))
    return moved


class PartitionGroup:
    """The input queues of a task, ordered by the timestamps of their first records."""

    __slots__ = ("_idle_ms", "_idle_until", "_partition", "lagging", "queues", "ready")

    def __init__(self, partition: int, max_idle_ms: int) -> None:
        self.queues: dict[str, RecordQueue] = {}
        """By topic. In the test driver, a key may be a pattern."""
        self.ready: Heap[RecordQueue] = Heap(RecordQueue.head_timestamp)
        """The queues that are not empty."""
        self.lagging: set[str] = set()
        """Topics with records that have not been fetched yet. Processing waits for them (KIP-695)."""
        self._partition, self._idle_ms = partition, max_idle_ms
        self._idle_until: dict[str, int] = {}

    def add(self, topic: str, records: RecordSlice | Sequence[SourceRecord]) -> None:
        """Enqueue records. Raises StreamsError if one cannot be deserialized, unless the handler skips it."""
        queue = self.queues[topic]
        was_empty = not queue
        queue.add(records)
        if was_empty and queue:
            self.ready.push(queue)

    def add_records(self, topic: str, records: Sequence[InputRecord]) -> None:
        """`add`, for records that do not carry their topic and partition."""
        self.add(topic, [SourceRecord(topic, self._partition, record) for record in records])

    def is_processable(self, now_ms: int) -> bool:
        """Whether a record is buffered, and no empty queue has to be waited for (`max.task.idle.ms`)."""
        if not len(self.ready):
            return False
        if self.lagging and any(not self.queues[topic] for topic in self.lagging):
            return False
        if self._idle_ms > 0:
            for topic, queue in self.queues.items():
                if queue:
                    self._idle_until.pop(topic, None)
                elif now_ms < self._idle_until.setdefault(topic, now_ms + self._idle_ms):
                    return False
        return True
