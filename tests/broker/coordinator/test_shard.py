"""The guarantees of a shard, tested with the group coordinator's state machine."""

from __future__ import annotations

import pytest

from ottla.broker.coordinator.core.shard import (
    BYTES_PER_BATCH_MAX,
    RECORDS_PER_BATCH_MAX,
    CoordinatorRecord,
    LoadedRecord,
    Outcome,
    Reply,
    coordinator_error,
)
from ottla.broker.groups.core import records
from ottla.errors import ErrorCode
from tests.kit.groups.context import GROUP, WRITE_TIMEOUT_MS, GroupContext
from tests.kit.groups.transactional import TransactionalContext

RECORD = records.offset_commit_tombstone("g", "t", 0)


@pytest.mark.parametrize("count", [0, 1, RECORDS_PER_BATCH_MAX, RECORDS_PER_BATCH_MAX + 1, 2 * RECORDS_PER_BATCH_MAX])
def test_many_records_are_split_into_bounded_batches_and_the_reply_follows_the_last(count: int) -> None:
    outcome = Outcome().write_each([RECORD] * count, Reply(1))
    assert sum(len(w.records) for w in outcome.writes) == count
    assert all(len(w.records) <= RECORDS_PER_BATCH_MAX for w in outcome.writes)
    assert [len(w.replies) for w in outcome.writes][-1] == 1
    assert not any(w.replies for w in outcome.writes[:-1])
    assert count == 0 or all(w.records for w in outcome.writes)


def test_many_records_with_long_keys_are_split_into_batches_that_fit_the_log() -> None:
    long = records.offset_commit_tombstone("g" * 30_000, "t", 0)
    outcome = Outcome().write_each([long] * 100, Reply(1))
    sizes_bytes = [sum(len(record.key) for record in write.records) for write in outcome.writes]
    assert sum(sizes_bytes) == 100 * len(long.key)
    assert max(sizes_bytes) <= BYTES_PER_BATCH_MAX
    assert [write.replies for write in outcome.writes if write.replies] == [(Reply(1),)]


def test_replies_leave_in_the_order_of_their_writes_as_the_high_watermark_passes() -> None:
    group = GroupContext()
    group.holding = True
    tokens = [group.begin_commit({("t", p): 1}) for p in range(3)]
    group.commit(2)
    assert [group.is_parked(t) for t in tokens] == [False, False, True]
    group.commit(1)  # a high watermark never goes back
    group.commit(3)
    assert not group.is_parked(tokens[2])


def test_a_read_of_the_latest_state_waits_only_for_earlier_writes() -> None:
    group = GroupContext()
    group.holding = True
    write = group.begin_commit({("t", 0): 1})
    read = group.begin_fetch_stable(("t", 0))
    later = group.begin_commit({("t", 0): 2})
    group.commit(1)
    assert not group.is_parked(write)
    assert group.reply_to(read).topics[0].partitions[0].committed_offset == 1
    assert group.is_parked(later)


def test_a_commit_wait_times_out_but_the_write_may_still_commit() -> None:
    group = GroupContext()
    group.holding = True
    token = group.begin_commit({("t", 0): 1})
    assert group.shard.next_deadline_ms() == group.now_ms + WRITE_TIMEOUT_MS
    group.advance(WRITE_TIMEOUT_MS)
    assert coordinator_error(group.error_of(token)) is ErrorCode.COORDINATOR_NOT_AVAILABLE
    group.commit()
    assert group.fetch_offsets() == {("t", 0): 1}


def test_only_truncated_writes_are_rolled_back() -> None:
    group = GroupContext()
    group.holding = True
    kept, lost = group.begin_commit({("t", 0): 1}), group.begin_commit({("t", 0): 2})
    del group.log[1:]
    group._take(group.shard.on_rolled_back(1, ErrorCode.KAFKA_STORAGE_ERROR, group.now))
    assert group.error_of(lost) is ErrorCode.KAFKA_STORAGE_ERROR
    group.holding = False
    group.commit()
    group.reply_to(kept)
    assert group.fetch_offsets() == {("t", 0): 1}
    assert group.commit_offsets({("t", 0): 3}) == {ErrorCode.NONE}


def test_concurrent_writes_share_a_batch_and_see_earlier_writes() -> None:
    group = GroupContext()
    group.gathering = True
    tokens = [group.begin_commit({("t", 0): offset}) for offset in range(3)]
    latest = group.machine.table.offsets.get(GROUP, "t", 0)
    assert latest is not None
    assert (latest.offset, latest.record_offset) == (2, 2)
    assert group.log == []
    group.flush()
    assert (group.appends, len(group.log)) == (1, 3)
    assert not any(group.is_parked(token) for token in tokens)
    assert group.restarted().durable() == group.durable()


def test_a_rejected_batch_rolls_back_all_of_its_writes() -> None:
    group = GroupContext()
    assert group.commit_offsets({("t", 0): 1}) == {ErrorCode.NONE}
    group.gathering, group.append_error = True, ErrorCode.KAFKA_STORAGE_ERROR
    tokens = [group.begin_commit({("t", 0): offset}) for offset in (2, 3)]
    group.flush()
    assert [group.error_of(token) for token in tokens] == [ErrorCode.KAFKA_STORAGE_ERROR] * 2
    group.append_error = None
    latest = group.machine.table.offsets.get(GROUP, "t", 0)
    assert latest is not None
    assert latest.offset == 1
    assert group.commit_offsets({("t", 0): 4}) == {ErrorCode.NONE}
    assert group.restarted().durable() == group.durable()


def test_writes_too_large_for_one_batch_are_appended_separately() -> None:
    group = GroupContext()
    group.gathering = True
    tokens = [group.begin_commit({("t", 0): offset}) for offset in range(3)]
    assert group.shard.on_append_failed(ErrorCode.MESSAGE_TOO_LARGE, group.now) == []
    group.flush()
    assert (group.appends, len(group.log)) == (3, 3)
    assert not any(group.is_parked(token) for token in tokens)
    assert group.restarted().durable() == group.durable()


@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_write_that_is_too_large_is_split_unless_it_is_atomic(is_atomic: bool) -> None:
    group = GroupContext()
    shard, tombstones = group.shard, [records.offset_commit_tombstone("g", "t", p) for p in range(25)]
    write = Outcome().write if is_atomic else Outcome().write_each
    replies = shard.submit(write(tombstones, Reply(1)), group.now)
    appended: list[CoordinatorRecord] = []
    while (batch := shard.next_batch()) is not None:
        if len(batch.records) > 4:
            replies += shard.on_append_failed(ErrorCode.MESSAGE_TOO_LARGE, group.now)
        else:
            assert batch.base_offset == len(appended)
            appended += batch.records
            shard.on_appended()
    replies += shard.on_high_watermark(len(appended), group.now)
    assert appended == ([] if is_atomic else tombstones)
    assert replies == [Reply(1, None, ErrorCode.MESSAGE_TOO_LARGE if is_atomic else ErrorCode.NONE)]


def test_a_transactional_write_is_appended_before_the_next_request_is_processed() -> None:
    group = TransactionalContext()
    group.gathering = True
    group.begin_commit({("t", 0): 1})
    assert not group.shard.is_due
    group.begin_txn_commit(7, {("t", 0): 2})
    assert group.appends == 2
    group.begin_commit({("t", 0): 3})
    group.begin_end(7, commit=True)
    assert group.appends == 4
    assert group.fetch_offsets() == {("t", 0): 3}


def test_malformed_records_are_skipped() -> None:
    group = GroupContext()
    group.machine.replay(LoadedRecord(0, b"\0\1\xff", b""))
    assert group.machine.table.malformed_records == 1
