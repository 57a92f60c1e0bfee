"""What connectors are written with: records, tasks, connectors and their typed configurations.

A source of one's own:

```python
@dataclass(frozen=True, kw_only=True)
class CounterConfig:
    topic: Annotated[str, Setting("The topic to write to.")]
    step: Annotated[int, Setting("How far to count at a time.", minimum=1)] = 1


class CounterTask(SourceTask[CounterConfig]):
    async def poll(self) -> list[SourceRecord]:
        await anyio.sleep(1)
        count = self.context.offset({}).get("count", 0) + self.config.step
        return [SourceRecord(topic=self.config.topic, value=count, value_schema=INT64, source_offset={"count": count})]


class Counter(Connector[CounterConfig]):
    \"""Counts.\"""

    config_type = CounterConfig
    task_type = CounterTask
```

It is found by an entry point of its package: `[project.entry-points."ottla.connectors"]`, `Counter =
"my_package:Counter"`.

**Tasks** run in a process of their own, under Trio. Each of their methods may be `def` or `async def`: a plain one
runs in a thread and may block; no two run at a time. An exception fails the task, and the worker starts it again
after a pause, from the last committed offsets. `RetriableError` only asks for the same call again. `ConfigError` and
`DataError` say what is wrong with a setting or a record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from copy import copy
from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, Literal, Protocol, Self, TypeVar

from ottla._common.topic_partition import TopicPartition
from ottla.connect.schema import (
    BOOLEAN,
    BYTES,
    DATE,
    DECIMAL,
    FLOAT32,
    FLOAT64,
    INT8,
    INT16,
    INT32,
    INT64,
    STRING,
    TIME,
    TIMESTAMP,
    Field,
    Schema,
    SchemaType,
    array,
    map_of,
    optional,
    struct,
)
from ottla.connect.settings import ConfigError, Secret, Setting

C = TypeVar("C")
Json = Mapping[str, Any]
"""What JSON can say: source partitions and offsets are kept as such."""


class ConnectError(Exception):
    """What a connector cannot go on with. The message is what people read first: what happened, and the way out."""


class RetriableError(ConnectError):
    """It may work later: `poll` or `put` is called again, `put` with the same records."""


class DataError(ConnectError):
    """A record that cannot be converted or written; `errors.tolerance` decides what becomes of it."""


@dataclass(slots=True, frozen=True)
class Header:
    key: str
    value: Any
    schema: Schema | None = None


@dataclass(slots=True, kw_only=True)
class ConnectRecord:
    """What source and sink records share, and transforms work on. Nobody changes one: `derive` makes another."""

    topic: str
    value: Any
    key: Any = None
    key_schema: Schema | None = None
    value_schema: Schema | None = None
    partition: int | None = None
    timestamp_ms: int | None = None
    headers: tuple[Header, ...] = ()

    def derive(self, **changes: Any) -> Self:
        """The same record with other values in these fields."""
        made = copy(self)
        for name, value in changes.items():
            setattr(made, name, value)
        return made


@dataclass(slots=True, kw_only=True)
class SourceRecord(ConnectRecord):
    """A record on its way into a topic.

    `source_partition` names what is read (a file, a table), `source_offset` says where to go on behind this record.
    They are committed once the
    record is written, and are there again as `context.offset(source_partition)`. An offset of `None` is not kept.
    Offsets are committed for a whole `poll` at a time, so its records may share the last one.
    """

    source_partition: Json = field(default_factory=dict)
    source_offset: Json | None = None


@dataclass(slots=True, kw_only=True)
class SourceValues(Sequence[SourceRecord]):
    """Records without keys for one topic. `poll` may return this instead of a list.

    A connector without transforms then makes no object for each record, which is several times as fast.
    `source_offset(i)` is the offset behind `values[i]`.
    """

    topic: str
    values: Sequence[Any]
    value_schema: Schema | None
    timestamp_ms: int
    """The time of reading, for transforms. Without transforms the producer takes the time of sending."""
    source_partition: Json
    source_offset: Callable[[int], Json | None]

    def __len__(self) -> int:
        return len(self.values)

    def __getitem__(self, index: int | slice) -> Any:
        chosen = range(len(self.values))[index]
        if isinstance(chosen, range):
            return [self[number] for number in chosen]
        return SourceRecord(
            topic=self.topic,
            value=self.values[chosen],
            value_schema=self.value_schema,
            timestamp_ms=self.timestamp_ms,
            source_partition=self.source_partition,
            source_offset=self.source_offset(chosen),
        )


@dataclass(slots=True, kw_only=True)
class SinkRecord(ConnectRecord):
    """A record on its way out. The original place is where it was read, whatever transforms made of `topic`."""

    offset: int
    timestamp_type: Literal["CreateTime", "LogAppendTime", "NoTimestampType"] = "CreateTime"
    original_topic: str
    original_partition: int
    consumed: Any = field(default=None, repr=False, compare=False)
    """The record as the consumer read it: the runtime makes a dead letter from it."""

    @property
    def origin(self) -> TopicPartition:
        """The partition that the record was read from."""
        return TopicPartition(self.original_topic, self.original_partition)


class TaskContext(Protocol):
    """What a task may ask of the worker."""

    @property
    def connector(self) -> str:
        """The name of the connector."""

    @property
    def task(self) -> int:
        """The number of the task, from 0."""

    def report_progress(self, done: int, total: int | None = None, *, what: str = "records") -> None:
        """Say how far a snapshot is: people see a bar, the rate and the time left."""


class SourceContext(TaskContext, Protocol):
    @property
    def client_settings(self) -> Mapping[str, str] | None:
        """The settings of the task's producer, by Kafka's names. None in a preview, which must write nothing."""

    @property
    def resources(self) -> AsyncExitStack:
        """For an `async def start`: the clients that it enters here stay open until after `stop`."""

    def offset(self, partition: Json) -> Json:
        """Where to go on with a source partition: behind the last record that `poll` returned, at a start what was
        committed. Empty: at the start.
        """

    def offsets(self) -> Sequence[tuple[Json, Json]]:
        """All partitions of this connector, with their offsets."""

    def begin_at(self, partition: Json, offset: Json) -> None:
        """For `start`, where nothing was committed and the task chooses where to begin, such as the present end of a
        log: that is committed before its first record is written. Else a death before the first commit would have it
        begin somewhere else, and lose what came between.
        """

    def advance(self, partition: Json, offset: Json) -> None:
        """For a `poll` that returns no records: the source has moved on to this offset. It is committed behind the
        records of earlier polls.
        """

    @property
    def is_preview(self) -> bool:
        """Whether the records are only shown. The task must then leave nothing behind at the source."""


class SinkContext(TaskContext, Protocol):
    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions that this task has."""

    def report(self, record: SinkRecord, error: Exception) -> None:
        """Hand over a record that the target refuses. It becomes a dead letter, or fails the task, as
        `errors.tolerance` says.
        """

    def seek(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Read on from these offsets after this call."""

    def request_commit(self) -> None:
        """Commit offsets after this call, so that a crash repeats few records."""


class SourceTask(Generic[C]):
    """Reads from a system. `poll` is all that it needs."""

    def __init__(self, config: C, context: SourceContext) -> None:
        self.config = config
        self.context = context

    def start(self) -> Awaitable[None] | None:
        """Connect. Comes before everything else."""
        return None

    def poll(self) -> Awaitable[Sequence[SourceRecord]] | Sequence[SourceRecord]:
        """Return the next records. Wait for some up to about a second, then return `[]`: it is called again at once."""
        raise NotImplementedError

    def on_written(self, records: Sequence[SourceRecord]) -> Awaitable[None] | None:
        """The brokers have acknowledged these records, in the order of `poll`; those that were filtered are among
        them.
        """
        return None

    def on_skipped(self, record: SourceRecord) -> Awaitable[None] | None:
        """`errors.tolerance=all` has dropped this record without a dead letter. `on_written` will still list it."""
        return None

    def on_offsets_assigned(self, written: Sequence[tuple[SourceRecord, int]]) -> Awaitable[None] | None:
        """Each written record with its offset in its topic. If a task defines this, records are sent one by one."""
        return None

    def on_committed(self, offsets: Sequence[tuple[Json, Json]]) -> Awaitable[None] | None:
        """These partitions with their offsets are safe: what lies before them may be forgotten at the source."""
        return None

    def stop(self) -> Awaitable[None] | None:
        """Close connections. Comes last, also after a failure."""
        return None


class SinkTask(Generic[C]):
    """Writes into a system. `put` is all that it needs, if what it returns from is written."""

    def __init__(self, config: C, context: SinkContext) -> None:
        self.config = config
        self.context = context

    def start(self) -> Awaitable[None] | None:
        """Connect. Comes before everything else."""
        return None

    def open(
        self, partitions: Sequence[TopicPartition]
    ) -> Awaitable[Mapping[TopicPartition, int] | None] | Mapping[TopicPartition, int] | None:
        """These partitions are now this task's. A target that keeps the offsets with the data returns where to go on:
        exactly once.
        """
        return None

    def put(self, records: Sequence[SinkRecord]) -> Awaitable[None] | None:
        """Take records, in the order of their partitions. The same records may come again after a failure: write them
        so that it does no harm.

        Also called without records now and then, for what waits for a time.
        """
        raise NotImplementedError

    def finish(self, partitions: Sequence[TopicPartition]) -> Awaitable[None] | None:
        """No more records will come from these partitions: stop holding theirs back. `flush` and `close` follow."""
        return None

    def flush(
        self,
    ) -> Awaitable[Mapping[TopicPartition, int] | None] | Mapping[TopicPartition, int] | None:
        """Return when all that was put is safe at the target: offsets are committed after this.

        A task that holds records back returns the offset of the first of them, for each partition that has some.
        """
        return None

    def close(self, partitions: Sequence[TopicPartition]) -> Awaitable[None] | None:
        """These partitions go to somebody else. `flush` was called before."""
        return None

    def stop(self) -> Awaitable[None] | None:
        """Close connections. Comes last, also after a failure."""
        return None


class Connector(Generic[C]):
    """Says which configuration a connector has, and how its work is shared among tasks. Its docstring is its
    description.
    """

    config_type: ClassVar[type]
    """A dataclass with `Setting`s."""
    task_type: ClassVar[type[SourceTask[Any]] | type[SinkTask[Any]]]
    class_names: ClassVar[tuple[str, ...]] = ()
    """Other names in `connector.class`: Java classes whose configurations work here, first the one that is shown."""
    version: ClassVar[str] = ""
    """Ottla's where it is empty."""
    converter: ClassVar[str] = ""
    """The converter of keys, values and headers where the configuration names none; the worker's if it is empty."""
    exactly_once: ClassVar[bool] = False
    """Whether a source's offsets say all about where to go on, so that a transaction of records and offsets loses and
    doubles nothing.
    """

    def __init__(self, config: C) -> None:
        self.config = config

    def validate(self) -> None:
        """Look at the system itself, where that helps: a wrong password, a missing table. Raises ConfigError, which
        names the setting.
        """

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        """What each task has besides the connector's configuration, at most `tasks_max` of them.

        A source has one task and a sink `tasks_max`, unless it is said otherwise here. `validate` and this run in a
        thread of the worker and may block for some seconds.
        """
        return [{}] * (tasks_max if issubclass(self.task_type, SinkTask) else 1)

    def check_offset(self, partition: Json, offset: Json | None) -> None:
        """Refuse offsets that somebody sets by hand and that cannot be gone on from (None: forget the partition).
        Raises ConnectError.
        """


__all__ = [
    "BOOLEAN",
    "BYTES",
    "DATE",
    "DECIMAL",
    "FLOAT32",
    "FLOAT64",
    "INT8",
    "INT16",
    "INT32",
    "INT64",
    "STRING",
    "TIME",
    "TIMESTAMP",
    "ConfigError",
    "ConnectError",
    "ConnectRecord",
    "Connector",
    "DataError",
    "Field",
    "Header",
    "RetriableError",
    "Schema",
    "SchemaType",
    "Secret",
    "Setting",
    "SinkContext",
    "SinkRecord",
    "SinkTask",
    "SourceContext",
    "SourceRecord",
    "SourceTask",
    "SourceValues",
    "TaskContext",
    "TopicPartition",
    "array",
    "map_of",
    "optional",
    "struct",
]
