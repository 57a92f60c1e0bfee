"""Writes transaction markers to the partitions that this broker leads, and waits until they are committed.

The transaction coordinator requests them, directly or through WriteTxnMarkers. A marker for `__consumer_offsets` goes
through the group coordinator, whose state machine commits or discards the pending offsets.

Source: Kafka's `KafkaApis.handleWriteTxnMarkersRequest`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

import trio

from ottla._common.topics import CONSUMER_OFFSETS
from ottla.broker.clock import wall_ms
from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.observability.event_log import EventLog
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition, PendingAppend
    from ottla.broker.metadata.runtime import Published

log = EventLog("transaction_markers")

TopicPartition: TypeAlias = tuple[str, int]
EndOffsets: TypeAlias = Callable[[int, TransactionEnd], Awaitable[None]]
"""Ends a transaction in a partition of `__consumer_offsets`. May raise `KafkaError`."""

COMMIT_TIMEOUT_S: Final = 30
"""Maximum time for a marker to be committed. After it, the partition's result is REQUEST_TIMED_OUT."""

_RETRIABLE: Final = frozenset(
    {ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_COORDINATOR}
)
"""Group coordinator errors that a transaction coordinator does not expect. They map to NOT_LEADER_OR_FOLLOWER."""


class _Waiting:
    """A marker that is not known to be committed."""

    __slots__ = ("at", "error", "partition", "pending", "settled")

    def __init__(self, at: TopicPartition, partition: Partition, pending: PendingAppend) -> None:
        self.at = at
        self.partition = partition
        self.pending = pending
        self.settled = trio.Event()
        self.error = ErrorCode.REQUEST_TIMED_OUT
        """The result to report if the wait ends now."""

    def settle(self, error: ErrorCode) -> None:
        self.error = error
        self.settled.set()

    def poll(self) -> None:
        """Settle the marker if it has been committed or lost."""
        try:
            if self.pending.is_committed():
                self.settle(ErrorCode.NONE)
        except KafkaError as error:
            self.settle(error.code)


class TransactionMarkers:
    """The marker writer. Call `on_high_watermark` when a watched partition advances, `on_published` on new metadata."""

    def __init__(self, plane: DataPlane, end_offsets: EndOffsets) -> None:
        self._plane = plane
        self._end_offsets = end_offsets
        self._waiting: dict[TopicPartition, list[_Waiting]] = {}

    async def write(
        self,
        *,
        producer_id: int,
        producer_epoch: int,
        commit: bool,
        coordinator_epoch: int,
        transaction_version: int,
        partitions: Iterable[TopicPartition],
    ) -> Mapping[TopicPartition, ErrorCode]:
        """End a producer's transaction in these partitions. Writing a marker twice is harmless.

        Returns:
            The result of each partition. NONE: the marker is committed, and pending group offsets are committed or
            discarded. Retriable: UNKNOWN_TOPIC_OR_PARTITION (unless the topic was deleted), NOT_LEADER_OR_FOLLOWER,
            KAFKA_STORAGE_ERROR, REQUEST_TIMED_OUT. Fatal: INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED.
        """
        end = TransactionEnd(producer_id, producer_epoch, commit, coordinator_epoch, transaction_version)
        results: dict[TopicPartition, ErrorCode] = {}
        appended: list[_Waiting] = []
        of_groups: list[TopicPartition] = []
        try:
            # Append without yielding: appends in one event loop iteration are written and committed together.
            for at in dict.fromkeys(partitions):
                results[at] = self._append(at, end, appended, of_groups)
            with trio.move_on_after(COMMIT_TIMEOUT_S):
                await self._end_in_groups(of_groups, end, results)
                for waiting in appended:
                    await waiting.settled.wait()
        finally:
            for waiting in appended:
                self._unregister(waiting)
        return results | {waiting.at: waiting.error for waiting in appended}

    def _append(
        self, at: TopicPartition, end: TransactionEnd, appended: list[_Waiting], of_groups: list[TopicPartition]
    ) -> ErrorCode:
        """Append one marker and return its provisional result. Add pending work to `appended` or `of_groups`."""
        topic, index = at
        partition = self._plane.partition(topic, index)
        if partition is None:
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if topic == CONSUMER_OFFSETS:
            of_groups.append(at)
            return ErrorCode.REQUEST_TIMED_OUT
        partition.watch()
        try:
            pending = partition.append_marker(**end._asdict(), wall_ms=wall_ms())
        except KafkaError as error:
            partition.watch(False)
            return error.code
        waiting = _Waiting(at, partition, pending)
        self._waiting.setdefault(at, []).append(waiting)
        appended.append(waiting)
        waiting.poll()
        return waiting.error

    def is_open(self, at: TopicPartition, producer_id: int, producer_epoch: int) -> bool:
        """Return whether the producer may have an open transaction in the partition, at this or an earlier epoch."""
        partition = self._plane.partition(*at)
        try:
            known = () if partition is None else partition.producers()
        except KafkaError:
            return True
        return any(
            (found, start_offset >= 0) == (producer_id, True) and epoch <= producer_epoch
            for found, epoch, _, _, _, start_offset in known
        )

    async def _end_in_groups(
        self, partitions: Sequence[TopicPartition], end: TransactionEnd, results: dict[TopicPartition, ErrorCode]
    ) -> None:
        async def end_one(at: TopicPartition) -> None:
            try:
                await self._end_offsets(at[1], end)
                results[at] = ErrorCode.NONE
            except KafkaError as error:
                is_passing = error.code in _RETRIABLE
                results[at] = ErrorCode.NOT_LEADER_OR_FOLLOWER if is_passing else error.code

        if len(partitions) == 1:
            await end_one(partitions[0])  # the common case; avoids the cost of a task
            return
        async with trio.open_nursery() as nursery:
            for at in partitions:
                nursery.start_soon(end_one, at)

    def _unregister(self, waiting: _Waiting) -> None:
        waiting.partition.watch(False)
        here = self._waiting[waiting.at]
        here.remove(waiting)
        if not here:
            del self._waiting[waiting.at]

    def on_high_watermark(self, topic: str, partition: int) -> None:
        """Handle a change of a watched partition's high watermark, or the loss of appended records."""
        for waiting in self._waiting.get((topic, partition), ()):
            waiting.poll()

    def on_published(self, published: Published) -> None:
        """Fail the pending markers of partitions that are no longer served."""
        for at, here in self._waiting.items():
            if self._plane.partition(*at) is None:
                log.info("marker_abandoned", topic=at[0], partition=at[1])
                for waiting in here:
                    waiting.settle(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
