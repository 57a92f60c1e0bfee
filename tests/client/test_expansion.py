"""However well records compress, only a bounded part of a response is decompressed at a time."""

from __future__ import annotations

from typing import Final

import pytest

from ottla._common.topic_partition import TopicPartition
from ottla._native import FetchedRecords, build_batch, crc32c
from ottla._protocol.messages.fetch import PartitionData
from ottla.client._consumer.core.subscription import TAKE_BYTES_MAX, Subscription
from ottla.client.lowlevel import records_of
from ottla.errors import KafkaError

VALUE: Final = bytes(1 << 20)
P: Final = TopicPartition("t", 0)


def batches(count: int) -> list[bytes]:
    return [build_batch([(None, VALUE, 0, ())], compression="zstd", base_offset=offset) for offset in range(count)]


def test_batches_are_decompressed_when_they_are_taken() -> None:
    fetched = FetchedRecords(*P, b"".join(batches(30)), 0, [], ahead_bytes=0)
    assert (fetched.expanded_bytes, fetched.next_offset, fetched.is_empty) == (0, 30, False)
    assert ([record.value for record in fetched.take(1)], fetched.position) == ([VALUE], 1)
    assert fetched.expanded_bytes < 2 * len(VALUE)
    assert [len(fetched.take(500)) for _ in range(5)] == [8, 8, 8, 5, 0]
    assert (fetched.position, fetched.is_empty, fetched.error) == (30, True, None)


def buffered(data: bytes, partitions: int) -> Subscription:
    subscription, assigned = Subscription(), [TopicPartition("t", index) for index in range(partitions)]
    subscription.assign(assigned)
    for at in assigned:
        subscription.seek(at, 0)
        subscription.on_fetched(at, FetchedRecords(*at, data, 0, [], ahead_bytes=0), fetch_offset=0, high_watermark=99)
    return subscription


def test_one_poll_is_bounded_across_partitions() -> None:
    subscription, found = buffered(b"".join(batches(2)), 20), []
    while records := subscription.take(records_max=500):
        assert len(records) * len(VALUE) <= TAKE_BYTES_MAX
        found += [(record.partition, record.offset) for record in records]
    assert sorted(found) == [(index, offset) for index in range(20) for offset in (0, 1)]


def test_a_batch_that_cannot_be_decompressed_is_reported_when_it_is_reached() -> None:
    good, bad, later = batches(3)
    checked = bad[21:61] + bytes(len(bad) - 61)
    subscription = buffered(good + bad[:17] + crc32c(checked).to_bytes(4) + checked + later, 1)
    assert [record.offset for record in subscription.take(records_max=1)] == [0]
    for _ in range(2):
        with pytest.raises(KafkaError, match="the batch at offset 1 is corrupt"):
            subscription.take(records_max=1)
    assert subscription.partitions[P].position == 1


def test_a_tool_reads_a_response_in_parts() -> None:
    records, next_offset = records_of(P, 0, PartitionData(records=b"".join(batches(30))))
    assert ([record.offset for record in records], next_offset) == ([0], 1)


def test_the_headers_of_a_batch_are_limited_in_sum() -> None:
    def with_headers(*counts: int) -> FetchedRecords:
        rows = [(None, b"", 0, (("h", None),) * count) for count in counts]
        return FetchedRecords(*P, build_batch(rows, compression="zstd"), 0, [])

    assert len(with_headers(*[100] * 1100).take(2000)) == 1100
    assert [len(record.headers) for record in with_headers(50_100, 50_100).take(2)] == [50_100, 50_100]
    assert with_headers(50_100).expanded_bytes > 5 << 20
    rejected = with_headers(50_100, 50_101)
    assert (rejected.take(2), rejected.position) == ([], 0)
    assert "more than 100000 headers" in str(rejected.error)
