"""One partition of a delay topic on this broker. While the broker leads it, a task forwards its jobs.

The only stored state is the log start offset, which advances after the jobs' next copies are committed. A crash in
between duplicates jobs, and cannot lose them. A level with no jobs has no task and no timer.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from ottla._common.backoff import backoff
from ottla._common.queues import delay_topic
from ottla._native import DataPlane, FetchedRecords, Partition, build_batch
from ottla.broker.clock import instant, now_ms, trio_time
from ottla.broker.metadata.core.image import MetadataImage, PartitionRegistration, TopicImage
from ottla.broker.observability.event_log import EventLog
from ottla.broker.queues.core import levels
from ottla.broker.queues.core.append_times import AppendTimes
from ottla.broker.queues.core.levels import Destination, Job, Ready
from ottla.broker.queues.core.usage import JobCount
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.storage.reads import through_bucket
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

log = EventLog("queues")

READ_BYTES: Final = 256 * 1024
JOBS_MAX: Final = 4000
"""Jobs per step. With `READ_BYTES`, this bounds the memory of a level while it forwards."""
TICK_MS: Final = 20
"""Minimum wait for the next job, so that jobs which become ready at nearly the same time move together."""
HELD_CHECK_S: Final = 0.2
RETRY_MIN_S: Final = 0.05
RETRY_MAX_S: Final = 0.5
OWN_CLOCK_TOLERANCE_MS: Final = 5
FOLLOWER_TOLERANCE_MS: Final = 250
"""The variation of the replication delay that is not taken for a change of the leader's clock."""
NO_TIMESTAMP: Final = -1
_ATTRIBUTES: Final = 22
"""The position of the byte in a batch that has its codec and its control flag."""
_CODEC, _CONTROL = 0x07, 0x20
_REJECTIONS: Final = frozenset(
    {
        ErrorCode.MESSAGE_TOO_LARGE,
        ErrorCode.RECORD_LIST_TOO_LARGE,
        ErrorCode.INVALID_RECORD,
        ErrorCode.INVALID_TIMESTAMP,
    }
)
"""The errors that a single job can cause."""


@dataclass(kw_only=True)
class Context:
    """What all levels of a broker share."""

    plane: DataPlane
    leaders: PartitionLeaders
    node_id: int
    image: Callable[[], MetadataImage]
    disk_threads: Sequence[trio.CapacityLimiter]
    services: trio.Nursery
    on_advanced: Callable[[Partition], None] = lambda _native: None
    """Called when a level's log start offset has advanced."""
    released: Counter[str] = field(default_factory=Counter)
    rejected: Counter[str] = field(default_factory=Counter)
    """Jobs that entered their queue, and that it rejected, by queue."""
    resumed: trio.Event | None = None
    """Present while no job may move: during a shutdown, and while a test advances the clocks."""


class Level:
    def __init__(self, context: Context, native: Partition, queue: str) -> None:
        self._context, self.native, self.queue = context, native, queue
        self._epoch = -1
        self.is_leader = False
        self._is_in_sync_follower = self._is_copy = False
        self._times = AppendTimes()
        self._task: trio.CancelScope | None = None
        self.next_step_ms: float = math.inf
        """When the task continues, in monotonic time: 0 while it works, and never while it retries or is absent."""
        self.is_writing = False
        """Whether copies are in flight. The log start offset advances before any other task sees this change."""
        self.advanced_ms: float = -math.inf
        """When the log start offset last advanced, in monotonic time."""
        self._count, self._counting = JobCount(), trio.Lock()
        self._steps, self._logged = 0, ""
        native.watch()

    def close(self) -> None:
        self._stop()
        self.native.watch(False)

    def _stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task, self.next_step_ms, self.is_writing = None, math.inf, False

    def on_role(self, partition: PartitionRegistration, *, is_registered: bool, is_copy: bool) -> None:
        """Follow the metadata. Until the broker has registered, that describes its previous run.

        Args:
            is_copy: Whether the queue or its delay topic is a read-only copy. The source cluster forwards its jobs.
        """
        self._is_copy = is_copy
        node_id = self._context.node_id
        is_leader = is_registered and partition.leader == node_id
        # A new leader commits the rest of its log, which has its predecessor's timestamps.
        self._observe(is_whole_log=is_leader)
        if (partition.leader_epoch, is_leader) != (self._epoch, self.is_leader):
            self._count = JobCount()
            if not is_leader:
                self._stop()
                offsets = self.native.offsets()
                self._times = self._times.within(offsets.log_start_offset, offsets.high_watermark)
        self._epoch, self.is_leader = partition.leader_epoch, is_leader
        self._is_in_sync_follower = is_registered and partition.leader not in (node_id, -1) and node_id in partition.isr
        self.on_high_watermark()

    def on_high_watermark(self) -> None:
        self._observe(is_whole_log=self.is_leader)
        if self.is_leader and self._task is None and self._has_work():
            self._task, self.next_step_ms = trio.CancelScope(), 0
            start_unless_stopped(self._context.services, self._run, self._task)

    def _has_work(self) -> bool:
        offsets = self.native.offsets()
        return not self._is_copy and (self.native.is_held or offsets.log_start_offset < offsets.last_stable_offset)

    def _observe(self, *, is_whole_log: bool) -> None:
        """Note when new records arrived. A replica that is catching up can only trust its own wall clock."""
        offsets = self.native.offsets()
        timestamp_ms = self.native.last_timestamp() if self._is_in_sync_follower else -1
        now = instant()
        times = self._times.observed(
            offsets.log_end_offset if is_whole_log else offsets.high_watermark,
            skew_ms=now.now_ms - (now.wall_ms if timestamp_ms < 0 else timestamp_ms),
            now_ms=now.now_ms,
            tolerance_ms=OWN_CLOCK_TOLERANCE_MS if timestamp_ms < 0 else FOLLOWER_TOLERANCE_MS,
        )
        self._times = times.within(offsets.log_start_offset, offsets.log_end_offset)

    async def _run(self, task: trio.CancelScope) -> None:
        with task:
            delays_s = backoff(RETRY_MIN_S, RETRY_MAX_S)
            while self._has_work():
                await trio.lowlevel.checkpoint()
                try:
                    await self._step()
                    delays_s = backoff(RETRY_MIN_S, RETRY_MAX_S)
                except (KafkaError, OSError) as error:
                    await self._retry_later(error, next(delays_s))
            if self._task is task:
                self._stop()

    async def _retry_later(self, error: Exception, delay_s: float) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if delay_s >= RETRY_MAX_S / 2 and str(error) != self._logged:  # a change of leader is not worth a warning
            self._logged = str(error)
            log.warning("delayed_jobs_not_forwarded", queue=self.queue, level=self.native.partition, reason=str(error))
        self.next_step_ms = math.inf
        await trio.sleep(delay_s)
        self.next_step_ms = 0

    async def _step(self) -> None:
        """Forward the first jobs that are ready, or wait until one is."""
        if self.native.is_held:  # it waits for the bucket, and may turn out to be empty
            self.next_step_ms = math.inf
            await trio.sleep(HELD_CHECK_S)
            self.next_step_ms = 0
            return
        offsets = self.native.offsets()
        self._observe(is_whole_log=True)
        start = offsets.log_start_offset
        read = partial(self._read, start, offsets.last_stable_offset, self._times, now_ms())
        threads = self._context.disk_threads[self.native.log_dir]
        ready, end, codec = await through_bucket(partial(in_thread, read, limiter=threads))
        await trio.lowlevel.checkpoint_if_cancelled()
        if ready.jobs:
            await self._forward(ready.jobs, codec)
        if end > start:
            self._advance(end)
        if ready.next_offset is not None and ready.next_ms > (now := now_ms()):
            self.next_step_ms = max(ready.next_ms, now + TICK_MS)
            await trio.sleep_until(trio_time(int(self.next_step_ms) + 1))
            self.next_step_ms = 0

    def _advance(self, offset: int) -> None:
        self.native.delete_records(offset)
        self._context.on_advanced(self.native)
        self._logged, self.advanced_ms = "", now_ms()

    def _read(self, start: int, stable_offset: int, times: AppendTimes, now: int) -> tuple[Ready, int, str]:
        """Return the ready jobs, the offset after them, and the codec for their copies. Blocking."""
        data, batches = self.native.read_batches(start, max_bytes=READ_BYTES, committed_only=True)
        ends = [*(batch[2] for batch in batches[1:]), len(data)]
        # Batches that have become stable since `times` was taken wait for the next step.
        batches = [batch for batch in batches if batch[1] < stable_offset]
        if not batches:
            raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, f"the record at offset {start} cannot be read yet")
        kept = [data[batch[2] : end] for batch, end in zip(batches, ends, strict=False) if not batch[3]]
        fetched = FetchedRecords("", 0, b"".join(kept), start, [], ahead_bytes=READ_BYTES)
        records = fetched.take(min(max(fetched.available, 1), JOBS_MAX))
        if not records and fetched.error:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, fetched.error)
        ready = levels.take_ready(records, self.native.partition, times, now)
        if ready.next_offset is not None:
            end = ready.next_offset
        else:
            end = batches[-1][1] + 1 if fetched.is_empty and not fetched.error else fetched.position
        return ready, end, "lz4" if any(batch[_ATTRIBUTES] & _CODEC for batch in kept) else "none"

    async def _forward(self, jobs: list[Job], codec: str) -> None:
        """Commit each job to its next partition. Only those that fail are written again."""
        delays_s = backoff(RETRY_MIN_S, RETRY_MAX_S)
        while jobs:
            while (resumed := self._context.resumed) is not None:
                await resumed.wait()
            failed: list[Job] = []
            errors: list[Exception] = []
            queue = self._queue()
            self._steps += 1
            available = [index for index, each in queue.partitions.items() if each.leader >= 0] or [0]
            any_partition = available[(self._steps + self.native.partition) % len(available)]
            routed = levels.route(jobs, now_ms(), partitions=len(queue.partitions), any_partition=any_partition)
            self.is_writing = True
            async with trio.open_nursery() as nursery:
                for to, some in routed.items():
                    nursery.start_soon(self._write, to, some, codec, failed, errors)
            self.is_writing = False
            jobs = failed
            if errors:
                await self._retry_later(errors[0], next(delays_s))

    def _queue(self) -> TopicImage:
        if (queue := self._context.image().topic(self.queue)) is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {self.queue}")
        return queue

    async def _write(
        self, to: Destination, jobs: list[Job], codec: str, failed: list[Job], errors: list[Exception]
    ) -> None:
        """Commit jobs to one partition. Add those that need another attempt to `failed`."""
        try:
            await self._produce(to, build_batch(levels.records_for(to, jobs, instant()), compression=codec))
        except (KafkaError, OSError) as error:
            code = error.code if isinstance(error, KafkaError) else None
            if code is ErrorCode.INVALID_TIMESTAMP and all(job.timestamp_ms is None for job in jobs):
                # This broker's clock is too far from that of the queue's leader.
                await self._write(to, [job._replace(timestamp_ms=NO_TIMESTAMP) for job in jobs], codec, failed, errors)
            elif code in _REJECTIONS and (half := len(jobs) // 2):
                await self._write(to, jobs[:half], codec, failed, errors)
                await self._write(to, jobs[half:], codec, failed, errors)
            elif code is ErrorCode.MESSAGE_TOO_LARGE and codec != "zstd":
                await self._write(to, jobs, "zstd", failed, errors)  # its producer may have compressed it better
            elif code in _REJECTIONS and to.is_queue:
                self._context.rejected[self.queue] += 1
                remedy = "it stays delayed, and is tried again until the queue's settings allow it"
                log.warning("delayed_job_rejected", queue=self.queue, reason=str(error), remedy=remedy)
                failed.append(levels.postponed(jobs[0], now_ms()))
            else:
                failed += jobs
                errors.append(error)
        else:
            self._context.released[self.queue] += len(jobs) * to.is_queue

    async def _produce(self, to: Destination, batch: bytes) -> None:
        context, topic = self._context, self.queue if to.is_queue else delay_topic(self.queue)
        image, local = context.image(), context.plane.partition(topic, to.partition)
        await trio.lowlevel.checkpoint_if_cancelled()  # if the topics were deleted, the image may have their successors
        if local is not None and (topic not in image.topic_ids or image.topic_ids[topic].bytes != local.topic_id):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, f"{topic} is being replaced")
        await context.leaders.produce(topic, to.partition, batch)

    async def count_jobs(self) -> int:
        """Return the number of committed jobs in this level. May raise `KafkaError` or OSError."""

        def count() -> int:
            offsets = self.native.offsets()
            return counter.count(offsets.log_start_offset, offsets.last_stable_offset, self._count_part)

        async with self._counting:
            counter, offsets = self._count, self.native.offsets()
            if offsets.log_start_offset >= offsets.last_stable_offset:
                return 0
            threads = self._context.disk_threads[self.native.log_dir]
            return await through_bucket(partial(in_thread, count, limiter=threads))

    def _count_part(self, start: int, end: int) -> tuple[int, int]:
        try:
            data, batches = self.native.read_batches(start, max_bytes=READ_BYTES, committed_only=True)
        except KafkaError as error:
            if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                raise
            return min(max(self.native.offsets().log_start_offset, start + 1), end), 0  # they were just forwarded
        jobs = sum(
            max(min(last + 1, end) - max(first, start), 0)
            for first, last, position, is_aborted in batches
            if not (is_aborted or data[position + _ATTRIBUTES] & _CONTROL)
        )
        return min(batches[-1][1] + 1, end) if batches else end, jobs
