"""The Processor API: nodes that users write. As Kafka's, in snake_case."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Generic, TypeVar

from ottla.streams.config import ProcessorWrapper
from ottla.streams.core.context import TaskContext
from ottla.streams.core.heap import Heap
from ottla.streams.core.punctuation import Cancellable, Punctuator, Schedule, TimeKind
from ottla.streams.errors import StreamsError
from ottla.streams.operators.node import Node, Process, nothing
from ottla.streams.records import Headers, Record, RecordMetadata, checked_timestamp

KIn = TypeVar("KIn")
VIn = TypeVar("VIn")
KOut = TypeVar("KOut")
VOut = TypeVar("VOut")


class ProcessorContext(Generic[KOut, VOut]):
    """What a processor can do besides computing. One for each node of each task."""

    __slots__ = ("_children", "_key", "_node", "_task")

    def __init__(self, node: Node, task: TaskContext, children: dict[str, Process], *, fixed_key: bool) -> None:
        self._node = node
        self._task = task
        self._children = children
        self._key: tuple[Any] | None = (None,) if fixed_key else None

    def forward(self, record: Record[KOut, VOut], child: str | None = None) -> None:
        """Hand a record to all nodes behind this one, or to one of them by its name.

        Raises: StreamsError if there is no such child, or if a fixed-key processor changed the key. ValueError for a
            negative timestamp.
        """
        key, value, timestamp, headers = record
        checked_timestamp(timestamp)
        if self._key is not None and key is not self._key[0]:
            raise StreamsError("a fixed-key processor must not change the key", node=self._node.name)
        if child is None:
            target = self._node.forward
        elif child in self._children:
            target = self._children[child]
        else:
            raise StreamsError(f"{self._node.name} has no child {child}", node=self._node.name)
        task = self._task
        before = task.timestamp, task.headers
        try:
            target(key, value, timestamp, headers)
        finally:
            task.timestamp, task.headers = before

    def schedule(
        self, interval_ms: int, time: TimeKind, punctuator: Punctuator, *, start_ms: int | None = None
    ) -> Cancellable:
        """Have `punctuator` called each time that `interval_ms` have passed.

        Args:
            time: "stream" is the time of the records, which stands still when none come.
            start_ms: The first call, to which all others are aligned. By default one interval from now, or the first
                record.
        """
        if interval_ms < 1:
            raise ValueError(f"interval_ms must be at least 1, got {interval_ms}")
        if start_ms is not None and start_ms < 0:
            raise ValueError(f"start_ms must not be negative, got {start_ms}")
        task = self._task
        now, first = (task.stream_time, 0) if time == "stream" else (task.now_ms, task.now_ms + interval_ms)
        schedule = Schedule(
            first if start_ms is None else start_ms, interval_ms, self._node.name, punctuator, Cancellable()
        )
        if start_ms is not None and start_ms < now:
            schedule = schedule.after(now)
        task.schedules.setdefault("stream" if time == "stream" else "wall-clock", Heap(attrgetter("time"))).push(
            schedule
        )
        return schedule.cancellable

    def commit(self) -> None:
        """Ask for a commit soon."""
        self._task.commit_requested = True

    def get_state_store(self, name: str) -> Any:
        """Raises StreamsError if the store is not connected to this processor."""
        return self._task.store(name, self._node.name)

    @property
    def record_metadata(self) -> RecordMetadata:
        source = self._task.source
        return RecordMetadata(source.topic, source.partition, source.offset)

    @property
    def current_stream_time_ms(self) -> int:
        """The latest timestamp that this task has seen; -1 before the first record."""
        return self._task.stream_time

    @property
    def current_system_time_ms(self) -> int:
        return self._task.now_ms

    @property
    def task_id(self) -> str:
        return self._task.task_id

    @property
    def application_id(self) -> str:
        return self._task.config.application_id


class Processor(Generic[KIn, VIn, KOut, VOut]):
    """Base class of processors. Each task has an instance of its own."""

    context: ProcessorContext[KOut, VOut]

    def init(self, context: ProcessorContext[KOut, VOut]) -> None:
        """Get stores and schedule punctuations. Called once, before the first record."""
        self.context = context

    def process(self, record: Record[KIn, VIn]) -> None:
        raise NotImplementedError

    def close(self) -> None:
        """The task ends."""


class FixedKeyProcessor(Processor[KIn, VIn, KIn, VOut]):
    """A processor that leaves keys as they are, so that what follows needs no repartition topic."""


class ValueTransformer:
    """Base of what `KTable.transform_values` runs: like a mapper, with stores and a context. Each task has its own."""

    context: Any

    def init(self, context: Any) -> None:
        """Get stores. `context.forward` is not for transformers."""
        self.context = context

    def transform(self, key: Any, value: Any) -> Any:
        """The new value. Also called for deletes, with None."""
        raise NotImplementedError

    def close(self) -> None:
        """The task ends."""


def context_for(name: str, task: TaskContext) -> ProcessorContext[Any, Any]:
    """The context for a `ValueTransformer` in the named node. It has no children to forward to."""
    node = Node()
    node.name, node.forward = name, nothing
    return ProcessorContext(node, task, {}, fixed_key=False)


class UserNode(Node):
    """Runs a processor."""

    __slots__ = ("_fixed_key", "_processor", "_supplier", "_targets", "_user_context")

    def __init__(self, supplier: Callable[[], Processor[Any, Any, Any, Any]], *, fixed_key: bool = False) -> None:
        self._supplier = supplier
        self._fixed_key = fixed_key

    def link(self, entry_point: Callable[[Node], Process]) -> None:
        super().link(entry_point)
        self._targets = {child.name: entry_point(child) for child in self.children}

    def open(self, task: TaskContext) -> None:
        super().open(task)
        self._processor = self._supplier()
        self._user_context: ProcessorContext[Any, Any] = ProcessorContext(
            self, task, self._targets, fixed_key=self._fixed_key
        )
        self._processor.init(self._user_context)

    def close(self) -> None:
        self._processor.close()

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        task = self.context
        task.timestamp, task.headers = timestamp, headers
        if self._fixed_key:
            self._user_context._key = (key,)
        self._processor.process(Record(key, value, timestamp, headers))


class WrappedNode(Node):
    """Stands in for a node among its parents' children, and passes each record through `processor.wrapper.class`."""

    __slots__ = ("_process",)

    def __init__(self, node: Node, wrapper: ProcessorWrapper) -> None:
        self.name = node.name
        self._process = wrapper(node.name, lambda record: node.process(*record))

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        self._process(Record(key, value, timestamp, headers))
