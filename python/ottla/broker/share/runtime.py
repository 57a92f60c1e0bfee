"""The share partitions that this broker leads: loading, persisting and evicting their state (KIP-932).

A share partition is loaded from the share coordinator on its first fetch. Its changes are persisted one write at a
time, and an acknowledgement waits for the write that includes it. A fenced partition (by a newer leader, or
by altered offsets) is evicted, and reloaded on the next fetch.

Fetches visit only the active share partitions. One becomes quiet when a fetch finds nothing to acquire in it, and
active again through `SharePartitions.wake`: on new records, a new log start offset, or a change of its state.

Writes and wakeups are deferred to the end of the request batch, so none runs inside another. They need no task if the
share coordinator is on this broker, because a task would cost more than the rest of a job.

Source: Kafka's `SharePartitionManager` and `SharePartition`.
"""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec import Struct

from ottla._native import DataPlane, Partition
from ottla._protocol.messages.write_share_group_state import (
    PartitionData,
    StateBatch,
    WriteShareGroupStateRequest,
    WriteStateData,
)
from ottla.broker.batching import RequestBatch
from ottla.broker.clock import now_ms, trio_time, wall_ms
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import Published
from ottla.broker.network.pending_reply import Get, finished, raise_error
from ottla.broker.observability.event_log import EventLog
from ottla.broker.share.core.coordinator.state import NO_OFFSET
from ottla.broker.share.core.coordinator.state import SharePartition as StateKey
from ottla.broker.share.core.partition import PersistedBatch, SharePartition, StateWrite
from ottla.broker.share.core.records import RecordState, Run
from ottla.broker.share.core.sessions import ShareKey, TopicPartition
from ottla.broker.share.settings import EARLIEST, LATEST, ShareGroupSettings
from ottla.broker.share.truncation import peek_state, read_state
from ottla.broker.storage.reads import through_bucket
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._protocol.messages.read_share_group_state import PartitionResult
    from ottla.broker.share.routing import ShareStateRouter

log = EventLog("share_partitions")

LATEST_TIMESTAMP: Final = -1
TICK_S: Final = 0.02
"""Minimum time between checks for expired locks, because each check scans all share partitions that have locks."""
DISCARD_LOG_MS: Final = 10_000
"""Minimum time between two log lines about the discarded records of a share partition."""
HISTORIES_MAX: Final = 10_000
_TRANSIENT: Final = frozenset(
    {
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.REQUEST_TIMED_OUT,
    }
)
"""Transient errors of the share coordinator. Clients do not expect them as partition errors."""
_FENCED: Final = (ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.FENCED_STATE_EPOCH)
_EXPECTED_BY_MEMBERS: Final = frozenset(
    {
        ErrorCode.GROUP_ID_NOT_FOUND,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    }
)


def member_error(error: ErrorCode) -> ErrorCode:
    """Map any failure to read or write a share partition's state to an error that the group's members expect.

    Source: Kafka's `SharePartition.fetchPersisterError`.
    """
    if error in _EXPECTED_BY_MEMBERS:
        return error
    if error in _TRANSIENT:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    if error in _FENCED:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    return ErrorCode.UNKNOWN_SERVER_ERROR


class History(Struct):
    """What a leader remembers of a share partition, also after evicting it. Times are monotonic milliseconds."""

    discarded: int = 0
    """The records that were rejected or ran out of attempts, and got no dead letter."""
    discarded_ms: int = 0
    logged_ms: int | None = None
    rested_epoch: int = -1
    """The leader epoch in which it was evicted with no backoff running, so that none has to start again."""


class LedGroup:
    """The loaded share partitions of one group."""

    def __init__(self) -> None:
        self.loaded: dict[TopicPartition, LedSharePartition] = {}
        self.active: dict[TopicPartition, LedSharePartition] = {}
        """The share partitions that may have records to acquire."""


class LedSharePartition:
    """A share partition that is loaded on its leader."""

    def __init__(
        self,
        key: ShareKey,
        topic: str,
        native: Partition,
        machine: SharePartition,
        *,
        state_epoch: int,
        leader_epoch: int,
    ) -> None:
        self.key = key
        self.at: TopicPartition = key.topic_id, key.partition
        self.coordinator_key = StateKey(*key).coordinator_key
        self.group = LedGroup()
        """Replaced by the group's shared instance when the share partition is added."""
        self.topic = topic
        self.native = native
        self.machine = machine
        self.state_epoch = state_epoch
        self.leader_epoch = leader_epoch
        self.is_being_read = False
        """Whether a fetch is reading the log. A concurrent fetch would read the same records."""
        self.is_writing_dead_letters = False
        """Whether a task is writing or retrying its dead letters."""
        self.dead_letter_error = ""
        """Why the last write of dead letters failed, if it did."""
        self.may_create: Callable[[str], bool] = lambda _: False
        """Whether the consumer that fetched last may create a topic now. The dead-letter topic is created for it."""
        self.error: ErrorCode | None = None
        """The reason why the partition was evicted; None while it is loaded."""
        self.awaited: dict[int, list[Callable[[ErrorCode], None]]] = {}
        """The callbacks that get the results of pending writes, by write number."""
        self.is_watched = False
        self.is_woken = False
        """Whether a call of `SharePartitions.on_woken` is pending or running. It covers the changes that it causes."""

    def watch(self, is_watched: bool = True) -> None:
        """Start or stop the notifications of the high watermark."""
        if is_watched != self.is_watched and (self.error is None or not is_watched):
            self.is_watched = is_watched
            self.native.watch(is_watched)

    def activate(self) -> None:
        """Make the next fetch visit this share partition."""
        if self.error is None:
            self.group.active[self.at] = self

    def is_idle(self) -> bool:
        machine = self.machine
        has_unwritten = machine.is_writing or machine.has_changes or machine.is_lingering
        return not (has_unwritten or self.is_being_read or self.is_writing_dead_letters)


class _Loading:
    """A share partition that is being read from the share coordinator."""

    __slots__ = ("done", "is_stale")

    def __init__(self) -> None:
        self.done = trio.Event()
        self.is_stale = False
        """Whether the partition was evicted during the load, which makes the result stale."""


class SharePartitions:
    """The loaded share partitions. Call `on_high_watermark` when a watched partition advances."""

    def __init__(
        self,
        plane: DataPlane,
        states: ShareStateRouter,
        *,
        node_id: int,
        image: Callable[[], MetadataImage],
        request_batch: RequestBatch | None = None,
    ) -> None:
        """Initialize with no share partitions. `image` returns the current metadata."""
        self._plane = plane
        self._states = states
        self._node_id = node_id
        self._image = image
        self.request_batch = request_batch or RequestBatch()
        self.discarded_records = 0
        self.has_readers: Callable[[str], bool] = lambda _group_id: True
        """Returns whether a group has a share session. Set by `ShareFetches`."""
        self.on_evicted: Callable[[ShareKey], None] = lambda _key: None
        """Called for each share partition that is evicted. Set by `ShareFetches`."""
        self.on_woken: Callable[[LedSharePartition], None] = lambda _led: None
        """Called when a share partition may have records to acquire, or was evicted. Set by `ShareFetches`."""
        self.on_lost: Callable[[str, int, range, str], None] = lambda _topic, _index, _lost, _group_id: None
        """Called for offsets that a group had passed, and that their log has lost."""
        self.write_letters: Callable[[LedSharePartition, Callable[[], None]], Awaitable[None]] | None = None
        """Writes the dead letters of a share partition, and calls back after each step."""
        self.partition_count = 0
        """The number of partitions in the cluster."""
        self._led: dict[ShareKey, LedSharePartition] = {}
        self._of_partitions: dict[tuple[str, int], dict[ShareKey, LedSharePartition]] = {}
        self._groups: dict[str, LedGroup] = {}
        self._locked: dict[ShareKey, LedSharePartition] = {}
        """The share partitions that may have a lock or backoff deadline."""
        self._histories: dict[ShareKey, History] = {}
        self._loading: dict[ShareKey, _Loading] = {}
        self._nursery: trio.Nursery | None = None
        self._timer = trio.CancelScope()
        self._timer_deadline_ms: int | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Expire acquisition locks and run state writes, until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                while True:
                    with trio.CancelScope() as self._timer:
                        deadlines = [led.machine.next_deadline_ms() for led in self._locked.values()]
                        self._timer_deadline_ms = min((at for at in deadlines if at is not None), default=None)
                        if self._timer_deadline_ms is None:
                            await trio.sleep_forever()
                        await trio.sleep_until(trio_time(self._timer_deadline_ms))
                    self._timer_deadline_ms = 0  # no wakeup is needed: the loop recomputes the deadline
                    self._tick(now_ms())
                    await trio.sleep(TICK_S)
        finally:
            self._nursery = None  # Records that are released after this point, as connections close, are not persisted.

    def _tick(self, now: int) -> None:
        """Expire the acquisition locks and backoffs that are due."""
        for led in list(self._locked.values()):
            deadline_ms = led.machine.next_deadline_ms()
            if deadline_ms is None:
                self._locked.pop(led.key, None)
            elif deadline_ms <= now:
                led.machine.on_tick(now)
                self.write(led)
                self.wake(led)
                if not self.has_readers(led.key.group_id):
                    self._retire((led,))

    def start_soon(self, task: Callable[..., Awaitable[object]], *arguments: Any) -> None:
        """Start a task, unless the broker is stopping."""
        if self._nursery is not None:
            start_unless_stopped(self._nursery, task, *arguments)

    def _defer(self, act: Callable[..., None], led: LedSharePartition, *arguments: Any) -> None:
        """Call `act` at the end of the request batch. After a bug, only this share partition is reloaded."""

        def guarded() -> None:
            try:
                act(led, *arguments)
            except Exception as error:
                log.error("share_partition_failed", group=led.key.group_id, topic=led.topic, error=error)
                if led.error is None:
                    self.unload((led.key,), ErrorCode.UNKNOWN_SERVER_ERROR)

        self.request_batch.defer(guarded)

    def wake(self, led: LedSharePartition) -> None:
        """Activate a share partition, and offer its records to the waiting fetches."""
        if not led.is_woken:
            led.is_woken = True
            self._defer(self._wake, led)

    def _wake(self, led: LedSharePartition) -> None:
        led.activate()
        try:
            self.on_woken(led)
        finally:
            led.is_woken = False

    def __len__(self) -> int:
        return len(self._led)

    def get(self, key: ShareKey) -> LedSharePartition | None:
        """Return a share partition if it is loaded."""
        return self._led.get(key)

    def recent(self) -> list[ShareKey]:
        """Return the share partitions that are loaded or have a history."""
        return [*self._led, *self._histories]

    def history(self, key: ShareKey) -> History:
        return self._histories.get(key) or History()

    def _kept_history(self, key: ShareKey) -> History:
        history = self._histories[key] = self._histories.pop(key, History())
        if len(self._histories) > HISTORIES_MAX:
            del self._histories[next(iter(self._histories))]
        return history

    def of_group(self, group_id: str) -> list[LedSharePartition]:
        return list(self.group(group_id).loaded.values())

    def group(self, group_id: str) -> LedGroup:
        """Return a group's share partitions. The result is valid only until the last of them is evicted."""
        return self._groups.get(group_id) or LedGroup()

    def on_high_watermark(self, topic: str, partition: int) -> None:
        """Wake waiting fetches, because there are new records."""
        for led in list(self._of_partitions.get((topic, partition), {}).values()):
            led.activate()
            self.wake(led)

    def on_log_start(self, topic: str, partition: int) -> None:
        """Wake waiting fetches, because locks below the new log start offset no longer block acquisition."""
        for led in list(self._of_partitions.get((topic, partition), {}).values()):
            self.wake(led)

    def on_published(self, published: Published) -> None:
        """Evict share partitions whose topic was deleted or whose leader epoch changed, and update the count."""
        if published.delta.base.topics is published.image.topics:
            return
        self.partition_count = sum(len(topic.partitions) for topic in published.image.topics.values())
        gone = published.delta.base.topics.keys() - published.image.topics.keys()
        if gone:
            self.unload((key for key in self._known() if key.topic_id in gone), ErrorCode.UNKNOWN_TOPIC_ID)
            self._histories = {key: history for key, history in self._histories.items() if key.topic_id not in gone}
        before, after = published.delta.base, published.image
        moved = (key for key in self._known() if _leader_epoch(before, key) != _leader_epoch(after, key))
        self.unload(moved, ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def arm_lock_timer(self, led: LedSharePartition) -> None:
        """Wake the timer if the partition now has the earliest lock deadline."""
        deadline_ms = led.machine.next_deadline_ms()
        if deadline_ms is None or led.error is not None:
            return
        self._locked[led.key] = led
        if self._timer_deadline_ms is None or deadline_ms < self._timer_deadline_ms:
            self._timer.cancel()

    def unload(self, keys: Iterable[ShareKey], error: ErrorCode) -> None:
        """Evict share partitions. The next fetch reloads them."""
        for key in list(keys):
            if key in self._loading:
                self._loading[key].is_stale = True
            led = self._led.pop(key, None)
            if led is None:
                continue
            of_partition = self._of_partitions[led.topic, key.partition]
            del of_partition[key]
            if not of_partition:
                del self._of_partitions[led.topic, key.partition]
            self._locked.pop(key, None)
            led.group.active.pop(led.at, None)
            del led.group.loaded[led.at]
            if not led.group.loaded:
                del self._groups[key.group_id]
            self.on_evicted(key)
            led.error = error
            led.watch(False)
            while led.awaited:
                for on_written in led.awaited.popitem()[1]:
                    on_written(error)
            self.wake(led)

    def evict_topics(self, group_id: str, topic_ids: Collection[uuid.UUID]) -> None:
        """Evict a group's share partitions in these topics, because their state was reinitialized or deleted."""
        keys = [key for key in self._known() if key.group_id == group_id and key.topic_id in topic_ids]
        self.unload(keys, ErrorCode.FENCED_STATE_EPOCH)
        for key in [key for key in self._histories if key.group_id == group_id and key.topic_id in topic_ids]:
            del self._histories[key]

    def _known(self) -> list[ShareKey]:
        """Return the keys of the share partitions that are loaded or loading."""
        return [*self._led, *self._loading]

    def retire(self, group_id: str) -> None:
        """Evict the idle share partitions of a group that has no sessions left."""
        self._retire(self.of_group(group_id))

    def _retire(self, candidates: Iterable[LedSharePartition]) -> None:
        """Evict the candidates without pending writes or locks. The others are evicted when they become idle."""
        idle = [led for led in candidates if led.is_idle() and led.machine.next_deadline_ms() is None]
        for led in idle:
            if led.error is None and led.machine.count(RecordState.AVAILABLE):
                # Otherwise a worker that is connected only briefly would never see the end of a backoff.
                self._kept_history(led.key).rested_epoch = led.leader_epoch
        self.unload([led.key for led in idle if led.error is None], ErrorCode.NOT_LEADER_OR_FOLLOWER)

    # Loading

    async def load(self, key: ShareKey, settings: ShareGroupSettings) -> LedSharePartition:
        """Return a share partition, loading it from the share coordinator if necessary.

        Raises:
            KafkaError: UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER or KAFKA_STORAGE_ERROR.
                UNKNOWN_SERVER_ERROR if the group has no state for the partition, which was therefore not assigned.
        """
        while (led := self._led.get(key)) is None:
            loading = self._loading.get(key)
            if loading is not None:
                await loading.done.wait()
                continue
            loading = self._loading[key] = _Loading()
            try:
                found = await self._load(key, settings)
                if not loading.is_stale:
                    self._add(found)
                    self.history(key).rested_epoch = -1
                    self.arm_lock_timer(found)
                    self.write(found)
                    self._begin_letters(found)
            finally:
                del self._loading[key]
                loading.done.set()
        return led

    def _add(self, led: LedSharePartition) -> None:
        self._led[led.key] = led
        led.group = self._groups.setdefault(led.key.group_id, led.group)
        led.group.loaded[led.at] = led
        led.activate()
        self._of_partitions.setdefault((led.topic, led.key.partition), {})[led.key] = led

    async def _load(self, key: ShareKey, settings: ShareGroupSettings) -> LedSharePartition:
        topic, native = self.find(key)
        leader_epoch = native.offsets().leader_epoch

        def on_lost(lost: range) -> None:
            self.on_lost(topic, key.partition, lost, key.group_id)

        try:
            state = await read_state(self._states, key, native, leader_epoch=leader_epoch, on_lost=on_lost)
        except KafkaError as error:
            if error.code in _TRANSIENT:
                raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, error.message) from None
            raise KafkaError(member_error(error.code), str(error)) from None
        machine = await self._machine(key, native, state, settings)
        start = machine.start_offset
        log.debug("share_partition_loaded", group=key.group_id, topic=topic, partition=key.partition, start=start)
        return LedSharePartition(key, topic, native, machine, state_epoch=state.state_epoch, leader_epoch=leader_epoch)

    async def peek(self, key: ShareKey, settings: ShareGroupSettings) -> SharePartition:
        """Return a share partition's state without loading it. May raise `KafkaError`."""
        if (led := self._led.get(key)) is not None:
            return led.machine
        _, native = self.find(key)
        return await self._machine(key, native, await peek_state(self._states, key, native), settings)

    async def _machine(
        self, key: ShareKey, native: Partition, state: PartitionResult, settings: ShareGroupSettings
    ) -> SharePartition:
        start = state.start_offset
        is_new = start == NO_OFFSET
        if is_new:
            start = await through_bucket(partial(in_thread, partial(_first_offset, native, settings.start)))
        kept = [
            PersistedBatch(b.first_offset, b.last_offset, RecordState(b.delivery_state), b.delivery_count)
            for b in state.state_batches
        ]
        has_rested = self.history(key).rested_epoch == native.offsets().leader_epoch
        # Persist a newly chosen start offset, unless it is the log start. Resolving it again after a reload could give
        # a later offset, and the records in between would never be delivered.
        is_start_new = is_new and settings.start != EARLIEST
        return SharePartition(
            settings.partitions, start, kept, is_start_new=is_start_new, now_ms=None if has_rested else now_ms()
        )

    def find(self, key: ShareKey) -> tuple[str, Partition]:
        """Return the topic name and the local partition. Raise `KafkaError` as `load` does."""
        topic = self._image().topics.get(key.topic_id)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        if not 0 <= key.partition < len(topic.partitions):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        is_led = topic.partitions[key.partition].leader == self._node_id
        native = self._plane.partition(topic.name, key.partition) if is_led else None
        # The topic may have been recreated under the same name before the metadata shows it.
        if native is None or native.topic_id != key.topic_id.bytes:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        return topic.name, native

    # Writing

    def write(self, led: LedSharePartition) -> None:
        """Start persisting the pending changes of a share partition."""
        if led.machine.has_changes and not led.machine.is_writing:
            self._defer(self._write, led)

    def flush(self, led: LedSharePartition) -> None:
        """Like `write`, but also for changes that linger."""
        led.machine.flush()
        self.write(led)

    def _write(self, led: LedSharePartition) -> None:
        if led.error is not None or self._nursery is None or (write := led.machine.next_write()) is None:
            return
        data = PartitionData(
            partition=led.key.partition,
            state_epoch=led.state_epoch,
            leader_epoch=led.leader_epoch,
            start_offset=write.start_offset,
            delivery_complete_count=write.delivery_complete_count,
            state_batches=tuple(
                StateBatch(first_offset=first, last_offset=last, delivery_state=state, delivery_count=count)
                for first, last, state, count in write.batches
            ),
        )
        on_written = partial(self._defer, self._on_written, led, write)
        if (write_here := self._states.local_writer(led.key, led.coordinator_key)) is not None:
            finished(partial(write_here, data), on_written)
        else:
            self.start_soon(self._write_remotely, led.key, data, on_written)

    async def _write_remotely(self, key: ShareKey, data: PartitionData, on_written: Callable[[Get], None]) -> None:
        topic = WriteStateData(topic_id=key.topic_id, partitions=(data,))
        request = WriteShareGroupStateRequest(group_id=key.group_id, topics=(topic,))
        try:
            response = await self._states.write_share_group_state(request)
        except Exception as error:
            on_written(partial(raise_error, error))
        else:
            on_written(lambda: response.results[0].partitions[0])

    def _on_written(self, led: LedSharePartition, write: StateWrite, get: Get) -> None:
        try:
            error = get().error_code
        except KafkaError as failure:
            error = failure.code
        machine, was_blocked = led.machine, led.machine.capacity <= 0 or led.machine.is_failing
        if discarded := machine.on_written(write, is_kept=error is ErrorCode.NONE, now_ms=now_ms()):
            self._report_discarded(led, discarded)
        for on_written in led.awaited.pop(write.number, ()):
            on_written(error)
        if error is not ErrorCode.NONE:
            log.warning("share_state_not_written", **_names(led), error=error.name)
            if error not in _TRANSIENT and led.error is None:
                self.unload((led.key,), error)
        self.arm_lock_timer(led)
        self._begin_letters(led)
        self.write(led)
        if was_blocked or machine.count(RecordState.AVAILABLE):
            self.wake(led)
        if not self.has_readers(led.key.group_id):
            self._retire((led,))

    def _report_discarded(self, led: LedSharePartition, runs: list[Run]) -> None:
        history, count, now = self._kept_history(led.key), sum(run.size for run in runs), now_ms()
        self.discarded_records += count
        history.discarded, history.discarded_ms = history.discarded + count, now
        if history.logged_ms is None or now - history.logged_ms >= DISCARD_LOG_MS:
            history.logged_ms = now
            cause = "rejected" if runs[0].is_rejected else f"not accepted in {runs[0].delivery_count} deliveries"
            log.warning(
                "share_records_discarded",
                **_names(led),
                offset=runs[0].first_offset,
                records=count,
                total=history.discarded,
                reason=f"{cause}, and the group has no errors.deadletterqueue.topic.name",
            )

    def _begin_letters(self, led: LedSharePartition) -> None:
        """Start writing the pending dead letters, if there are any."""
        if self.write_letters is None or led.is_writing_dead_letters or led.error is not None:
            return
        if led.machine.dead_letters():
            led.is_writing_dead_letters = True
            self.start_soon(self._write_letters, led, self.write_letters)

    async def _write_letters(
        self, led: LedSharePartition, write: Callable[[LedSharePartition, Callable[[], None]], Awaitable[None]]
    ) -> None:
        try:
            await write(led, partial(self.write, led))
        except Exception as error:
            # A bug. The dead letters are written after the share partition is reloaded.
            log.error("dead_letters_failed", group=led.key.group_id, topic=led.topic, error=error)
            self.unload((led.key,), ErrorCode.UNKNOWN_SERVER_ERROR)
        finally:
            led.is_writing_dead_letters = False
        if led.error is None and not self.has_readers(led.key.group_id):
            self._retire((led,))

    def held_record_count(self) -> int:
        """Return the number of records whose dead letters are pending."""
        return sum(run.size for led in self._led.values() for run in led.machine.dead_letters())


def _names(led: LedSharePartition) -> dict[str, Any]:
    return {"group": led.key.group_id, "topic": led.topic, "partition": led.key.partition}


def _leader_epoch(image: MetadataImage, key: ShareKey) -> int | None:
    topic = image.topics.get(key.topic_id)
    partition = None if topic is None else topic.partitions.get(key.partition)
    return None if partition is None else partition.leader_epoch


def _first_offset(native: Partition, start: int) -> int:
    """Resolve `share.auto.offset.reset` to a start offset in the partition. Blocking."""
    if start in (LATEST, EARLIEST):
        return native.list_offset(start, isolation_level=0)[1]
    _, offset, _ = native.list_offset(wall_ms() - start, isolation_level=0)
    return offset if offset >= 0 else native.list_offset(LATEST_TIMESTAMP, isolation_level=0)[1]
