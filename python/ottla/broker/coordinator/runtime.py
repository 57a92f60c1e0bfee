"""The runtime for the shards of one internal topic: appends their records, holds their replies and runs their timers.

A shard (`core/shard.py`) has all the logic. This module supplies its partition, the high watermark and a clock. A
request passes through `CoordinatorRuntime.write`: the state machine handles it, its records are appended in one batch
with those of concurrent requests, and the caller resumes when the shard releases the reply. That happens immediately,
or when the high watermark advances, another member sends a request, or a deadline passes.

The runtime is the partition's only writer, and each batch carries the expected log end offset. A shard learns the high
watermark through `on_partition_moved`, in order, so other threads cannot affect a running state machine. Between its
decisions, a shard may let the data plane write in its place (`delegation.py`).

A shard that fails (a bug, an unreadable log or an unexpected log end offset) is discarded, and reloaded if its log is
readable. Its clients rediscover their coordinator. Other shards are not affected.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, Protocol, TypeVar

import trio

from ottla._common.backoff import backoff
from ottla.broker.batching import RequestBatch
from ottla.broker.clock import instant, trio_time
from ottla.broker.coordinator.core.replaying import to_replay
from ottla.broker.coordinator.core.shard import (
    TOO_LARGE,
    Batch,
    Instant,
    LoadedRecord,
    Machine,
    Outcome,
    Reply,
    Shard,
    TransactionEnd,
    TransactionMarker,
    Write,
    coordinator_error,
)
from ottla.broker.coordinator.delegation import Delegation
from ottla.broker.network.pending_reply import PendingReply, result_of
from ottla.broker.observability.event_log import EventLog
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError, code_of

if TYPE_CHECKING:
    from ottla._native import CommitGate, RecordBatch

log = EventLog("coordinator")

M = TypeVar("M", bound=Machine)
R = TypeVar("R")

LOAD_BYTES: Final = 1 << 18
REPLAY_RECORDS_PER_SLICE: Final = 500
"""Records to replay before yielding to other tasks: about a millisecond of work."""
LOADS_AT_ONCE: Final = 2
LOAD_RETRY_S: Final = 5.0
"""Initial backoff after a failed log read. It doubles with each attempt."""
LOAD_RETRY_MAX_S: Final = 60.0
LOST_WRITE_PAUSE_MS: Final = 100
"""Minimum time between ticks after a lost write. Without it, an overdue write would be retried in a busy loop."""
TICKS_MS: Final = 1
"""Time budget for ticks before yielding to other tasks. Thousands of timers may be due at once."""


class PartitionLog(Protocol):
    """The interface that a shard needs from its partition."""

    def append(self, batch: Batch) -> None:
        """Append a batch without disk I/O. Raise `KafkaError` (OFFSET_OUT_OF_RANGE) if the log end offset differs."""

    async def read(self, offset: int, *, bytes_max: int, latest_only: bool) -> Sequence[RecordBatch]:
        """Read committed batches from `offset`. With `latest_only`, skip those superseded by later records.

        Returns no batches at the high watermark. May raise `KafkaError`, OSError or ValueError.
        """

    def offsets(self) -> tuple[int, int, int]:
        """Return the log start offset, the high watermark and the log end offset."""

    def take_lost_tail(self) -> LostTail | None:
        """Return the tail lost since the last call, if any. Appends raise `KafkaError` until it has been taken."""


class LostTail(NamedTuple):
    """The part of a log that a failed write lost."""

    offset: int
    """The first lost offset."""
    is_reloaded: bool
    """Whether the log went through recovery, so that its content is known only by reading it."""


class _HeldReply(PendingReply):
    """A reply that the shard has not released yet."""

    __slots__ = ("partition",)

    def __init__(self, partition: int, on_dropped: Callable[[], object]) -> None:
        super().__init__(on_dropped)
        self.partition = partition


class _Served(Generic[M]):
    """One partition that this broker coordinates."""

    __slots__ = (
        "commands",
        "delegation",
        "is_broken",
        "log",
        "moved",
        "next_tick_ms",
        "partition",
        "scope",
        "settled",
        "shard",
        "ticked_ms",
    )

    def __init__(self, partition: int, partition_log: PartitionLog, shard: Shard[M]) -> None:
        self.partition = partition
        self.log = partition_log
        self.shard = shard
        self.ticked_ms = self.next_tick_ms = -math.inf
        self.commands: list[Callable[[M, Instant], Outcome]] = []
        """Commands to run when loading has finished."""
        self.delegation: Delegation | None = None
        self.is_broken = False
        """Whether the log is unreadable, so that no request can be served."""
        self.moved = trio.Event()
        """Set, and replaced, when the high watermark has moved."""
        self.scope = trio.CancelScope()
        """Cancels the loading."""
        self.settled = trio.Event()
        """Set when loading has succeeded or failed."""

    def deadline_ms(self) -> float:
        """Return the time of the shard's next tick, or infinity."""
        deadline_ms = self.shard.next_deadline_ms() if self.shard.loaded else None
        return math.inf if deadline_ms is None else max(deadline_ms, self.next_tick_ms)

    def on_write_lost(self) -> None:
        self.next_tick_ms = self.ticked_ms + LOST_WRITE_PAUSE_MS


class CoordinatorRuntime(Generic[M]):
    """The shards of one internal topic on this broker."""

    def __init__(
        self,
        topic: str,
        make_machine: Callable[[], M],
        *,
        write_timeout_ms: int,
        is_compacted: bool = True,
        on_decided: Callable[[int, M], None] | None = None,
        on_stopped: Callable[[int], None] = lambda _: None,
        before_tick: Callable[[int], None] = lambda _: None,
        request_batch: RequestBatch | None = None,
        clock: Callable[[], Instant] = instant,
        to_trio_time: Callable[[int], float] = trio_time,
    ) -> None:
        """Initialize with no shards.

        Args:
            topic: The topic name, for log messages.
            make_machine: Creates an empty state machine for a shard that is about to be loaded.
            write_timeout_ms: See `Shard`.
            is_compacted: Whether only the latest record of each key matters.
            on_decided: Called after a partition's state machine has run, to collect its follow-up work.
            on_stopped: Called when a partition's shard is stopped or restarted.
            before_tick: Called before a partition's state machine checks its deadlines; may `notify` it.
            request_batch: Combines the writes of requests that arrive together. If None, each is appended separately.
            clock: Returns the current monotonic and wall-clock time.
            to_trio_time: Converts a monotonic deadline to Trio's clock.
        """
        self._topic = topic
        self._make_machine = make_machine
        self._write_timeout_ms = write_timeout_ms
        self._is_compacted = is_compacted
        self._on_decided = on_decided
        self._on_stopped = on_stopped
        self._before_tick = before_tick
        self._request_batch = request_batch or RequestBatch()
        self._clock = clock
        self._to_trio_time = to_trio_time
        self._served: dict[int, _Served[M]] = {}
        self._parked: dict[int, _HeldReply] = {}
        """Pending replies by token."""
        self._last_token = 0
        self._nursery: trio.Nursery | None = None
        self._loads = trio.CapacityLimiter(LOADS_AT_ONCE)
        self._timer = trio.CancelScope()
        self._armed_ms: float = math.inf

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Load shards and run their timers until cancelled. Pending replies then fail with NOT_COORDINATOR."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                await self._run_timers()
        finally:
            for partition in list(self._served):
                self.stop(partition)

    # Shard lifecycle

    def start(self, partition: int, partition_log: PartitionLog) -> None:
        """Start a partition's shard. Unless the log is empty, the shard first loads in the background."""
        assert self._nursery is not None, "the runtime is not running"
        self.stop(partition)
        partition_log.take_lost_tail()  # discard any pending report of lost records: the log is loaded from scratch
        served = _Served(partition, partition_log, self._new_shard())
        self._served[partition] = served
        start_offset, _, end_offset = partition_log.offsets()
        if start_offset == end_offset:
            served.shard.load((), end_offset=end_offset, high_watermark=end_offset)
            self._finish_loading(served)
        else:
            start_unless_stopped(self._nursery, self._load, served)

    def stop(self, partition: int, error: ErrorCode = ErrorCode.NOT_COORDINATOR) -> None:
        """Stop a partition's shard, and fail its pending requests with `error`."""
        served = self._served.pop(partition, None)
        if served is not None:
            if served.delegation is not None:
                served.delegation.gate.close()
                served.delegation = None
            self._on_stopped(partition)
            served.scope.cancel()
            self._deliver([Reply(t, None, error) for t, p in self._parked.items() if p.partition == partition])

    def partitions(self) -> list[int]:
        return list(self._served)

    def is_ready(self, partition: int) -> bool:
        """Return whether the partition's shard is loaded and serves requests."""
        served = self._served.get(partition)
        return served is not None and served.shard.loaded

    def _new_shard(self) -> Shard[M]:
        return Shard(self._make_machine(), write_timeout_ms=self._write_timeout_ms)

    async def wait_loaded(self) -> None:
        """Wait until no shard is loading."""
        for served in list(self._served.values()):
            await served.settled.wait()

    async def _load(self, served: _Served[M]) -> None:
        where: dict[str, Any] = {"topic": self._topic, "partition": served.partition}
        delays_s = backoff(LOAD_RETRY_S, LOAD_RETRY_MAX_S)
        with served.scope:
            while True:
                try:
                    # A partition that waits for its followers must not keep other partitions from loading.
                    while (offsets := served.log.offsets())[1] < offsets[2]:
                        await served.moved.wait()
                    async with self._loads:
                        started_ms = self._clock().now_ms
                        await self._replay_log(served)
                except (KafkaError, OSError, ValueError) as error:
                    served.is_broken = True
                    read_to = served.shard.end_offset
                    if isinstance(error, KafkaError) and error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER:
                        # The data plane learns of a new leader before the shard is stopped.
                        log.info("coordinator_load_interrupted", **where, read_to=read_to, reason=str(error))
                    else:
                        log.error("coordinator_load_failed", **where, read_to=read_to, reason=str(error))
                    if isinstance(error, ValueError):
                        break  # retrying does not fix corruption: the partition must be repaired
                    served.settled.set()
                    await trio.sleep(next(delays_s))
                    served.shard = self._new_shard()
                else:
                    served.is_broken = False
                    self._finish_loading(served)
                    ms = self._clock().now_ms - started_ms
                    report = served.shard.machine.load_report()
                    log.info("coordinator_loaded", **where, end_offset=served.shard.end_offset, ms=ms, **report)
                    break
        served.settled.set()

    def _finish_loading(self, served: _Served[M]) -> None:
        self._execute(served, partial(served.shard.finish_loading, self._clock()))
        for decide in served.commands:
            self.command(served.partition, decide)
        served.commands.clear()
        served.settled.set()

    async def _replay_log(self, served: _Served[M]) -> None:
        """Replay the log up to its current end offset, waiting for uncommitted records to be committed."""
        offset, _, end_offset = served.log.offsets()
        shard = served.shard
        shard.load((), end_offset=offset, high_watermark=offset)
        while offset < end_offset:
            moved = served.moved
            batches = await served.log.read(offset, bytes_max=LOAD_BYTES, latest_only=self._is_compacted)
            if not batches:
                await moved.wait()
                continue
            log_end_offset = served.log.offsets()[2]
            turn: list[LoadedRecord | TransactionMarker] = []
            for batch in batches:
                next_offset = batch.last_offset + 1
                if not offset < next_offset <= log_end_offset:
                    # The batch CRC does not cover the base offset.
                    raise ValueError(f"a batch claims to end at {batch.last_offset} where {offset} or more is expected")
                turn += [record for record in to_replay(batch) if record.offset >= offset]
                offset = next_offset
                if len(turn) >= REPLAY_RECORDS_PER_SLICE or batch is batches[-1]:
                    for start in range(0, max(1, len(turn)), REPLAY_RECORDS_PER_SLICE):
                        # These records are committed, so the shard keeps no undo history for them.
                        part = turn[start : start + REPLAY_RECORDS_PER_SLICE]
                        shard.load(part, end_offset=offset, high_watermark=offset)
                        await trio.lowlevel.checkpoint()
                    turn.clear()

    def _reload_after_failure(self, served: _Served[M], error: Exception) -> None:
        """Discard a failed state machine and reload it from the log."""
        log.error("coordinator_failed", topic=self._topic, partition=served.partition, error=error)
        if self._served.get(served.partition) is served:
            self.start(served.partition, served.log)

    def _catch_up(self, served: _Served[M], *, suspends: bool) -> bool:
        """Replay the data plane's records. Return False if that has failed, and the shard was restarted instead.

        With `suspends`, become the log's only writer again. `_execute` must follow, which ends the suspension.
        """
        if served.delegation is not None:
            try:
                served.delegation.catch_up(suspends=suspends)
            except Exception as error:
                self._reload_after_failure(served, error)
                return False
        return True

    def _handle_lost_tail(self, served: _Served[M]) -> bool:
        """Roll back state that depends on lost appends. Return False if the shard was restarted or stopped instead."""
        lost = served.log.take_lost_tail()
        if lost is None:
            return True
        if lost.is_reloaded or not served.shard.loaded:
            # Recovery may have kept records that were reported as lost.
            log.warning("coordinator_reloading", topic=self._topic, partition=served.partition)
            self.start(served.partition, served.log)
            return False
        served.on_write_lost()
        error = ErrorCode.KAFKA_STORAGE_ERROR
        self._execute(served, partial(served.shard.on_rolled_back, lost.offset, error, self._clock()))
        return self._served.get(served.partition) is served

    # Requests

    async def write(self, partition: int, decide: Callable[[M, int, Instant], Outcome]) -> object:
        """Like `write_nowait`, but wait for the reply."""
        return await result_of(self.write_nowait(partition, decide))

    def write_nowait(
        self, partition: int, decide: Callable[[M, int, Instant], Outcome], now: Instant | None = None
    ) -> object | PendingReply:
        """Run a request on the partition's state machine. Return the reply, or a `PendingReply` if it must wait.

        Args:
            decide: Called with the state machine, the reply's token and the current time.
            now: The current time, if the caller has just read it.

        Raises:
            KafkaError: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS or a write error, here or from the pending reply.
        """
        served = self._serving(partition)
        now = now or self._clock()
        self._last_token = token = self._last_token + 1
        if not self._catch_up(served, suspends=True):
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        try:
            outcome = decide(served.shard.machine, token, now)
        except Exception:
            self._execute(served, partial(served.shard.submit, Outcome(), now))
            raise
        parked = self._parked[token] = _HeldReply(partition, partial(self._parked.pop, token, None))
        self._execute(served, partial(served.shard.submit, outcome, now))
        return parked if parked.outcome is None else parked.outcome()

    def end_transaction(self, partition: int, end: TransactionEnd) -> object | PendingReply:
        """Write a transaction marker to the partition. The reply is pending until it is applied and committed.

        Raises:
            KafkaError: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, INVALID_PRODUCER_EPOCH,
                TRANSACTION_COORDINATOR_FENCED or a write error.
        """
        return self.write_nowait(partition, lambda _, token, __: Outcome([], [Write((), (Reply(token),), marker=end)]))

    def read(self, partition: int, read: Callable[[M, Instant], R]) -> R:
        """Query the state machine without waiting. Use it only for committed or non-durable state.

        Raises:
            KafkaError: NOT_COORDINATOR or COORDINATOR_LOAD_IN_PROGRESS.
        """
        served = self._serving(partition)
        if not self._catch_up(served, suspends=False):
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        return read(served.shard.machine, self._clock())

    def gate(self, partition: int, create: Callable[[int], CommitGate]) -> CommitGate:
        """Return the partition's gate, which is created if necessary. Call it only from the `decide` of a write."""
        served = self._served[partition]
        if served.delegation is None:
            served.delegation = Delegation(create(partition), served.shard)
        return served.delegation.gate

    def for_each_machine(self, act: Callable[[M], None]) -> None:
        """Call `act` on every state machine, loaded or not. It must not produce records or replies."""
        for served in self._served.values():
            act(served.shard.machine)

    def notify(self, partition: int, act: Callable[[M], None]) -> None:
        """Call `act` on the partition's state machine if it is loaded. It must not produce records or replies."""
        served = self._served.get(partition)
        if served is not None and served.shard.loaded:
            act(served.shard.machine)

    def command(self, partition: int, decide: Callable[[M, Instant], Outcome]) -> None:
        """Run an operation that has no reply, immediately or after the shard has loaded."""
        served = self._served.get(partition)
        if served is None:
            return
        if not served.shard.loaded:
            served.commands.append(decide)
            return
        now = self._clock()
        self._execute(served, lambda: served.shard.submit(decide(served.shard.machine, now), now))

    def _serving(self, partition: int) -> _Served[M]:
        served = self._served.get(partition)
        if served is None:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        if not served.shard.loaded:
            is_broken = served.is_broken
            raise KafkaError(
                ErrorCode.COORDINATOR_NOT_AVAILABLE if is_broken else ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
            )
        return served

    def _execute(self, served: _Served[M], decide: Callable[[], list[Reply]]) -> None:
        """Run a shard operation, and handle its effects immediately or at the end of the request batch.

        Replies are delivered last, because their callbacks can run arbitrary code.
        """
        shard = served.shard
        is_scheduled = shard.has_decided
        replies: list[Reply] = []
        try:
            if served.delegation is not None:
                served.delegation.catch_up(suspends=True)
            replies = decide()
            if shard.is_due:
                replies += self._append(served)
        except Exception as error:
            self._reload_after_failure(served, error)
        if shard.has_decided and not is_scheduled:
            self._request_batch.before_end(partial(self._finish, served))
        elif served.delegation is not None:
            served.delegation.resume()
        if replies:
            self._deliver(replies)

    def _finish(self, served: _Served[M]) -> None:
        """Append the records of a request batch, arm the timer and call `on_decided`."""
        if self._served.get(served.partition) is not served:
            return
        replies: list[Reply] = []
        try:
            replies = self._append(served)
            served.shard.has_decided = False
            self._arm(served.deadline_ms())
            if self._on_decided is not None:
                self._on_decided(served.partition, served.shard.machine)
            if served.delegation is not None:  # only now, because `on_decided` withdraws the grants of changed groups
                served.delegation.resume()
        except Exception as error:
            self._reload_after_failure(served, error)
        self._deliver(replies)

    def _append(self, served: _Served[M]) -> list[Reply]:
        """Append all pending batches of the shard. Return the error replies for those that failed.

        Raises:
            KafkaError: OFFSET_OUT_OF_RANGE if another writer has appended to the log.
        """
        shard, replies = served.shard, []
        while (batch := shard.next_batch()) is not None:
            try:
                served.log.append(batch)
            except Exception as error:
                code = code_of(error) if isinstance(error, KafkaError | OSError) else ErrorCode.UNKNOWN_SERVER_ERROR
                if code is ErrorCode.OFFSET_OUT_OF_RANGE:
                    raise
                is_unexplained = coordinator_error(code) is ErrorCode.UNKNOWN_SERVER_ERROR and code not in TOO_LARGE
                if is_unexplained or isinstance(error, OSError):
                    log.error("coordinator_append_failed", topic=self._topic, partition=served.partition, error=error)
                served.on_write_lost()
                replies += shard.on_append_failed(code, self._clock())
                if code in TOO_LARGE and shard.end_offset <= batch.base_offset:
                    # The write could not be split. Its client sees only UNKNOWN_SERVER_ERROR, as in Kafka.
                    log.warning(
                        "coordinator_write_too_large",
                        topic=self._topic,
                        partition=served.partition,
                        records=len(batch.records),
                        reason="the records exceed max.message.bytes of this topic",
                    )
            else:
                shard.on_appended()
        return replies

    def _deliver(self, replies: Iterable[Reply]) -> None:
        for reply in replies:
            parked = self._parked.pop(reply.token, None)
            if parked is not None:  # otherwise the client's connection has closed
                parked.complete(partial(_response, reply))

    # Log events and timers

    def on_partition_moved(self, partition: int, high_watermark: int) -> None:
        """Handle a change of the partition's high watermark, or the loss of appended records."""
        served = self._served.get(partition)
        if served is None or not self._catch_up(served, suspends=True):
            return
        if self._handle_lost_tail(served) and served.shard.loaded:
            self._execute(served, partial(served.shard.on_high_watermark, high_watermark, self._clock()))
        else:
            served.moved.set()
            served.moved = trio.Event()

    def _arm(self, deadline_ms: float) -> None:
        if deadline_ms < self._armed_ms:
            self._armed_ms = deadline_ms
            self._timer.deadline = self._to_trio_time(int(deadline_ms))

    async def _run_timers(self) -> None:
        while True:
            self._armed_ms = min((served.deadline_ms() for served in self._served.values()), default=math.inf)
            is_set = self._armed_ms < math.inf
            self._timer = trio.CancelScope(deadline=self._to_trio_time(int(self._armed_ms)) if is_set else math.inf)
            with self._timer:
                await trio.sleep_forever()
            self._armed_ms = -math.inf  # no wakeup is needed: the loop recomputes the deadline
            now = self._clock()
            for served in list(self._served.values()):
                if served.deadline_ms() > now.now_ms or self._served.get(served.partition) is not served:
                    continue
                served.ticked_ms = now.now_ms
                with self._request_batch:
                    # Suspend first, so that no commit is accepted after the sessions were reported.
                    if self._catch_up(served, suspends=True):
                        self._before_tick(served.partition)
                        self._execute(served, partial(served.shard.on_tick, now))
                if self._clock().now_ms - now.now_ms > TICKS_MS:
                    await trio.lowlevel.checkpoint()
                    now = self._clock()


def _response(reply: Reply) -> object:
    """Return the reply's response, or raise its error as `KafkaError`."""
    if reply.error is not ErrorCode.NONE:
        raise KafkaError(coordinator_error(reply.error))
    return reply.response
