"""The sink task loop: consume, convert, transform, put, and commit the offsets of flushed records."""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any, Protocol

import trio

from ottla._common.position import Position, topic_id_text
from ottla._common.topics import is_valid_name
from ottla._schemas.values import EXPANDED_BYTES_MAX
from ottla.client import Consumer, OffsetAndMetadata, OffsetsClient, TopicPartition, TopicView
from ottla.client.lowlevel import check_positions, missed_offsets
from ottla.connect.api import ConnectError, SinkRecord, SinkTask
from ottla.connect.pipeline import ServiceError, StageError
from ottla.connect.runtime.calls import Calls, Retries, is_overridden, stop_task, until_available
from ottla.connect.runtime.clients import open_admin
from ottla.connect.runtime.delivery import Delivery
from ottla.connect.runtime.leave_group import leave_group
from ottla.connect.runtime.parts import Parts
from ottla.connect.runtime.stall import BROKERS, Stall
from ottla.connect.runtime.time_merge import TimeMerge
from ottla.connect.runtime.tolerance import Tolerance
from ottla.connect.transform.regex import compile_regex
from ottla.errors import ErrorCode, KafkaError, NotFoundError

log = logging.getLogger("ottla.connect.sink")

POLL_MS = 200
RECORDS_MAX = 2_000
"""The default of `max.poll.records`."""
PAUSED_POLL_S = 1.0
"""How often the consumer is polled between the batches of one poll, so that it stays in its group."""
LEASE_MS = 1_000
"""How long a task may write after the coordinator has last confirmed its membership. Sessions last longer."""
TOPICS_REFRESH_S = 5.0
TOPIC_IDS_REFRESH_S = 1.0
STALE_ERRORS = frozenset({ErrorCode.ILLEGAL_GENERATION, ErrorCode.STALE_MEMBER_EPOCH})
"""Commit errors of an evicted member, and briefly of one that is in a rebalance."""
EVICTED_ERRORS = STALE_ERRORS | {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH}
Offsets = Mapping[TopicPartition, OffsetAndMetadata]


class Worker(Protocol):
    """The sink runner's interface to its worker."""

    async def on_topics(self, topics: set[str]) -> None: ...
    async def on_healthy(self) -> None: ...
    async def on_member(self, group_id: str, member_id: str) -> None: ...


def topic_ids_of(views: Iterable[TopicView]) -> dict[str, str]:
    """Return the topics' ids by name, in the form that Kafka's tools print. Brokers before Kafka 2.8 have none."""
    return {view.name: text for view in views if (text := topic_id_text(view.topic_id))}


def positions_of(opened: Mapping[TopicPartition, Position | int] | None) -> dict[TopicPartition, Position]:
    """Normalize the result of `SinkTask.open`. A target that can store only an offset is not checked."""
    return {partition: Position(at) if isinstance(at, int) else at for partition, at in (opened or {}).items()}


def lowest(*offsets: Mapping[TopicPartition, int]) -> dict[TopicPartition, int]:
    """Return the lowest offset of each partition."""
    return dict(sorted((pair for each in offsets for pair in each.items()), key=lambda pair: -pair[1]))


class Context:
    """The implementation of `ottla.connect.api.SinkContext`."""

    def __init__(self, connector: str, task: int) -> None:
        self.connector, self.task = connector, task
        self.progress: tuple[int, int | None, str] | None = None
        self.reported: list[tuple[SinkRecord, Exception]] = []
        self.sought: dict[TopicPartition, int] = {}
        self.assignment: frozenset[TopicPartition] = frozenset()
        self.wants_commit = False
        self.stall = Stall()
        self.confirm: Callable[[int], Awaitable[None]] | None = None
        """Set by a runner whose consumer is in a group."""
        self.group_offsets: Callable[[], Awaitable[Offsets]] | None = None
        """Set by the same runner."""
        self.partition_count: Callable[[str], int] = lambda _: 1
        self.known_ids: dict[str, str] = {}
        self.cluster_id: str | None = None
        self.uses_ids = False
        """Whether the task has read `topic_ids`, which must then be right for every record."""

    @property
    def topic_ids(self) -> Mapping[str, str]:
        self.uses_ids = True
        return self.known_ids

    def position_after(self, record: SinkRecord) -> Position:
        leader_epoch = getattr(record.consumed, "leader_epoch", -1)  # a replayed dead letter has none
        return Position(record.offset + 1, leader_epoch, self.topic_ids.get(record.original_topic), self.cluster_id)

    def request_commit(self) -> None:
        self.wants_commit = True

    def report_progress(self, done: int, total: int | None = None, *, what: str = "records") -> None:
        self.progress = done, total, what

    def report(self, record: SinkRecord, error: Exception) -> None:
        self.reported.append((record, error))

    async def confirm_ownership(self, *, max_age_ms: int = 0) -> None:
        if self.confirm is not None:
            await self.confirm(max_age_ms)

    async def has_written_before(self) -> bool:
        # A task confirms its membership with a commit before its first write, so that write implies an offset.
        return self.group_offsets is None or bool(await self.group_offsets())

    def seek(self, offsets: Mapping[TopicPartition, int]) -> None:
        self.sought |= offsets


class Topics:
    """A sink's subscription: `topics`, or the topics that match `topics.regex`."""

    def __init__(self, parts: Parts, settings: Mapping[str, str]) -> None:
        config, self._excluded = parts.common, parts.config_topic
        self._names: Sequence[str] = config["topics"]
        self._regex = compile_regex(config["topics.regex"]) if config["topics.regex"] else None
        self._settings = settings

    @property
    def may_change(self) -> bool:
        return self._regex is not None

    def includes(self, topic: str) -> bool:
        if self._regex is None:
            return topic in self._names
        return is_valid_name(topic) and topic != self._excluded and self._regex.fullmatch(topic) is not None

    async def find(self) -> list[str]:
        """Return the sorted topic names, or raise `KafkaError`."""
        if self._regex is None:
            return sorted(self._names)
        async with open_admin(self._settings) as admin:
            names = [view.name for view in await admin.topics.list_topics()]
        return sorted(filter(self.includes, names))


class SinkRunner:
    """The driver of one sink task, from `start` to `stop`."""

    def __init__(
        self,
        task: SinkTask[Any],
        context: Context,
        worker: Worker,
        consumer: Consumer,
        parts: Parts,
        *,
        topics: Topics,
        tolerance: Tolerance,
        flush_interval_ms: int,
        accepts_loss: bool,
    ) -> None:
        self._task, self._context, self._worker, self._consumer = task, context, worker, consumer
        self._topics, self._transforms, self._converters = topics, parts.transforms, parts.converters
        self._tolerance, self._retries, self._flush_interval_ms = tolerance, Retries(parts.common), flush_interval_ms
        self._calls, self._accepts_loss = Calls(), accepts_loss
        self._stop = trio.Event()
        self._offsets: dict[TopicPartition, OffsetAndMetadata] = {}
        """The next offset after the records passed to the task, by partition."""
        self._committed: dict[TopicPartition, OffsetAndMetadata] = {}
        self._safe: dict[TopicPartition, OffsetAndMetadata] = {}
        """Offsets that may be committed at any time, to confirm the membership."""
        self._confirmed_at = 0.0
        """By the wall clock, because the monotonic one may stand still while a machine is suspended."""
        self._may_hold = False
        """Whether the task may have records that it has not written."""
        self._holds: dict[TopicPartition, trio.CancelScope] = {}
        self._revoked: set[TopicPartition] = set()
        """Revoked partitions. The rebalance waits until the task has closed them."""
        self._closed: set[TopicPartition] = set()
        """Closed by the task, though the consumer may still list them during the rebalance."""
        self._ids_due = 0.0
        self._deleted_ids: set[str] = set()
        """A broker with stale metadata may report these again."""
        self._merge = TimeMerge(task.time_ms_of) if is_overridden(task.time_ms_of) else None
        context.partition_count = lambda topic: consumer.network.view.partition_count(topic) or 1
        context.confirm, task.stops_at_error = self._confirm, not tolerance.tolerates_all
        context.group_offsets = self._group_offsets

    def stop(self) -> None:
        """Stop after the current call of `put`."""
        self._stop.set()

    async def leave(self) -> None:
        """Leave the group before exiting after the worker has died, so that other members need not wait."""
        await leave_group(self._consumer.network, self._consumer.group_id, self._consumer.identity()[1])

    async def run(self) -> None:
        """Run the task until it stops, or raise the error that fails it."""
        try:
            await self._context.stall.attempt("start", partial(self._calls, self._task.start))
            await self._subscribe()
            await self._worker.on_healthy()
            async with trio.open_nursery() as self._nursery:
                try:
                    await self._run()
                finally:
                    for hold in self._holds.values():
                        hold.cancel()
        finally:
            await stop_task(self._calls, self._task)

    async def _subscribe(self) -> None:
        self._subscribed, self._subscribed_at = await self._topics.find(), trio.current_time()
        if self._subscribed:
            await self._consumer.subscribe(self._subscribed)

    async def _refresh_subscription(self) -> None:
        if self._topics.may_change and trio.current_time() - self._subscribed_at > TOPICS_REFRESH_S:
            before = self._subscribed
            try:
                found = await self._topics.find()
            except KafkaError as error:
                if not error.retriable:
                    raise
                found = before
            self._subscribed_at = trio.current_time()
            if found != before:
                self._subscribed = found
                await self._consumer.subscribe(found)

    async def _run(self) -> None:
        commit_at = trio.current_time() + self._flush_interval_ms / 1000
        while not self._stop.is_set():
            await self._refresh_subscription()
            records = await self._poll()
            positions = self._consumer.positions()
            sought = await self._reopen_recreated(records, positions, is_due=trio.current_time() >= commit_at)
            await self._check_missed(sought)
            if sought := {*sought, *await self._open(records), *(positions.keys() - self._holds.keys())}:
                records = [r for r in records if TopicPartition(r.topic, r.partition) not in sought]
            self._offsets |= {p: at for p, at in positions.items() if p in self._holds and p not in sought}
            self._note_first_offsets(records)
            await self._put(records)
            await self._close(sorted(self._revoked | (self._holds.keys() - set(self._consumer.assignment()))))
            if self._context.wants_commit or trio.current_time() >= commit_at:
                await self._commit()
                commit_at = trio.current_time() + self._flush_interval_ms / 1000
        await self._close(sorted(self._holds))

    async def _check_missed(self, recreated: Collection[TopicPartition]) -> None:
        """Fail before any offset after a gap is committed, so that a restart fails too."""
        for partition, missed in (await missed_offsets(self._consumer)).items():
            if not self._accepts_loss and partition not in recreated:
                await self._commit_before_failure()
                raise ConnectError(
                    f"{partition}: offsets {missed[0]} to {missed[-1]} were deleted before the sink read them: set "
                    "consumer.override.auto.offset.reset=earliest to continue without them"
                )

    @property
    def _share_bytes(self) -> int:
        return EXPANDED_BYTES_MAX // max(1, len(self._holds))

    def _note_first_offsets(self, records: Sequence[Any]) -> None:
        if records and (new := self._offsets.keys() - self._safe.keys()):
            firsts = {(record.topic, record.partition): record.offset for record in reversed(records)}
            self._safe |= {p: OffsetAndMetadata(firsts.get(p, self._offsets[p].offset)) for p in new}

    async def _poll(self) -> list[Any]:
        failure = self._consumer.current_error  # a missing topic has no backlog
        self._context.stall.note("fetching", None if isinstance(failure, NotFoundError) else failure)
        if not self._subscribed:
            await self._pause(POLL_MS / 1000)
            return []
        if self._merge is None:
            return await self._consumer.poll(POLL_MS)
        self._consumer.resume()
        if full := self._merge.full(RECORDS_MAX, self._share_bytes) & set(self._consumer.assignment()):
            self._consumer.pause(*full)
        return await self._consumer.poll(POLL_MS if self._merge.is_waiting else 0)

    async def _request(self, request: Callable[[], Awaitable[Any]]) -> Any:
        return await until_available(partial(self._context.stall.attempt, BROKERS, request), self._pause_and_poll)

    def _topic_ids(self) -> tuple[dict[str, str], set[str]]:
        """Return the topic ids in the consumer's metadata, and the topics whose id is not the one that the task has."""
        views, known = self._consumer.network.view.topics, self._context.known_ids
        ids = topic_ids_of(view for name in self._subscribed if (view := views.get(name)))
        ids = {name: topic_id for name, topic_id in ids.items() if topic_id not in self._deleted_ids}
        return ids, {name for name, topic_id in ids.items() if known.get(name, topic_id) != topic_id}

    async def _reopen_recreated(
        self, records: Sequence[Any], positions: Mapping[TopicPartition, OffsetAndMetadata], *, is_due: bool
    ) -> Collection[TopicPartition]:
        """Update the topic ids. Restart the partitions of recreated topics at their beginning, and return them.

        A check after the poll proves that its records came from the known topics.
        """
        context, network = self._context, self._consumer.network
        is_assigned = not (self._holds.keys() | self._closed).issuperset(self._consumer.assignment())
        is_due = is_due or is_assigned or trio.current_time() >= self._ids_due
        is_due = is_due or any(at.offset < self._offsets.get(p, at).offset for p, at in positions.items())
        if self._subscribed and (is_due or (records and context.uses_ids)):
            await self._request(partial(network.refresh, self._subscribed))
            self._ids_due = trio.current_time() + TOPIC_IDS_REFRESH_S
        ids, recreated = self._topic_ids()
        self._deleted_ids.update(context.known_ids[name] for name in recreated)
        if partitions := sorted(p for p in self._holds if p.topic in recreated):
            log.warning("%s was deleted and created again: reading it from the beginning", ", ".join(sorted(recreated)))
            if self._merge is not None and (rest := self._merge.remove(partitions)):
                delivery = self._delivery(rest)
                while not delivery.is_done:
                    await delivery.step()
                    await self._on_reports()
            await self._call(self._task.finish, partitions)
            # Wait until the task has written its buffered records: the deleted topic cannot be read again.
            while (await self._call(self._task.flush) or {}).keys() & partitions:
                await self._pause_and_poll(POLL_MS / 1000)
                await self._call(self._task.put, [])
            await self._call(self._task.close, partitions)
        context.known_ids |= ids
        context.cluster_id = network.view.cluster_id
        if partitions:
            self._offsets = {p: at for p, at in self._offsets.items() if p.topic not in recreated}
            self._committed, self._safe = {}, {p: at for p, at in self._safe.items() if p.topic not in recreated}
            self._seek(dict.fromkeys(partitions, 0))
            await self._resume(partitions)
        return partitions

    async def _pause(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._stop.wait()

    async def _open(self, records: Sequence[Any]) -> Collection[TopicPartition]:
        """Open newly assigned partitions, and return those whose position the task has set."""
        now = set(self._consumer.assignment())
        if self._closed:
            self._closed &= now - {TopicPartition(r.topic, r.partition) for r in records}
        new = sorted(now - self._closed - self._holds.keys())
        if not new:
            return ()
        for partition in new:
            self._holds[partition] = trio.CancelScope()
            self._nursery.start_soon(self._hold, partition, self._holds[partition])
        self._context.assignment = frozenset(self._holds)
        await self._worker.on_member(self._consumer.group_id, self._consumer.identity()[1])
        return await self._resume(new)

    async def _resume(self, partitions: Sequence[TopicPartition]) -> Collection[TopicPartition]:
        """Open partitions in the task, seek to the positions that its target stores, and return those partitions."""
        stored = positions_of(await self._call(self._task.open, partitions))
        for partition, found in (await self._request(partial(check_positions, self._consumer.network, stored))).items():
            if not found.is_recreated:
                raise ConnectError(f"{found.reason}: {self._task.remedy(partition, found.shared_offset)}")
            stored[partition] = Position(0)
        for partition, position in stored.items():
            self._seek({partition: position.offset}, position.leader_epoch)
        return stored

    async def _hold(self, partition: TopicPartition, hold: trio.CancelScope) -> None:
        """Delay the partition's reassignment to another task until `_close` cancels the hold."""
        with hold, self._consumer.partition_scope(partition) as revocation:
            try:
                await trio.sleep_forever()
            finally:
                if revocation.cancel_called and not hold.cancel_called:
                    self._revoked.add(partition)
                    with trio.CancelScope(shield=True) as self._holds[partition]:
                        await trio.sleep_forever()

    async def _close(self, partitions: Sequence[TopicPartition]) -> None:
        if not partitions:
            return
        await self._call(self._task.finish, partitions)
        held = lowest(await self._commit(), self._merge.held() if self._merge else {})
        # Seek back to the records that the task still buffers, because the partition may be reassigned to this task
        # immediately.
        self._seek({p: held[p] for p in partitions if p in held})
        if self._merge is not None:
            self._merge.remove(partitions)
        await self._call(self._task.close, partitions)
        for partition in partitions:
            self._holds.pop(partition).cancel()
            for offsets in (self._offsets, self._committed, self._safe):
                offsets.pop(partition, None)
            self._revoked.discard(partition)
            self._closed.add(partition)
        self._context.assignment = frozenset(self._holds)

    def _seek(self, offsets: Mapping[TopicPartition, int], leader_epoch: int = -1) -> None:
        for partition in offsets.keys() & self._holds.keys() & set(self._consumer.assignment()):
            self._consumer.seek(partition, offsets[partition], leader_epoch=leader_epoch)
            self._offsets[partition] = OffsetAndMetadata(offsets[partition], leader_epoch)
            if self._merge is not None:
                self._merge.remove([partition])

    async def _call(self, method: Callable[..., Any], *args: Any) -> Any:
        """Call a task method with retries, then handle the errant records that it reported."""
        result = await self._retried(method, *args)
        await self._on_reports()
        return result

    async def _retried(self, method: Callable[..., Any], *args: Any) -> Any:
        if not is_overridden(method):
            return None
        self._may_hold |= method == self._task.put and len(args[0]) > 0

        async def attempt() -> Any:
            if self._may_hold:
                await self._confirm(LEASE_MS)
            return await self._context.stall.attempt(method.__name__, partial(self._calls, method, *args))

        return await self._retries(attempt, self._pause_and_poll)

    async def _on_reports(self, unwritten: Mapping[TopicPartition, int] | None = None) -> None:
        """Handle reported records and seeks. With `unwritten`, all else that is not reported can be flushed."""
        reported, self._context.reported = self._context.reported, []
        name = f"{type(self._task).__module__}.{type(self._task).__qualname__}"
        if reported and unwritten is not None and not self._tolerance.tolerates_all:
            self._rewind(lowest(unwritten, *({record.origin: record.offset} for record, _ in reported)))
            await self._commit_before_failure()
        for rejected, cause in {id(pair[0]): pair for pair in reported}.values():  # a retry may report a record again
            await self._on_error(StageError("TASK_PUT", name, cause), rejected.consumed)
        if sought := self._context.sought:
            self._context.sought = {}
            self._seek(sought)

    async def _commit_before_failure(self) -> None:
        """Write and commit what precedes a failed record, or else each restart would repeat it."""
        await self._call(self._task.finish, sorted(self._holds))
        await self._commit()

    async def _on_error(self, error: StageError, record: Any) -> None:
        handle = partial(self._tolerance.on_error, error, record, self._context.known_ids.get(record.topic))
        await self._context.stall.attempt(BROKERS, handle)

    async def _put(self, read: Sequence[Any]) -> None:
        records, poll, failure = [], self._converters.poll, None
        poll.begin()
        make = self._process if self._transforms else self._converters.from_kafka
        # A full merge still takes a partition's share, which it may need to release the other partitions' records.
        bytes_max = max(EXPANDED_BYTES_MAX - (self._merge.size_bytes if self._merge else 0), self._share_bytes)
        for at, record in enumerate(read):
            if poll.expanded_bytes > bytes_max:
                self._unread(read[at:])
                break
            try:
                made = make(record)
            except StageError:
                try:
                    made = await self._retries.convert(partial(self._process, record), self._pause_and_poll)
                except StageError as error:
                    if self._tolerance.tolerates_all and not isinstance(error.error, ServiceError):
                        await self._on_error(error, record)
                        continue
                    self._unread(read[at:])
                    failure = error, record
                    break
            if made is not None:
                records.append(made)
        if self._merge is not None:
            records = await self._merged(self._merge, records, is_idle=not read)
        await self._deliver(records)
        if failure is not None:
            await self._commit_before_failure()
            await self._on_error(*failure)
        if read:
            await self._worker.on_topics({record.topic for record in read})

    def _unread(self, records: Sequence[Any]) -> None:
        """Leave these records to the next poll. The records before them may still wait in the merge."""
        firsts = {TopicPartition(record.topic, record.partition): record.offset for record in reversed(records)}
        for partition in firsts.keys() & self._holds.keys():
            self._offsets[partition] = OffsetAndMetadata(firsts[partition])
            if partition in self._consumer.assignment():
                self._consumer.seek(partition, firsts[partition])

    def _delivery(self, records: Sequence[SinkRecord]) -> Delivery:
        return Delivery(self._task, self._context, records, self._retried)

    async def _deliver(self, records: Sequence[SinkRecord]) -> None:
        """Put records in batches, and commit after each. A slow target costs neither membership nor progress."""
        context, delivery, buffers = self._context, self._delivery(records), is_overridden(self._task.flush)
        poll_at, held, continues = trio.current_time() + PAUSED_POLL_S, None, False
        while True:
            if continues:
                await self._call(self._task.put, [])
            else:
                await delivery.step()
                # The `flush` of a task that has reported a record could store a position after it.
                await self._on_reports(delivery.unwritten() if delivery.is_rejected or not buffers else None)
            before, held = held, None
            if context.wants_commit or (records and not buffers):
                held = await self._commit(delivery.unwritten())
            continues = bool(held) and held != before
            if delivery.is_done and not continues:
                return
            if self._stop.is_set() or self._revoked or not self._holds.keys() <= set(self._consumer.assignment()):
                self._rewind(delivery.unwritten())
                return
            if trio.current_time() >= poll_at:
                await self._request(partial(self._consumer.network.refresh, self._subscribed))
                await self._poll_paused()
                poll_at = trio.current_time() + PAUSED_POLL_S

    def _rewind(self, unwritten: Mapping[TopicPartition, int]) -> None:
        self._offsets |= {partition: OffsetAndMetadata(offset) for partition, offset in unwritten.items()}
        self._seek(unwritten)
        if self._merge is not None:
            self._merge.remove(unwritten)

    async def _merged(self, merge: TimeMerge, records: Sequence[SinkRecord], *, is_idle: bool) -> list[SinkRecord]:
        """Return the records that no unread record precedes in time."""
        merge.add(records)
        # Request the end offsets, because the consumer's cached ones are stale after a pause. Also request them when
        # idle, because a log truncation may have made an end offset unreachable.
        if merge.needs_ends or (is_idle and merge.held()):
            merge.ends = await self._request(self._consumer.end_offsets)
        return merge.take({p: self._offsets[p].offset if p in self._offsets else 0 for p in self._holds})

    def _process(self, record: Any) -> SinkRecord | None:
        """Convert and transform a record, or raise `StageError`."""
        return self._transforms.apply(self._converters.from_kafka(record))

    async def _pause_and_poll(self, seconds: float) -> None:
        """Sleep while polling, so that the consumer stays in its group."""
        deadline = trio.current_time() + seconds
        while (left := deadline - trio.current_time()) > 0 and not self._stop.is_set():
            await self._poll_paused()
            await self._pause(min(left, 1.0))
        if self._stop.is_set():
            await self._abandon()

    async def _abandon(self) -> None:
        """End the run without a commit. Unless the worker has stopped the task, it starts it again."""
        self._nursery.cancel_scope.cancel()
        await trio.lowlevel.checkpoint()
        raise ConnectError("the task has lost its partitions")  # in a task's thread, which the scope does not reach

    async def _poll_paused(self) -> None:
        """Poll without consuming a record."""
        self._consumer.pause()
        try:
            for record in reversed(await self._consumer.poll(0)):  # records of a newly assigned partition
                self._consumer.seek(TopicPartition(record.topic, record.partition), record.offset)
        finally:
            self._consumer.resume()

    async def _commit(self, unwritten: Mapping[TopicPartition, int] | None = None) -> Mapping[TopicPartition, int]:
        """Commit the offsets of flushed records, and return the offsets that the task holds back."""
        held: Mapping[TopicPartition, int] = await self._call(self._task.flush) or {}
        self._context.wants_commit, self._may_hold = False, bool(held)
        pending = lowest(held, unwritten or {}, self._merge.held() if self._merge else {})
        self._safe |= {p: OffsetAndMetadata(pending[p]) if p in pending else at for p, at in self._offsets.items()}
        if new := {p: at for p, at in self._committable().items() if at.offset > 0 and at != self._committed.get(p)}:
            try:
                await self._context.stall.attempt(BROKERS, partial(self._send_offsets, new))
            except KafkaError as error:
                if not error.retriable:
                    raise
                log.warning("the offset commit failed, so records may be redelivered: %s", error)
        return held

    async def _group_offsets(self) -> Offsets:
        client = OffsetsClient(self._consumer.network)
        offsets: Offsets = await self._request(partial(client.committed, self._consumer.group_id))
        return offsets

    def _committable(self) -> Offsets:
        # Offsets are committed by topic name, so those of a deleted topic would skip records of its successor.
        _, recreated = self._topic_ids()
        exists = self._consumer.network.view.partition_count
        return {p: at for p, at in self._safe.items() if p.topic not in recreated and exists(p.topic)}

    async def _confirm(self, max_age_ms: int) -> None:
        """Prove the membership with a commit, because only a current member's commit is accepted."""
        if not 0 <= time.time() - self._confirmed_at < max_age_ms / 1000:
            await self._request(lambda: self._send_offsets(dict(islice(self._committable().items(), 1))))

    async def _send_offsets(self, offsets: Offsets, *, is_retry: bool = False) -> None:
        """Commit offsets. If another task may own the partitions by now, abandon the run."""
        sent_at = time.time()
        try:
            await self._consumer.commit(offsets)
            self._committed |= offsets
        except KafkaError as error:
            if error.code in STALE_ERRORS and not is_retry:
                await trio.sleep(POLL_MS / 1000)
                return await self._send_offsets(offsets, is_retry=True)
            if error.code in EVICTED_ERRORS:
                log.warning("the task has lost its partitions, so it drops its records and starts again: %s", error)
                await self._abandon()
            if error.code is not ErrorCode.REBALANCE_IN_PROGRESS:  # only a member gets this error
                raise
        self._confirmed_at = sent_at
        return None
