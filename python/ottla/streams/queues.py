"""Records that wait for their turn, and callbacks that wait for their time."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeAlias

from ottla.streams.errors import StreamsError
from ottla.streams.heap import Heap
from ottla.streams.operators.node import Columns, convert_all
from ottla.streams.records import NO_HEADERS, NO_TIMESTAMP, Headers, Record
from ottla.streams.serdes import Serde
from ottla.streams.timestamps import TimestampExtractor

if TYPE_CHECKING:
    from ottla.streams.operators.node import Node
    from ottla.streams.processor import Cancellable, Punctuator


class InputRecord(NamedTuple):
    """A record as it was read from a topic."""

    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: Headers = NO_HEADERS


class Source:
    """The record that is being processed, as far as others may ask for it. The native SourceRecord has its fields."""

    __slots__ = ("headers", "key", "offset", "partition", "timestamp", "topic", "value")

    def __init__(self, topic: str | None, partition: int, record: InputRecord) -> None:
        self.topic = topic
        self.partition = partition
        self.offset, self.timestamp, self.key, self.value, self.headers = record


NO_SOURCE: Final = Source(None, -1, InputRecord(-1, NO_TIMESTAMP, None, None))


Queued: TypeAlias = tuple[Any, Any, int, Source]
"""Key, value, timestamp and source of a record that can be processed; timestamp -1: the last of some that could not."""


class Unreadable(Protocol):
    """Told of a record whose bytes are not what the serdes expect. Raises if the application shall stop."""

    def __call__(self, node: Node, source: Source, error: Exception) -> None: ...


class RecordQueue:
    """The records of one partition. Only the first is read with the serdes, when its turn is near."""

    __slots__ = (
        "_extractor",
        "_head",
        "_key",
        "_raw",
        "_topic",
        "_unreadable",
        "_value",
        "added",
        "node",
        "time",
    )

    def __init__(
        self,
        topic: str,
        node: Node,
        serdes: tuple[Serde[Any], Serde[Any]],
        extractor: TimestampExtractor | None,
        unreadable: Unreadable,
    ) -> None:
        self.node = node
        self.added = 0
        self.time = NO_TIMESTAMP
        """The latest timestamp that was taken out."""
        self._topic = topic
        self._key, self._value = serdes[0].deserialize, serdes[1].deserialize
        self._extractor = extractor
        self._unreadable = unreadable
        self._raw: deque[Source] = deque()
        self._head: Queued | None = None

    def __bool__(self) -> bool:
        """Whether records wait."""
        return self._head is not None

    def head_timestamp(self) -> int:
        return NO_TIMESTAMP if self._head is None else self._head[2]

    def __len__(self) -> int:
        return len(self._raw) + (self._head is not None)

    def first_offset(self) -> int:
        """Of the first record that waits."""
        assert self._head is not None
        return self._head[3].offset

    def add(self, records: Sequence[Source]) -> None:
        self.added += len(records)
        self._raw.extend(records)
        self._read_head()

    def take(self) -> Queued:
        head = self._head
        assert head is not None
        self._head = None
        self.time = max(self.time, head[2])
        if self._raw:
            self._read_head()
        return head

    def take_run(self, limit: int, before: int) -> Iterator[Queued]:
        """`take` up to `limit` records: the first one, and the next ones while their timestamps are below `before`."""
        raw, read_key, read_value = self._raw, self._key, self._value
        if self._extractor is not None:
            yield self.take()
            while (limit := limit - 1) and self._head is not None and self._head[2] < before:
                yield self.take()
            return
        head, self._head = self._head, None
        assert head is not None
        time = max(self.time, head[2])
        yield head
        for _ in range(min(limit - 1, len(raw))):
            source = raw.popleft()
            key, value, timestamp = source.key, source.value, source.timestamp
            if not 0 <= timestamp < before:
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
                raw.appendleft(source)  # _read_head reports it
                break
            if timestamp > time:  # noqa: PLR1730  # a call of max costs several times as much
                time = timestamp
            yield head
        self.time = time
        self._read_head()

    def take_columns(self, limit: int) -> Columns | None:
        """`take` up to `limit` records at once. Takes none and returns None if one of them needs a closer look."""
        if self._extractor is not None or self._head is None or self._head[2] < 0:
            return None
        sources = [self._head[3], *islice(self._raw, limit - 1)]
        keys = convert_all(self._key, [source.key for source in sources])
        values = convert_all(self._value, [source.value for source in sources])
        timestamps = [source.timestamp for source in sources]
        if keys is None or values is None or min(timestamps) < 0:
            return None
        for _ in range(len(sources) - 1):
            self._raw.popleft()
        self._head, self.time = None, max(self.time, *timestamps)
        self._read_head()
        return Columns(keys, values, timestamps, [source.headers for source in sources], sources)

    def _read_head(self) -> None:
        left_out: Source | None = None
        while self._head is None and self._raw:
            raw = source = self._raw.popleft()
            try:
                key = None if raw.key is None else self._key(raw.key)
                value = None if raw.value is None else self._value(raw.value)
            except Exception as error:
                self._unreadable(self.node, source, error)
                left_out = source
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
                left_out = source
            else:
                self._head = (key, value, timestamp, source)
        if self._head is None and left_out is not None:
            self._head = (None, None, NO_TIMESTAMP, left_out)

    def _extract(self, record: Record[Any, Any]) -> int:
        assert self._extractor is not None
        try:
            return self._extractor(record, self.time)
        except Exception as error:
            raise StreamsError(
                f"the timestamp extractor failed for a record of {self._topic}", node=self.node.name
            ) from error


class _Schedule(NamedTuple):
    time: int
    interval_ms: int
    node: Node
    punctuator: Punctuator
    cancellable: Cancellable

    def after(self, now: int) -> _Schedule:
        """The next time that is later than now; those that were missed are skipped."""
        missed = max(0, (now - self.time) // self.interval_ms)
        return self._replace(time=self.time + (missed + 1) * self.interval_ms)


class PunctuationQueue:
    """Callbacks of one kind of time."""

    __slots__ = ("_schedules",)

    def __init__(self) -> None:
        self._schedules: Heap[_Schedule] = Heap(lambda schedule: schedule.time)

    def schedule(
        self,
        node: Node,
        interval_ms: int,
        punctuator: Punctuator,
        cancellable: Cancellable,
        *,
        first: int,
        not_before: int | None = None,
    ) -> None:
        """`not_before` skips calls whose time has passed already."""
        schedule = _Schedule(first, interval_ms, node, punctuator, cancellable)
        self._schedules.push(schedule.after(not_before) if not_before is not None and first < not_before else schedule)

    def punctuate(self, now: int, call: Callable[[Node, Punctuator, int], None]) -> bool:
        """Call what is due. Returns whether something was."""
        called = False
        while (schedule := self._schedules.peek()) is not None and schedule.time <= now:
            self._schedules.pop()
            if not schedule.cancellable.cancelled:
                called = True
                call(schedule.node, schedule.punctuator, now)
                if not schedule.cancellable.cancelled:
                    self._schedules.push(schedule.after(now))
        return called
