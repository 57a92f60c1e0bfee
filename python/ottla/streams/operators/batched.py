"""Operators that do not answer record by record: functions that wait for others, and functions of whole batches.

What they hold is forwarded before each commit, so that nothing is committed that has no result yet.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol

from ottla.streams.errors import StreamsError
from ottla.streams.operators.node import Columns, Node, TaskView
from ottla.streams.records import Headers


class Result(Protocol):
    """As `concurrent.futures.Future`."""

    def done(self) -> bool: ...
    def result(self) -> Any: ...


class Background(Protocol):
    """Runs coroutines beside the task."""

    def start(self, function: Callable[[Any], Awaitable[Any]], value: Any) -> Result: ...

    def wait(self, results: list[Result]) -> None:
        """Until one of them is there."""


class _Held(NamedTuple):
    key: Any
    value: Any
    timestamp: int
    headers: Headers
    source: Any


class Holding(Node):
    """Base of nodes that hold records back until `finish`."""

    __slots__ = ()

    def advance(self) -> None:
        """Forward what is ready."""

    def finish(self) -> None:
        """Forward all."""
        raise NotImplementedError

    def _emit(self, held: _Held, key: Any, value: Any, timestamp: int) -> None:
        task = self.task
        before = task.source, task.timestamp, task.headers
        task.source, task.timestamp, task.headers = held.source, held.timestamp, held.headers
        try:
            self.forward(key, value, timestamp, held.headers)
        finally:
            task.source, task.timestamp, task.headers = before


class MapAsync(Holding):
    """Other values, from a function that waits for somebody, for some records at a time."""

    __slots__ = ("_background", "_concurrency", "_mapper", "_ordered", "_waiting")

    def __init__(self, mapper: Callable[[Any], Awaitable[Any]], *, concurrency: int, ordered: bool) -> None:
        self._mapper = mapper
        self._concurrency = concurrency
        self._ordered = ordered

    def open(self, task: TaskView) -> None:
        super().open(task)
        self._background: Background = task.background
        self._waiting: deque[tuple[_Held, Result]] = deque()

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        while len(self._waiting) >= self._concurrency:
            if not self._ordered:
                self._background.wait([result for _, result in self._waiting])
                self.advance()
            else:
                self._take(*self._waiting.popleft())
        held = _Held(key, value, timestamp, headers, self.task.source)
        self._waiting.append((held, self._background.start(self._mapper, value)))

    def advance(self) -> None:
        if self._ordered:
            while self._waiting and self._waiting[0][1].done():
                self._take(*self._waiting.popleft())
            return
        waiting, self._waiting = self._waiting, deque()
        while waiting:
            held, result = waiting.popleft()
            if result.done():
                self._take(held, result)
            else:
                self._waiting.append((held, result))

    def finish(self) -> None:
        while self._waiting:
            if not self._ordered:
                self._background.wait([result for _, result in self._waiting])
                self.advance()
            else:
                self._take(*self._waiting.popleft())

    def _take(self, held: _Held, result: Result) -> None:
        try:
            value = result.result()
        except Exception as error:
            self.task.source = held.source
            self.task.timestamp = held.timestamp
            self.task.judge(self.task.config.processing_handler, self.name, error)
            return
        self._emit(held, held.key, value, held.timestamp)


class MapBatches(Holding):
    """Other values, from a function of Arrow batches."""

    __slots__ = ("_arrow", "_function", "_held", "_max_records")

    def __init__(self, function: Callable[[Any], Any], *, max_records: int) -> None:
        self._function = function
        self._max_records = max_records

    def open(self, task: TaskView) -> None:
        super().open(task)
        try:
            import pyarrow
        except ModuleNotFoundError as error:
            raise StreamsError("map_batches needs pyarrow: pip install 'ottla[arrow]'", node=self.name) from error
        self._arrow = pyarrow
        self._held = Columns([], [], [], [], [])

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        held = self._held
        held.keys.append(key)
        held.values.append(value)
        held.timestamps.append(timestamp)
        held.headers.append(headers)
        held.sources.append(self.task.source)
        if not self.room:
            self.finish()

    @property
    def room(self) -> int:
        """How many more records the batch takes."""
        return self._max_records - len(self._held.keys)

    def process_columns(self, columns: Columns) -> bool:
        if len(columns.keys) > self.room:
            return False
        held: Any
        for held, new in zip(self._held, columns, strict=True):
            held.extend(new)
        if not self.room:
            self.finish()
        return True

    def advance(self) -> None:
        if not self.task.is_processable():
            self.finish()

    def finish(self) -> None:
        held, self._held = self._held, Columns([], [], [], [], [])
        if not held.keys:
            return
        try:
            values = self._apply(held)
        except Exception as error:
            task = self.task
            for task.source, task.timestamp in zip(held.sources, held.timestamps, strict=True):
                task.judge(task.config.processing_handler, self.name, error)
            return
        if len(values) != len(held.keys):
            text = f"{self.name} gave {len(values)} values for a batch of {len(held.keys)} records"
            raise StreamsError(text, node=self.name)
        results = held._replace(values=values)
        if len(self.children) != 1 or not self.children[0].process_columns(results):
            for record in map(_Held, *results):
                self._emit(record, record.key, record.value, record.timestamp)

    def _apply(self, held: Columns) -> list[Any]:
        arrow = self._arrow
        columns = {"key": held.keys, "value": held.values, "timestamp": arrow.array(held.timestamps, arrow.int64())}
        values = self._function(arrow.RecordBatch.from_pydict(columns))
        for name in ("to_pylist", "to_list", "tolist"):  # Arrow, Polars, NumPy
            if hasattr(values, name):
                return getattr(values, name)()  # type: ignore[no-any-return]
        return list(values)
