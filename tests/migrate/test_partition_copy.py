"""The rewriting of fetched batches, and the decisions of one partition's copy."""

from __future__ import annotations

import gzip
import struct
import uuid
import zlib
from typing import Any

import pytest

from ottla._native import decode_batches, mirror_batches
from ottla._protocol.messages.alter_mirror_state import SourceEpoch
from ottla._protocol.messages.describe_mirrors import DescribedMirrorPartition
from ottla._protocol.messages.fetch import AbortedTransaction, PartitionData
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.errors import ErrorCode
from ottla.migrate.core.groups import offsets_to_commit
from ottla.migrate.core.partition import NEEDS_NEW_COPY, STALLED_FETCHES, Append, PartitionCopy, TopicCopy
from tests.golden.batch import ZSTD, Batch, Record

AT = TopicPartition("orders", 0)
TRANSACTIONAL, CONTROL = 0x10, 0x20


def batch(offset: int, count: int = 2, *, producer: int = -1, epoch: int = 0, value: bytes = b"v") -> bytes:
    fields: Any = {"producer_id": producer, "producer_epoch": 3, "base_sequence": 7} if producer >= 0 else {}
    attributes = ZSTD | (TRANSACTIONAL if fields else 0)
    records = (Record(value=value),) * count
    return Batch(
        records=records, base_offset=offset, partition_leader_epoch=epoch, attributes=attributes, **fields
    ).encode()


def marker(offset: int, producer: int, *, commits: bool) -> bytes:
    record = Record(key=struct.pack(">hh", 0, commits), value=bytes(6))
    return Batch(
        records=(record,),
        base_offset=offset,
        partition_leader_epoch=0,
        attributes=TRANSACTIONAL | CONTROL,
        producer_id=producer,
        producer_epoch=3,
    ).encode()


def legacy(offset: int, magic: int, value: bytes, codec: int = 0) -> bytes:
    body = bytes([magic, codec]) + struct.pack(">q", 5) * magic + struct.pack(">ii", -1, len(value)) + value
    return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body


def offsets(data: Any) -> list[int]:
    return [record[0] for each in decode_batches(data) for record in each.records]


LOG = [
    batch(0, producer=1),
    batch(2, producer=2),
    batch(4, producer=1),
    marker(6, 1, commits=False),
    batch(7, producer=1),
    marker(9, 2, commits=True),
    marker(10, 1, commits=True),
]


@pytest.mark.parametrize("split", range(len(LOG) + 1))
def test_aborted_batches_are_dropped_wherever_a_fetch_ends(split: int) -> None:
    first = mirror_batches(b"".join(LOG[:split]) + b"".join(LOG[split:])[:70], 0, [(1, 0)])
    rest = mirror_batches(b"".join(LOG[split:]), first.next_offset, [(1, 0)] if first.next_offset <= 6 else [])
    assert (offsets(first.batches + rest.batches), rest.next_offset) == ([2, 3, 7, 8], 11)
    assert (first.records + rest.records, first.has_holes, rest.has_holes) == (4, False, False)


def test_a_batch_loses_only_its_producer_fields() -> None:
    assert mirror_batches(batch(5, producer=9), 6, []).batches == batch(5)


def test_old_formats_are_converted() -> None:
    wrapper = legacy(9, 1, gzip.compress(legacy(0, 1, b"c") + legacy(1, 1, b"d")), codec=1)
    made = mirror_batches(legacy(3, 0, b"a") + legacy(4, 1, b"b") + wrapper + batch(10), 3, [])
    found = [(b.compression, *record[:2], record[3]) for b in decode_batches(made.batches) for record in b.records]
    assert found == [("none", 3, -1, b"a"), ("none", 4, 5, b"b"), ("gzip", 8, 5, b"c"), ("gzip", 9, 5, b"d")]
    assert (made.batches[16], made.next_offset, made.leader_epoch, made.has_holes) == (2, 10, -1, True)


def resumed(end: int = 0, epochs: dict[int, int] | None = None, error: str = "", **topic: Any) -> PartitionCopy:
    copy = PartitionCopy(TopicCopy(name="orders", topic_id=uuid.UUID(int=1), base_epoch=1 << 20, **topic), AT)
    stored = tuple(SourceEpoch(epoch=epoch, start_offset=start) for epoch, start in (epochs or {}).items())
    copy.resume(0, end, DescribedMirrorPartition(source_epochs=stored, error=error), 0, 0)
    return copy


def response(records: bytes, end: int = 100, start: int = 0, aborted: Any = ()) -> PartitionData:
    listed = tuple(AbortedTransaction(producer_id=producer, first_offset=first) for producer, first in aborted)
    return PartitionData(
        records=records, high_watermark=end, last_stable_offset=end, log_start_offset=start, aborted_transactions=listed
    )


def step(copy: PartitionCopy, data: PartitionData, now_s: float = 0) -> Append | None:
    if append := copy.on_fetched(data, had_capacity=True, now_s=now_s):
        copy.on_stored(append)
        copy.on_appended(append)
    return append


def test_an_append_has_one_epoch_and_covers_the_trailing_gap() -> None:
    copy = resumed()
    first = step(copy, response(b"".join(LOG) + batch(11, epoch=4), aborted=[(1, 0)]))
    second, third = step(copy, response(batch(11, epoch=4))), step(copy, response(batch(13, epoch=4)))
    found = [(a.request.expected_end_offset, a.request.end_offset, a.new_epoch) for a in (first, second, third) if a]
    assert found == [(0, 11, 0), (11, 13, 4), (13, 15, None)]


@pytest.mark.parametrize(
    ("bad", "reason"), [(batch(2)[:-1] + b"?", "crc"), (batch(2)[:16] + b"\x09" + batch(2)[17:], "magic")]
)
def test_the_copy_stops_at_a_corrupt_batch(bad: bytes, reason: str) -> None:
    copy = resumed()
    assert step(copy, response(batch(0) + bad + batch(4)))
    assert step(copy, response(bad + batch(4))) is None
    assert (copy.end, "corrupt batch at offset 2" in str(copy.error), reason in str(copy.error)) == (2, True, True)


def test_batches_out_of_order_are_corrupt() -> None:
    assert "out of order" in str(mirror_batches(batch(0) + batch(1), 0, []).error)


@pytest.mark.parametrize(
    ("records", "may_end_in_gap", "expected"),
    [(b"", True, (9, False, False)), (b"", False, (4, False, True)), (batch(4)[:-1], True, (4, True, False))],
)
def test_a_source_without_a_further_batch(records: bytes, may_end_in_gap: bool, expected: object) -> None:
    copy = resumed(4, may_end_in_gap=may_end_in_gap)
    for _ in range(2 * STALLED_FETCHES):
        assert copy.on_fetched(response(records, 9), had_capacity=False, now_s=0) is None
    for _ in range(STALLED_FETCHES):
        step(copy, response(records, 9))
    assert (copy.end, bool(copy.error), bool(copy.retriable_error)) == expected


@pytest.mark.parametrize(("found", "stops"), [((3, 20), False), ((3, 19), True), ((2, 30), True), ((-1, -1), True)])
def test_the_source_must_have_the_last_copied_epoch(found: tuple[int, int], stops: bool) -> None:
    copy = resumed(20, {1: 0, 3: 10, 5: 20})  # epoch 5 was stored, and its first append was lost
    assert copy.last_epoch() == 3
    copy.check_epoch_end(*found)
    copy.retry()
    assert bool(copy.error) == bool(resumed(20, error=copy.error or "").error) == stops


def test_the_source_must_have_the_last_copied_record() -> None:
    for source, stops in (
        (batch(4, producer=1), False),
        (batch(4, value=b"w"), True),
        (marker(5, 1, commits=True), True),
    ):
        assert (copy := resumed(6)).check_record(5, response(source), response(batch(4)))
        assert bool(copy.error) == stops


def test_an_epoch_that_reaches_the_base_stops_the_copy() -> None:
    assert step(copy := resumed(), response(batch(0, epoch=1 << 20))) is None
    assert str(copy.error).startswith(NEEDS_NEW_COPY)


def test_a_deleted_prefix_is_a_loss_only_after_the_copy_has_begun() -> None:
    copy = resumed()
    assert not copy.on_out_of_range(2**33 + 1)
    assert step(copy, response(b"", 2**33 + 9, 2**33 + 1)) is None  # the log starts inside the next batch
    assert step(copy, response(batch(2**33), 2**33 + 9, 2**33 + 1))
    assert (copy.start, copy.end) == (2**33 + 1, 2**33 + 2)
    assert copy.on_out_of_range(2**33 + 9) == range(2**33 + 2, 2**33 + 9)
    assert (copy.error, copy.on_out_of_range(0), bool(copy.error)) == (None, range(0), True)


@pytest.mark.parametrize(("offset", "now_s", "doubts"), [(2, 99, False), (5, 1, False), (5, 99, True)])
def test_tombstones_are_in_doubt_after_a_late_read_of_a_compacted_range(offset: int, now_s: int, doubts: bool) -> None:
    step(copy := resumed(tombstone_retention_s=60), response(batch(0)))
    step(copy, response(batch(offset)), now_s)
    assert copy.doubts_tombstones == doubts


@pytest.mark.parametrize(
    ("code", "stops"),
    [("NOT_LEADER_OR_FOLLOWER", False), ("TOPIC_AUTHORIZATION_FAILED", True), ("CORRUPT_MESSAGE", True)],
)
@pytest.mark.parametrize("cluster", ["source", "target"])
def test_errors_are_retried_or_stop_the_copy(cluster: str, code: str, stops: bool) -> None:
    (copy := resumed()).on_error(cluster, ErrorCode[code], None, 0)
    assert (bool(copy.error), code in str(copy.error or copy.retriable_error)) == (stops, True)


def test_group_offsets_are_capped_and_have_no_epoch() -> None:
    committed = {AT: OffsetAndMetadata(9, 4, "m"), TopicPartition("other", 0): OffsetAndMetadata(1)}
    assert offsets_to_commit(committed, {AT: 7}) == {AT: OffsetAndMetadata(7, -1, "m")}


def test_a_response_that_is_processed_late_does_not_make_the_copy_current() -> None:
    step(copy := resumed(tombstone_retention_s=60), response(batch(0), end=2), now_s=99)
    step(copy, response(batch(5)), now_s=99)
    assert copy.doubts_tombstones
