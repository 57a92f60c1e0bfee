"""Runs the shards of one internal topic: appends what they decide, parks their replies, wakes them in time.

A shard (`core/shard.py`) decides everything; this module gives it a partition to write to, the high
watermark, and a clock. `CoordinatorRuntime.ask` is the whole life of a request: the machine decides, its records are
appended together with those of the requests that came with it, and the caller is called back when the reply's token
comes up, which may be in the same call, when the high watermark has moved, when another member has spoken or when a
deadline has passed.

Nobody else appends to the partition, and each batch says where the log must end for it. Of the high watermark a shard
knows what `on_partition_moved` told it, in order, and not what the partition would say at this moment. So it does not
matter what other threads do while a machine decides.

A shard that breaks (a bug of ours, a log that cannot be read or ends elsewhere) is given up and, if its log can be
read, loaded again: its clients are told to look for their coordinator, and the others are not touched.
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
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.observability.event_log import EventLog
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import RecordBatch

log = EventLog("coordinator")

M = TypeVar("M", bound=Machine)
R = TypeVar("R")

LOAD_BYTES: Final = 1 << 18
REPLAY_RECORDS_PER_TURN: Final = 500
"""Records replayed before other tasks may run: about a millisecond."""
LOADS_AT_ONCE: Final = 2
LOAD_RETRY_S: Final = 5.0
"""Before a log is read once more that the disk did not let be read; then twice as long each time."""
LOAD_RETRY_MAX_S: Final = 60.0
LOST_WRITE_PAUSE_MS: Final = 100
"""Between a shard's ticks while its writes are lost. A machine would repeat an overdue write without a pause."""
TICKS_MS: Final = 1
"""How long machines may look at their deadlines before other tasks run: thousands may be due at once."""


class PartitionLog(Protocol):
    """What a shard needs of its partition."""

    def append(self, batch: Batch) -> None:
        """Append a batch. Touches no disk. Raises: KafkaError (OFFSET_OUT_OF_RANGE: the log ends elsewhere)."""

    async def read(self, offset: int, *, bytes_max: int, latest_only: bool) -> Sequence[RecordBatch]:
        """Committed batches from `offset` on; none at the high watermark. Raises: KafkaError, OSError, ValueError.

        Args:
            latest_only: Without batches that later ones stand for, as records with the same keys came again.
        """

    def offsets(self) -> tuple[int, int, int]:
        """(log start offset, high watermark, log end offset)."""

    def take_lost_tail(self) -> LostTail | None:
        """What was lost of the log since the last call. Until that is asked for, every append raises KafkaError."""


class LostTail(NamedTuple):
    """What of a log was lost to a failed write."""

    offset: int
    """Nothing that was appended from here on is in the log."""
    is_reloaded: bool
    """The log went through recovery: only the log itself says what is in it."""


class _Parked(PendingReply):
    """A reply that is not there yet."""

    __slots__ = ("partition",)

    def __init__(self, partition: int, on_dropped: Callable[[], object]) -> None:
        super().__init__(on_dropped)
        self.partition = partition


class _Served(Generic[M]):
    """One partition that this broker coordinates."""

    __slots__ = (
        "commands",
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
        """What is to be decided as soon as loading is over."""
        self.is_broken = False
        """The log cannot be read: nothing can be answered from it."""
        self.moved = trio.Event()
        """Set, and replaced, when the high watermark has moved."""
        self.scope = trio.CancelScope()
        """Ends the loading."""
        self.settled = trio.Event()
        """Loading is over, one way or the other."""

    def deadline_ms(self) -> float:
        """When the shard's next tick is due; infinite if never."""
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
        """
        Args:
            topic: For the log.
            make_machine: Makes an empty machine for a shard that is about to be loaded.
            write_timeout_ms: As for `Shard`.
            is_compacted: Of records with one key only the last one counts.
            on_decided: Told, by partition, whenever a machine has decided something: it may have work to hand out.
            on_stopped: Told of a partition that is not coordinated any more, or anew.
            before_tick: Called with the partition before its machine looks at its deadlines: to `notify` it.
            request_batch: Writes of requests that arrive together are appended once. None: each is appended alone.
            clock: Both clocks now.
            to_trio_time: The moment of a monotonic deadline on Trio's clock.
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
        self._parked: dict[int, _Parked] = {}
        """By the tokens of their replies."""
        self._last_token = 0
        self._nursery: trio.Nursery | None = None
        self._loads = trio.CapacityLimiter(LOADS_AT_ONCE)
        self._timer = trio.CancelScope()
        self._armed_ms: float = math.inf

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Load shards and keep their deadlines, until cancelled. Replies parked then are given up."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                await self._keep_deadlines()
        finally:
            for partition in list(self._served):
                self.stop(partition)

    # Shards come and go

    def start(self, partition: int, partition_log: PartitionLog) -> None:
        """Coordinate a partition from now on: at once if its log is empty, else once it is loaded in the background."""
        assert self._nursery is not None, "the runtime does not run"
        self.stop(partition)
        partition_log.take_lost_tail()  # what is loaded from now on knows of it
        served = _Served(partition, partition_log, self._new_shard())
        self._served[partition] = served
        start_offset, _, end_offset = partition_log.offsets()
        if start_offset == end_offset:
            served.shard.load((), end_offset=end_offset, high_watermark=end_offset)
            self._finish_loading(served)
        else:
            start_unless_stopped(self._nursery, self._load, served)

    def stop(self, partition: int, error: ErrorCode = ErrorCode.NOT_COORDINATOR) -> None:
        """Coordinate a partition no more; whoever waits is answered with `error`."""
        served = self._served.pop(partition, None)
        if served is not None:
            self._on_stopped(partition)
            served.scope.cancel()
            self._deliver([Reply(t, None, error) for t, p in self._parked.items() if p.partition == partition])

    def partitions(self) -> list[int]:
        return list(self._served)

    def is_ready(self, partition: int) -> bool:
        """Whether requests for the partition are answered."""
        served = self._served.get(partition)
        return served is not None and served.shard.loaded

    def _new_shard(self) -> Shard[M]:
        return Shard(self._make_machine(), write_timeout_ms=self._write_timeout_ms)

    async def wait_loaded(self) -> None:
        """Return when no shard is being loaded."""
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
                    log.error("coordinator_load_failed", **where, read_to=read_to, reason=str(error))
                    if isinstance(error, ValueError):
                        break  # damage stays: the partition needs to be repaired first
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
        self._carry_out(served, partial(served.shard.finish_loading, self._clock()))
        for decide in served.commands:
            self.command(served.partition, decide)
        served.commands.clear()
        served.settled.set()

    async def _replay_log(self, served: _Served[M]) -> None:
        """Replay all that was in the log when this began, waiting for what of it is not yet committed."""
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
                    # No checksum covers where a batch says that it is.
                    raise ValueError(f"a batch claims to end at {batch.last_offset} where {offset} or more is expected")
                turn += [record for record in to_replay(batch) if record.offset >= offset]
                offset = next_offset
                if len(turn) >= REPLAY_RECORDS_PER_TURN or batch is batches[-1]:
                    for start in range(0, max(1, len(turn)), REPLAY_RECORDS_PER_TURN):
                        # Everything read is committed. Loading it as such keeps no history to undo.
                        part = turn[start : start + REPLAY_RECORDS_PER_TURN]
                        shard.load(part, end_offset=offset, high_watermark=offset)
                        await trio.lowlevel.checkpoint()
                    turn.clear()

    def _give_up(self, served: _Served[M], error: Exception) -> None:
        """Something in the machine went wrong: start over from what is in the log."""
        log.error("coordinator_failed", topic=self._topic, partition=served.partition, error=error)
        if self._served.get(served.partition) is served:
            self.start(served.partition, served.log)

    def _notice_cut(self, served: _Served[M]) -> bool:
        """Take back what rests on lost appends. False: all of it is loaded anew, or there is no machine any more."""
        cut = served.log.take_lost_tail()
        if cut is None:
            return True
        if cut.is_reloaded or not served.shard.loaded:
            # Recovery may have kept what its appender was told is lost.
            log.warning("coordinator_reloads", topic=self._topic, partition=served.partition)
            self.start(served.partition, served.log)
            return False
        served.on_write_lost()
        error = ErrorCode.KAFKA_STORAGE_ERROR
        self._carry_out(served, partial(served.shard.on_rolled_back, cut.offset, error, self._clock()))
        return self._served.get(served.partition) is served

    # Requests

    async def ask(self, partition: int, decide: Callable[[M, int, Instant], Outcome]) -> object:
        """As `write_nowait`, for whoever is in a task: returns the reply once it may leave. Raises: KafkaError."""
        found = self.write_nowait(partition, decide)
        return await found.wait() if isinstance(found, PendingReply) else found

    def write_nowait(
        self, partition: int, decide: Callable[[M, int, Instant], Outcome], now: Instant | None = None
    ) -> object | PendingReply:
        """Let the partition's machine decide on a request; returns its reply if it may leave at once.

        Args:
            decide: Called with the machine, the token that names the reply, and both clocks.
            now: Both clocks, if they were just looked at.
        Raises: KafkaError, at once or later (NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, what became of the write).
        """
        served = self._serving(partition)
        now = now or self._clock()
        self._last_token = token = self._last_token + 1
        outcome = decide(served.shard.machine, token, now)
        parked = self._parked[token] = _Parked(partition, partial(self._parked.pop, token, None))
        self._carry_out(served, partial(served.shard.submit, outcome, now))
        return parked if parked.outcome is None else parked.outcome()

    async def end_transaction(self, partition: int, end: TransactionEnd) -> None:
        """Write a transaction's marker into the partition; returns once the machine has it and it is committed.

        Raises: KafkaError (NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, INVALID_PRODUCER_EPOCH,
        TRANSACTION_COORDINATOR_FENCED, what became of the write).
        """
        await self.ask(partition, lambda _, token, __: Outcome(writes=[Write((), (Reply(token),), marker=end)]))

    def read(self, partition: int, read: Callable[[M, Instant], R]) -> R:
        """Answer from the machine at once: for committed state, and for what rests on nothing durable.

        Raises: KafkaError (NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS).
        """
        return read(self._serving(partition).shard.machine, self._clock())

    def for_each_machine(self, act: Callable[[M], None]) -> None:
        """Do something to all machines, loaded or not, that decides nothing."""
        for served in self._served.values():
            act(served.shard.machine)

    def notify(self, partition: int, act: Callable[[M], None]) -> None:
        """Tell the partition's machine, if it is loaded, something that decides nothing."""
        served = self._served.get(partition)
        if served is not None and served.shard.loaded:
            act(served.shard.machine)

    def command(self, partition: int, decide: Callable[[M, Instant], Outcome]) -> None:
        """Let the machine decide on something that nobody waits for: now, or once it is loaded."""
        served = self._served.get(partition)
        if served is None:
            return
        if not served.shard.loaded:
            served.commands.append(decide)
            return
        now = self._clock()
        self._carry_out(served, partial(served.shard.submit, decide(served.shard.machine, now), now))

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

    def _carry_out(self, served: _Served[M], decide: Callable[[], list[Reply]]) -> None:
        """Have the shard decide, and see to what follows from it: now, or at the end of what comes together.

        Replies are delivered last, as it is not known here what those do who are called back.
        """
        shard = served.shard
        is_seen_to = shard.has_decided
        replies: list[Reply] = []
        try:
            replies = decide()
            if shard.is_due:
                replies += self._append(served)
        except Exception as error:
            self._give_up(served, error)
        if shard.has_decided and not is_seen_to:
            self._request_batch.before_end(partial(self._finish, served))
        if replies:
            self._deliver(replies)

    def _finish(self, served: _Served[M]) -> None:
        """Append what a machine has decided, and see to what else follows from it, be it one thing or many."""
        if self._served.get(served.partition) is not served:
            return
        replies: list[Reply] = []
        try:
            replies = self._append(served)
            served.shard.has_decided = False
            self._arm(served.deadline_ms())
            if self._on_decided is not None:
                self._on_decided(served.partition, served.shard.machine)
        except Exception as error:
            self._give_up(served, error)
        self._deliver(replies)

    def _append(self, served: _Served[M]) -> list[Reply]:
        """Append until the shard wants nothing more. Returns the replies of what was refused.

        Raises: KafkaError (OFFSET_OUT_OF_RANGE: somebody else has appended, and the shard does not know of it).
        """
        shard, replies = served.shard, []
        while (batch := shard.next_batch()) is not None:
            try:
                served.log.append(batch)
            except Exception as error:
                code = error.code if isinstance(error, KafkaError) else ErrorCode.UNKNOWN_SERVER_ERROR
                if code is ErrorCode.OFFSET_OUT_OF_RANGE:
                    raise
                if code is ErrorCode.UNKNOWN_SERVER_ERROR:
                    log.error("coordinator_append_failed", topic=self._topic, partition=served.partition, error=error)
                served.on_write_lost()
                replies += shard.on_append_failed(code, self._clock())
            else:
                shard.on_appended()
        return replies

    def _deliver(self, replies: Iterable[Reply]) -> None:
        for reply in replies:
            parked = self._parked.pop(reply.token, None)
            if parked is not None:  # else its connection is gone
                parked.complete(partial(_response, reply))

    # The world moves

    def on_partition_moved(self, partition: int, high_watermark: int) -> None:
        """The partition's high watermark has moved, or appends to it were lost."""
        served = self._served.get(partition)
        if served is None:
            return
        if self._notice_cut(served) and served.shard.loaded:
            self._carry_out(served, partial(served.shard.on_high_watermark, high_watermark, self._clock()))
        else:
            served.moved.set()
            served.moved = trio.Event()

    def _arm(self, deadline_ms: float) -> None:
        if deadline_ms < self._armed_ms:
            self._armed_ms = deadline_ms
            self._timer.deadline = self._to_trio_time(int(deadline_ms))

    async def _keep_deadlines(self) -> None:
        while True:
            self._armed_ms = min((served.deadline_ms() for served in self._served.values()), default=math.inf)
            is_set = self._armed_ms < math.inf
            self._timer = trio.CancelScope(deadline=self._to_trio_time(int(self._armed_ms)) if is_set else math.inf)
            with self._timer:
                await trio.sleep_forever()
            self._armed_ms = -math.inf  # nothing needs to wake this task: it is about to look for itself
            now = self._clock()
            for served in list(self._served.values()):
                if served.deadline_ms() > now.now_ms or self._served.get(served.partition) is not served:
                    continue
                served.ticked_ms = now.now_ms
                with self._request_batch:
                    self._before_tick(served.partition)
                    self._carry_out(served, partial(served.shard.on_tick, now))
                if self._clock().now_ms - now.now_ms > TICKS_MS:
                    await trio.lowlevel.checkpoint()
                    now = self._clock()


def _response(reply: Reply) -> object:
    """Raises: KafkaError, where the reply is one."""
    if reply.error is not ErrorCode.NONE:
        raise KafkaError(coordinator_error(reply.error))
    return reply.response
