"""The Trio runtime of the metadata quorum: ticks, a writer thread, and incoming and outgoing messages.

The Raft state machine is `ottla._native.Quorum`. This module feeds it events and executes its output. One task passes
write jobs to a thread, one at a time, so all proposals that arrive during an fsync share the next one. A sole voter
needs no ticks and uses no CPU while idle.

Results are delivered to one `MetadataLog` listener by synchronous calls, in order, on the event loop. A proposer wakes
after the listener has seen its batch, so it reads its own write.
"""

from __future__ import annotations

import contextlib
import math
import uuid
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import trio
from msgspec import Struct, field

from ottla._native import (
    Quorum,
    QuorumFailedError,
    QuorumJob,
    QuorumLog,
    QuorumNoSpaceError,
    QuorumNotLeaderError,
)
from ottla.broker.clock import wall_ms
from ottla.broker.config import InvalidConfig
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.observability.event_log import EventLog
from ottla.broker.threads import close_in_thread, in_thread

if TYPE_CHECKING:
    from ottla._native import QuorumEvent

log = EventLog("quorum")

STALLED_S: Final = 5.0
NO_SPACE_RETRY_S: Final = 0.25
BATCH_BYTES_MAX: Final = 8 << 20
"""Kafka: KafkaRaftClient.MAX_BATCH_SIZE_BYTES."""
SNAPSHOT_RECORDS_PER_SLICE: Final = 256
"""Records to encode for a snapshot before yielding to other tasks."""
REPLAYED_BYTES_MIN: Final = 1 << 20
"""Lower bound for the size-based snapshot threshold. Startup replays this many log bytes within a second."""


class Voter(Struct, frozen=True, kw_only=True):
    """A controller as listed in a VotersRecord. A voter known only from the configuration has just a node id."""

    node_id: int
    directory_id: uuid.UUID | None = None
    endpoints: tuple[Endpoint, ...] = ()


class QuorumSettings(Struct, frozen=True, kw_only=True):
    """The settings of one voter."""

    directory: str
    """The directory `__cluster_metadata-0`."""
    node_id: int
    voters: Sequence[int]
    """Node ids of the initial voters, used until the log records a voter set."""
    directory_id: uuid.UUID | None = None
    """The id of the metadata directory. None makes the voter set static."""
    endpoints: tuple[Endpoint, ...] = ()
    """Where other nodes reach this controller."""
    tick_ms: int = 100
    election_ticks: int = 10
    """A follower campaigns after one to two times this many ticks without contact from the leader."""
    heartbeat_ticks: int = 2
    seed: int = 0
    """Determines the order in which voters campaign. It must be the same on every voter."""
    segment_bytes: int = 1 << 30
    """Kafka: metadata.log.segment.bytes."""
    snapshot_bytes: int = 20 << 20
    """Maximum record bytes between snapshots. Kafka: metadata.log.max.record.bytes.between.snapshots.

    Snapshots are taken sooner if startup would replay much more than a snapshot holds. Each restart adds to the log,
    because it bumps the epoch of every partition.
    """
    snapshot_interval_ms: int = 3_600_000
    """Maximum time from a change to a snapshot (0: no limit). Kafka: metadata.log.max.snapshot.interval.ms."""
    snapshots_kept: int = 2


class CommittedBatch(Struct, frozen=True, kw_only=True):
    """A committed batch of the metadata log; a control batch has offsets but no records."""

    base_offset: int
    last_offset: int
    epoch: int
    timestamp_ms: int
    records: Sequence[bytes]


class Snapshot(Struct, frozen=True, kw_only=True):
    """Records that represent the state of the log below `end_offset`."""

    end_offset: int
    epoch: int
    timestamp_ms: int
    records: Sequence[bytes]


class QuorumStatus(Struct, frozen=True, kw_only=True):
    """This node's view of the quorum."""

    leader_id: int
    """-1 if no leader is known."""
    epoch: int
    is_active: bool
    """Whether this node may propose."""
    high_watermark: int
    """Offset after the last record that was delivered."""
    log_end_offset: int
    snapshot_end_offset: int
    voter_end_offsets: dict[int, int]
    """The log end offset that each voter or observer has acknowledged. -1 if unknown: only the leader tracks it."""


def fits_batch(records: Sequence[bytes]) -> bool:
    """Return whether the records fit into one batch, assuming the largest possible overhead per record."""
    return 61 + sum(24 + len(record) for record in records) <= BATCH_BYTES_MAX


class MetadataLog(Protocol):
    """The listener for quorum events. It is called synchronously on the event loop, in log order.

    An exception in a callback ends `QuorumRuntime.run`, regardless of which task triggered the callback, because the
    listener would otherwise miss those records permanently.
    """

    def on_snapshot(self, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot."""

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        """Replay committed batches. At startup many arrive at once."""

    def on_leader(self, leader_id: int, epoch: int) -> None:
        """Handle a change of leader. `leader_id` is -1 if there is none."""

    def on_claimed(self, epoch: int) -> None:
        """Start leading: this node may propose. Everything committed in earlier epochs has been delivered."""

    def on_resigned(self, epoch: int) -> None:
        """Stop leading. The next leader may still commit this node's uncommitted proposals."""

    def snapshot_records(self) -> Iterable[bytes]:
        """Return a snapshot of everything delivered so far. Later callbacks must not affect the result."""


class _Waiter(Struct, kw_only=True):
    last_offset: int
    epoch: int
    done: trio.Event = field(default_factory=trio.Event)
    error: QuorumNotLeaderError | None = None


class QuorumRuntime:
    """One voter: `run` it in a nursery, `propose` while it leads."""

    def __init__(
        self,
        settings: QuorumSettings,
        listener: MetadataLog,
        *,
        send: Callable[[int, bytes], None] | None = None,
        on_voters: Callable[[], None] = lambda: None,
        wall_clock: Callable[[], int] = wall_ms,
    ) -> None:
        """Create the voter.

        Args:
            send: Sends (voter, message) without blocking, and may drop it. None for a sole voter.
        """
        self.settings = settings
        self._listener = listener
        self._send = send
        self._on_voters = on_voters
        self._wall_ms = wall_clock
        self._quorum: Quorum | None = None
        self._job: QuorumJob | None = None
        self._job_ready = trio.Event()
        self._writing_since_s = math.inf
        self._writer_thread = trio.CapacityLimiter(1)
        """A dedicated limiter, so that a stalled data disk cannot starve the metadata log of threads."""
        self._waiters: deque[_Waiter] = deque()
        self._pumping = False
        self._pump_again = False
        self._bytes_since_snapshot = 0
        self._bytes_between_snapshots = min(settings.snapshot_bytes, REPLAYED_BYTES_MIN)
        self._last_timestamp_ms = 0
        self._snapshot_due = trio.Event()
        self._fault: BaseException | None = None
        self._faulted = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Open the log and run until cancelled.

        The task counts as started once everything known to be committed is delivered. A sole voter leads by then.

        Raises:
            QuorumCorruptError: The log is corrupt, and the node must not serve.
            OSError, QuorumFailedError: This process must not use the log any further.
        """
        quorum, writer = await self._open()
        self._quorum = quorum
        try:
            self._pump()
            if self.is_sole_voter:
                while not quorum.status()[2] and self._fault is None:
                    await self._persist_next(writer)
            if self._fault is not None:
                raise self._fault
            task_status.started()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._persist, writer)
                nursery.start_soon(self._make_snapshots)
                nursery.start_soon(self._fail_on_fault)
                if self._send is not None:
                    nursery.start_soon(self._tick)
        finally:
            self._fail_waiters("the quorum was stopped")
            self._quorum = None
            # A failed log cannot be closed cleanly, and its error is already propagating.
            with trio.CancelScope(shield=True), contextlib.suppress(QuorumFailedError):
                await close_in_thread("the metadata log", writer.close)

    async def _open(self) -> tuple[Quorum, QuorumLog]:
        settings = self.settings
        wall = self._wall_ms()

        def opened() -> tuple[Quorum, QuorumLog, tuple[int, list[str], int]]:
            return Quorum.open(
                settings.directory,
                node_id=settings.node_id,
                directory_id=_bytes_of(settings.directory_id),
                voters=list(settings.voters),
                seed=settings.seed,
                election_ticks=settings.election_ticks,
                heartbeat_ticks=settings.heartbeat_ticks,
                segment_bytes=settings.segment_bytes,
                snapshots_kept=settings.snapshots_kept,
                wall_ms=wall,
            )

        try:
            quorum, writer, (torn_bytes, corrupt_snapshots, batches) = await in_thread(opened)
        except ValueError as error:
            raise InvalidConfig(str(error)) from error
        if torn_bytes:
            log.warning("metadata_log_tail_truncated", bytes=torn_bytes)
        for reason in corrupt_snapshots:
            log.warning("metadata_snapshot_corrupt", reason=reason)
        log.info("metadata_log_opened", batches=batches, directory=settings.directory)
        return quorum, writer

    @property
    def is_stalled(self) -> bool:
        """Whether the log's disk is full or hung. The voter then sends nothing, so the others elect a new leader."""
        return trio.current_time() - self._writing_since_s > STALLED_S

    def status(self) -> QuorumStatus:
        """Return this node's view of the quorum, or raise `QuorumNotLeaderError` if it is not running."""
        leader_id, epoch, is_active, high_watermark, log_end, snapshot_end, voters = self._running().status()
        return QuorumStatus(
            leader_id=leader_id,
            epoch=epoch,
            is_active=is_active,
            high_watermark=high_watermark,
            log_end_offset=log_end,
            snapshot_end_offset=snapshot_end,
            voter_end_offsets=dict(voters),
        )

    def voters(self) -> tuple[Voter, ...]:
        """Return the latest voter set in the log, committed or not. It is empty if the quorum is not running."""
        return tuple(
            Voter(
                node_id=node_id,
                directory_id=uuid.UUID(bytes=directory_id) if any(directory_id) else None,
                endpoints=tuple(Endpoint(name=name, host=host, port=port) for name, host, port in endpoints),
            )
            for node_id, directory_id, endpoints in ([] if self._quorum is None else self._quorum.voters())
        )

    @property
    def is_sole_voter(self) -> bool:
        own_id, directory_id = self.settings.node_id, self.settings.directory_id
        return all(
            voter.node_id == own_id and (directory_id is None or voter.directory_id in (None, directory_id))
            for voter in self.voters()
        )

    def is_caught_up(self, node_id: int, end_offset: int | None = None) -> bool:
        """Return whether a node has all committed records. Pass `end_offset` for brokers: Raft does not track them."""
        if self._quorum is None:
            return False
        status = self._quorum.status()
        return (dict(status[6]).get(node_id, -1) if end_offset is None else end_offset) >= status[3]

    def set_peer(self, node_id: int, directory_id: uuid.UUID | None) -> None:
        """Record that another controller connected with this directory id, or disconnected (None)."""
        if self._quorum is not None:
            self._quorum.set_peer(node_id, None if directory_id is None else directory_id.bytes)
            self._pump()

    def propose_voters(self, voters: Sequence[Voter]) -> tuple[int, int]:
        """Propose a voter set, and return the arguments for `wait_committed`. Raises as `Quorum.propose_voters`."""
        rows = [(v.node_id, _bytes_of(v.directory_id), [(e.name, e.host, e.port) for e in v.endpoints]) for v in voters]
        proposed = self._running().propose_voters(rows, self._wall_ms())
        self._pump()
        return proposed

    def propose_nowait(self, records: Sequence[bytes]) -> tuple[int, int]:
        """Propose one atomic batch, and return the (base_offset, epoch) that it will have if it commits.

        Raises:
            QuorumNotLeaderError: This node is not the leader.
            ValueError: There are no records, or more than 8 MiB of them.
        """
        base_offset, _last_offset, epoch = self._running().propose(records, self._wall_ms())
        self._pump()
        return base_offset, epoch

    async def propose(self, records: Sequence[bytes]) -> int:
        """Propose one batch, wait until it is committed and delivered, and return its base offset.

        Raises:
            QuorumNotLeaderError: This node is not the leader, or lost leadership while waiting. In the latter case the
                batch may still be committed later.
            ValueError: As in `propose_nowait`.
        """
        base_offset, epoch = self.propose_nowait(records)
        await self.wait_committed(base_offset + len(records) - 1, epoch)
        return base_offset

    async def wait_committed(self, last_offset: int, epoch: int) -> None:
        """Wait until the batch that ends at `last_offset`, proposed in `epoch`, is committed and delivered.

        Raises:
            QuorumNotLeaderError: As in `propose`.
        """
        status = self._running().status()
        if status[3] > last_offset:
            await trio.lowlevel.checkpoint()
            return
        if not status[2] or status[1] != epoch:
            raise QuorumNotLeaderError(f"leadership of epoch {epoch} was lost")
        waiter = _Waiter(last_offset=last_offset, epoch=epoch)
        self._waiters.append(waiter)
        await waiter.done.wait()
        if waiter.error is not None:
            raise waiter.error

    def receive(self, message: bytes) -> None:
        """Process a message from another voter.

        Raises:
            ValueError: The message is malformed. The caller should close the connection.
        """
        if self._quorum is not None:
            self._quorum.step(message, self._wall_ms())
            self._pump()

    def on_connection_lost(self, voter: int) -> bool:
        """Mark a voter unreachable. Return whether it was the leader, in which case a voter should `campaign`."""
        if self._quorum is None:
            return False
        self._quorum.on_unreachable(voter, True)
        led = self._quorum.invalidate_leader(voter)
        self._pump()
        return led

    def campaign(self) -> None:
        """Request votes, unless a leader is known."""
        if self._quorum is not None:
            self._quorum.campaign()
            self._pump()

    def fail(self, fault: Exception) -> None:
        """End `run` with this error, because the local consumer of the log has failed and must not continue."""
        if self._fault is None:
            self._fault = fault
            self._faulted.set()
            self._fail_waiters("the quorum has failed")

    def _running(self) -> Quorum:
        if self._quorum is None or self._fault is not None:
            raise QuorumNotLeaderError("the quorum is not running")
        return self._quorum

    async def _fail_on_fault(self) -> None:
        await self._faulted.wait()
        assert self._fault is not None
        raise self._fault

    def _pump(self) -> None:
        """Execute the state machine's output until there is none left. The listener may propose during the call."""
        self._pump_again = True
        if self._pumping:
            return
        self._pumping = True
        try:
            while self._pump_again and self._quorum is not None and self._fault is None:
                self._pump_again = False
                messages, events, job = self._quorum.take_work()
                if self._send is not None and not self.is_stalled:
                    for voter, message in messages:
                        self._send(voter, message)
                if job is not None:
                    self._job = job
                    self._job_ready.set()
                try:
                    self._deliver(events)
                except Exception as fault:
                    self.fail(fault)
                    return
                self._pump_again |= bool(messages or events or job)
        finally:
            self._pumping = False

    def _deliver(self, events: Sequence[QuorumEvent]) -> None:
        batches: list[CommittedBatch] = []
        for event in events:
            if event[0] == "committed":
                _, base_offset, last_offset, epoch, timestamp_ms, records = event
                batch = CommittedBatch(
                    base_offset=base_offset,
                    last_offset=last_offset,
                    epoch=epoch,
                    timestamp_ms=timestamp_ms,
                    records=records,
                )
                batches.append(batch)
                continue
            self._deliver_batches(batches)
            batches = []
            self._deliver_other(event)
        self._deliver_batches(batches)

    def _deliver_batches(self, batches: Sequence[CommittedBatch]) -> None:
        if not batches:
            return
        self._listener.on_committed(batches)
        self._last_timestamp_ms = batches[-1].timestamp_ms
        self._bytes_since_snapshot += sum(len(record) for batch in batches for record in batch.records)
        if self._bytes_since_snapshot >= self._bytes_between_snapshots:
            self._snapshot_due.set()
        for batch in batches:
            self._wake_waiters(batch.last_offset, batch.epoch)

    def _deliver_other(self, event: QuorumEvent) -> None:
        if event[0] == "snapshot":
            _, end_offset, epoch, timestamp_ms, records = event
            self._last_timestamp_ms = timestamp_ms
            self._bytes_since_snapshot = 0
            self._set_snapshot_threshold(records)
            self._listener.on_snapshot(
                Snapshot(end_offset=end_offset, epoch=epoch, timestamp_ms=timestamp_ms, records=records)
            )
        elif event[0] == "leader":
            log.info("metadata_leader", leader=event[1], epoch=event[2])
            self._listener.on_leader(event[1], event[2])
        elif event[0] == "voters":
            self._on_voters()
        elif event[0] == "claimed":
            log.info("metadata_leadership_claimed", epoch=event[1])
            self._listener.on_claimed(event[1])
        elif event[0] == "resigned":
            log.info("metadata_leadership_resigned", epoch=event[1])
            self._fail_waiters(f"leadership of epoch {event[1]} was lost")
            self._listener.on_resigned(event[1])

    def _set_snapshot_threshold(self, snapshot: Sequence[bytes]) -> None:
        """Schedule the next snapshot for when the new log records take twice the size of `snapshot`."""
        replayed_bytes = max(REPLAYED_BYTES_MIN, 2 * sum(map(len, snapshot)))
        self._bytes_between_snapshots = min(self.settings.snapshot_bytes, replayed_bytes)

    def _wake_waiters(self, last_offset: int, epoch: int) -> None:
        while self._waiters and self._waiters[0].last_offset <= last_offset:
            waiter = self._waiters.popleft()
            if waiter.epoch != epoch:
                waiter.error = QuorumNotLeaderError(f"leadership of epoch {waiter.epoch} was lost")
            waiter.done.set()

    def _fail_waiters(self, reason: str) -> None:
        while self._waiters:
            waiter = self._waiters.popleft()
            waiter.error = QuorumNotLeaderError(reason)
            waiter.done.set()

    async def _persist(self, writer: QuorumLog) -> None:
        while True:
            await self._persist_next(writer)

    async def _persist_next(self, writer: QuorumLog) -> None:
        await self._job_ready.wait()
        job, self._job = self._job, None
        self._job_ready = trio.Event()
        assert job is not None
        is_full = False
        self._writing_since_s = trio.current_time()
        while True:
            try:
                done = await in_thread(partial(writer.run, job), limiter=self._writer_thread)
                break
            except QuorumNoSpaceError as error:
                # Nothing is lost: the job can be retried, and its waiters keep waiting.
                if not is_full:
                    log.error("metadata_log_no_space", reason=str(error), retry_s=NO_SPACE_RETRY_S)
                is_full = True
                await trio.sleep(NO_SPACE_RETRY_S)
        self._writing_since_s = math.inf
        if is_full:
            log.info("metadata_log_has_space")
        if self._quorum is not None:
            self._quorum.on_persisted(done)
            self._pump()

    async def _tick(self) -> None:
        while True:
            await trio.sleep(self.settings.tick_ms / 1000)
            if self._quorum is not None:
                self._quorum.tick(self._wall_ms())
                self._pump()

    async def _make_snapshots(self) -> None:
        interval_s = self.settings.snapshot_interval_ms / 1000 or math.inf
        while True:
            with trio.move_on_after(interval_s):
                await self._snapshot_due.wait()
            self._snapshot_due = trio.Event()
            if self._bytes_since_snapshot:
                await self.make_snapshot()

    async def make_snapshot(self) -> None:
        """Write a snapshot of everything delivered so far, and delete the log before the oldest retained snapshot.

        Does nothing if there are no new records since the last snapshot, or if one is being written.
        """
        end_offset, timestamp_ms = self._running().status()[3], self._last_timestamp_ms
        if end_offset <= self._running().status()[5]:
            return
        self._bytes_since_snapshot = 0
        records = []
        for record in self._listener.snapshot_records():
            records.append(record)
            if len(records) % SNAPSHOT_RECORDS_PER_SLICE == 0:
                await trio.lowlevel.checkpoint()
        self._set_snapshot_threshold(records)
        quorum = self._running()
        if end_offset > quorum.status()[5]:  # no newer snapshot has arrived from another voter in the meantime
            started = quorum.create_snapshot(end_offset, timestamp_ms, records)
            log.info("metadata_snapshot", end_offset=end_offset, records=len(records), started=started)
            self._pump()


def _bytes_of(directory_id: uuid.UUID | None) -> bytes:
    return bytes(16) if directory_id is None else directory_id.bytes
