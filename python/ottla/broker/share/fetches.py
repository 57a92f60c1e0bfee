"""Serves ShareFetch and ShareAcknowledge: sessions, acknowledgements and long polling (KIP-932).

Record batches are read in a thread and copied unchanged into the response; acquisition works on offsets only. Only one
fetch reads a share partition at a time, because concurrent fetches would read the same records.

Source: Kafka's `KafkaApis.handleShareFetchRequest`, `DelayedShareFetch`.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

import trio
from msgspec import Struct, field

from ottla.broker.clock import now_ms
from ottla.broker.network.time_slices import pause
from ottla.broker.share.core.acknowledgement import Acknowledgement, check_acknowledgements
from ottla.broker.share.core.partition import Acquired, FetchedBatch
from ottla.broker.share.core.sessions import SessionKey, ShareKey, ShareSession, ShareSessions, TopicPartition
from ottla.broker.share.metrics import ShareCounters
from ottla.broker.share.runtime import LedSharePartition, SharePartitions, WriteOutcome
from ottla.broker.share.settings import ShareGroupSettings, ShareSettingsTable
from ottla.broker.storage.reads import through_bucket
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError, code_of

DOWNLOAD_WAIT_S: Final = 5.0
"""How long a fetch waits for records in the bucket. Their download continues for the next fetch."""
READ_BYTES: Final = 1 << 20
"""Read size per partition, unless `min_bytes` is larger. A member acquires only a limited number of records."""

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


class _Acknowledging(Struct):
    """Applied acknowledgements, and the state writes that they wait for."""

    waiting: dict[TopicPartition, WriteOutcome] = field(default_factory=dict)
    errors: dict[TopicPartition, KafkaError | None] = field(default_factory=dict)


class ShareFetches:
    """The share sessions of this broker, and their fetches and acknowledgements."""

    def __init__(
        self,
        partitions: SharePartitions,
        *,
        settings: ShareSettingsTable,
        disk_threads: Sequence[trio.CapacityLimiter],
        sessions_max: int,
        fetch_bytes_max: Callable[[], int],
        counters: ShareCounters,
    ) -> None:
        """Initialize with no sessions.

        Args:
            disk_threads: The limiter of read threads for each log directory.
            fetch_bytes_max: Returns the current `fetch.max.bytes`.
        """
        self._partitions = partitions
        self._settings = settings
        self._disk_threads = disk_threads
        self._fetch_bytes_max = fetch_bytes_max
        self._counters = counters
        self.sessions = ShareSessions(sessions_max)
        self.sessions.on_displaced = self._on_ended
        partitions.has_readers = self.sessions.has_group
        partitions.on_evicted = self.sessions.on_evicted

    def settings_of(self, group_id: str) -> ShareGroupSettings:
        return self._settings.of(group_id)

    # Sessions

    async def end_session(self, key: SessionKey, session: ShareSession) -> None:
        """Close a session, release its member's records, and wait for the state writes to succeed or fail."""
        if self.sessions.get(key) is not session:
            return  # the client has disconnected meanwhile, and may have opened a new session
        self.sessions.end(key)
        for outcome in self._release(key):
            await outcome.wait()
        self._retire(key.group_id)

    def on_connection_closed(self, connection_id: int) -> None:
        """Close the sessions of a connection and release their members' records."""
        for key in self.sessions.on_connection_closed(connection_id):
            self._on_ended(key)

    def _on_ended(self, key: SessionKey) -> None:
        self._release(key)
        self._retire(key.group_id)

    def _release(self, key: SessionKey) -> list[WriteOutcome]:
        outcomes = []
        for led in self._partitions.of_group(key.group_id):
            number = led.machine.release(key.member_id)
            if number is not None:
                outcomes.append(led.outcome(number))
                self._partitions.write(led)
        return outcomes

    def _retire(self, group_id: str) -> None:
        if not self.sessions.has_group(group_id):
            self._partitions.retire(group_id)

    # Acknowledgements

    def begin_acknowledging(
        self, key: SessionKey, acknowledgements: Acknowledgements, *, may_renew: bool
    ) -> _Acknowledging:
        """Apply acknowledgements. `finish_acknowledging` waits until they are persisted."""
        self._counters.acknowledgements += bool(acknowledgements)
        found = _Acknowledging()
        for at, batches in acknowledgements.items():
            try:
                outcome = self._acknowledge(key, at, batches, may_renew=may_renew)
                found.errors[at] = None
                if outcome is not None:
                    found.waiting[at] = outcome
            except KafkaError as error:
                found.errors[at] = error
        return found

    def _acknowledge(
        self, key: SessionKey, at: TopicPartition, batches: Sequence[Acknowledgement], *, may_renew: bool
    ) -> WriteOutcome | None:
        check_acknowledgements(batches, may_renew=may_renew)
        share_key = ShareKey(key.group_id, _known(at[0]), at[1])
        self._partitions.find(share_key)
        led = self._partitions.get(share_key)
        if led is None:
            message = "The group has not fetched the partition from this broker."
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
        led.machine.settings = self.settings_of(key.group_id).partitions
        start = led.machine.start_offset
        number = led.machine.acknowledge(key.member_id, batches, now_ms())
        for batch in batches:
            for kind, count in batch.counts(start):
                self._counters.acknowledged_records[kind] += count
        outcome = None if number is None else led.outcome(number)
        self._partitions.arm_lock_timer(led)
        self._partitions.write(led)
        return outcome

    async def finish_acknowledging(self, begun: _Acknowledging) -> dict[TopicPartition, KafkaError | None]:
        """Wait until all acknowledgements are persisted or have failed. Return the error of each partition."""
        found = dict(begun.errors)
        for at, outcome in begun.waiting.items():
            error = await outcome.wait()
            if error is not ErrorCode.NONE:
                found[at] = KafkaError(error)
        return found

    # Records

    async def fetch(self, key: SessionKey, session: ShareSession, wanted: FetchParams) -> dict[TopicPartition, Fetched]:
        """Acquire records from a session's partitions, waiting up to `max_wait_ms` for them.

        The result omits partitions that have neither records nor an error.
        """
        if not session.partitions:
            return {}
        deadline = trio.current_time() + max(0, wanted.max_wait_ms) / 1000
        settings = self.settings_of(key.group_id)
        found: dict[TopicPartition, Fetched] = {}
        try:
            while True:
                are_all_loaded = await self._load(key, session, settings, wanted, found)
                if self.sessions.get(key) is not session:
                    return found  # the session was closed or replaced, so it must not acquire records
                led = self._readable(key, session, settings, wanted, found)
                may_wait = trio.current_time() < deadline and not found
                if await self._acquire(key, session, settings, wanted, led, found, may_wait=may_wait):
                    return found
                if not are_all_loaded:
                    continue
                if not may_wait:
                    return found
                await self._wait(key, session, settings, wanted, deadline)
                settings = self.settings_of(key.group_id)
        finally:
            # This fetch may have consumed a wakeup without acquiring all available records.
            for one in self._active(key, session):
                self._wake_next(one, self.settings_of(key.group_id))
            self._retire(key.group_id)

    def _active(self, key: SessionKey, session: ShareSession) -> list[LedSharePartition]:
        """Return the session's share partitions that may have records to acquire, in the order to serve them."""
        active = self._partitions.group(key.group_id).active
        among = active if len(active) <= len(session.partitions) else filter(active.__contains__, session.partitions)
        return [active[at] for at in session.rotated(among)]

    def _readable(
        self,
        key: SessionKey,
        session: ShareSession,
        settings: ShareGroupSettings,
        wanted: FetchParams,
        found: dict[TopicPartition, Fetched],
    ) -> list[LedSharePartition]:
        """Return the active share partitions that the client may read, and add an error for each of the others."""
        readable = []
        for one in self._active(key, session):
            if not wanted.may_read(one.at[0]):
                found[one.at] = Fetched(error=KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED))
            elif one.at not in found:
                one.machine.settings, one.may_create = settings.partitions, wanted.may_create
                readable.append(one)
        return readable

    def _wake_next(self, led: LedSharePartition, settings: ShareGroupSettings) -> None:
        """Wake another fetch if records are still available. Otherwise the share partition becomes quiet."""
        if led.is_being_read or led.error is not None:
            return
        if self._next_offset(led, settings) is None:
            led.watch()
            if self._next_offset(led, settings) is None:  # records that arrived before `watch` trigger no wakeup
                led.group.active.pop(led.at, None)
                return
        led.wake()

    async def _load(
        self,
        key: SessionKey,
        session: ShareSession,
        settings: ShareGroupSettings,
        wanted: FetchParams,
        found: dict[TopicPartition, Fetched],
    ) -> bool:
        """Authorize, load and activate the unchecked share partitions of a session.

        Return False early if a newly loaded partition has records. As in Kafka, those do not wait for other partitions
        to load.
        """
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
                if is_new and self._next_offset(one, settings) is not None:
                    return False
            except (KafkaError, OSError) as error:
                found[at] = Fetched(error=_as_kafka_error(error))
        return True

    async def _acquire(
        self,
        key: SessionKey,
        session: ShareSession,
        settings: ShareGroupSettings,
        wanted: FetchParams,
        led: Iterable[LedSharePartition],
        found: dict[TopicPartition, Fetched],
        *,
        may_wait: bool,
    ) -> bool:
        """Acquire available records. Return False if there is no result, or the fetch should wait for `min_bytes`."""
        if may_wait and wanted.min_bytes > 1 and self._available(led, settings) < wanted.min_bytes:
            return False
        bytes_left = min(wanted.max_bytes, self._fetch_bytes_max())
        records_left = wanted.max_records
        for one in led:
            if records_left <= 0 or bytes_left <= 0:
                break
            at = one.at
            try:
                fetched = await self._acquire_of(key, session, settings, wanted, one, bytes_left, records_left)
                self._wake_next(one, settings)
            except (KafkaError, OSError) as error:
                found[at] = Fetched(error=_as_kafka_error(error))
                continue
            if fetched.acquired:
                found[at] = fetched
                bytes_left -= len(fetched.records)
                records_left -= sum(one.size for one in fetched.acquired)
        return bool(found)

    async def _acquire_of(
        self,
        key: SessionKey,
        session: ShareSession,
        settings: ShareGroupSettings,
        wanted: FetchParams,
        led: LedSharePartition,
        bytes_left: int,
        records_left: int,
    ) -> Fetched:
        """Acquire records of one partition."""
        bytes_wanted = min(bytes_left, max(READ_BYTES, wanted.min_bytes))
        while not led.is_being_read and led.error is None:
            offset = self._next_offset(led, settings)
            if offset is None:
                break
            end = _visible_end(led, settings)
            try:
                data, batches = await self._read(led, offset, bytes_wanted, settings)
            except KafkaError as error:
                if error.code is ErrorCode.OFFSET_OUT_OF_RANGE and offset < led.native.offsets().log_start_offset:
                    continue  # the log start offset has advanced meanwhile
                raise
            # During the read, the session may have closed or the share partition may have been unloaded.
            if led.error is not None or self.sessions.get(key) is not session:
                break
            if not batches:
                led.machine.pass_over(offset, end)
                continue
            acquired = led.machine.acquire(
                key.member_id,
                offset,
                [FetchedBatch(base, last, is_aborted) for base, last, _, is_aborted in batches],
                max_records=records_left,
                batch_size=wanted.batch_size,
                is_limit_strict=wanted.is_limit_strict,
                now_ms=now_ms(),
            )
            self._partitions.arm_lock_timer(led)
            if acquired:
                self._counters.acquired_records += sum(one.size for one in acquired)
                return Fetched(acquired=acquired, records=_slice(data, batches, acquired))
        return Fetched()

    async def _read(
        self, led: LedSharePartition, offset: int, bytes_max: int, settings: ShareGroupSettings
    ) -> tuple[bytes, list[tuple[int, int, int, bool]]]:
        led.is_being_read = True
        try:
            read = partial(led.native.read_batches, offset, max_bytes=bytes_max, committed_only=settings.committed_only)
            threads = self._disk_threads[led.native.log_dir]
            return await through_bucket(partial(in_thread, read, limiter=threads), wait_s=DOWNLOAD_WAIT_S)
        finally:
            led.is_being_read = False

    def _next_offset(self, led: LedSharePartition, settings: ShareGroupSettings) -> int | None:
        """Return the first offset that can be acquired, or None."""
        led.machine.forget_before(led.native.offsets().log_start_offset)
        offset = led.machine.next_fetch_offset()
        return None if offset is None or offset >= _visible_end(led, settings) else offset

    def _available(self, led: Iterable[LedSharePartition], settings: ShareGroupSettings) -> int:
        offsets = ((one, self._next_offset(one, settings)) for one in led)
        return sum(
            one.native.bytes_available(offset, committed_only=settings.committed_only)
            for one, offset in offsets
            if offset is not None
        )

    async def _wait(
        self, key: SessionKey, session: ShareSession, settings: ShareGroupSettings, wanted: FetchParams, deadline: float
    ) -> None:
        """Wait until records may be available or the deadline passes."""
        event, group, led = trio.Event(), self._partitions.group(key.group_id), self._active(key, session)
        if wanted.min_bytes > 1:
            for one in led:
                if self._next_offset(one, settings) is None:
                    self._wake_next(one, settings)  # `_acquire` has skipped it, so it would never become quiet
        for one in led:
            one.watch()
        # Check first: records that arrived, and evictions that happened, before this point trigger no wakeup.
        available_bytes = self._available([one for one in led if not one.is_being_read], settings)
        if session.unchecked or available_bytes >= max(1, wanted.min_bytes):
            await trio.lowlevel.checkpoint()
            return
        group.add_waiting(event, session.partitions, needs_min_bytes=wanted.min_bytes > 1)
        try:
            with trio.move_on_at(deadline):
                await event.wait()
        finally:
            group.remove_waiting(event)


def _as_kafka_error(error: KafkaError | OSError) -> KafkaError:
    return error if isinstance(error, KafkaError) else KafkaError(code_of(error), str(error))


def _known(topic_id: uuid.UUID | None) -> uuid.UUID:
    if topic_id is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
    return topic_id


def _visible_end(led: LedSharePartition, settings: ShareGroupSettings) -> int:
    offsets = led.native.offsets()
    return offsets.last_stable_offset if settings.committed_only else offsets.high_watermark


def _slice(data: bytes, batches: Sequence[tuple[int, int, int, bool]], acquired: Sequence[Acquired]) -> bytes:
    """Return the batches from the first to the last acquired record."""
    first, last = acquired[0].first_offset, acquired[-1].last_offset
    start = next(position for _, last_offset, position, _ in batches if last_offset >= first)
    end = next((position for base_offset, _, position, _ in batches if base_offset > last), len(data))
    return data[start:end] if (start, end) != (0, len(data)) else data
