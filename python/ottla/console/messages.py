"""Forward and backward search of a topic, with limits on time, records and bytes.

Partitions are merged by timestamp. A search returns its position in each partition, so the next page neither skips nor
repeats records.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from time import monotonic
from typing import Final

import anyio
from anyio.lowlevel import checkpoint

from ottla._common.topic_partition import TopicPartition
from ottla._schemas.registry.lookup import Schemas
from ottla.client import ConsumerRecord
from ottla.client.lowlevel import Network, fetch, records_of
from ottla.console.decoding import Decoder
from ottla.console.filters import Filter, Undecodable

SEARCH_S: Final = 3.0
SLICE_S: Final = 0.01
RECORDS_MAX: Final = 100_000
BYTES_MAX: Final = 64 << 20
FETCH_BYTES: Final = 128 << 10
WINDOW_BYTES_MAX: Final = 4 << 20
WINDOW_FIRST: Final = 16


@dataclass(slots=True)
class Found:
    records: list[ConsumerRecord] = field(default_factory=list)
    searched: int = 0
    fetched_bytes: int = 0
    left: dict[TopicPartition, range] = field(default_factory=dict)
    """The offsets that were not searched."""
    undecodable: int = 0
    """The records that the filter could not judge, or that are shown undecoded because of the registry."""
    first_problem: str = ""

    def count_undecodable(self, record: ConsumerRecord, reason: str) -> None:
        self.undecodable += 1
        self.first_problem = (
            self.first_problem or f"{record.topic}-{record.partition} at offset {record.offset}: {reason}"
        )


def _size_bytes(record: ConsumerRecord) -> int:
    headers = sum(len(name) + len(value or b"") + 2 for name, value in record.headers)
    return 64 + len(record.key or b"") + len(record.value or b"") + headers


class _Reader:
    """A reader of one partition between two offsets, in either direction."""

    def __init__(
        self, network: Network, partition: TopicPartition, found: Found, *, backwards: bool, read_committed: bool
    ) -> None:
        self._network, self._partition, self._found = network, partition, found
        self._backwards, self._read_committed = backwards, read_committed
        self._low, self._high = found.left[partition].start, found.left[partition].stop
        self._window = WINDOW_FIRST
        self._buffer: deque[ConsumerRecord] = deque()

    async def next(self) -> ConsumerRecord | None:
        """Return the next record, which stays in `Found.left` until the next call."""
        while not self._buffer and self._low < self._high:
            self._found.left[self._partition] = range(self._low, self._high)
            if self._backwards:
                await self._read_window()
            else:
                records, self._low = await self._read(self._low)
                self._buffer.extend(records)
        if not self._buffer:
            del self._found.left[self._partition]
            return None
        record = self._buffer.popleft()
        left = range(self._low, record.offset + 1) if self._backwards else range(record.offset, self._high)
        self._found.left[self._partition] = left
        return record

    async def _read_window(self) -> None:
        """Read the previous window of offsets, as Fetch only reads forwards. It grows where the log is sparse."""
        offset = first = max(self._low, self._high - self._window)
        bytes_before = self._found.fetched_bytes
        while offset < self._high:
            if self._found.fetched_bytes - bytes_before > WINDOW_BYTES_MAX:
                self._window = max(1, (self._high - offset) // 4)
                self._buffer.clear()
                return
            records, offset = await self._read(offset)
            self._buffer.extendleft(records)
        self._high = first
        if sum(map(_size_bytes, self._buffer)) < FETCH_BYTES * 2:
            self._window *= 4

    async def _read(self, offset: int) -> tuple[list[ConsumerRecord], int]:
        data = await fetch(
            self._network, self._partition, offset, bytes_max=FETCH_BYTES, read_committed=self._read_committed
        )
        records, next_offset = records_of(self._partition, offset, data)
        decoded_bytes = sum(map(_size_bytes, records))
        self._found.fetched_bytes += max(len(data.records or b""), decoded_bytes)
        return [r for r in records if r.offset < self._high], next_offset if next_offset > offset else self._high


async def search(
    network: Network,
    ranges: Mapping[TopicPartition, range],
    matches: Filter,
    *,
    limit: int,
    schemas: Schemas | None = None,
    backwards: bool = False,
    read_committed: bool = False,
) -> Found:
    """Return up to `limit` matching records in the ranges, oldest or newest first. May raise `KafkaError`.

    With `schemas`, the keys and values that the filter sees, and those of the result, are decoded to JSON.
    """
    found, decoder = Found(left=dict(ranges)), Decoder(schemas)
    heads: list[tuple[int, int, ConsumerRecord, _Reader]] = []

    async def advance(reader: _Reader) -> None:
        if (record := await reader.next()) is not None:
            order = -record.timestamp_ms if backwards else record.timestamp_ms
            heapq.heappush(heads, (order, record.partition, record, reader))

    for partition in ranges:
        if found.fetched_bytes < BYTES_MAX // 2:
            await advance(_Reader(network, partition, found, backwards=backwards, read_committed=read_committed))
    slice_ends_s = monotonic() + SLICE_S
    with anyio.move_on_after(SEARCH_S) as scope:
        while heads and len(found.records) < limit and found.searched < RECORDS_MAX:
            if monotonic() > slice_ends_s:  # buffered records need no request, so nothing else would yield
                await checkpoint()
                slice_ends_s = monotonic() + SLICE_S
            _, _, record, reader = heapq.heappop(heads)
            record = await decoder.decode(record, scope)
            found.searched += 1
            try:
                if matches(record):
                    found.records.append(record)
                    if record.value != record.raw_value or record.key != record.raw_key:
                        found.fetched_bytes += _size_bytes(record)
                    if schemas is not None and decoder.problem is not None:
                        found.count_undecodable(record, decoder.problem)
            except Undecodable as error:
                found.count_undecodable(record, decoder.problem or str(error))
            await advance(reader)
            if found.fetched_bytes > BYTES_MAX:
                break
    return found
