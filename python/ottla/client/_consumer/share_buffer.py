"""The records that a share consumer has acquired, but not yet returned to its application."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection

from ottla._native import FetchedRecords
from ottla.client._consumer.core.share_session import Acknowledgement, Acquired
from ottla.client._network.thread import log

BUFFERED_BYTES_MAX = 8 << 20
"""`take` returns fewer records than requested once it has decompressed this much."""


class ShareBuffer:
    """A queue of acquired records, which stay in their batches until they are taken."""

    def __init__(self) -> None:
        self.queue: deque[tuple[Acquired, FetchedRecords | None]] = deque()

    def add(self, acquired: list[Acquired], data: bytes) -> None:
        """Append the records of one partition and response."""
        first = acquired[0]
        fetched = FetchedRecords(first.topic, first.place[1], data, first.offset, [], ahead_bytes=0)
        self.queue.extend([(one, fetched) for one in acquired])

    def take(self, limit: int, now_s: float) -> list[Acquired]:
        """Remove and return up to `limit` records. Those without a lock are dropped: the broker redelivers them."""
        queue, expanded_bytes = self.queue, 0
        taken: list[Acquired] = []
        while queue and len(taken) < limit and (expanded_bytes < BUFFERED_BYTES_MAX or not taken):
            one, fetched = queue.popleft()
            if one.is_ended or one.lock_ends_s <= now_s:
                one.session.discard(one)
                continue
            if fetched is not None and one.record is None:
                expanded_bytes -= fetched.expanded_bytes
                self._read(one, fetched, now_s)
                expanded_bytes += fetched.expanded_bytes
            if one.record is not None:
                taken.append(one)
        return taken

    def _read(self, one: Acquired, fetched: FetchedRecords, now_s: float) -> None:
        """Read a record from its batch, or acknowledge that the batch lacks it."""
        while fetched.position <= one.offset and not fetched.is_empty:
            for record in fetched.take(1):
                if (offset := record.offset) == one.offset:
                    one.record = record
                    return
                later = one.session.held.get((one.place, offset)) if offset > one.offset else None
                if later is not None and later.record is None:
                    later.record = record
        is_corrupt = fetched.error is not None and one.offset >= fetched.next_offset
        one.session.acknowledge(one, Acknowledgement.RELEASE if is_corrupt else Acknowledgement.GAP, now_s)
        if is_corrupt:
            log.warning("the record of %s is in a corrupt batch: %s", one, fetched.error)

    def put_back(self, taken: list[Acquired]) -> None:
        """Make these records, which are in order, the next ones again."""
        self.queue.extendleft((one, None) for one in reversed(taken))

    def release_except(self, topics: Collection[str], now_s: float) -> None:
        """Release the records of all other topics."""
        for one, _ in self.queue:
            if one.topic not in topics and not one.is_ended:
                one.session.acknowledge(one, Acknowledgement.RELEASE, now_s)
        self.queue = deque(entry for entry in self.queue if entry[0].topic in topics)
