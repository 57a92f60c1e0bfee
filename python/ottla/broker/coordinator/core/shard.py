"""The core of every coordinator: a sans-I/O state machine, and the shard that commits its decisions.

A coordinator owns partitions of an internal topic; a *shard* is one partition with its state machine. The state machine
turns each request into an `Outcome`: replies that can be sent immediately, and `Write`s, which are records with the
replies that depend on them. It changes durable state only in `replay`, both while loading and while active.

The shard replays each write immediately, at the offsets that its records will have, so later requests see it but reads
of committed state do not. It collects the records of many requests into one batch, and parks their replies until the
high watermark covers them. If a batch is rejected or lost, the state is rolled back and the replies become errors.

This module does no I/O and never waits. The runtime (`ottla.broker.coordinator.runtime`) drives it like this:

    replies = shard.submit(machine.join(...), now)
    replies += shard.submit(machine.leave(...), now)
    while (batch := shard.next_batch()) is not None:
        log.append(batch)                                          # at batch.base_offset, and nowhere else
        shard.on_appended()                                        # or replies += shard.on_append_failed(error, now)

It repeats the loop after `on_high_watermark`, `on_tick` and `on_rolled_back`, which may submit further writes. This
corresponds to Kafka's `CoordinatorRuntime` and `CoordinatorShard`, with tokens in place of futures.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from msgspec import Struct, field

from ottla.broker.instant import Instant as Instant  # noqa: PLC0414  # part of every state machine's interface
from ottla.errors import ErrorCode

RECORDS_PER_BATCH_MAX: Final = 1_000
"""Maximum number of records in one write of `Outcome.write_each`."""
BYTES_PER_BATCH_MAX: Final = 1 << 18
"""Maximum size of the keys and values of a batch, far below `message.max.bytes`. One write may exceed it."""
BYTES_TO_WAIT_MAX: Final = 1 << 14
"""A batch above this size is appended without waiting for more writes, because it might be rejected as too large."""
TOO_LARGE: Final = (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE)


class CoordinatorRecord(Struct, frozen=True, gc=False):
    """A record of an internal topic. The value of a tombstone is None."""

    key: bytes
    value: bytes | None
    content: object | None = None
    """The decoded form, if the writer has it, so that replay can skip decoding."""


class LoadedRecord(Struct, frozen=True, gc=False):
    """A record with its log offset and, if it is transactional, the producer id of its batch."""

    offset: int
    key: bytes
    value: bytes | None
    producer_id: int = -1
    content: object | None = None
    """As in `CoordinatorRecord` or `Write`. None for records that were read from the log."""


class TransactionMarker(NamedTuple):
    """The end of a producer's transaction in this partition, as read from a control batch."""

    offset: int
    producer_id: int
    commit: bool


class TransactionEnd(NamedTuple):
    """A transaction marker that the transaction coordinator wants appended to a partition."""

    producer_id: int
    producer_epoch: int
    """With transaction version 2, this is already the bumped epoch."""
    commit: bool
    coordinator_epoch: int
    transaction_version: int


class Producer(NamedTuple):
    """The producer in whose open transaction records are written."""

    producer_id: int
    producer_epoch: int
    guard: int | None = None
    """The verification guard from `ottla._native.Partition.begin_verification`."""


class Reply(Struct, frozen=True):
    """The result of the request identified by `token`: a response, or an error from which the caller builds one."""

    token: int
    response: object = None
    error: ErrorCode = ErrorCode.NONE


class Write(Struct):
    """Records to append atomically, and the replies that depend on them.

    Without records, the replies wait for all earlier writes. That is how a read of the latest view waits until the
    state that it read is committed.
    """

    records: Sequence[CoordinatorRecord] = ()
    replies: Sequence[Reply] = ()
    then: object | None = None
    """An event that is passed to the state machine's `on_committed` or `on_failed`."""
    producer: Producer | None = None
    """Set if the records are part of this producer's transaction."""
    marker: TransactionEnd | None = None
    """A transaction marker to append instead of records."""
    content: object | None = None
    """The decoded form of all records together. If set, it is replayed once, at the offset of the first record."""


class _Divisible(list[CoordinatorRecord]):
    """The records of a write that need not be atomic. They are split if the log rejects them as too large."""


class Outcome(Struct):
    """The decision of a state machine."""

    replies: list[Reply] = field(default_factory=list)
    """Replies that do not depend on any write."""
    writes: list[Write] = field(default_factory=list)

    def reply(self, token: int, response: object) -> Outcome:
        self.replies.append(Reply(token, response))
        return self

    def write(
        self,
        records: Sequence[CoordinatorRecord],
        *replies: Reply,
        then: object | None = None,
        producer: Producer | None = None,
    ) -> Outcome:
        self.writes.append(Write(records, replies, then, producer))
        return self

    def write_each(self, records: Sequence[CoordinatorRecord], *replies: Reply) -> Outcome:
        """Like `write`, but split records that need not be atomic into writes of bounded size."""
        batch = _Divisible()
        size_bytes = 0
        for record in records:
            record_bytes = len(record.key) + len(record.value or b"")
            if batch and (len(batch) == RECORDS_PER_BATCH_MAX or size_bytes + record_bytes > BYTES_PER_BATCH_MAX):
                self.write(batch)
                batch, size_bytes = _Divisible(), 0
            batch.append(record)
            size_bytes += record_bytes
        return self.write(batch, *replies)

    def add(self, other: Outcome) -> Outcome:
        self.replies.extend(other.replies)
        self.writes.extend(other.writes)
        return self


class Machine(Protocol):
    """The interface that a `Shard` requires of a state machine. Each coordinator adds methods for its requests."""

    def replay(self, record: LoadedRecord) -> None:
        """Apply one record. Durable state changes only by replay."""

    def replay_marker(self, marker: TransactionMarker) -> None:
        """Commit or discard the records of a transaction."""

    def on_loaded(self, now: Instant) -> Outcome:
        """Build the state that is not durable, such as sessions and timers, after the whole log was replayed."""

    def load_report(self) -> Mapping[str, object]:
        """Summarize the loaded log, for the log event at the end of loading."""

    def on_committed(self, then: object, now: Instant) -> Outcome:
        """Handle the commit of the write that carried `then`."""

    def on_failed(self, then: object, error: ErrorCode, now: Instant) -> Outcome:
        """Handle the loss or timeout of the write that carried `then`."""

    def commit(self, high_watermark: int) -> None:
        """Records below `high_watermark` are committed."""

    def rollback(self, end_offset: int) -> None:
        """Undo the records at and above `end_offset`, which are no longer in the log."""

    def on_tick(self, now: Instant) -> Outcome:
        """Handle expired timers."""

    def next_deadline_ms(self) -> int | None:
        """Return when `on_tick` must run next, or None if no timer is running."""


M = TypeVar("M", bound=Machine)


class Batch(Struct):
    """Records to append together. They have been replayed already."""

    base_offset: int
    """The log end offset that the append requires."""
    wall_ms: int
    """Unix milliseconds, for the records."""
    producer: Producer | None = None
    marker: TransactionEnd | None = None
    """If set, the batch is a transaction marker and has no records."""
    size_bytes: int = 0
    """The size of the keys and values."""
    writes: list[Sequence[CoordinatorRecord]] = field(default_factory=list)
    """The records of each write. Only those of `Outcome.write_each` may be split."""

    @property
    def records(self) -> Sequence[CoordinatorRecord]:
        return self.writes[0] if len(self.writes) == 1 else [record for write in self.writes for record in write]


class _Parked(Struct):
    end_offset: int
    """One past the last offset that the high watermark must cover."""
    deadline_ms: int
    write: Write


class Shard(Generic[M]):
    """One partition of a coordinator, from loading to unloading."""

    def __init__(self, machine: M, *, write_timeout_ms: int) -> None:
        """Create a shard that has yet to be loaded.

        Args:
            machine: An empty state machine.
            write_timeout_ms: How long a write may stay uncommitted before its replies fail (Kafka:
                `offsets.commit.timeout.ms`).
        """
        self.machine = machine
        self.loaded = False
        self._write_timeout_ms = write_timeout_ms
        self._batches: deque[Batch] = deque()
        """Batches that are replayed but not yet appended."""
        self._parked: deque[_Parked] = deque()
        self.has_decided = False
        """Set by every submission and rollback; the runtime resets it."""
        self._end_offset = 0  # one past the last record replayed
        self._high_watermark = 0

    @property
    def end_offset(self) -> int:
        """One past the last record that was replayed: where loading continues."""
        return self._end_offset

    # Loading

    def load(
        self, records: Iterable[LoadedRecord | TransactionMarker], *, end_offset: int, high_watermark: int
    ) -> None:
        """Replay records from the log. `end_offset` follows the last batch read, even if that was compacted away."""
        assert not self.loaded
        self._high_watermark = max(self._high_watermark, high_watermark)
        self.machine.commit(high_watermark)
        machine = self.machine
        for record in records:
            if isinstance(record, LoadedRecord):
                machine.replay(record)
            else:
                machine.replay_marker(record)
        self._end_offset = end_offset

    def finish_loading(self, now: Instant) -> list[Reply]:
        assert not self.loaded
        self.loaded = True
        return self.submit(self.machine.on_loaded(now), now)

    def catch_up(self, records: Iterable[LoadedRecord], *, end_offset: int, high_watermark: int) -> None:
        """Replay records that the data plane has appended for this shard, and update the committed view.

        Parked writes still wait for `on_high_watermark`.
        """
        assert not self._batches
        self.machine.commit(high_watermark)
        for record in records:
            self.machine.replay(record)
        self._end_offset = end_offset
        if not self._parked:
            self._high_watermark = max(self._high_watermark, high_watermark)

    @property
    def is_waiting(self) -> bool:
        """Whether a reply or an event waits for the high watermark."""
        return bool(self._parked)

    # Writing

    def submit(self, outcome: Outcome, now: Instant) -> list[Reply]:
        """Replay the records of an outcome, and return the replies that can be sent immediately.

        The caller may delay the append to collect more writes, unless `is_due`.
        """
        self.has_decided = True
        replies = outcome.replies
        for write in outcome.writes:
            if write.records or write.marker is not None:
                self._replay(write, now)
            elif self._end_offset <= self._high_watermark:
                assert write.then is None, "only records can be committed"
                replies += write.replies
                continue
            if write.replies or write.then is not None:
                self._park(write, now)
        return replies

    def _replay(self, write: Write, now: Instant) -> None:
        records, producer, marker, offset = write.records, write.producer, write.marker, self._end_offset
        if marker is not None:
            self._batches.append(Batch(offset, now.wall_ms, marker=marker))
            self.machine.replay_marker(TransactionMarker(offset, marker.producer_id, marker.commit))
            self._end_offset = offset + 1
            return
        size_bytes = sum([len(record.key) + len(record.value or b"") for record in records])
        batch = self._batches[-1] if self._batches else None
        if batch is None or producer or _is_exclusive(batch) or batch.size_bytes + size_bytes > BYTES_PER_BATCH_MAX:
            batch = Batch(offset, now.wall_ms, producer)
            self._batches.append(batch)
        batch.size_bytes += size_bytes
        batch.writes.append(records)
        producer_id = -1 if producer is None else producer.producer_id
        if write.content is not None:
            self.machine.replay(LoadedRecord(offset, b"", None, producer_id, write.content))
        else:
            for at, record in enumerate(records, offset):
                self.machine.replay(LoadedRecord(at, record.key, record.value, producer_id, record.content))
        self._end_offset = offset + len(records)

    @property
    def is_due(self) -> bool:
        """Whether to append now instead of collecting more writes: the batch is large or must not be shared."""
        if not self._batches:
            return False
        first = self._batches[0]
        return len(self._batches) > 1 or first.size_bytes > BYTES_TO_WAIT_MAX or _is_exclusive(first)

    def next_batch(self) -> Batch | None:
        """Return the next batch to append, if any."""
        return self._batches[0] if self._batches else None

    def on_appended(self) -> None:
        """Confirm that the batch from `next_batch` was appended at its base offset."""
        self._batches.popleft()

    def on_append_failed(self, error: ErrorCode, now: Instant) -> list[Reply]:
        """Handle the rejection of the batch from `next_batch`. All later writes depend on it and fail with it."""
        batch = self._batches[0]
        if error in TOO_LARGE and len(parts := _parts_of(batch)) > 1:
            # Retry the parts separately: each may fit on its own, and an oversized one then fails by itself.
            self._batches.popleft()
            offset = batch.base_offset + sum(map(len, parts))
            for records in reversed(parts):
                offset -= len(records)
                self._batches.appendleft(Batch(offset, batch.wall_ms, writes=[records]))
            return []
        return self.on_rolled_back(batch.base_offset, error, now)

    # Committing

    def on_high_watermark(self, high_watermark: int, now: Instant) -> list[Reply]:
        """Return the replies of the writes that are now committed."""
        if high_watermark <= self._high_watermark:
            return []
        self._high_watermark = high_watermark
        return self._release(now)

    def on_rolled_back(self, end_offset: int, error: ErrorCode, now: Instant) -> list[Reply]:
        """Handle a truncation of the log to `end_offset`. Writes at or above it fail, as do all pending batches."""
        self.has_decided = True
        self._batches.clear()
        lost: list[_Parked] = []
        while self._parked and self._parked[-1].end_offset > end_offset:
            lost.append(self._parked.pop())
        if end_offset < self._end_offset:
            self.machine.rollback(end_offset)
            self._end_offset = end_offset
        replies: list[Reply] = []
        for parked in reversed(lost):
            replies += self._fail(parked.write, error, now)
        return replies

    # Time

    def on_tick(self, now: Instant) -> list[Reply]:
        replies: list[Reply] = []
        while self._parked and self._parked[0].deadline_ms <= now.now_ms:
            # The write may still be committed later; only the wait for it ends, as in Kafka.
            replies += self._fail(self._parked.popleft().write, ErrorCode.REQUEST_TIMED_OUT, now)
        return replies + self.submit(self.machine.on_tick(now), now)

    def next_deadline_ms(self) -> int | None:
        deadline_ms = self.machine.next_deadline_ms()
        if self._parked and (deadline_ms is None or self._parked[0].deadline_ms < deadline_ms):
            return self._parked[0].deadline_ms
        return deadline_ms

    def _park(self, write: Write, now: Instant) -> None:
        self._parked.append(_Parked(self._end_offset, now.now_ms + self._write_timeout_ms, write))

    def _release(self, now: Instant) -> list[Reply]:
        self.machine.commit(self._high_watermark)
        replies: list[Reply] = []
        while self._parked and self._parked[0].end_offset <= self._high_watermark:
            write = self._parked.popleft().write
            replies += write.replies
            if write.then is not None:
                replies += self.submit(self.machine.on_committed(write.then, now), now)
        return replies

    def _fail(self, write: Write, error: ErrorCode, now: Instant) -> list[Reply]:
        replies = [Reply(r.token, None, error) for r in write.replies]
        if write.then is not None:
            replies += self.submit(self.machine.on_failed(write.then, error, now), now)
        return replies


def _parts_of(batch: Batch) -> Sequence[Sequence[CoordinatorRecord]]:
    """Split a batch into its writes, or into the halves of its only write if that need not be atomic."""
    if len(batch.writes) == 1 and isinstance(records := batch.writes[0], _Divisible) and len(records) > 1:
        half = len(records) // 2
        return [_Divisible(records[:half]), _Divisible(records[half:])]
    return batch.writes


def _is_exclusive(batch: Batch) -> bool:
    """Whether the batch may be rejected because of its producer's state, and so must not hold other writes."""
    return batch.producer is not None or batch.marker is not None


_EXPECTED_BY_CLIENTS: Final = frozenset(
    {
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        # The log rejects transactional offsets and markers with these, which are about the client's own transaction.
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.TRANSACTION_COORDINATOR_FENCED,
    }
)
_NOT_LED_HERE: Final = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.KAFKA_STORAGE_ERROR,
        # A shard names its leader epoch in each append, and the data plane learns of a new epoch before the shard does.
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
    }
)


def coordinator_error(error: ErrorCode) -> ErrorCode:
    """Map any error of the underlying partition to one that the coordinator's clients expect.

    The codes are those of Kafka's `CoordinatorOperationExceptionHelper`, except that Kafka passes on the errors that it
    does not list. Clients treat those as fatal, even if they are retriable in a Produce response.
    """
    if error in _EXPECTED_BY_CLIENTS:
        return error
    if error in _NOT_LED_HERE:
        return ErrorCode.NOT_COORDINATOR
    if error.retriable:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    return ErrorCode.UNKNOWN_SERVER_ERROR
