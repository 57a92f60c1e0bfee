"""The part of `ottla.scan` that reads a topic from a bucket."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from typing import TypeAlias

from anyio.from_thread import BlockingPortal, start_blocking_portal

from ottla._native import FetchedRecords, RecordSlice
from ottla.client._consumer.arrow import BATCH_RECORDS
from ottla.errors import ErrorCode, KafkaError
from ottla.offline.bucket import StoredPartition, find_topic, locate_topic

Bounds: TypeAlias = tuple[int | datetime | None, int | datetime | None]


def scan_bucket(
    source: str,
    choose: Callable[[Iterable[int]], list[int]],
    bounds_of: Callable[[int], Bounds],
    *,
    read_committed: bool,
) -> Iterator[RecordSlice]:
    """Yield the records of `URL/TOPIC` in the chosen partitions, within their bounds. Blocking."""
    bucket, name = locate_topic(source)
    with start_blocking_portal("trio") as portal:
        topic, folders = portal.call(find_topic, bucket, name)
        by_index = {folder.index: folder for folder in folders}
        for folder in (by_index[index] for index in choose(by_index)):
            partition = portal.call(StoredPartition.read, folder)
            yield from _scan_partition(portal, topic, partition, bounds_of(folder.index), read_committed)


def _scan_partition(
    portal: BlockingPortal, topic: str, partition: StoredPartition, bounds: Bounds, read_committed: bool
) -> Iterator[RecordSlice]:
    from_ms, to_ms = (round(b.timestamp() * 1000) if isinstance(b, datetime) else None for b in bounds)
    from_offset, to_offset = (bound if isinstance(bound, int) else None for bound in bounds)
    offset = max(from_offset or 0, partition.folder.manifest.start_offset)
    if read_committed and partition.open_from is not None:
        to_offset = partition.open_from if to_offset is None else min(to_offset, partition.open_from)
    for row in partition.rows_from(offset):
        if from_ms is not None and row is not None and row.max_timestamp < from_ms:
            offset = row.end_offset
            continue
        for part in portal.call(partition.parts, row):
            end_offset = part.chunk.end_offset
            if to_offset is not None and offset >= to_offset:
                return
            if end_offset > offset and (from_ms is None or part.chunk.max_timestamp >= from_ms):
                aborted = portal.call(partition.aborted, offset, end_offset) if read_committed else []
                batches = portal.call(partition.batches, part, offset)
                fetched = FetchedRecords(topic, partition.folder.index, batches, offset, aborted)
                while not fetched.is_empty:
                    records = fetched.take_slice(BATCH_RECORDS)
                    if from_ms is not None:
                        records = records.split(timestamp_ms=from_ms)[1]
                        from_ms = None if records else from_ms
                    chosen, rest = records.split(offset=to_offset, timestamp_ms=to_ms)
                    yield chosen
                    if rest:
                        return
                if fetched.error is not None:
                    text = f"{topic}: the batch at offset {fetched.next_offset} is corrupt: {fetched.error}"
                    raise KafkaError(ErrorCode.CORRUPT_MESSAGE, text)
            offset = max(offset, end_offset)
