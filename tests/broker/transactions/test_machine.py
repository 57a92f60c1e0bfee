"""The transaction coordinator's decisions, one at a time. tests/golden covers invalid requests."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.transactions.core.config import TransactionConfig
from ottla.broker.transactions.core.ending import PendingCompletion
from ottla.broker.transactions.core.machine import EVENTS_IN_A_TICK
from ottla.broker.transactions.core.transaction import TransactionState
from ottla.errors import ErrorCode
from tests.kit.transaction_lab import TIMEOUT_MS, WRITE_TIMEOUT_MS, A, B, TransactionBench, with_epoch

NONE = ErrorCode.NONE
LAST = 32_766


def opened(bench: TransactionBench | None = None) -> tuple[TransactionBench, tuple[int, int]]:
    bench = bench or TransactionBench()
    _, producer_id, epoch = bench.init()
    assert bench.add((producer_id, epoch), A, B) is NONE
    return bench, (producer_id, epoch)


def test_a_commit_is_acknowledged_when_decided_and_completed_once_the_decision_is_committed() -> None:
    bench, producer = opened()
    bench.holding = True
    token = bench.send_end(producer, commit=True)
    assert token not in bench.replies
    assert not bench.completions
    bench.advance_high_watermark()
    assert bench.ended(token) == (NONE, producer[0], producer[1] + 1)
    assert bench.completions == [
        PendingCompletion("tx", producer[0], producer[1] + 1, True, 2, frozenset({A, B}), bench.now.wall_ms)
    ]
    assert bench.state().state is TransactionState.PREPARE_COMMIT
    bench.holding = False
    bench.complete(bench.completions[0])
    assert bench.state().state is TransactionState.COMPLETE_COMMIT
    assert not bench.state().partitions


def test_old_clients_keep_their_epoch() -> None:
    bench = TransactionBench()
    _, producer_id, epoch = bench.init()
    assert bench.add((producer_id, epoch), A, client_version=0) is NONE
    assert bench.end((producer_id, epoch), commit=False, client_version=0)[0] is NONE
    assert bench.completions == [
        PendingCompletion("tx", producer_id, epoch, False, 0, frozenset({A}), bench.now.wall_ms)
    ]
    bench.complete(bench.completions[0])
    assert bench.add((producer_id, epoch), B, client_version=0) is NONE


def test_requests_wait_while_a_transaction_is_completing() -> None:
    bench, producer = opened()
    _, producer_id, epoch = bench.end(producer, commit=True)
    first = bench.send_add((producer_id, epoch), A)
    second = bench.send_add((producer_id, epoch), B)
    assert not {first, second} & bench.replies.keys()
    bench.complete(bench.completions[0])
    assert bench.added(first) is NONE
    assert bench.added(second) is NONE
    assert bench.state().state is TransactionState.ONGOING
    assert bench.state().partitions == {A, B}, "each builds on the one before"


def test_the_end_of_the_next_transaction_waits_for_the_end_of_this_one() -> None:
    """A client that aborts immediately, before any record of its next transaction arrived, is not fenced."""
    bench, producer = opened()
    _, producer_id, epoch = bench.end(producer, commit=True)
    abort = bench.send_end((producer_id, epoch), commit=False)
    again = bench.send_end((producer_id, epoch), commit=False)
    assert not {abort, again} & bench.replies.keys()
    bench.complete(bench.completions[0])
    assert bench.ended(abort) == (NONE, producer_id, epoch + 1)
    assert bench.state().state is TransactionState.PREPARE_ABORT
    bench.complete(bench.completions[0])
    assert bench.ended(again) == (NONE, producer_id, epoch + 1), "a repetition"
    assert bench.ended(bench.send_end((producer_id, epoch - 1), commit=False))[0] is ErrorCode.PRODUCER_FENCED


def test_a_waiting_request_can_be_written_together_with_the_completion() -> None:
    bench, producer = opened()
    _, producer_id, epoch = bench.end(producer, commit=True)
    add = bench.send_add((producer_id, epoch), A)
    bench.holding = True
    bench.complete(bench.completions[0])
    bench._submit(bench.machine.release("tx", bench.now))
    assert add not in bench.replies
    bench.advance_high_watermark()
    assert bench.added(add) is NONE
    assert (bench.state().state, bench.state().partitions) == (TransactionState.ONGOING, {A})


def test_a_late_commit_of_one_completion_releases_no_request_that_waits_for_the_next() -> None:
    """Otherwise, the request would replace the next transaction's decision before its markers are written."""
    bench, producer = opened()
    _, producer_id, epoch = bench.end(producer, commit=True)
    bench.send_add((producer_id, epoch), A)
    bench.holding = True
    bench.complete(bench.completions[0])
    bench._submit(bench.machine.release("tx", bench.now))
    bench.send_init()  # aborts the transaction that was just opened
    init = bench.send_init()
    bench.holding = False
    bench.advance_high_watermark()
    assert init not in bench.replies
    assert bench.state().state is TransactionState.PREPARE_ABORT
    assert [(each.commit, each.partitions) for each in bench.completions] == [(False, {A})]
    bench.complete(bench.completions[0])
    assert bench.initialised(init)[0] is NONE


def test_the_end_of_the_next_transaction_is_rejected_when_this_one_takes_long() -> None:
    bench, producer = opened(TransactionBench(config=TransactionConfig(add_partitions_to_txn_retry_backoff_max_ms=100)))
    _, producer_id, epoch = bench.end(producer, commit=True)
    abort = bench.send_end((producer_id, epoch), commit=False)
    bench.advance(100)
    assert bench.ended(abort)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    assert bench.state().state is TransactionState.PREPARE_COMMIT


def test_no_request_waits_longer_than_the_configured_time() -> None:
    bench, producer = opened(TransactionBench(config=TransactionConfig(add_partitions_to_txn_retry_backoff_max_ms=100)))
    _, producer_id, epoch = bench.end(producer, commit=True)
    add, init = bench.send_add((producer_id, epoch)), bench.send_init()
    bench.advance(99)
    later = bench.send_add((producer_id, epoch))
    assert not {add, init, later} & bench.replies.keys()
    bench.advance(1)
    assert bench.added(add) is ErrorCode.CONCURRENT_TRANSACTIONS
    assert bench.initialised(init)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    assert later not in bench.replies
    bench.complete(bench.completions[0])
    assert bench.added(later) is NONE


@pytest.mark.parametrize("version", [0, 2])
def test_a_transaction_that_takes_too_long_is_aborted_and_its_producer_fenced(version: int) -> None:
    bench, producer = opened(TransactionBench(config=TransactionConfig(transaction_version=version)))
    bench.advance(TIMEOUT_MS // 2)
    bench.send_add(producer, ("c", 0))
    bench.advance(TIMEOUT_MS // 2 - 1)
    assert not bench.completions, "adding partitions gives no more time, but all of it"
    bench.advance(1)
    partitions = frozenset({A, B, ("c", 0)})
    assert bench.completions == [
        PendingCompletion("tx", producer[0], producer[1] + 1, False, version, partitions, bench.now.wall_ms)
    ]
    bench.complete(bench.completions[0])
    assert bench.add(producer) is ErrorCode.PRODUCER_FENCED
    assert bench.init() == (NONE, producer[0], producer[1] + 2)


def test_a_restart_keeps_the_remaining_timeout() -> None:
    bench, _ = opened()
    bench.advance(TIMEOUT_MS - 1_000)
    loaded = bench.again()
    assert not loaded.completions
    loaded.advance(999)
    assert not loaded.completions
    loaded.advance(1)
    assert [completion.commit for completion in loaded.completions] == [False]


@pytest.mark.parametrize("jump_ms", [-(10**9), 10**9])
def test_a_wall_clock_jump_does_not_extend_the_timeout(jump_ms: int) -> None:
    bench, _ = opened()
    loaded = TransactionBench(bench.log, now_ms=bench.now.now_ms + jump_ms)
    loaded.advance(TIMEOUT_MS)
    assert [completion.commit for completion in loaded.completions] == [False]


def test_a_logged_decision_is_completed_after_a_restart() -> None:
    bench, producer = opened()
    bench.end(producer, commit=True)
    loaded = bench.again()
    loaded.advance(0)
    assert loaded.completions == bench.completions
    loaded.complete(loaded.completions[0])
    assert loaded.state().state is TransactionState.COMPLETE_COMMIT
    assert not loaded.again().completions


def test_a_decision_that_is_lost_leaves_the_transaction_open() -> None:
    bench, producer = opened()
    bench.holding = True
    token = bench.send_end(producer, commit=True)
    bench.lose()
    assert bench.replies[token].error is not NONE
    bench.holding = False
    bench.advance(1_000)
    assert not bench.completions
    assert bench.state().state is TransactionState.ONGOING
    bench.advance(TIMEOUT_MS)
    assert [completion.commit for completion in bench.completions] == [False], "and it times out as before"


def test_a_decision_that_cannot_be_written_leaves_the_transaction_open() -> None:
    bench, producer = opened()
    bench.append_error = ErrorCode.KAFKA_STORAGE_ERROR
    token = bench.send_end(producer, commit=True)
    assert bench.replies[token].error is ErrorCode.KAFKA_STORAGE_ERROR
    bench.append_error = None
    assert bench.end(producer, commit=True)[0] is NONE
    assert len(bench.completions) == 1


def test_a_decision_that_is_committed_late_is_completed() -> None:
    bench, producer = opened()
    bench.holding = True
    token = bench.send_end(producer, commit=True)
    bench.advance(WRITE_TIMEOUT_MS)
    assert bench.replies[token].error is ErrorCode.REQUEST_TIMED_OUT
    bench.advance_high_watermark()
    bench.advance(1_000)
    assert [completion.commit for completion in bench.completions] == [True]


def test_a_lost_completion_is_repeated() -> None:
    bench, producer = opened()
    bench.end(producer, commit=True)
    (completion,) = bench.completions
    bench.holding = True
    bench.complete(completion)
    bench.lose()
    bench.holding = False
    bench.advance(1_000)
    assert completion in bench.completions
    bench.complete(completion)
    assert bench.state().state is TransactionState.COMPLETE_COMMIT


def test_markers_of_an_earlier_transaction_end_nothing() -> None:
    bench, producer = opened()
    bench.end(producer, commit=True)
    (completion,) = bench.completions
    bench.complete(completion)
    bench.add((producer[0], producer[1] + 1))
    bench.complete(completion)
    assert bench.state().state is TransactionState.ONGOING


def test_the_last_epoch_is_followed_by_a_new_producer_id() -> None:
    bench = with_epoch(LAST)
    assert bench.add((7, LAST)) is NONE
    assert bench.end((7, LAST), commit=True) == (NONE, 100, 0)
    (completion,) = bench.completions
    assert (completion.producer_id, completion.producer_epoch) == (7, LAST + 1), "the one that is kept for fencing"
    bench.complete(completion)
    assert bench.end((7, LAST), commit=True) == (NONE, 100, 0), "the response may have been lost"
    assert bench.add((7, LAST)) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert bench.add((100, 0)) is NONE


def test_a_client_continues_with_its_new_producer_id_while_the_last_transaction_completes() -> None:
    """The new id is in the EndTxn response, which is sent before the markers are written."""
    bench = with_epoch(LAST)
    assert bench.add((7, LAST)) is NONE
    assert bench.end((7, LAST), commit=True) == (NONE, 100, 0)
    add = bench.send_add((100, 0), B)
    assert add not in bench.replies
    bench.complete(bench.completions[0])
    assert bench.added(add) is NONE
    assert bench.state().partitions == {B}


def test_a_client_aborts_with_its_new_producer_id_while_the_last_transaction_completes() -> None:
    bench = with_epoch(LAST)
    assert bench.add((7, LAST)) is NONE
    assert bench.end((7, LAST), commit=True) == (NONE, 100, 0)
    abort, init = bench.send_end((100, 0), commit=False), bench.send_init(producer=(100, 1))
    assert not {abort, init} & bench.replies.keys()
    bench.complete(bench.completions[0])
    assert bench.ended(abort) == (NONE, 100, 1)
    bench.complete(bench.completions[0])
    assert bench.initialised(init) == (NONE, 100, 2)


def test_after_fencing_the_last_epoch_a_producer_gets_a_new_id() -> None:
    bench = with_epoch(LAST)
    assert bench.add((7, LAST)) is NONE
    assert bench.init()[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    bench.complete(bench.completions[0])
    assert bench.state().producer_epoch == LAST + 1
    error, producer_id, epoch = bench.init(producer=(7, LAST))
    assert (error, epoch) == (NONE, 0)
    assert producer_id != 7


def test_after_a_timeout_in_the_last_epoch_a_client_continues_and_may_retry() -> None:
    bench = with_epoch(LAST)
    assert bench.add((7, LAST)) is NONE
    bench.advance(TIMEOUT_MS)
    bench.complete(bench.completions[0])
    assert bench.end((7, LAST), commit=False) == (NONE, 7, LAST + 1)
    assert bench.add((7, LAST + 1)) is NONE
    assert bench.end((7, LAST + 1), commit=True) == (NONE, 101, 0)
    assert bench.end((7, LAST + 1), commit=True)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    bench.complete(bench.completions[0])
    assert bench.end((7, LAST + 1), commit=True) == (NONE, 101, 0), "the response may have been lost"


@pytest.mark.parametrize("epoch", [LAST, LAST + 1])
def test_an_exhausted_producer_that_starts_again_gets_a_new_id(epoch: int) -> None:
    assert with_epoch(epoch).init() == (NONE, 100, 0)


def test_only_unused_idle_ids_expire() -> None:
    config = TransactionConfig(
        transactional_id_expiration_ms=100_000, transaction_remove_expired_transaction_cleanup_interval_ms=10_000
    )
    bench = TransactionBench(config=config)
    bench.send_init("old")
    _, producer_id, epoch = bench.init("open")
    bench.send_add((producer_id, epoch), name="open")
    bench.advance(TIMEOUT_MS)
    (completion,) = bench.completions  # the transaction timed out, and its markers cannot be written
    bench.send_init("young")
    bench.advance(50_000)
    assert {name for name, _ in bench.machine.transactions()} == {"open", "young"}
    assert bench.log[-1].value is None
    assert {name for name, _ in bench.again().machine.transactions()} == {"open", "young"}
    bench.complete(completion)
    bench.advance(200_000)
    assert not list(bench.machine.transactions())


def test_reads_see_only_committed_state() -> None:
    bench, producer = opened()
    bench.holding = True
    bench.send_add(producer, ("c", 0))
    assert bench.verify(producer, A, ("c", 0)) == [NONE, ErrorCode.TRANSACTION_ABORTABLE]
    bench.advance_high_watermark()
    assert bench.verify(producer, A, ("c", 0)) == [NONE, NONE]


def test_a_response_without_a_write_waits_for_the_writes_it_depends_on() -> None:
    bench, producer = opened()
    bench.holding = True
    bench.send_add(producer, ("c", 0))
    known = bench.send_add(producer, ("c", 0))
    assert known not in bench.replies
    bench.advance_high_watermark()
    assert bench.added(known) is NONE


def test_unreadable_records_do_not_affect_others() -> None:
    bench, _ = opened()
    log = [CoordinatorRecord(b"\0\x09?", b""), CoordinatorRecord(b"\0\0\0\2tx", b"\0\1"), *bench.log]
    loaded = TransactionBench(log)
    assert loaded.state() == replace(bench.state(), last_producer_epoch=-1)
    report = loaded.machine.load_report()
    assert report == {"transactional_ids": 1, "open": 1, "to_be_ended": 0, "ignored": 1, "malformed": 1}


class TestThousandsAtOnce:
    """The work per tick is bounded, so many simultaneous deadlines do not starve other tasks."""

    config = TransactionConfig(
        transactional_id_expiration_ms=2 * TIMEOUT_MS,
        transaction_remove_expired_transaction_cleanup_interval_ms=10 * TIMEOUT_MS,
    )

    @staticmethod
    def begin(count: int) -> TransactionBench:
        bench = TransactionBench(config=TestThousandsAtOnce.config)
        for number in range(count):
            _, producer_id, epoch = bench.init(str(number))
            assert bench.added(bench.send_add((producer_id, epoch), name=str(number))) is NONE
        return bench

    @staticmethod
    def parts(bench: TransactionBench) -> tuple[list[int], list[int]]:
        """Advance until nothing is due. Return the numbers of records written and transactions ended per tick."""
        written, ended = [], []
        while (due_ms := bench.shard.next_deadline_ms()) is not None and due_ms <= bench.now.now_ms:
            before = len(bench.log), len(bench.completions)
            bench.tick()
            written.append(len(bench.log) - before[0])
            ended.append(len(bench.completions) - before[1])
        return written, ended

    def test_transactions_time_out_in_small_batches_oldest_first(self) -> None:
        bench = self.begin(100)
        bench.jump(TIMEOUT_MS)
        written, _ = self.parts(bench)
        assert max(written) <= EVENTS_IN_A_TICK
        assert [completion.transactional_id for completion in bench.completions] == [
            str(number) for number in range(100)
        ]

    def test_decided_transactions_are_completed_in_small_batches_after_a_restart(self) -> None:
        bench = self.begin(100)
        bench.jump(TIMEOUT_MS)
        self.parts(bench)
        loaded = bench.again()
        assert not loaded.completions
        _, ended = self.parts(loaded)
        assert max(ended) <= EVENTS_IN_A_TICK
        assert set(loaded.completions) == set(bench.completions)

    def test_ids_expire_in_small_batches_unless_used_meanwhile(self) -> None:
        bench = self.begin(100)
        bench.jump(TIMEOUT_MS)
        self.parts(bench)
        for completion in list(bench.completions):
            bench.complete(completion)
        bench.jump(10 * TIMEOUT_MS)
        bench.tick()
        assert bench.init("99")[0] is NONE
        written, _ = self.parts(bench)
        assert max(written) <= EVENTS_IN_A_TICK
        assert [name for name, _ in bench.machine.transactions()] == ["99"]


def test_a_transaction_that_times_out_while_appends_fail_is_aborted_afterwards() -> None:
    bench = TransactionBench()
    _, producer_id, epoch = bench.init("tx")
    assert bench.added(bench.send_add((producer_id, epoch))) is NONE
    bench.append_error = ErrorCode.KAFKA_STORAGE_ERROR
    bench.advance(TIMEOUT_MS + 1_000)
    assert bench.completions == []
    bench.append_error = None
    bench.advance(1_000)
    assert {completion.commit for completion in bench.completions} == {False}
