"""The share partitions that this broker leads: loading, persisting and evicting their state (KIP-932).

A share partition is loaded from the share coordinator on its first fetch. One task per partition persists changes, one
write at a time, and an acknowledgement waits for the write that includes it. A fenced partition (by a newer leader, or
by altered offsets) is evicted, and reloaded on the next fetch.

Fetches visit only the active share partitions. One becomes quiet when a fetch finds nothing to acquire in it, and
active again through `LedSharePartition.wake`: on new records, a new log start offset, or a change of its state.

Source: Kafka's `SharePartitionManager` and `SharePartition`.
"""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Collection, Container, Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from ottla._native import DataPlane, Partition
from ottla.broker.clock import now_ms, trio_time, wall_ms
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.share.core.coordinator.state import NO_OFFSET
from ottla.broker.share.core.partition import PersistedBatch, SharePartition, StateWrite
from ottla.broker.share.core.records import RecordState
from ottla.broker.share.core.sessions import ShareKey, TopicPartition
from ottla.broker.share.settings import EARLIEST, LATEST, ShareGroupSettings
from ottla.broker.share.truncation import read_state
from ottla.broker.storage.reads import through_bucket
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._protocol.messages.write_share_group_state import WriteShareGroupStateResponse
    from ottla.broker.share.routing import ShareStateRouter

log = EventLog("share_partitions")

LATEST_TIMESTAMP: Final = -1
TICK_S: Final = 0.02
"""Minimum time between checks for expired locks, because each check scans all share partitions that have locks."""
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


class WriteOutcome:
    """The future result of a state write, shared by all acknowledgements that it includes."""

    __slots__ = ("_error", "_settled")

    def __init__(self) -> None:
        self._settled = trio.Event()
        self._error = ErrorCode.NONE

    def settle(self, error: ErrorCode) -> None:
        self._error = error
        self._settled.set()

    async def wait(self) -> ErrorCode:
        await self._settled.wait()
        return self._error


class LedGroup:
    """The loaded share partitions of one group, and the fetches that wait for them."""

    def __init__(self) -> None:
        self.loaded: dict[TopicPartition, LedSharePartition] = {}
        self.active: dict[TopicPartition, LedSharePartition] = {}
        """The share partitions that may have records to acquire."""
        self._waiting: dict[trio.Event, Container[TopicPartition]] = {}
        """Fetches that wait for any record, oldest first, with their partitions."""
        self._waiting_for_min_bytes: dict[trio.Event, Container[TopicPartition]] = {}

    def add_waiting(self, event: trio.Event, partitions: Container[TopicPartition], *, needs_min_bytes: bool) -> None:
        """Set `event` when there may be records to acquire in one of the partitions.

        A fetch that `needs_min_bytes` may keep waiting, so all such fetches are woken. Of the others only the oldest is
        woken, and it wakes the next when it finishes.
        """
        (self._waiting_for_min_bytes if needs_min_bytes else self._waiting)[event] = partitions

    def remove_waiting(self, event: trio.Event) -> None:
        self._waiting.pop(event, None)
        self._waiting_for_min_bytes.pop(event, None)

    def wake(self, at: TopicPartition, *, wakes_all: bool = False) -> None:
        """Wake the oldest fetch of a partition, because all would find the same records, and those for `min_bytes`."""
        for event, partitions in self._waiting_for_min_bytes.items():
            if at in partitions:
                event.set()
        for event, partitions in self._waiting.items():
            if at in partitions:
                event.set()
                if not wakes_all:
                    break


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
        self.may_create: Callable[[str], bool] = lambda _: False
        """Whether the consumer that fetched last may create a topic now. The dead-letter topic is created for it."""
        self.error: ErrorCode | None = None
        """The reason why the partition was evicted; None while it is loaded."""
        self._outcomes: dict[int, WriteOutcome] = {}
        """The awaited results of pending writes, by write number."""
        self._is_watched = False

    # Waiting fetches

    def watch(self, is_watched: bool = True) -> None:
        """Start or stop the notifications of the high watermark. Each notification stops them."""
        if is_watched != self._is_watched and (self.error is None or not is_watched):
            self._is_watched = is_watched
            self.native.watch(is_watched)

    def activate(self) -> None:
        """Make the next fetch visit this share partition."""
        if self.error is None:
            self.group.active[self.at] = self

    def wake(self) -> None:
        """Activate this share partition and wake a fetch that waits for it."""
        self.activate()
        self.group.wake(self.at)

    # Waiting acknowledgements

    def is_idle(self) -> bool:
        return not (self.machine.is_writing or self.is_being_read or self.is_writing_dead_letters)

    def outcome(self, number: int) -> WriteOutcome:
        """Return the future result of the write that the state machine has just numbered."""
        return self._outcomes.setdefault(number, WriteOutcome())

    def on_written(self, write: StateWrite, error: ErrorCode) -> None:
        """Handle the success or failure of a state write."""
        self.machine.on_written(write, is_kept=error is ErrorCode.NONE, now_ms=now_ms())
        outcome = self._outcomes.pop(write.number, None)
        if outcome is not None:
            outcome.settle(error)

    def on_evicted(self, error: ErrorCode) -> None:
        """Mark the partition as evicted, fail its pending writes and wake its fetches."""
        self.error = error
        while self._outcomes:
            self._outcomes.popitem()[1].settle(error)
        self.watch(False)
        self.group.wake(self.at, wakes_all=True)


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
    ) -> None:
        """Initialize with no share partitions. `image` returns the current metadata."""
        self._plane = plane
        self._states = states
        self._node_id = node_id
        self._image = image
        self.has_readers: Callable[[str], bool] = lambda _group_id: True
        """Returns whether a group has a share session. Set by `ShareFetches`."""
        self.on_evicted: Callable[[ShareKey], None] = lambda _key: None
        """Called for each share partition that is evicted. Set by `ShareFetches`."""
        self.write_letters: Callable[[LedSharePartition, Callable[[], None]], Awaitable[None]] | None = None
        """Writes the dead letters of a share partition, and calls back after each step."""
        self.partition_count = 0
        """The number of partitions in the cluster."""
        self._led: dict[ShareKey, LedSharePartition] = {}
        self._of_partitions: dict[tuple[str, int], dict[ShareKey, LedSharePartition]] = {}
        self._groups: dict[str, LedGroup] = {}
        self._locked: dict[ShareKey, LedSharePartition] = {}
        """The share partitions that may have a lock deadline."""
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
        """Expire the acquisition locks that are due."""
        for led in list(self._locked.values()):
            deadline_ms = led.machine.next_deadline_ms()
            if deadline_ms is None:
                self._locked.pop(led.key, None)
            elif deadline_ms <= now:
                led.machine.on_tick(now)
                self.write(led)
                if not self.has_readers(led.key.group_id):
                    self._retire((led,))

    def __len__(self) -> int:
        return len(self._led)

    def get(self, key: ShareKey) -> LedSharePartition | None:
        """Return a share partition if it is loaded."""
        return self._led.get(key)

    def of_group(self, group_id: str) -> list[LedSharePartition]:
        return list(self.group(group_id).loaded.values())

    def group(self, group_id: str) -> LedGroup:
        """Return a group's share partitions. The result is valid only until the last of them is evicted."""
        return self._groups.get(group_id) or LedGroup()

    def on_high_watermark(self, topic: str, partition: int) -> None:
        """Wake waiting fetches, because there are new records."""
        for led in self._of_partitions.get((topic, partition), {}).values():
            led.watch(False)
            led.wake()

    def on_log_start(self, topic: str, partition: int) -> None:
        """Wake waiting fetches, because locks below the new log start offset no longer block acquisition."""
        for led in self._of_partitions.get((topic, partition), {}).values():
            led.wake()

    def on_published(self, published: Published) -> None:
        """Evict share partitions whose topic was deleted or whose leader epoch changed, and update the count."""
        if published.delta.base.topics is published.image.topics:
            return
        self.partition_count = sum(len(topic.partitions) for topic in published.image.topics.values())
        gone = published.delta.base.topics.keys() - published.image.topics.keys()
        if gone:
            self.forget((key for key in self._known() if key.topic_id in gone), ErrorCode.UNKNOWN_TOPIC_ID)
        before, after = published.delta.base, published.image
        moved = (key for key in self._known() if _leader_epoch(before, key) != _leader_epoch(after, key))
        self.forget(moved, ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def arm_lock_timer(self, led: LedSharePartition) -> None:
        """Wake the timer if the partition now has the earliest lock deadline."""
        deadline_ms = led.machine.next_deadline_ms()
        if deadline_ms is None or led.error is not None:
            return
        self._locked[led.key] = led
        if self._timer_deadline_ms is None or deadline_ms < self._timer_deadline_ms:
            self._timer.cancel()

    def forget(self, keys: Iterable[ShareKey], error: ErrorCode) -> None:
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
            led.on_evicted(error)

    def evict_topics(self, group_id: str, topic_ids: Collection[uuid.UUID]) -> None:
        """Evict a group's share partitions in these topics, because their state was reinitialized or deleted."""
        keys = [key for key in self._known() if key.group_id == group_id and key.topic_id in topic_ids]
        self.forget(keys, ErrorCode.FENCED_STATE_EPOCH)

    def _known(self) -> list[ShareKey]:
        """Return the keys of the share partitions that are loaded or loading."""
        return [*self._led, *self._loading]

    def retire(self, group_id: str) -> None:
        """Evict the idle share partitions of a group that has no sessions left."""
        self._retire(self.of_group(group_id))

    def _retire(self, candidates: Iterable[LedSharePartition]) -> None:
        """Evict the candidates without pending writes or locks. The others are evicted when they become idle."""
        self.forget(
            [led.key for led in candidates if led.is_idle() and led.machine.next_deadline_ms() is None],
            ErrorCode.NOT_LEADER_OR_FOLLOWER,
        )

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
        try:
            state = await read_state(self._states, key, native, leader_epoch=leader_epoch)
        except KafkaError as error:
            if error.code in _TRANSIENT:
                raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, error.message) from None
            if error.code is ErrorCode.INVALID_REQUEST:
                raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, error.message) from None
            raise
        start = state.start_offset
        is_new = start == NO_OFFSET
        if is_new:
            start = await through_bucket(partial(in_thread, partial(_first_offset, native, settings.start)))
        kept = [
            PersistedBatch(b.first_offset, b.last_offset, RecordState(b.delivery_state), b.delivery_count)
            for b in state.state_batches
        ]
        # Persist a newly chosen start offset, unless it is the log start. Resolving it again after a reload could give
        # a later offset, and the records in between would never be delivered.
        machine = SharePartition(settings.partitions, start, kept, is_start_new=is_new and settings.start != EARLIEST)
        log.debug("share_partition_loaded", group=key.group_id, topic=topic, partition=key.partition, start=start)
        return LedSharePartition(key, topic, native, machine, state_epoch=state.state_epoch, leader_epoch=leader_epoch)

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
        if led.error is not None or self._nursery is None:
            return
        led.activate()
        write = led.machine.next_write()
        if write is not None:
            start_unless_stopped(self._nursery, self._write_on, led, write)

    async def _write_on(self, led: LedSharePartition, write: StateWrite | None) -> None:
        """Write until no changes are pending."""
        while write is not None and led.error is None:
            error = await self._write(led, write)
            led.on_written(write, error)
            self.arm_lock_timer(led)
            led.wake()
            self._begin_letters(led)
            if error is not ErrorCode.NONE:
                log.warning(
                    "share_state_not_written",
                    group=led.key.group_id,
                    topic=led.topic,
                    partition=led.key.partition,
                    error=error.name,
                )
                if error not in _TRANSIENT and led.error is None:
                    self.forget((led.key,), error)
            write = led.machine.next_write()
        if led.error is None and not self.has_readers(led.key.group_id):
            self._retire((led,))

    def _begin_letters(self, led: LedSharePartition) -> None:
        """Start writing the pending dead letters, if there are any."""
        if self.write_letters is None or self._nursery is None or led.is_writing_dead_letters or led.error is not None:
            return
        if led.machine.dead_letters():
            led.is_writing_dead_letters = True
            start_unless_stopped(self._nursery, self._write_letters, led, self.write_letters)

    async def _write_letters(
        self, led: LedSharePartition, write: Callable[[LedSharePartition, Callable[[], None]], Awaitable[None]]
    ) -> None:
        try:
            await write(led, partial(self.write, led))
        except Exception as error:
            # A bug. The dead letters are written after the share partition is reloaded.
            log.error("dead_letters_failed", group=led.key.group_id, topic=led.topic, error=error)
            self.forget((led.key,), ErrorCode.UNKNOWN_SERVER_ERROR)
        finally:
            led.is_writing_dead_letters = False
        if led.error is None and not self.has_readers(led.key.group_id):
            self._retire((led,))

    def held_record_count(self) -> int:
        """Return the number of records whose dead letters are pending."""
        return sum(run.size for led in self._led.values() for run in led.machine.dead_letters())

    async def _write(self, led: LedSharePartition, write: StateWrite) -> ErrorCode:
        from ottla._protocol.messages.write_share_group_state import (
            PartitionData,
            StateBatch,
            WriteShareGroupStateRequest,
            WriteStateData,
        )

        batches = tuple(
            StateBatch(
                first_offset=batch.first_offset,
                last_offset=batch.last_offset,
                delivery_state=batch.state,
                delivery_count=batch.delivery_count,
            )
            for batch in write.batches
        )
        data = PartitionData(
            partition=led.key.partition,
            state_epoch=led.state_epoch,
            leader_epoch=led.leader_epoch,
            start_offset=write.start_offset,
            delivery_complete_count=write.delivery_complete_count,
            state_batches=batches,
        )
        topic = WriteStateData(topic_id=led.key.topic_id, partitions=(data,))
        request = WriteShareGroupStateRequest(group_id=led.key.group_id, topics=(topic,))
        try:
            response: WriteShareGroupStateResponse = await self._states.write_share_group_state(request)
        except KafkaError as error:
            return error.code
        except Exception as error:
            # A bug. This share partition is reloaded, and the others are not affected.
            log.error("share_state_write_failed", group=led.key.group_id, topic=led.topic, error=error)
            return ErrorCode.UNKNOWN_SERVER_ERROR
        return response.results[0].partitions[0].error_code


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
