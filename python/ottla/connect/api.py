"""The connector API: records, tasks, connectors and their typed configurations.

A custom source connector:

```python
@dataclass(frozen=True, kw_only=True)
class CounterConfig:
    topic: Annotated[str, Setting("The topic to write to.")]
    step: Annotated[int, Setting("The increment per record.", minimum=1)] = 1


class CounterTask(SourceTask[CounterConfig]):
    async def poll(self) -> list[SourceRecord]:
        await anyio.sleep(1)
        count = self.context.offset({}).get("count", 0) + self.config.step
        return [SourceRecord(topic=self.config.topic, value=count, value_schema=INT64, source_offset={"count": count})]


class Counter(Connector[CounterConfig]):
    '''Counts.'''

    config_type = CounterConfig
    task_type = CounterTask
```

Register it as an entry point of its package: `Counter = "my_package:Counter"` under
`[project.entry-points."ottla.connectors"]`.

Each task runs in a separate process, under Trio. Each of its methods may be `def` or `async def`. A `def` method runs
in a thread and may block, and no two of them run concurrently. An exception fails the task, and the worker restarts it
from the last committed offsets after a backoff. `RetriableError` only retries the call. `ConfigError` reports an
invalid setting, and `DataError` an invalid record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Generic, Literal, TypeVar

from ottla._common.position import Position
from ottla._common.topic_partition import TopicPartition
from ottla.connect.contexts import SinkContext, SourceContext, TaskContext
from ottla.connect.records import ConnectRecord, Header, Json, SinkRecord, SourceRecord, SourceValues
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
Positions = Mapping[TopicPartition, Position | int]


class ConnectError(Exception):
    """An error that fails a connector or task, like Kafka's `ConnectException`.

    The message appears first in the status trace. It should name what failed and the next step.
    """


class RetriableError(ConnectError):
    """A temporary error: the call is retried with backoff and the same arguments.

    This applies to a source task's `poll`, and to a sink task's `open`, `put`, `finish`, `flush` and `close`.
    """


class DataError(ConnectError):
    """An error in converting or writing a record. `errors.tolerance` decides whether it fails the task."""


class BatchRejected(DataError):
    """Raised by a sink's `put` that has written none of its records, because at least one of them is at fault.

    The runtime calls `put` with smaller batches to find those records, and applies `errors.tolerance` to each. If that
    is `none`, it commits the records before the first one, and delivers none after it.
    """


class SourceTask(Generic[C]):
    """A task that reads from an external system, like Kafka's `SourceTask`. Only `poll` is required.

    Attributes:
        config: An instance of the connector's `config_type`.
        context: The interface to the worker.
    """

    def __init__(self, config: C, context: SourceContext) -> None:
        self.config = config
        self.context = context

    def start(self) -> Awaitable[None] | None:
        """Connect to the source system. Called before any other method.

        Raises:
            ConnectError: The task cannot start. Any exception fails the task, which the worker restarts after a
                backoff.
        """
        return None

    def poll(self) -> Awaitable[Sequence[SourceRecord]] | Sequence[SourceRecord]:
        """Return the next records.

        Wait up to about one second for records, then return `[]`. The runtime calls `poll` again immediately.

        Raises:
            RetriableError: The call should be retried after a backoff. Any other exception fails the task.
        """
        raise NotImplementedError

    def on_written(self, records: Sequence[SourceRecord]) -> Awaitable[None] | None:
        """Handle records that the brokers have acknowledged.

        Args:
            records: The records in `poll` order, including those that a transform filtered out.
        """
        return None

    def on_skipped(self, record: SourceRecord) -> Awaitable[None] | None:
        """Handle a record that `errors.tolerance=all` dropped because there is no dead letter queue.

        The record is still passed to `on_written`.
        """
        return None

    def on_rejected(self, record: SourceRecord, error: Exception) -> Awaitable[None] | None:
        """Handle a record that cannot be converted or written, and that no dead letter queue has taken.

        Override this method in a source that can report the failure to the record's sender. Such a record then never
        fails the task, even with `errors.tolerance=none`. It is still passed to `on_written`.

        Args:
            record: The record as `poll` returned it.
            error: The error of the transform or the converter, or the producer's `KafkaError`, also if ACLs deny.
        """
        return None

    def on_offsets_assigned(self, written: Sequence[tuple[SourceRecord, int]]) -> Awaitable[None] | None:
        """Handle the Kafka offsets of acknowledged records.

        Overriding this method makes the runtime pass records to the producer one by one.

        Args:
            written: A `(record, offset in its Kafka partition)` pair for each written record.
        """
        return None

    def on_committed(self, offsets: Sequence[tuple[Json, Json]]) -> Awaitable[None] | None:
        """Handle committed source offsets. The source system may discard the data before them.

        Args:
            offsets: `(source partition, offset)` pairs.
        """
        return None

    def stop(self) -> Awaitable[None] | None:
        """Close connections. Called last, also after a failure."""
        return None


class SinkTask(Generic[C]):
    """A task that writes to an external system, like Kafka's `SinkTask`.

    Only `put` is required, provided that the records are durable when it returns: their offsets are then committed at
    once. Otherwise override `flush` too. A task that has lost its partitions, for example while it was frozen, gets no
    further call but `stop`.

    Attributes:
        config: An instance of the connector's `config_type`.
        context: The interface to the worker.
        put_records_max: The maximum number of records per `put`, such as those of one request. `None` means a poll.
        stops_at_error: Set by the runtime: whether a rejected record fails the task, as with `errors.tolerance=none`.
    """

    put_records_max: int | None = None
    stops_at_error = False

    def __init__(self, config: C, context: SinkContext) -> None:
        self.config = config
        self.context = context

    def start(self) -> Awaitable[None] | None:
        """Connect to the target system. Called before any other method.

        Raises:
            ConnectError: The task cannot start. Any exception fails the task, which the worker restarts after a
                backoff.
        """
        return None

    def remedy(self, partition: TopicPartition, shared_offset: int) -> str:
        """Say how to go on if a stored position is from another history, which differs from this offset on."""
        return f"remove the target's data from offset {shared_offset} on, and set its stored offset to that"

    def open(self, partitions: Sequence[TopicPartition]) -> Awaitable[Positions | None] | Positions | None:
        """Handle newly assigned partitions.

        Args:
            partitions: The partitions added to this task's assignment.

        Returns:
            The positions that the target stores with its data, for exactly-once delivery. `None` resumes from the
            committed offsets. A recreated topic is read from its start. Another history fails the task.

        Raises:
            RetriableError: The call should be retried after a backoff. Any other exception fails the task.
        """
        return None

    def put(self, records: Sequence[SinkRecord]) -> Awaitable[None] | None:
        """Write records to the target system.

        Records may be redelivered after a failure, so writes should be idempotent.

        Args:
            records: The records, in offset order within each partition. Also called periodically with no records, for
                time-based work.

        Raises:
            BatchRejected: Nothing was written, because a record is at fault.
            RetriableError: The call should be retried with the same records. Any other exception fails the task.
        """
        raise NotImplementedError

    def probe(self) -> Awaitable[None] | None:
        """Check that the target does not reject every request. Called before a record of `BatchRejected` is skipped.

        Raises:
            BatchRejected: It rejects even a request without records. The task fails unless a later batch succeeds.
        """
        return None

    def finish(self, partitions: Sequence[TopicPartition]) -> Awaitable[None] | None:
        """Write any records that the task still holds back for these partitions.

        Called when `put` will receive no more records from the partitions. `flush` and `close` are called next.

        Raises:
            RetriableError: The call should be retried after a backoff. Any other exception fails the task.
        """
        return None

    def flush(
        self,
    ) -> Awaitable[Mapping[TopicPartition, int] | None] | Mapping[TopicPartition, int] | None:
        """Wait until all records passed to `put` are durable in the target system. Offsets are committed afterwards.

        Returns:
            The offset of the first record that the task holds back, for each partition that has one. `None` if it holds
            back no records.

        Raises:
            RetriableError: The call should be retried after a backoff. Any other exception fails the task.
        """
        return None

    def close(self, partitions: Sequence[TopicPartition]) -> Awaitable[None] | None:
        """Release partitions that are no longer assigned to this task. Called after `flush`.

        Raises:
            RetriableError: The call should be retried after a backoff. Any other exception fails the task.
        """
        return None

    def target_key(self, record: SinkRecord) -> Hashable | None:
        """Return what a record overwrites or deletes in the target, such as a row. `None` if it is only appended.

        A replay skips a dead letter if the topics have a newer record with the same target key. Must not block.
        """
        return None

    def time_ms_of(self, record: SinkRecord) -> int:
        """Return a record's time. Override it to receive all partitions merged in this order. Must not block."""
        return record.timestamp_ms or 0

    def without_newer(self, record: SinkRecord, newer: SinkRecord) -> SinkRecord | None:
        """Return the part of a dead letter that a newer record leaves in place, if the target merges records."""
        return None

    def stop(self) -> Awaitable[None] | None:
        """Close connections, without writing. Called last, also after a failure or the loss of the partitions."""
        return None


@dataclass(frozen=True, slots=True)
class Guarantee:
    """What a sink's target holds after crashes, takeovers and timeouts. `ottla.testing.sinks` tests it.

    Attributes:
        delivery: `exactly once`: each record is in the target once. `last record wins`: each key ends with its last
            record. `at least once`: each crash, takeover or timed-out attempt repeats at most one batch.
        when: The settings for which this holds, in Markdown. Empty means the defaults.
        cannot_prevent: What may still go wrong, in Markdown.
        is_fenced: Whether the target rejects a late write. If not, a request that was already on its way when its task
            froze or timed out may undo later records under `last record wins`.
    """

    delivery: Literal["exactly once", "last record wins", "at least once"]
    when: str = ""
    cannot_prevent: str = ""
    is_fenced: bool = True


class Connector(Generic[C]):
    """A connector, which declares a configuration and divides the work among tasks, like Kafka's `Connector`.

    A subclass sets `config_type` and `task_type`. Its docstring is the description that users see.

    Attributes:
        config: An instance of `config_type`.
    """

    config_type: ClassVar[type]
    """A dataclass whose fields are annotated with `Setting`."""
    task_type: ClassVar[type[SourceTask[Any]] | type[SinkTask[Any]]]
    class_names: ClassVar[tuple[str, ...]] = ()
    """Aliases for `connector.class`: Java classes with compatible configurations. The first one is displayed."""
    version: ClassVar[str] = ""
    """The plugin version. Empty means Ottla's version."""
    converter: ClassVar[str] = ""
    """The default converter for keys, values and headers. Empty means the worker's converters."""
    exactly_once: ClassVar[bool] = False
    """Whether a source can resume from its offsets alone, which exactly-once delivery requires (KIP-618)."""
    guarantees: ClassVar[tuple[Guarantee, ...]] = ()
    """A sink's guarantee with the default settings, followed by those with other settings."""
    producer_defaults: ClassVar[Mapping[str, str]] = {}
    """Defaults for a source's producer. The worker's `producer.*` and `producer.override.*` take precedence."""

    def __init__(self, config: C) -> None:
        self.config = config

    def validate(self) -> None:
        """Validate the configuration against the external system, to detect a wrong password or a missing table.

        Runs in a worker thread and may block for a few seconds.

        Raises:
            ConfigError: A setting is invalid. The error names it.
        """

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        """Divide the work among tasks.

        By default, a source has one task and a sink has `tasks_max`. Runs in a worker thread and may block for a few
        seconds.

        Args:
            tasks_max: The maximum number of tasks, from `tasks.max`.

        Returns:
            For each task, the settings that are added to the connector's configuration.
        """
        return [{}] * (tasks_max if issubclass(self.task_type, SinkTask) else 1)

    def check_offset(self, partition: Json, offset: Json | None) -> None:
        """Validate a source offset that a user sets through the REST API (KIP-875).

        Args:
            partition: The source partition.
            offset: The new offset, or `None` to reset the partition.

        Raises:
            ConnectError: The connector cannot resume from this offset.
        """


__all__ = [
    "BOOLEAN", "BYTES", "DATE", "DECIMAL", "FLOAT32", "FLOAT64", "INT8", "INT16", "INT32", "INT64", "STRING", "TIME",
    "TIMESTAMP", "BatchRejected", "ConfigError", "ConnectError", "ConnectRecord", "Connector", "DataError", "Field",
    "Guarantee", "Header", "Json", "Position", "RetriableError", "Schema", "SchemaType", "Secret", "Setting",
    "SinkContext", "SinkRecord", "SinkTask", "SourceContext", "SourceRecord", "SourceTask", "SourceValues",
    "TaskContext", "TopicPartition", "array", "map_of", "optional", "struct",
]  # fmt: skip
