"""Reading write-ahead logs: for a takeover, for the deletion of closed logs, and for offline tools."""

from __future__ import annotations

import uuid
from collections.abc import Collection, Container
from functools import partial
from typing import Final, TypeAlias

import trio

from ottla._native import RemoteChunk
from ottla._objects.store import Listed, ObjectMissing
from ottla.broker.remote.bucket import Bucket, concurrently
from ottla.broker.remote.core.layout import fence_key
from ottla.broker.remote.core.wal import HEAD_BYTES, Entry, Piece, decode_directory, directory_end

Claim: TypeAlias = tuple[uuid.UUID, int, int]
"""Topic id, partition index, and the manifest's claim."""
Pieces: TypeAlias = dict[Claim, list[Piece[RemoteChunk]]]

READS_MAX: Final = 16
GATHER_S: Final = 0.02
"""How long a takeover waits for others of the same log, so that they share one pass over its objects."""


async def read_object(bucket: Bucket, wanted: Container[Claim], listed: Listed) -> tuple[list[Entry], Pieces]:
    """Return an object's directory, and the contents of the wanted entries. A missing object is empty."""

    def cut(content: memoryview, start: int, entries: list[Entry]) -> Pieces:
        """Verify the entries, given content in which position 0 is at `start`."""
        is_dense = sum(e.size_bytes for e in entries) == len(content)
        keep = memoryview if is_dense else bytes  # a view would keep the entries of other partitions in memory
        return {
            (e.topic_id, e.partition, e.claim): [
                Piece(e, RemoteChunk(keep(content[start + e.position :][: e.size_bytes]), e.crc))
            ]
            for e in entries
        }

    def decode(head: memoryview) -> tuple[int, list[Entry] | None, Pieces | None]:
        end = directory_end(head)
        if len(head) < end <= listed.size_bytes:
            return end, None, None
        entries = decode_directory(head)
        return end, entries, cut(head, end, of(entries)) if len(head) == listed.size_bytes else None

    def of(entries: list[Entry]) -> list[Entry]:
        return [entry for entry in entries if (entry.topic_id, entry.partition, entry.claim) in wanted]

    try:
        end, entries, pieces = HEAD_BYTES, None, None
        while entries is None:
            end, entries, pieces = await bucket.get(listed.key, decode, (0, min(end, listed.size_bytes)))
        if pieces is None and (own := of(entries)):
            span = end + own[0].position, end + own[-1].position + own[-1].size_bytes
            pieces = await bucket.get(listed.key, partial(cut, start=-own[0].position, entries=own), span)
    except ObjectMissing:
        return [], {}  # its writer has trimmed it, after a write of each manifest that needed it
    return entries, pieces or {}


async def read_log(bucket: Bucket, objects: list[Listed], wanted: Collection[Claim]) -> Pieces:
    """Return the entries of the wanted claims in these objects."""
    found: Pieces = {claim: [] for claim in wanted}

    async def read(listed: Listed) -> None:
        for claim, pieces in (await read_object(bucket, wanted, listed))[1].items():
            found[claim] += pieces

    await concurrently(read, objects, READS_MAX)
    return found


class FencedLog:
    """A write-ahead log from which this broker takes partitions over."""

    def __init__(self, bucket: Bucket, name: str) -> None:
        self._bucket = bucket
        self._name = name
        self._reading = trio.Lock()
        self._objects: list[Listed] | None = None
        self._wanted: set[Claim] = set()
        self._found: Pieces = {}

    async def fence_and_list(self) -> list[Listed]:
        """Close the log, and then list it. The list has every object whose batches are or will be acknowledged."""
        await self._bucket.put(fence_key(self._name), b"")
        return await self._bucket.list(f"wal/{self._name}")

    async def read(self, claim: Claim) -> list[Piece[RemoteChunk]]:
        """Fence the log, and return the entries of one claim."""
        self._wanted.add(claim)
        try:
            async with self._reading:
                while claim not in self._found:
                    self._wanted.add(claim)
                    if self._objects is None:
                        self._objects = await self.fence_and_list()
                    await trio.sleep(GATHER_S)
                    found = await read_log(self._bucket, self._objects, self._wanted - self._found.keys())
                    self._found |= {each: pieces for each, pieces in found.items() if each in self._wanted}
                return self._found[claim]
        finally:
            self._wanted.discard(claim)
            self._found.pop(claim, None)
