"""A broker's write-ahead log: it stores the new batches of all its diskless partitions, and acknowledges them.

A batch is acknowledged when its object and all earlier ones are stored, and a request that began *after* that has not
found the log's fence. A successor writes the fence *before* it lists the log. So either the successor sees the object,
or this broker sees the fence. No clock is involved.
"""

from __future__ import annotations

import math
import uuid
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio
from msgspec import Struct

from ottla._native import RemoteLog, RemoteStatus
from ottla._objects.buffers import BUFFER_BYTES, take_buffer
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import Bucket
from ottla.broker.remote.core.layout import fence_key, wal_key
from ottla.broker.remote.core.wal import Entry, directory_bytes_max, encode_directory
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

log = EventLog("wal")

OBJECT_BYTES: Final = 8 << 20
"""An object is written without waiting for the interval once this many bytes are unstaged."""
OBJECT_BYTES_MAX: Final = 16 << 20
PUTS_MAX: Final = 4
TRIM_BYTES: Final = 1 << 30
TRIM_OBJECTS: Final = 2000


@dataclass(eq=False, slots=True)
class Member:
    """One claim of a diskless partition, whose manifest names this log."""

    remote: RemoteLog
    topic_id: uuid.UUID
    index: int
    claim: int
    on_changed: Callable[[], None]
    """Called when `must_upload` was set, or when the log was closed."""
    term: int = -1
    covered_offset: float = 0
    """A manifest has the records below this offset, so the log need not keep them."""
    must_upload: bool = False


class _Written(Struct, frozen=True):
    number: int
    size_bytes: int
    ends: list[tuple[Member, int]]

    def pinned_by(self) -> list[Member]:
        return [member for member, end_offset in self.ends if member.covered_offset < end_offset]


class WriteAheadLog:
    """One log, from its first object until it is fenced or abandoned."""

    def __init__(self, bucket: Bucket, node_id: int, *, interval_s: float) -> None:
        self.name = f"{node_id}-{uuid.uuid4().hex}"
        self.is_closed = False
        self.size_bytes = 0
        self._bucket = bucket
        self._interval_s = interval_s
        self._members: dict[Member, None] = {}
        self._unstaged: dict[Member, int] = {}
        """Bytes by partition, in order of arrival."""
        self._unstaged_bytes = 0
        self._is_urgent = False
        self._woken = trio.Event()
        self._may_trim = trio.Event()
        self._written: deque[_Written] = deque()
        self._scope = trio.CancelScope()

    def join(self, member: Member) -> None:
        self._members[member] = None

    def leave(self, member: Member) -> None:
        """Stage nothing more of a partition. Its objects are kept until `on_covered`."""
        self._members.pop(member, None)
        self._unstaged_bytes -= self._unstaged.pop(member, 0)

    def on_covered(self, member: Member, offset: float) -> None:
        member.covered_offset = offset
        self._may_trim.set()

    def on_status(self, member: Member, status: RemoteStatus) -> None:
        """Note a partition's unstaged records."""
        if not status.unstaged_bytes or member not in self._members:
            return
        was_idle = not self._unstaged
        self._unstaged_bytes += status.unstaged_bytes - self._unstaged.get(member, 0)
        self._unstaged[member] = status.unstaged_bytes
        self._is_urgent |= status.is_urgent
        if was_idle or self._is_urgent or self._unstaged_bytes >= OBJECT_BYTES:
            self._woken.set()

    def close(self) -> None:
        """Acknowledge nothing more. All partitions must then move to a new log."""
        self.is_closed = True
        self._scope.cancel()
        for member in list(self._members):
            member.on_changed()

    async def run(self) -> None:
        """Write and trim objects until the log is closed."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._trim)
                await self._write(nursery)

    async def _write(self, nursery: trio.Nursery) -> None:
        slots, number, due_s = trio.Semaphore(PUTS_MAX), 0, -math.inf
        earlier_stored = trio.Event()
        earlier_stored.set()
        while True:
            while not (self._unstaged and (self._is_pressing() or trio.current_time() >= due_s)):
                self._woken = trio.Event()
                with trio.move_on_at(due_s if self._unstaged else math.inf):
                    await self._woken.wait()
            await slots.acquire()
            # An urgent object does not restart the interval, or each commit would delay the next records.
            if not self._is_urgent or trio.current_time() >= due_s:
                due_s = trio.current_time() + self._interval_s
            members = list(self._unstaged)
            self._unstaged, self._unstaged_bytes, self._is_urgent = {}, 0, False
            content, ends = await in_thread(partial(_gather, members, OBJECT_BYTES_MAX))
            # Partitions that did not fit come first next time.
            for member in sorted(members, key=dict(ends).__contains__):
                with suppress(KafkaError):
                    self.on_status(member, member.remote.status())
            if ends:
                stored = trio.Event()
                written = _Written(number, len(content), ends)
                nursery.start_soon(self._commit, written, content, earlier_stored, stored, slots)
                number, earlier_stored = number + 1, stored
                del content
            else:
                slots.release()
                await trio.sleep(self._interval_s if self._unstaged else 0)  # a disk is failing

    def _is_pressing(self) -> bool:
        return self._is_urgent or self._unstaged_bytes >= OBJECT_BYTES

    async def _commit(
        self,
        written: _Written,
        content: memoryview,
        earlier_stored: trio.Event,
        stored: trio.Event,
        slots: trio.Semaphore,
    ) -> None:
        async def store() -> None:
            await self._bucket.put(wal_key(self.name, written.number), content)
            await earlier_stored.wait()
            self._written.append(written)
            self.size_bytes += written.size_bytes
            stored.set()

        if await self._is_fenced_after(store):
            log.warning("wal_fenced", wal=self.name, reason="another broker has taken over one of its partitions")
            self.close()
            return
        for member, end_offset in written.ends:
            member.remote.confirm_stored(member.term, end_offset)
        slots.release()
        self._may_trim.set()

    async def _is_fenced_after(self, store: Callable[[], Awaitable[None]]) -> bool:
        await store()
        return await self._bucket.exists(fence_key(self.name))

    async def _trim(self) -> None:
        """Delete the objects that manifests cover, and have the oldest ones covered when the log is long."""
        written = self._written
        while True:
            await self._may_trim.wait()
            self._may_trim = trio.Event()
            keys = []
            while written and not written[0].pinned_by():
                self.size_bytes -= written[0].size_bytes
                keys.append(wal_key(self.name, written.popleft().number))
            if self.size_bytes >= TRIM_BYTES or len(written) >= TRIM_OBJECTS:
                older = list(written)[: len(written) // 2 + 1]
                for member in dict.fromkeys(member for each in older for member in each.pinned_by()):
                    if not member.must_upload:
                        member.must_upload = True
                        member.on_changed()
            if keys:
                await self._bucket.delete(keys)


def _gather(members: list[Member], bytes_max: int) -> tuple[memoryview, list[tuple[Member, int]]]:
    """Build an object, and return it with the end offset of each partition in it. Blocking.

    The batches are read into their place, after enough space for the directory. They exceed `bytes_max` only if
    the first one does.
    """
    entries, ends, position, start = [], [], 0, directory_bytes_max(len(members))
    buffer = take_buffer(max(start + bytes_max, BUFFER_BYTES))[: start + bytes_max]
    for member in members:
        if position == bytes_max:
            break
        try:
            committed_offset = member.remote.status().high_watermark
            staged = member.remote.stage(member.term, buffer[start + position :])
        except (KafkaError, OSError):
            continue  # the log is closed or offline, which is reported elsewhere
        if isinstance(staged, int):
            if position:
                break
            return _gather(members, staged)
        if staged is not None:
            base_offset, end_offset, size_bytes, crc = staged
            entry = Entry(
                topic_id=member.topic_id,
                partition=member.index,
                claim=member.claim,
                base_offset=base_offset,
                end_offset=end_offset,
                committed_offset=committed_offset,
                position=position,
                size_bytes=size_bytes,
                crc=crc,
            )
            entries.append(entry)
            ends.append((member, end_offset))
            position += size_bytes
    directory = encode_directory(entries)
    buffer[start - len(directory) : start] = directory
    return buffer[start - len(directory) : start + position], ends
