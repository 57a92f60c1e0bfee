"""A consumer's positions and buffers as responses arrive."""

from __future__ import annotations

import pytest

from ottla import _native
from ottla._common.topic_partition import TopicPartition
from ottla.client._consumer.core.subscription import OffsetReset, Subscription
from ottla.client._records import OffsetAndMetadata
from ottla.errors import ErrorCode, KafkaError

P = TopicPartition("t", 0)


def batch(base_offset: int, count: int, **how: object) -> bytes:
    records = [(None, b"v%d" % (base_offset + i), 0, ()) for i in range(count)]
    return _native.build_batch(records, base_offset=base_offset, **how)  # type: ignore[arg-type]


def fetched(
    subscription: Subscription, offset: int, *batches: bytes, aborted: list[tuple[int, int]] | None = None
) -> None:
    records = _native.FetchedRecords(*P, b"".join(batches), offset, aborted or [])
    subscription.on_fetched(P, records, fetch_offset=offset, high_watermark=99)


def reading(offset: int) -> Subscription:
    subscription = Subscription()
    subscription.assign([P])
    subscription.seek(P, offset)
    return subscription


def offsets(subscription: Subscription, records_max: int = 100) -> list[int]:
    return [r.offset for r in subscription.take(records_max=records_max)]


def test_records_below_the_position_are_skipped() -> None:
    subscription = reading(3)
    fetched(subscription, 3, batch(0, 5), batch(5, 2))
    assert not subscription.partitions[P].is_fetchable
    assert offsets(subscription, 2) == [3, 4]
    assert subscription.partitions[P].position == 5
    assert offsets(subscription) == [5, 6]
    assert subscription.partitions[P].is_fetchable
    assert subscription.partitions[P].fetch_offset == 7


def test_a_response_for_an_outdated_position_is_dropped() -> None:
    subscription = reading(0)
    subscription.seek(P, 9)
    fetched(subscription, 0, batch(0, 5))
    assert offsets(subscription) == []
    assert subscription.partitions[P].position == 9


def test_aborted_records_are_left_out_until_their_marker() -> None:
    subscription = reading(0)
    transactional = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0, "transactional": True}
    fetched(subscription, 0, batch(0, 2), batch(2, 2, **transactional), batch(4, 1), aborted=[(7, 2)])
    assert offsets(subscription) == [0, 1, 4]
    assert subscription.partitions[P].position == 5


def test_out_of_range_resets_or_raises() -> None:
    subscription = reading(0)
    with pytest.raises(KafkaError, match="out of range"):
        subscription.on_fetch_error(P, ErrorCode.OFFSET_OUT_OF_RANGE, OffsetReset.NONE)
    assert not subscription.on_fetch_error(P, ErrorCode.OFFSET_OUT_OF_RANGE, OffsetReset.EARLIEST)
    assert subscription.to_reset() == {P: OffsetReset.EARLIEST}
    assert subscription.on_fetch_error(P, ErrorCode.NOT_LEADER_OR_FOLLOWER, OffsetReset.EARLIEST)


def test_a_paused_partition_is_neither_fetched_nor_delivered() -> None:
    subscription = reading(0)
    fetched(subscription, 0, batch(0, 2))
    subscription.partitions[P].paused = True
    assert offsets(subscription) == []
    subscription.partitions[P].paused = False
    assert offsets(subscription) == [0, 1]


def test_corruption_is_raised_after_the_preceding_records_until_a_seek() -> None:
    subscription = reading(0)
    corrupted = bytearray(batch(2, 2))
    corrupted[-1] ^= 1
    fetched(subscription, 0, batch(0, 2), bytes(corrupted))
    assert offsets(subscription) == [0, 1]
    for _ in range(2):
        with pytest.raises(KafkaError, match=r"t-0: the batch at offset 2 is corrupt.*crc"):
            subscription.take(records_max=10)
    subscription.seek(P, 4)
    assert subscription.partitions[P].is_fetchable


def test_an_aborted_transaction_rewinds_to_the_committed_offsets() -> None:
    subscription = reading(3)
    fetched(subscription, 3, batch(3, 5))
    subscription.take(records_max=2)
    subscription.on_committed({P: OffsetAndMetadata(5)})
    subscription.take(records_max=2)
    subscription.rewind()
    assert subscription.partitions[P].position == 5


def test_partitions_are_served_round_robin() -> None:
    other = TopicPartition("t", 1)
    subscription = Subscription()
    subscription.assign([P, other])
    for partition in (P, other):
        subscription.seek(partition, 0)
        records = _native.FetchedRecords(*partition, batch(0, 2), 0, [])
        subscription.on_fetched(partition, records, fetch_offset=0, high_watermark=2)
    assert [r.partition for r in subscription.take(records_max=2)] == [0, 0]
    fetched(subscription, 2, batch(2, 2))
    assert [r.partition for r in subscription.take(records_max=2)] == [1, 1]
