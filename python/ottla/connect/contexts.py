"""The interfaces from a task to its worker. `ottla.connect.api` exports them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Protocol

from ottla._common.position import Position
from ottla._common.topic_partition import TopicPartition
from ottla.connect.records import Json, SinkRecord


class TaskContext(Protocol):
    """The interface from a task to its worker."""

    @property
    def connector(self) -> str:
        """The name of the connector."""

    @property
    def task(self) -> int:
        """The zero-based task ID."""

    def report_progress(self, done: int, total: int | None = None, *, what: str = "records") -> None:
        """Report the progress of a snapshot, which users see as a progress bar with the rate and the remaining time.

        Args:
            done: The number of items processed so far.
            total: The total number of items, or `None` if it is unknown.
            what: The plural name of the items.
        """


class SourceContext(TaskContext, Protocol):
    """The context of a source task, like Kafka's `SourceTaskContext`."""

    @property
    def client_settings(self) -> Mapping[str, str] | None:
        """The task's producer settings, by their Kafka names. `None` in a preview, which must not write."""

    @property
    def resources(self) -> AsyncExitStack:
        """An exit stack for an `async def start`. Clients entered on it stay open until after `stop`."""

    def offset(self, partition: Json) -> Json:
        """Return the offset at which to resume a source partition.

        Args:
            partition: The source partition.

        Returns:
            The offset of the last record that `poll` returned or, at startup, the committed offset. An empty mapping if
            there is neither.
        """

    def offsets(self) -> Sequence[tuple[Json, Json]]:
        """Return a `(source partition, offset)` pair for each known source partition of this connector."""

    def begin_at(self, partition: Json, offset: Json) -> None:
        """Commit an initial offset before the first record is written.

        Call this from `start` when no offset is committed and the task chooses its starting position, such as the
        current end of a log. Otherwise a crash before the first commit would restart the task at a later position and
        lose the changes in between.

        Args:
            partition: The source partition.
            offset: The starting position.
        """

    def advance(self, partition: Json, offset: Json) -> None:
        """Advance a source offset from a `poll` that returns no records.

        The offset is committed after the records of earlier polls have been acknowledged.

        Args:
            partition: The source partition.
            offset: The new position.
        """

    @property
    def is_preview(self) -> bool:
        """Whether the records are only displayed. If so, the task must leave no state in the source system."""


class SinkContext(TaskContext, Protocol):
    """The context of a sink task, like Kafka's `SinkTaskContext`."""

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions assigned to this task."""

    @property
    def topic_ids(self) -> Mapping[str, str]:
        """The id of each consumed topic, by name (KIP-516).

        When a topic is recreated, its partitions are closed and opened again.
        """

    def partition_count(self, topic: str) -> int:
        """Return the number of partitions of a consumed topic, including those of other tasks."""

    def position_after(self, record: SinkRecord) -> Position:
        """Return the position to store with a record's data, for `SinkTask.open`."""

    def report(self, record: SinkRecord, error: Exception) -> None:
        """Report a record that the target system rejects (KIP-610).

        After the current call returns, the record goes to the dead letter queue or fails the task, according to
        `errors.tolerance`.

        Args:
            record: The record as `put` received it.
            error: The reason for the rejection.
        """

    async def confirm_ownership(self, *, max_age_ms: int = 0) -> None:
        """Confirm with the group coordinator that this task still owns its partitions, or else cancel the current call.

        The runtime does this before each call that may write, unless it has in the last second. Call it before a
        task's own retry, or before overwriting what a successor may have written. In a `def` method, call it through
        `anyio.from_thread.run`.

        Args:
            max_age_ms: Send no request if the last confirmation is younger than this.
        """

    async def has_written_before(self) -> bool:
        """Return whether any task of this connector may have written to the target, also before a crash.

        Call it from `open`. If it is true, the target may already have the first records of those partitions, or may
        still be working on them. In a `def` method, call it through `anyio.from_thread.run`.
        """

    def seek(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Resume consuming from these offsets after the current call returns."""

    def request_commit(self) -> None:
        """Request a `flush` and an offset commit after the current call, so that a crash redelivers fewer records.

        If `flush` then holds records back, `put` is called again at once, without records.
        """
