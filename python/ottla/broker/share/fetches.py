"""Serves ShareFetch and ShareAcknowledge: sessions, acknowledgements and long polling (KIP-932).

A fetch is a chain of callbacks. It needs a task only to load share partitions, and for a read that may block. Only one
fetch at a time waits for such a read of a share partition, because concurrent fetches would read the same records. New
records go to the waiting fetches in order of arrival, and wake no more of them than get some.

Source: Kafka's `KafkaApis.handleShareFetchRequest`, `DelayedShareFetch`.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

import trio
from msgspec import Struct

from ottla.broker.clock import now_ms, trio_time
from ottla.broker.network.pending_reply import PendingReply, raise_error, result_of
from ottla.broker.network.time_slices import pause
from ottla.broker.share.core.acknowledgement import Acknowledgement, check_acknowledgements
from ottla.broker.share.core.partition import Acquired
from ottla.broker.share.core.sessions import SessionKey, ShareKey, ShareSession, ShareSessions, TopicPartition
from ottla.broker.share.metrics import ShareCounters
from ottla.broker.share.reads import Chunk, Read, ShareReads
from ottla.broker.share.runtime import LedSharePartition, SharePartitions, member_error
from ottla.broker.share.settings import ShareGroupSettings, ShareSettingsTable
from ottla.errors import ErrorCode, KafkaError, code_of

INLINE_READS_MAX: Final = 64
"""After this many reads on the event loop, a fetch reads in a thread, which lets other work run."""
LINGER_MS: Final = 25
"""How long the acknowledgements of a waiting fetch may wait for others to share a write. Its response ends that."""
EXPIRY_MS: Final = 5
"""Minimum time between checks for fetches that have waited long enough, because each check scans them all."""

Acknowledgements = Mapping[TopicPartition, Sequence[Acknowledgement]]


class FetchParams(Struct, frozen=True, kw_only=True):
    """The parameters of a share fetch."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    max_records: int
    batch_size: int
    is_limit_strict: bool
    may_read: Callable[[uuid.UUID | None], bool]
    """Returns whether the client may read a topic id. Checked before acquiring: ACLs can change during a session.

    Acquiring records for an unauthorized client would use up their delivery attempts.
    """
    may_create: Callable[[str], bool] = lambda _: True
    """Returns whether the client may create a topic, for the group's dead-letter topic."""
    access: object = None
    """What `may_read` depends on. While it stays equal, quiet partitions are not authorized again."""


class Fetched(Struct):
    """The fetch result of one partition."""

    error: KafkaError | None = None
    acknowledge_error: KafkaError | None = None
    acquired: Sequence[Acquired] = ()
    records: bytes = b""


class Acknowledging:
    """Applied acknowledgements, and the state writes that they wait for."""

    __slots__ = ("_partitions", "_reply", "_waiting", "errors")

    def __init__(self, partitions: SharePartitions) -> None:
        self._partitions = partitions
        self.errors: dict[TopicPartition, KafkaError | None] = {}
        self._waiting: dict[LedSharePartition, None] = {}
        self._reply: PendingReply | None = None

    def await_write(self, led: LedSharePartition, number: int) -> None:
        self._waiting[led] = None
        led.awaited.setdefault(number, []).append(partial(self._on_written, led))
        self._partitions.write(led)

    def _on_written(self, led: LedSharePartition, error: ErrorCode) -> None:
        if error is not ErrorCode.NONE:
            self.errors[led.at] = KafkaError(member_error(error))
        del self._waiting[led]
        if not self._waiting and self._reply is not None:
            self._reply.complete(self.errors.copy)

    def result(self) -> dict[TopicPartition, KafkaError | None] | PendingReply:
        """Return the error of each partition, which is pending until all writes have succeeded or failed."""
        for led in list(self._waiting):
            self._partitions.flush(led)
        if not self._waiting:
            return self.errors
        self._reply = PendingReply(partial(setattr, self, "_reply", None))
        return self._reply


class _Fetch(Struct, eq=False):
    """A fetch in progress. In each round it visits its active share partitions, and then responds or waits."""

    key: SessionKey
    session: ShareSession
    wanted: FetchParams
    deadline_ms: int
    found: dict[TopicPartition, Fetched]
    bytes_left: int
    records_left: int
    settings: ShareGroupSettings
    unvisited: list[LedSharePartition] = []
    """The rest of this round, in reverse order."""
    may_wait: bool = False
    reply: PendingReply | None = None
    """Set once the fetch cannot respond immediately."""
    is_over: bool = False


class ShareFetches:
    """The share sessions of this broker, and their fetches and acknowledgements."""

    def __init__(
        self,
        partitions: SharePartitions,
        *,
        settings: ShareSettingsTable,
        disk_threads: Sequence[trio.CapacityLimiter],
        sessions_max: int,
        fetch_bytes_max: int,
        counters: ShareCounters,
    ) -> None:
        """Initialize with no sessions.

        Args:
            disk_threads: The limiter of read threads for each log directory.
            fetch_bytes_max: `fetch.max.bytes`. Set the attribute when it changes.
        """
        self._partitions = partitions
        self.settings_of = settings.of
        self._reads = ShareReads(disk_threads)
        self.fetch_bytes_max = fetch_bytes_max
        self._counters = counters
        self.sessions = ShareSessions(sessions_max)
        self.sessions.on_displaced = self._on_ended
        partitions.has_readers = self.sessions.has_group
        partitions.on_evicted = self.sessions.on_evicted
        partitions.on_woken = self._offer
        self._waiting: dict[str, dict[_Fetch, None]] = {}
        """The waiting fetches of each group, oldest first."""
        self._lingering: dict[LedSharePartition, None] = {}
        self._timer: trio.CancelScope | None = None
        """The sleep of the task that ends their waits, which runs only while there are some."""
        self._timer_ms = math.inf

    # Sessions

    async def end_session(self, key: SessionKey, session: ShareSession) -> None:
        """Close a session, release its member's records, and wait for the state writes to succeed or fail."""
        if self.sessions.get(key) is not session:
            return  # the client has disconnected meanwhile, and may have opened a new session
        self.sessions.end(key)
        await result_of(self._on_ended(key).result())

    def on_connection_closed(self, connection_id: int) -> None:
        """Close the sessions of a connection and release their members' records."""
        for key in self.sessions.on_connection_closed(connection_id):
            self._on_ended(key)

    def _on_ended(self, key: SessionKey) -> Acknowledging:
        released = Acknowledging(self._partitions)
        with self._partitions.request_batch:
            for fetch in [fetch for fetch in self._waiting.get(key.group_id, ()) if fetch.key == key]:
                self._resume(fetch)
            for led in self._partitions.of_group(key.group_id):
                if (number := led.machine.release(key.member_id)) is not None:
                    released.await_write(led, number)
            self._retire(key.group_id)
        return released

    def _retire(self, group_id: str) -> None:
        if not self.sessions.has_group(group_id):
            self._partitions.retire(group_id)

    # Acknowledgements

    def acknowledge(
        self, key: SessionKey, acknowledgements: Acknowledgements, *, may_renew: bool, is_fetching: bool = False
    ) -> Acknowledging:
        """Apply acknowledgements, and start persisting them.

        Args:
            is_fetching: Whether their response waits for records. If other fetches do, it has to queue behind those,
                so the write lingers.
        """
        found, may_linger = Acknowledging(self._partitions), is_fetching and key.group_id in self._waiting
        for at, batches in acknowledgements.items():
            if not batches:
                continue
            try:
                found.errors[at] = None
                self._acknowledge(key, at, batches, found, may_renew=may_renew, may_linger=may_linger)
            except KafkaError as error:
                found.errors[at] = error
        self._counters.acknowledgements += bool(found.errors)
        return found

    def _acknowledge(
        self,
        key: SessionKey,
        at: TopicPartition,
        batches: Sequence[Acknowledgement],
        found: Acknowledging,
        *,
        may_renew: bool,
        may_linger: bool,
    ) -> None:
        check_acknowledgements(batches, may_renew=may_renew)
        share_key = ShareKey(key.group_id, _known(at[0]), at[1])
        led = self._partitions.get(share_key)
        if led is None:
            self._partitions.find(share_key)
            message = "The group has not fetched the partition from this broker."
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
        led.machine.settings = self.settings_of(key.group_id).partitions
        start, now = led.machine.start_offset, now_ms()
        number = led.machine.acknowledge(key.member_id, batches, now, may_linger=may_linger)
        for batch in batches:
            for kind, count in batch.counts(start):
                self._counters.acknowledged_records[kind] += count
        if number is not None:
            found.await_write(led, number)
        if may_linger:
            self._lingering[led] = None
            self._arm(now + LINGER_MS)
        if may_renew:
            self._partitions.arm_lock_timer(led)

    # Loading

    def is_loaded(self, key: SessionKey, access: object, added: Iterable[TopicPartition]) -> bool:
        """Return whether a fetch that adds these partitions to an open session can use `fetch_loaded`."""
        session = self.sessions.get(key)
        if session is None or session.unchecked or session.checked_for != (self.settings_of(key.group_id), access):
            return False
        return all(map(session.partitions.__contains__, added))

    async def fetch(self, key: SessionKey, session: ShareSession, wanted: FetchParams) -> dict[TopicPartition, Fetched]:
        """Like `fetch_loaded`, but first load the share partitions, and also reload those that are evicted."""
        deadline_ms = now_ms() + wanted.max_wait_ms
        found: dict[TopicPartition, Fetched] = {}
        try:
            while True:
                await self._load(key, session, wanted, found)
                await result_of(self._begin(key, session, wanted, deadline_ms, found))
                if found or not session.unchecked or self.sessions.get(key) is not session:
                    return found
        finally:
            self._retire(key.group_id)

    async def _load(
        self, key: SessionKey, session: ShareSession, wanted: FetchParams, found: dict[TopicPartition, Fetched]
    ) -> None:
        """Authorize, load and activate the unchecked share partitions of a session.

        Return early if a newly loaded partition has records. As in Kafka, those do not wait for other partitions.
        """
        settings = self.settings_of(key.group_id)
        if session.checked_for != (settings, wanted.access):
            session.unchecked.update(session.partitions)
        session.checked_for = settings, wanted.access
        for at in session.rotated(session.unchecked):
            await pause()  # a small request visits all partitions that have an error
            if not wanted.may_read(at[0]):
                found[at] = Fetched(error=KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED))
                continue
            share_key = ShareKey(key.group_id, _known(at[0]), at[1])
            is_new = self._partitions.get(share_key) is None
            try:
                one = await self._partitions.load(share_key, settings)
                session.unchecked.discard(at)
                one.machine.settings = settings.partitions
                one.activate()
                if is_new and _next_range(one, settings) is not None:
                    return
            except (KafkaError, OSError) as error:
                found[at] = Fetched(error=_as_kafka_error(error))

    # Acquiring

    def fetch_loaded(
        self, key: SessionKey, session: ShareSession, wanted: FetchParams
    ) -> dict[TopicPartition, Fetched] | PendingReply:
        """Acquire records from a session's partitions, waiting up to `max_wait_ms` for them.

        The result omits partitions that have neither records nor an error. An eviction ends the wait.
        """
        return self._begin(key, session, wanted, now_ms() + wanted.max_wait_ms, {})

    def _begin(
        self,
        key: SessionKey,
        session: ShareSession,
        wanted: FetchParams,
        deadline_ms: int,
        found: dict[TopicPartition, Fetched],
    ) -> dict[TopicPartition, Fetched] | PendingReply:
        bytes_left, settings = min(wanted.max_bytes, self.fetch_bytes_max), self.settings_of(key.group_id)
        fetch = _Fetch(key, session, wanted, deadline_ms, found, bytes_left, wanted.max_records, settings)
        with self._partitions.request_batch:
            self._begin_round(fetch, is_queued=key.group_id in self._waiting and not session.unchecked)
        if fetch.is_over:
            return found
        fetch.reply = PendingReply(partial(self._cancel, fetch))
        return fetch.reply

    def _active(self, fetch: _Fetch) -> list[LedSharePartition]:
        """Return the session's share partitions that may have records to acquire, in the order to serve them."""
        active, session = self._partitions.group(fetch.key.group_id).active, fetch.session
        among = active if len(active) <= len(session.partitions) else filter(active.__contains__, session.partitions)
        return list(map(active.__getitem__, session.rotated(among))) if active else []

    def _has_min_bytes(self, fetch: _Fetch) -> bool:
        if fetch.wanted.min_bytes <= 1:
            return True
        settings, available = self.settings_of(fetch.key.group_id), 0
        for led in self._active(fetch):
            if (offsets := _next_range(led, settings)) is not None:
                available += led.native.bytes_available(offsets[0], committed_only=settings.committed_only)
        return available >= fetch.wanted.min_bytes

    def _begin_round(self, fetch: _Fetch, *, is_queued: bool = False) -> None:
        """Visit the active share partitions. With `is_queued`, leave their records to earlier fetches if possible."""
        wanted, found = fetch.wanted, fetch.found
        for led in reversed(self._active(fetch)):
            if not wanted.may_read(led.at[0]):
                found[led.at] = Fetched(error=KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED))
            elif led.at not in found:
                led.machine.settings, led.may_create = fetch.settings.partitions, wanted.may_create
                fetch.unvisited.append(led)
        fetch.may_wait = not found and now_ms() < fetch.deadline_ms
        if fetch.may_wait and (is_queued or not self._has_min_bytes(fetch)):
            while fetch.unvisited:
                self._partitions.wake(fetch.unvisited.pop())  # so that it is offered in order of arrival, or watched
        self._proceed(fetch)

    def _proceed(self, fetch: _Fetch) -> None:
        """Visit the rest of the round's share partitions, and then respond or wait. Call it in a request batch."""
        session, reads = fetch.session, 0
        # A fetch whose session was closed or replaced must not acquire records.
        is_open = self.sessions.get(fetch.key) is session
        while is_open and fetch.unvisited and fetch.records_left > 0 and fetch.bytes_left > 0:
            led = fetch.unvisited[-1]
            offsets = None if led.at in fetch.found or led.is_being_read else _next_range(led, fetch.settings)
            if offsets is None:
                self._partitions.wake(fetch.unvisited.pop())  # so that it becomes quiet
                continue
            strict = fetch.wanted.is_limit_strict
            read = Read(offsets[0], fetch.records_left, offsets[1], fetch.settings.committed_only, strict)
            reads += 1
            if reads > INLINE_READS_MAX or (chunk := self._reads.read_nowait(led, read)) is None:
                led.is_being_read = True
                self._partitions.start_soon(self._read_and_proceed, fetch, led, read)
                return
            self._acquire(fetch, led, read, chunk)
        is_complete = is_open and bool(session.partitions) and not session.unchecked
        if fetch.may_wait and is_complete and not fetch.found:
            self._waiting.setdefault(fetch.key.group_id, {})[fetch] = None
            self._arm(fetch.deadline_ms)
            return
        fetch.is_over = True
        if not is_open:
            self._retire(fetch.key.group_id)
        if fetch.reply is not None:
            fetch.reply.complete(fetch.found.copy)

    async def _read_and_proceed(self, fetch: _Fetch, led: LedSharePartition, read: Read) -> None:
        chunk = None
        try:
            chunk = await self._reads.read(led, read, min_bytes=min(fetch.bytes_left, fetch.wanted.min_bytes))
        except (KafkaError, OSError) as error:
            # If the log start offset has advanced meanwhile, the fetch continues from there.
            is_out_of_range = code_of(error) is ErrorCode.OFFSET_OUT_OF_RANGE
            if not is_out_of_range or read.offset >= led.native.offsets().log_start_offset:
                fetch.found[led.at] = Fetched(error=_as_kafka_error(error))
        except Exception as error:
            self._fail(fetch, error)
        finally:
            led.is_being_read = False
        with self._partitions.request_batch:
            self._partitions.wake(led)
            if fetch.is_over:
                self._retire(fetch.key.group_id)
                return
            try:
                # During the read, the session may have closed or the share partition may have been evicted.
                if chunk is not None and led.error is None and self.sessions.get(fetch.key) is fetch.session:
                    self._acquire(fetch, led, read, chunk)
                self._proceed(fetch)
            except Exception as error:
                self._fail(fetch, error)

    def _acquire(self, fetch: _Fetch, led: LedSharePartition, read: Read, chunk: Chunk) -> None:
        if not chunk.batches:
            led.machine.pass_over(read.offset, read.end_offset)
        elif acquired := led.machine.acquire(
            fetch.key.member_id,
            read.offset,
            chunk.within(read.offset, fetch.bytes_left),
            max_records=read.count,
            batch_size=fetch.wanted.batch_size,
            is_limit_strict=read.is_strict,
            now_ms=now_ms(),
        ):
            records, count = chunk.records(acquired), sum([last - first + 1 for first, last, _ in acquired])
            fetch.found[led.at] = Fetched(acquired=acquired, records=records)
            fetch.bytes_left -= len(records)
            fetch.records_left -= count
            self._counters.acquired_records += count
            self._partitions.arm_lock_timer(led)
        self._partitions.write(led)
        if fetch.key.group_id in self._waiting:
            self._partitions.wake(led)

    # Waiting

    def _offer(self, led: LedSharePartition) -> None:
        """Resume waiting fetches while a share partition has records for them. Without any, it becomes quiet."""
        group_id, settings = led.key.group_id, self.settings_of(led.key.group_id)
        led.machine.settings = settings.partitions
        while led.error is None and not led.is_being_read:
            waiting = self._waiting.get(group_id, ())
            has_records = _next_range(led, settings) is not None
            if has_records and not waiting:
                led.watch(False)
                return
            for fetch in waiting if has_records else ():
                if led.at in fetch.session.partitions and self._has_min_bytes(fetch):
                    self._resume(fetch)
                    break
            else:
                if led.is_watched:
                    if not has_records:
                        led.group.active.pop(led.at, None)
                    break
                led.watch()  # and check again, because records that arrived before this trigger no notification
        self._reads.trim(led)
        if led.error is not None:
            for fetch in [fetch for fetch in self._waiting.get(group_id, ()) if led.at in fetch.session.partitions]:
                self._resume(fetch)

    def _resume(self, fetch: _Fetch) -> None:
        """Begin another round of a fetch, if it is still waiting. Call it in a request batch."""
        if self._stop_waiting(fetch):
            try:
                fetch.settings = self.settings_of(fetch.key.group_id)
                self._begin_round(fetch)
            except Exception as error:
                self._fail(fetch, error)

    def _fail(self, fetch: _Fetch, error: Exception) -> None:
        """Pass a bug on to the request's handler. It does not affect other fetches."""
        reply = None if fetch.is_over else fetch.reply
        self._cancel(fetch)
        if reply is not None:
            reply.complete(partial(raise_error, error))

    def _cancel(self, fetch: _Fetch) -> None:
        fetch.is_over = True
        self._stop_waiting(fetch)

    def _stop_waiting(self, fetch: _Fetch) -> bool:
        waiting = self._waiting.get(fetch.key.group_id)
        if waiting is None or fetch not in waiting:
            return False
        del waiting[fetch]
        if not waiting:
            del self._waiting[fetch.key.group_id]
        return True

    def _arm(self, deadline_ms: int) -> None:
        if deadline_ms < self._timer_ms:
            self._timer_ms = deadline_ms
            if self._timer is None:
                self._timer = trio.CancelScope()
                self._partitions.start_soon(self._expire)
            self._timer.deadline = trio_time(deadline_ms)

    async def _expire(self) -> None:
        """Start the lingering writes, and resume the fetches whose time is up, until none is waiting."""
        while self._timer is not None:
            with self._timer:
                await trio.sleep_forever()
            self._timer, now = trio.CancelScope(), now_ms()
            with self._partitions.request_batch:
                while self._lingering:
                    self._partitions.flush(self._lingering.popitem()[0])
                for fetch in [f for waiting in self._waiting.values() for f in waiting if f.deadline_ms <= now]:
                    self._resume(fetch)
            self._timer_ms = math.inf
            if self._waiting:
                earliest_ms = min(fetch.deadline_ms for waiting in self._waiting.values() for fetch in waiting)
                self._arm(max(earliest_ms, now + EXPIRY_MS))
            else:
                self._timer = None


def _next_range(led: LedSharePartition, settings: ShareGroupSettings) -> tuple[int, int] | None:
    """Return the first offset that can be acquired and the end of the visible records, or None if there is none."""
    if led.error is not None:
        return None
    offsets, machine = led.native.offsets(), led.machine
    if offsets.log_start_offset > machine.start_offset:
        machine.evict_before(offsets.log_start_offset)
    offset = machine.next_fetch_offset()
    end = offsets.last_stable_offset if settings.committed_only else offsets.high_watermark
    return None if offset is None or offset >= end else (offset, end)


def _as_kafka_error(error: KafkaError | OSError) -> KafkaError:
    return error if isinstance(error, KafkaError) else KafkaError(code_of(error), str(error))


def _known(topic_id: uuid.UUID | None) -> uuid.UUID:
    if topic_id is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
    return topic_id
