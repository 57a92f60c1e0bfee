"""Compares a partition in two clusters record by record.

It decodes with the consumer's code, and shares only the parser of formats v0 and v1 with the rewriting that it checks.
"""

from __future__ import annotations

import sqlite3
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import takewhile
from operator import attrgetter
from typing import Any, Final, NamedTuple

import anyio

from ottla._native import decode_batches
from ottla.client import EARLIEST, LATEST, OffsetsClient, TopicPartition
from ottla.client.lowlevel import Network, fetch, records_of
from ottla.errors import ErrorCode, KafkaError

FETCH_BYTES: Final = 256 << 10
EMPTY_FETCHES_MAX: Final = 10
MAGIC_AT: Final = 16
FIELDS: Final = ("offset", "key", "value", "headers", "timestamp_ms")
_fields: Final = attrgetter(*FIELDS)
_offset: Final = attrgetter("offset")


class _OldRecord(NamedTuple):
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: object


def _short(value: object, other: object = None) -> str:
    """Abbreviate a value, keeping the place where it begins to differ from `other`."""
    text = repr(value)
    shared = _common_length(text, repr(other))
    if len(text) > 60 and shared > 40:
        text = f"...{text[shared - 20 :]}"
    return text if len(text) <= 60 else f"{text[:57]}..."


def _common_length(one: str, other: str) -> int:
    """Return the length of the prefix that two texts share."""
    for position, (left, right) in enumerate(zip(one, other, strict=False)):
        if left != right:
            return position
    return min(len(one), len(other))


def _old_records(at: TopicPartition, position: int, data: bytes) -> tuple[list[Any], int]:
    """Like `records_of`, for data that starts in format v0 or v1, which has no transactions."""
    try:
        batches = list(takewhile(lambda batch: not batch.transactional, decode_batches(data)))
    except ValueError as error:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{at} at offset {position}: {error}") from error
    records = [_OldRecord(*row) for batch in batches for row in batch.records if row[0] >= position]
    return records, batches[-1].last_offset + 1 if batches else position


class Reader:
    """Reads the committed records of one partition. `position` is the offset after those that it has returned."""

    def __init__(self, network: Network, at: TopicPartition, position: int) -> None:
        self._network, self._at, self.position = network, at, position
        self._records: list[Any] = []
        self.fetched = position
        """The offset after the records that it holds."""

    async def offset(self, which: int) -> int:
        """Return the EARLIEST offset, or the LATEST that a consumer of committed records can reach."""
        found = await OffsetsClient(self._network).list_offsets({self._at: which}, read_committed=True)
        return found[self._at].offset

    async def fill(self, end: int) -> None:
        """Fetch, unless records are left. Offsets up to `end` for which the broker has no batch are a gap."""

        async def once() -> Any:
            try:
                return await fetch(self._network, self._at, self.position, bytes_max=FETCH_BYTES, read_committed=True)
            except KafkaError as error:
                if error.retriable:
                    await self._network.refresh([self._at.topic])
                raise

        for attempt in range(EMPTY_FETCHES_MAX):
            if self.fetched > self.position:
                return
            await anyio.sleep(attempt / 10)
            data = await self._network.retrying(once)
            if data.records and len(data.records) > MAGIC_AT and data.records[MAGIC_AT] < 2:
                self._records, self.fetched = _old_records(self._at, self.position, bytes(data.records))
            else:
                self._records, self.fetched = records_of(self._at, self.position, data)
        if self.fetched <= self.position:
            if data.records:
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{self._at} has an incomplete batch at {self.position}")
            self.fetched = end

    def take(self, end: int) -> list[Any]:
        """Return the fetched records below an offset."""
        count = bisect_left(self._records, end, key=_offset)
        taken, self._records = self._records[:count], self._records[count:]
        self.position = min(end, self.fetched)
        return taken

    async def read(self, end: int) -> list[Any]:
        await self.fill(end)
        return self.take(end)


class _LatestValues:
    """The offset of each key's latest record on both sides, in a temporary file so that memory stays bounded."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        columns = "source INT, source_live INT DEFAULT 0, target INT, target_live INT DEFAULT 0"
        database.execute(f"CREATE TABLE latest (key BLOB PRIMARY KEY, {columns}) WITHOUT ROWID")

    def add(self, side: str, records: Sequence[Any]) -> None:
        self._database.executemany(
            f"INSERT INTO latest (key, {side}, {side}_live) VALUES (?1, ?2, ?3) "
            f"ON CONFLICT DO UPDATE SET {side} = ?2, {side}_live = ?3",
            ((r.key, r.offset, r.value is not None) for r in records if r.key is not None),
        )

    def difference(self, end: int) -> str | None:
        """Describe the first key that differs. One that the source has written again from `end` on is skipped."""
        query = (
            "SELECT key, source, source_live, target, target_live FROM latest "
            "WHERE (source_live OR target_live) AND source IS NOT target AND coalesce(source, 0) < ? "
            "ORDER BY max(coalesce(source, 0), coalesce(target, 0)) LIMIT 1"
        )
        for key, *sides in self._database.execute(query, (end,)):
            source, target = (
                "no record"
                if offset is None
                else f"{'its latest value' if is_live else 'a tombstone'} at offset {offset}"
                for offset, is_live in (sides[:2], sides[2:])
            )
            return f"the key {_short(key)} has {source} in the source, and {target} in the target"
        return None


def _difference(source: Sequence[Any], target: Sequence[Any], *, is_compacted: bool) -> str | None:
    """Describe the first difference between the records of one range. Compaction may remove some on either side."""
    if list(map(_fields, source)) == list(map(_fields, target)):
        return None
    there, here = ({record.offset: record for record in side} for side in (source, target))
    for offset in sorted(there.keys() & here.keys() if is_compacted else there.keys() | here.keys()):
        if offset not in here or offset not in there:
            return f"only the {'source' if offset in there else 'target'} has a record at offset {offset}"
        for name, one, other in zip(FIELDS, _fields(there[offset]), _fields(here[offset]), strict=True):
            if one != other:
                texts = _short(one, other), _short(other, one)
                return f"offset {offset} has the {name} {texts[0]} in the source, and {texts[1]} in the target"
    return None


async def compare(
    source: Network,
    target: Network,
    at: TopicPartition,
    *,
    is_compacted: bool,
    end_max: int | None = None,
    on_records: Callable[[int], None] = lambda _: None,
) -> tuple[str | None, int]:
    """Compare a partition within the range that both clusters retain.

    Args:
        source: Connections whose view has the partition.
        target: The same for the copy.
        at: The partition.
        is_compacted: Compare each key's latest value, and the records that both sides still have.
        end_max: The offset from which the target has records that were not copied.
        on_records: Receives the counts of compared records.

    Returns:
        The first difference or None, and by how many offsets the source's end exceeds that of the copy.

    Raises:
        KafkaError: A cluster cannot be read.
    """
    start = 0
    while True:
        old, new = Reader(source, at, 0), Reader(target, at, 0)
        copy_end = await new.offset(LATEST) if end_max is None else end_max
        source_end = await old.offset(LATEST)
        first = max(start, await old.offset(EARLIEST), await new.offset(EARLIEST))
        old, new, end = Reader(source, at, first), Reader(target, at, first), min(source_end, copy_end)
        try:
            with closing(sqlite3.connect("")) as database:
                found = await _compare(old, new, end, _LatestValues(database) if is_compacted else None, on_records)
        except KafkaError as error:
            start = max(await old.offset(EARLIEST), await new.offset(EARLIEST))
            if error.code is ErrorCode.OFFSET_OUT_OF_RANGE and start > new.position:
                continue  # retention has overtaken the comparison
            raise
        if found is None and source_end < copy_end:
            found = f"the source ends at offset {source_end}, and its copy at {copy_end}"
        return found, max(0, source_end - copy_end)


async def _compare(
    old: Reader, new: Reader, end: int, latest: _LatestValues | None, on_records: Callable[[int], None]
) -> str | None:
    is_identical = True
    while old.position < end:
        await old.fill(end)
        await new.fill(end)
        upto = min(old.fetched, new.fetched, end)
        there, here = old.take(upto), new.take(upto)
        if found := _difference(there, here, is_compacted=latest is not None):
            return found
        on_records(len(there))
        if latest is not None:
            is_identical &= list(map(_offset, there)) == list(map(_offset, here))
            latest.add("source", there)
            latest.add("target", here)
    if latest is None or is_identical:
        return None
    # Either side may have removed a record because of one that was written after the compared range.
    source_end = await old.offset(LATEST)
    while old.position < source_end:
        latest.add("source", await old.read(source_end))
    return latest.difference(end)
