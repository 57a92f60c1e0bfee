"""Writes transaction markers to the partitions that this broker leads, and waits until they are committed.

The transaction coordinator requests them, directly or through WriteTxnMarkers. A marker for `__consumer_offsets` goes
through the group coordinator, whose state machine commits or discards the pending offsets.

Source: Kafka's `KafkaApis.handleWriteTxnMarkersRequest`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

import trio
from msgspec import Struct

from ottla._common.topics import CONSUMER_OFFSETS
from ottla.broker.clock import wall_ms
from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.network.pending_reply import Get, PendingReply, finished
from ottla.broker.observability.event_log import EventLog
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition, PendingAppend
    from ottla.broker.metadata.runtime import Published

log = EventLog("transaction_markers")

TopicPartition: TypeAlias = tuple[str, int]
Results: TypeAlias = Mapping[TopicPartition, ErrorCode]
EndOffsets: TypeAlias = Callable[[int, TransactionEnd], object]
"""Ends a transaction in a partition of `__consumer_offsets`. May return a `PendingReply`, or raise `KafkaError`."""

COMMIT_TIMEOUT_S: Final = 30
"""Maximum time for a marker to be committed. After it, the partition's result is REQUEST_TIMED_OUT."""

_RETRIABLE: Final = frozenset(
    {ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_COORDINATOR}
)
"""Group coordinator errors that a transaction coordinator does not expect. They map to NOT_LEADER_OR_FOLLOWER."""


class _Write(Struct, eq=False):
    """The markers of one transaction."""

    deadline_s: float
    """On Trio's clock."""
    results: dict[TopicPartition, ErrorCode]
    left: set[TopicPartition]
    """The partitions whose marker is not known to be committed or lost."""
    reply: PendingReply | None = None


class TransactionMarkers:
    """The marker writer. Call `on_high_watermark` when a watched partition advances, `on_published` on new metadata."""

    def __init__(self, plane: DataPlane, end_offsets: EndOffsets) -> None:
        self._plane = plane
        self._end_offsets = end_offsets
        self._writes: dict[_Write, None] = {}
        """The unfinished writes, oldest first."""
        self._waiting: dict[TopicPartition, dict[_Write, tuple[Partition, PendingAppend]]] = {}
        """The uncommitted markers of each watched partition."""

    async def run(self) -> None:
        """Time out writes until cancelled. They all have the same timeout, so a new one never needs to wake this."""
        while True:
            oldest = next(iter(self._writes), None)
            if oldest is None:
                await trio.sleep(COMMIT_TIMEOUT_S)
            else:
                await trio.sleep_until(oldest.deadline_s)
                self._expire(oldest)

    def write(self, end: TransactionEnd, partitions: Iterable[TopicPartition]) -> Results | PendingReply:
        """End a producer's transaction in these partitions. Writing a marker twice is harmless.

        Returns:
            The result of each partition. NONE: the marker is committed, and pending group offsets are committed or
            discarded. Retriable: UNKNOWN_TOPIC_OR_PARTITION (unless the topic was deleted), NOT_LEADER_OR_FOLLOWER,
            KAFKA_STORAGE_ERROR, REQUEST_TIMED_OUT. Fatal: INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED.
        """
        results = dict.fromkeys(partitions, ErrorCode.REQUEST_TIMED_OUT)
        write = _Write(trio.current_time() + COMMIT_TIMEOUT_S, results, set(results))
        for at in results:
            partition = self._plane.partition(*at)
            if partition is None:
                self._settle(write, at, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            elif at[0] == CONSUMER_OFFSETS:
                finished(partial(self._end_offsets, at[1], end), partial(self._on_offsets_ended, write, at))
            else:
                self._append(write, at, partition, end)
        if not write.left:
            return results
        self._writes[write] = None
        write.reply = PendingReply(partial(self._cancel, write))
        return write.reply

    def _append(self, write: _Write, at: TopicPartition, partition: Partition, end: TransactionEnd) -> None:
        partition.watch()
        try:
            pending = partition.append_marker(**end._asdict(), wall_ms=wall_ms())
        except KafkaError as error:
            partition.watch(False)
            self._settle(write, at, error.code)
        else:
            self._waiting.setdefault(at, {})[write] = partition, pending
            self._poll(write, at, pending)

    def _poll(self, write: _Write, at: TopicPartition, pending: PendingAppend) -> None:
        """Settle a marker if it has been committed or lost."""
        result = ErrorCode.NONE
        try:
            if not pending.is_committed():
                return
        except KafkaError as error:
            result = error.code
        self._settle(write, at, result)

    def _on_offsets_ended(self, write: _Write, at: TopicPartition, get: Get) -> None:
        result = ErrorCode.NONE
        try:
            get()
        except KafkaError as error:
            result = ErrorCode.NOT_LEADER_OR_FOLLOWER if error.code in _RETRIABLE else error.code
        self._settle(write, at, result)

    def _settle(self, write: _Write, at: TopicPartition, error: ErrorCode) -> None:
        """Record a partition's first result, and complete the reply after the last partition."""
        if at not in write.left:
            return
        write.left.remove(at)
        write.results[at] = error
        here = self._waiting.get(at)
        if here is not None and write in here:
            here.pop(write)[0].watch(False)
            if not here:
                del self._waiting[at]
        if not write.left:
            self._writes.pop(write, None)
            if write.reply is not None:
                write.reply.complete(write.results.copy)

    def _expire(self, write: _Write) -> None:
        for at in sorted(write.left):
            self._settle(write, at, ErrorCode.REQUEST_TIMED_OUT)

    def _cancel(self, write: _Write) -> None:
        write.reply = None
        self._expire(write)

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

    def on_high_watermark(self, topic: str, partition: int) -> None:
        """Handle a change of a watched partition's high watermark, or the loss of appended records."""
        at = topic, partition
        if at not in self._waiting:
            return
        for write, (_, pending) in list(self._waiting[at].items()):
            self._poll(write, at, pending)

    def on_published(self, published: Published) -> None:
        """Fail the pending markers of partitions that are no longer served."""
        for at, here in list(self._waiting.items()):
            if self._plane.partition(*at) is None:
                log.info("marker_abandoned", topic=at[0], partition=at[1])
                for write in list(here):
                    self._settle(write, at, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
