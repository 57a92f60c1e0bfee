"""The records that a share consumer has acquired, but not yet returned to its application."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import NamedTuple

from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord, FetchedRecords
from ottla._protocol.messages.share_fetch import PartitionData
from ottla.client._consumer.core.share_session import Acknowledgement, Place, ShareSession
from ottla.client._network.thread import log

BUFFERED_BYTES_MAX = 8 << 20


@dataclass(slots=True, eq=False)
class Lock:
    """The acquisition lock on the buffered records of one partition and response, which are renewed together."""

    node_id: int
    session: ShareSession
    place: Place
    acquired_s: float
    """On the monotonic clock, like `ends_s`."""
    ends_s: float


class Acquired(NamedTuple):
    lock: Lock
    record: ConsumerRecord
    delivery_count: int


class _Unread(NamedTuple):
    """A partition's part of a response, whose records are not all decompressed yet."""

    lock: Lock
    partition: TopicPartition
    records: FetchedRecords
    delivery_counts: dict[int, int]
    """By offset, for the acquired records that were not found yet."""


class ShareBuffer:
    """A queue of acquired records. Those whose lock has expired are dropped, because the broker redelivers them."""

    def __init__(self, records_per_step: int) -> None:
        """Create a buffer that decodes at most `records_per_step` between two checks of its size."""
        self._records_per_step = records_per_step
        self._ready: list[Acquired] = []
        """The next record is last."""
        self._unread: deque[_Unread] = deque()
        self._expanded_bytes = 0
        """What was decompressed since `_ready` was last empty."""

    def __bool__(self) -> bool:
        return bool(self._ready or self._unread)

    def add(self, lock: Lock, partition: TopicPartition, data: PartitionData, now_s: float) -> None:
        """Append the acquired records of a response."""
        first_offset = data.acquired_records[0].first_offset
        fetched = FetchedRecords(*partition, data.records or b"", first_offset, [], ahead_bytes=0)
        counts = {
            offset: acquired.delivery_count
            for acquired in data.acquired_records
            for offset in range(acquired.first_offset, acquired.last_offset + 1)
        }
        self._unread.append(_Unread(lock, partition, fetched, counts))
        self._fill(now_s)

    def take(self, limit: int, now_s: float) -> list[Acquired]:
        """Remove and return up to `limit` records, in order."""
        while self._ready and self._ready[-1].lock.ends_s <= now_s:
            self._ready.pop()
        if not self._ready:
            self._expanded_bytes = 0
            self._fill(now_s)
        taken = self._ready[-limit:][::-1]
        del self._ready[-limit:]
        return taken

    def put_back(self, taken: list[Acquired]) -> None:
        """Make these records, which are in order, the next ones again."""
        self._ready += reversed(taken)

    def offsets(self, node_id: int) -> dict[Lock, list[int]]:
        """Return the offsets of one leader's records, by lock."""
        found: dict[Lock, list[int]] = {}
        for lock, record, _ in self._ready:
            found.setdefault(lock, []).append(record.offset)
        for unread in self._unread:
            found.setdefault(unread.lock, []).extend(unread.delivery_counts)
        return {lock: offsets for lock, offsets in found.items() if lock.node_id == node_id}

    def release_older(self, node_id: int, acquired_s: float) -> None:
        """Release the decoded records of a leader that were acquired before a time, on their first delivery attempt.

        Later attempts stay, so that passing a record between slow members cannot use up its attempts.
        """
        kept = []
        for one in self._ready:
            if one.lock.acquired_s < acquired_s and one.lock.node_id == node_id and one.delivery_count == 1:
                one.lock.session.acknowledge(one.lock.place, (one.record.offset,), Acknowledgement.RELEASE)
            else:
                kept.append(one)
        self._ready = kept

    def discard(self, node_id: int) -> None:
        """Drop the records of a leader whose session has ended."""
        self._ready = [one for one in self._ready if one.lock.node_id != node_id]
        self._unread = deque(one for one in self._unread if one.lock.node_id != node_id)

    def _fill(self, now_s: float) -> None:
        """Decode unread records, until there are `BUFFERED_BYTES_MAX` of decompressed data."""
        found: list[Acquired] = []
        while self._unread and (self._expanded_bytes < BUFFERED_BYTES_MAX or not (found or self._ready)):
            lock, partition, fetched, counts = self._unread[0]
            if lock.ends_s <= now_s:
                self._unread.popleft()
                continue
            before_bytes = fetched.expanded_bytes
            records = fetched.take(max(min(fetched.available, self._records_per_step), 1))
            self._expanded_bytes += fetched.expanded_bytes - before_bytes
            found += [
                Acquired(lock, record, count)
                for record in records
                if (count := counts.pop(record.offset, None)) is not None
            ]
            if fetched.is_empty or not counts:
                self._unread.popleft()
                is_corrupt = bool(counts) and fetched.error is not None
                kind = Acknowledgement.RELEASE if is_corrupt else Acknowledgement.GAP
                lock.session.acknowledge(lock.place, counts, kind)
                if is_corrupt:
                    log.warning(
                        "%s: the batch at offset %d is corrupt: %s", partition, fetched.next_offset, fetched.error
                    )
        self._ready[:0] = found[::-1]
