"""The metadata that a broker receives from a remote controller."""

from __future__ import annotations

import trio
import trio.testing

from ottla.broker.controller.messages import MetadataPart, decode_part, encode_part
from ottla.broker.controller.quorum import CommittedBatch
from ottla.broker.controller.tail import MetadataTail
from tests.kit.thresholds import Limits


def batch(base_offset: int, *records: bytes) -> CommittedBatch:
    last = base_offset + max(len(records), 1) - 1
    return CommittedBatch(base_offset=base_offset, last_offset=last, epoch=1, timestamp_ms=0, records=records)


def make_tail() -> MetadataTail:
    return MetadataTail(lambda: [b"all"], lambda: 3)


def test_a_reader_gets_the_missing_records_and_waits_for_more() -> None:
    trio.run(read_on)


async def read_on() -> None:
    tail = make_tail()
    tail.on_committed([batch(0), batch(1, b"a", b"b"), batch(3, b"c")])
    first = await tail.read(-1, wait_max_ms=0)
    assert (first.records, first.last_offset, first.is_snapshot, first.leader_id) == ([b"a", b"b", b"c"], 3, False, 3)
    assert (await tail.read(2, wait_max_ms=0)).records == [b"c"]
    got: list[MetadataPart] = []

    async def read() -> None:
        got.append(await tail.read(3, wait_max_ms=10_000))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read)
        await trio.testing.wait_all_tasks_blocked()
        assert not got
        tail.on_committed([batch(4, b"d")])
    assert got[0].records == [b"d"]


def test_a_reader_that_is_too_far_behind_gets_a_snapshot(limits: Limits) -> None:
    trio.run(read_too_late, limits.lower("broker.controller.tail.KEPT_BYTES_MAX", 10) - 2)


async def read_too_late(size_bytes: int) -> None:
    tail = make_tail()
    tail.on_committed([batch(0, b"x" * size_bytes), batch(1, b"y" * size_bytes)])
    part = await tail.read(-1, wait_max_ms=0)
    assert (part.is_snapshot, part.records, part.last_offset) == (True, [b"all"], 1)
    assert not (await tail.read(0, wait_max_ms=0)).is_snapshot
    tail.on_snapshot(20, 2)
    assert (await tail.read(1, wait_max_ms=0)).is_snapshot
    assert decode_part(encode_part(part)) == part
