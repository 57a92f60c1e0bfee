"""The backup of the topics that a restore needs: the coordinators', the schema registry's and Connect's.

These stay ordinary replicated topics. Their leader writes the batches that no manifest has yet, for all its partitions,
to one object in the format of a write-ahead log. It does so every task interval, and at once for schemas and Connect.

If the cluster has a diskless topic, the high watermark waits for that object, because a diskless record may depend on
these batches. They are then written before they are committed, so leaders' tails may differ: a restore takes the one
whose last batch is the latest, as Raft does. A restore raises the generation in `cluster.json` before it lists the
tails, and a leader reads that object after each write. So either the restore sees a tail, or its leader sees the fence.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from ottla._common.topics import CONSUMER_OFFSETS, TRANSACTION_STATE, is_internal
from ottla._native import Partition, crc32c, decode_batches
from ottla._objects.store import ObjectMissing, StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.config.bucket import has_diskless_topic
from ottla.broker.metadata.runtime import Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import RETRY_MAX_S, Bucket, concurrently
from ottla.broker.remote.context import Context
from ottla.broker.remote.core import layout
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.wal import Entry, encode_directory
from ottla.broker.remote.folder import next_object
from ottla.broker.remote.replica import Replica
from ottla.broker.remote.wal import OBJECT_BYTES
from ottla.broker.remote.wal_reader import READS_MAX, read_object
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

log = EventLog("bucket")

PATIENCE_S: Final = 2.0
"""How long batches on which no record depends wait for the store. Groups must not stop during an outage."""
POLL_S: Final = 0.05
ALWAYS_WAITING: Final = (TRANSACTION_STATE, "_schemas")
OBJECTS_MAX: Final = 500
"""With this many objects, the partitions upload their tails, which bounds the work of a restore."""
ADOPT_S: Final = 3600.0
"""How often a broker scans for the objects that other runs have left."""
COMMITS_MAX: Final = 20_000
"""The number of committed offsets that are remembered per partition."""
_END: Final = 1 << 62


@dataclass(eq=False, slots=True)
class _Tail:
    """A partition in one epoch of this broker's leadership."""

    replica: Replica
    partition: Partition
    epoch: int
    stored_offset: int = 0
    """The bucket has the records below this offset."""
    passed_offset: int = 0
    """The high watermark may advance to this offset."""
    waiting_since_s: float = math.inf
    scanned_offset: int = 0
    changed_offset: int = 0
    """From here to `scanned_offset`, groups only commit the same offsets again, which need not wait for the store."""
    commits: dict[bytes, bytes] = field(default_factory=dict)
    """The committed offsets as of `scanned_offset`, by record key."""

    def confirm(self, offset: int) -> None:
        self.passed_offset = max(self.passed_offset, offset)
        self.replica.remote.confirm_backed_up(self.epoch, offset)

    def read(self, offset: int, end_offset: int = _END) -> tuple[bytes, int]:
        """Return the first batches between two offsets, committed or not, and their end offset. Blocking."""
        with suppress(KafkaError, OSError):  # the log is closed or offline, which is reported elsewhere
            made = next_object(self.replica.remote.upload(offset, end_offset, b""))
            if made is not None and self.partition.offsets().leader_epoch == self.epoch:
                last = made.footer.chunks[-1]
                return bytes(made.content[: last.end_position]), last.end_offset
        return b"", offset

    def scan_commits(self) -> None:
        """Advance `scanned_offset` and `changed_offset`. Blocking."""
        if self.scanned_offset < self.stored_offset or len(self.commits) > COMMITS_MAX:
            self.commits.clear()
        content, self.scanned_offset = self.read(max(self.scanned_offset, self.stored_offset))
        for batch in decode_batches(content):
            for _, _, key, value, _ in batch.records:
                before = self.commits.pop(key or b"", None)
                # An offset's value in version 4, with empty metadata: the time of the commit follows these 15 bytes.
                if key and value and not batch.transactional and key[:2] + value[:2] + value[14:15] == b"\0\1\0\4\1":
                    self.commits[key] = value[:15]
                if before is None or before != self.commits.get(key or b""):
                    self.changed_offset = batch.last_offset + 1

    def end_of_independent_batches(self, offset: int) -> int:
        """Return the offset of the first batch of a transaction from `offset` on, or the log's end. Blocking."""
        for batch in decode_batches(self.read(offset)[0]):
            if batch.transactional:
                break
            offset = batch.last_offset + 1
        return offset


class Tails:
    """Writes, confirms and deletes the tails of the backed-up partitions that this broker leads."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._bucket = Bucket(context.bucket.store, like=context.bucket)
        self._tails: dict[Replica, _Tail] = {}
        self._is_awaited = False
        self._urgent: dict[_Tail, None] = {}
        self._has_urgent = trio.Event()
        self._has_waiting = trio.Event()
        self._objects: dict[str, list[Entry]] = {}
        """The objects that this broker will delete."""

    def on_published(self, published: Published) -> None:
        if published.delta.changed_configs or published.delta.removed_topics:
            was_awaited, self._is_awaited = self._is_awaited, has_diskless_topic(published.image.configs)
            for replica in self._tails if self._is_awaited and not was_awaited else ():
                self.on_moved(replica)

    def track(self, replica: Replica) -> None:
        """Follow a replica's role."""
        if replica.leader_epoch is None or not replica.is_backed_up:
            self.untrack(replica)
        elif replica not in self._tails or self._tails[replica].epoch != replica.leader_epoch:
            self.untrack(replica)
            self._tails[replica] = _Tail(replica, replica.partition, replica.leader_epoch)
            self.on_moved(replica)

    def untrack(self, replica: Replica) -> None:
        if (tail := self._tails.pop(replica, None)) is not None:
            self._urgent.pop(tail, None)

    def on_moved(self, replica: Replica) -> None:
        tail = self._tails.get(replica)
        if tail is None or (is_internal(replica.topic) and not self._is_awaited):
            return
        if tail.partition.offsets().written_offset > tail.passed_offset:
            self._urgent[tail] = None
            self._has_urgent.set()
            if self._is_awaited and replica.topic not in ALWAYS_WAITING:
                tail.waiting_since_s = min(tail.waiting_since_s, trio.current_time())
                self._has_waiting.set()

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._pass_during_outages)
            await self._context.is_open.wait()
            nursery.start_soon(self._keep_deleting)
            await self._keep_writing()

    async def _pass_during_outages(self) -> None:
        while True:
            await self._has_waiting.wait()
            self._has_waiting = trio.Event()
            since_s = min((tail.waiting_since_s for tail in self._tails.values()), default=math.inf)
            if since_s < math.inf:
                await trio.sleep_until(since_s + PATIENCE_S)
                self._has_waiting.set()
                is_late = False
                for tail in list(self._tails.values()):
                    if trio.current_time() >= tail.waiting_since_s + PATIENCE_S:
                        offsets, is_late = tail.partition.offsets(), True
                        if (offset := max(tail.passed_offset, offsets.high_watermark)) < offsets.written_offset:
                            tail.confirm(await in_thread(partial(tail.end_of_independent_batches, offset)))
                await trio.sleep(POLL_S * is_late)

    def _is_claimed(self, tail: _Tail) -> bool:
        """Return whether the manifest is this leader's, so that a restore finds the partition."""
        manifest = tail.replica.manifest
        is_own = manifest is not None and (manifest.writer, manifest.leader_epoch) == (self._context.writer, tail.epoch)
        return is_own and not tail.partition.is_held

    async def _keep_writing(self) -> None:
        context, number, due_s = self._context, 0, trio.current_time() + self._context.interval_s
        while True:
            self._has_urgent = trio.Event()
            if is_due := trio.current_time() >= due_s:
                due_s = trio.current_time() + context.interval_s
            tails = [tail for tail in (self._tails.values() if is_due else self._urgent) if self._is_claimed(tail)]
            for tail in tails:
                self._urgent.pop(tail, None)
                tail.stored_offset = max(tail.stored_offset, tail.replica.folder.manifest.end_offset)
                if tail.stored_offset > tail.passed_offset:
                    tail.confirm(tail.stored_offset)
            lagging = [tail for tail in tails if tail.partition.offsets().written_offset > tail.stored_offset]
            gather = partial(_gather, lagging, is_awaited=self._is_awaited, is_due=is_due)
            entries, content, ends = await in_thread(gather) if lagging else ([], b"", [])
            if entries:
                key, number = layout.tail_key(context.generation, context.writer, number), number + 1
                await self._store(key, content)
                self._objects[key] = entries
            for tail, end_offset, is_stored in ends:
                tail.stored_offset = end_offset if is_stored else tail.stored_offset
                tail.confirm(end_offset)
            for tail in tails:
                tail.waiting_since_s = math.inf
                self.on_moved(tail.replica)
            if not ends or not self._urgent:
                # What is still urgent waits for its manifest or its disk, and sends no event.
                self._has_urgent = trio.Event()
                with trio.move_on_at(min(due_s, trio.current_time() + POLL_S) if self._urgent else due_s):
                    await self._has_urgent.wait()

    async def _store(self, key: str, content: bytes) -> None:
        """Write an object, and return once it is known that no restore has missed it."""
        await self._bucket.put(key, content)
        while True:
            try:
                return await self._context.janitor.check_owner()
            except StoreError as error:
                log.error("bucket_upkeep_failed", url=self._bucket.store.url, reason=str(error))
                await trio.sleep(RETRY_MAX_S)

    async def _keep_deleting(self) -> None:
        context, adopt_s = self._context, -math.inf
        while True:
            await trio.sleep(context.interval_s)
            try:
                if trio.current_time() >= adopt_s:
                    adopt_s = trio.current_time() + ADOPT_S
                    await self._adopt()
                await self._delete_covered()
            except (OSError, ValueError) as error:
                log.error("bucket_upkeep_failed", url=self._bucket.store.url, reason=str(error))

    async def _adopt(self) -> None:
        bucket, until_ms = self._context.deletions, wall_ms() - self._context.interval_s * 1000
        found = [o for o in await bucket.list("tails") if o.key not in self._objects and o.modified_ms < until_ms]
        directories = await concurrently(partial(read_object, bucket, ()), found, READS_MAX)
        self._objects |= {listed.key: entries for listed, (entries, _) in zip(found, directories, strict=True)}

    async def _delete_covered(self) -> None:
        """Delete the objects whose batches are in manifests, and have the partitions upload if many are left."""
        bucket, objects = self._context.deletions, dict(self._objects)
        led = {(tail.replica.folder.topic_id, tail.replica.index): tail.replica for tail in self._tails.values()}

        async def manifest_of(at: tuple[uuid.UUID, int]) -> Manifest | None:
            if at in led:
                return led[at].folder.manifest
            try:
                key = f"{layout.partition_folder(*at)}/{layout.MANIFEST}"
                return await bucket.get(key, partial(layout.unseal, Manifest))
            except ObjectMissing:  # a deleted topic's manifests go only after a recorded decision
                return Manifest() if at[0] in self._context.metadata.image.topics else None

        partitions = list(dict.fromkeys((e.topic_id, e.partition) for entries in objects.values() for e in entries))
        manifests = dict(zip(partitions, await concurrently(manifest_of, partitions, READS_MAX), strict=True))

        def uncovered(key: str, entries: Iterable[Entry]) -> list[tuple[uuid.UUID, int]]:
            generation = layout.leading_number(key.split("/")[1])
            found = ((e, manifests[e.topic_id, e.partition]) for e in entries)
            return [
                (entry.topic_id, entry.partition)
                for entry, manifest in found
                if manifest is not None and (manifest.generation, manifest.end_offset) < (generation, entry.end_offset)
            ]

        pins = {key: uncovered(key, entries) for key, entries in objects.items()}
        covered = [key for key, pinned_by in pins.items() if not pinned_by]
        if len(objects) - len(covered) >= OBJECTS_MAX:
            for replica in filter(None, map(led.get, dict.fromkeys(at for each in pins.values() for at in each))):
                replica.tail.is_wanted = True
                replica.wake()
        await bucket.delete(covered)
        for key in covered:
            del self._objects[key]


def _gather(
    tails: Sequence[_Tail], *, is_awaited: bool, is_due: bool
) -> tuple[list[Entry], bytes, list[tuple[_Tail, int, bool]]]:
    """Build an object. Blocking.

    Returns:
        Its directory, its content, and for each tail the offset to confirm and whether the object reaches it.
    """
    entries: list[Entry] = []
    parts: list[bytes] = []
    ends, position = [], 0
    for tail in tails:
        if position >= OBJECT_BYTES:
            break
        end_offset = _END
        if is_awaited and tail.replica.topic == CONSUMER_OFFSETS:
            tail.scan_commits()
            end_offset = tail.scanned_offset
            if tail.changed_offset <= tail.stored_offset and not is_due:
                ends += [(tail, end_offset, False)] * (end_offset > tail.passed_offset)
                continue
        content, end_offset = tail.read(tail.stored_offset, end_offset)
        if content:
            entry = Entry(
                topic_id=tail.replica.folder.topic_id,
                partition=tail.replica.index,
                claim=tail.epoch,
                base_offset=tail.stored_offset,
                end_offset=end_offset,
                committed_offset=0,
                position=position,
                size_bytes=len(content),
                crc=crc32c(content),
            )
            entries.append(entry)
            parts.append(content)
            ends.append((tail, end_offset, True))
            position += len(content)
    return entries, b"".join((encode_directory(entries), *parts)), ends
