"""The part of `ottla.scan` that reads a topic from a bucket."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from anyio.from_thread import BlockingPortal, start_blocking_portal

from ottla._columns.records import BATCH_RECORDS
from ottla._native import FetchedRecords, RecordSlice
from ottla.errors import ErrorCode, KafkaError
from ottla.offline.bucket import StoredPartition, find_topic, locate_topic
from ottla.sql.scan_range import TimeRange


def scan_bucket(
    source: str,
    choose: Callable[[Iterable[int]], list[int]],
    offsets_of: Callable[[int], tuple[int, int | None]],
    times: TimeRange,
    *,
    read_committed: bool,
) -> Iterator[RecordSlice]:
    """Yield the records of `URL/TOPIC` in the chosen partitions, between their offsets. Blocking.

    Objects that are entirely before `times` are skipped. The caller selects among the other records.
    """
    bucket, name = locate_topic(source)
    with start_blocking_portal("trio") as portal:
        topic, folders = portal.call(find_topic, bucket, name)
        by_index = {folder.index: folder for folder in folders}
        for folder in (by_index[index] for index in choose(by_index)):
            partition = portal.call(StoredPartition.read, folder)
            yield from _scan_partition(portal, topic, partition, offsets_of(folder.index), times, read_committed)


def _scan_partition(
    portal: BlockingPortal,
    topic: str,
    partition: StoredPartition,
    offsets: tuple[int, int | None],
    times: TimeRange,
    read_committed: bool,
) -> Iterator[RecordSlice]:
    from_offset, to_offset = offsets
    offset = max(from_offset, partition.folder.manifest.start_offset)
    if read_committed and partition.open_from is not None:
        to_offset = partition.open_from if to_offset is None else min(to_offset, partition.open_from)
    for row in partition.rows_from(offset):
        if row is not None and times.starts_after(row.max_timestamp):
            offset = row.end_offset
            continue
        for part in portal.call(partition.parts, row):
            end_offset = part.chunk.end_offset
            if to_offset is not None and offset >= to_offset:
                return
            if end_offset > offset and not times.starts_after(part.chunk.max_timestamp):
                aborted = portal.call(partition.aborted, offset, end_offset) if read_committed else []
                batches = portal.call(partition.batches, part, offset)
                fetched = FetchedRecords(topic, partition.folder.index, batches, offset, aborted)
                while not fetched.is_empty:
                    chosen, rest = fetched.take_slice(BATCH_RECORDS).split(offset=to_offset)
                    yield chosen
                    if rest:
                        return
                if fetched.error is not None:
                    text = f"{topic}: the batch at offset {fetched.next_offset} is corrupt: {fetched.error}"
                    raise KafkaError(ErrorCode.CORRUPT_MESSAGE, text)
            offset = max(offset, end_offset)
