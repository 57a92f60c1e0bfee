"""Share partition cases that are clearer as examples than as property tests."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from ottla.broker.share.core.acknowledgement import Acknowledgement, AcknowledgeType, check_acknowledgements
from ottla.broker.share.core.coordinator.state import StateBatch, combine
from ottla.broker.share.core.partition import (
    WHOLE_BATCH_MAX,
    Acquired,
    FetchedBatch,
    PersistedBatch,
    SharePartition,
    ShareSettings,
    StateWrite,
)
from ottla.broker.share.core.records import DELIVERY_COUNT_MAX, RecordState, Run
from ottla.errors import ErrorCode, KafkaError

SETTINGS = ShareSettings(record_lock_duration_ms=100, delivery_count_limit=5, partition_max_record_locks=10)


class Coordinator:
    """Stores the written state, as the share coordinator does."""

    def __init__(self) -> None:
        self.start_offset = 0
        self.batches: tuple[StateBatch, ...] = ()

    def keep(self, write: StateWrite) -> None:
        self.start_offset = write.start_offset
        added = (StateBatch(b.first_offset, b.last_offset, b.state, b.delivery_count) for b in write.batches)
        self.batches = combine((*self.batches, *added), self.start_offset)

    def kept(self) -> list[PersistedBatch]:
        return [PersistedBatch(b[0], b[1], RecordState(b[2]), b[3]) for b in self.batches]

    def load(self) -> SharePartition:
        return SharePartition(SETTINGS, self.start_offset, self.kept())


def acquire(machine: SharePartition, offsets: Iterable[int], *, now_ms: int = 0) -> list[int]:
    """Acquire as many records as possible from a log with one batch per offset."""
    at = machine.next_fetch_offset()
    if at is None:
        return []
    batches = [FetchedBatch(offset, offset) for offset in offsets if offset >= at]
    acquired = machine.acquire("m", at, batches, max_records=100, batch_size=100, is_limit_strict=False, now_ms=now_ms)
    return [offset for one in acquired for offset in range(one.first_offset, one.last_offset + 1)]


def say(machine: SharePartition, kind: AcknowledgeType, first_offset: int, last_offset: int) -> None:
    machine.acknowledge("m", [Acknowledgement(first_offset, last_offset, (kind,))], 0)


def write(machine: SharePartition) -> StateWrite:
    found = machine.next_write()
    assert found is not None
    return found


def test_a_failed_write_that_was_persisted_revives_no_record() -> None:
    """The write advanced the start offset, and the share coordinator dropped the state before it."""
    coordinator = Coordinator()
    machine = coordinator.load()
    assert acquire(machine, range(5)) == [0, 1, 2, 3, 4]
    say(machine, AcknowledgeType.ACCEPT, 1, 3)
    kept = write(machine)
    coordinator.keep(kept)
    machine.on_written(kept, is_kept=True, now_ms=0)
    say(machine, AcknowledgeType.ACCEPT, 0, 0)
    unsure = write(machine)
    assert unsure.start_offset == 4
    coordinator.keep(unsure)
    machine.on_written(unsure, is_kept=False, now_ms=0)
    say(machine, AcknowledgeType.RELEASE, 4, 4)
    after = write(machine)
    assert after.start_offset == 0
    coordinator.keep(after)
    assert not {1, 2, 3} & set(acquire(coordinator.load(), range(5))), "they were accepted"


def test_a_new_start_offset_is_written_to_the_coordinator() -> None:
    assert SharePartition(SETTINGS, 7).next_write() is None
    machine = SharePartition(SETTINGS, 7, is_start_new=True)
    reported = write(machine)
    assert (reported.start_offset, reported.batches) == (7, ())
    machine.on_written(reported, is_kept=False, now_ms=0)
    assert machine.next_write() is None, "not at once"
    deadline_ms = machine.next_deadline_ms()
    assert deadline_ms is not None
    machine.on_tick(deadline_ms)
    assert write(machine).start_offset == 7


def settle(machine: SharePartition, coordinator: Coordinator, now_ms: int = 0) -> list[Run]:
    """Persist the pending changes, and return the discarded runs."""
    found = write(machine)
    coordinator.keep(found)
    return machine.on_written(found, is_kept=True, now_ms=now_ms)


def test_one_long_held_record_blocks_no_others_and_their_state_merges() -> None:
    coordinator = Coordinator()
    machine = coordinator.load()
    log = [at for at in range(1000) if at % 7 != 3]
    accepted: set[int] = set()
    retried: set[int] = set()
    while found := acquire(machine, log):
        assert len(found) <= SETTINGS.partition_max_record_locks
        for at in filter(None, found):
            is_retried = at % 5 == 0 and at not in retried
            (retried if is_retried else accepted).add(at)
            kind = AcknowledgeType.RELEASE if is_retried else (AcknowledgeType.ACCEPT, AcknowledgeType.REJECT)[at % 2]
            say(machine, kind, at, at)
        settle(machine, coordinator)
    assert accepted == set(log[1:])
    assert len(list(machine.runs())) == 2
    assert coordinator.batches == ((1, 999, RecordState.ARCHIVED, DELIVERY_COUNT_MAX),)
    assert acquire(coordinator.load(), log) == [0]


def test_unfinished_records_are_limited_and_a_new_leader_delivers_them_all() -> None:
    coordinator = Coordinator()
    machine = coordinator.load()
    assert acquire(machine, range(100)) == list(range(10))
    say(machine, AcknowledgeType.ACCEPT, 9, 9)
    settle(machine, coordinator)
    assert (acquire(machine, range(100)), machine.next_fetch_offset()) == ([10], None)
    machine = coordinator.load()
    machine.settings = SETTINGS._replace(partition_max_record_locks=2)
    assert acquire(machine, range(100)) == list(range(9))


def test_the_count_of_completed_records_fits_32_bits() -> None:
    machine = Coordinator().load()
    assert acquire(machine, [0, 2**32]) == [0, 2**32]
    assert write(machine).delivery_complete_count == 2**31 - 1


@pytest.mark.parametrize("end", ["release", "expiry", "closed session", "new leader"])
def test_a_redelivery_waits_for_its_backoff(end: str) -> None:
    settings = SETTINGS._replace(retry_backoff_ms=1_000, retry_backoff_max_ms=5_000)
    coordinator = Coordinator()
    machine, now_ms = SharePartition(settings, 0), 0
    for wait_ms in (1_000, 2_000, 4_000, 5_000):
        assert acquire(machine, [0], now_ms=now_ms) == [0]
        now_ms += settings.record_lock_duration_ms
        if end == "expiry":
            machine.on_tick(now_ms)
        elif end == "closed session":
            machine.release("m")
        else:
            say(machine, AcknowledgeType.RELEASE, 0, 0)
        settle(machine, coordinator, now_ms)
        if end == "new leader":
            machine = SharePartition(settings, 0, coordinator.kept(), now_ms=now_ms)
        machine.on_tick(now_ms + wait_ms)
        assert acquire(machine, [0]) == []
        deadline_ms = machine.next_deadline_ms()
        assert deadline_ms is not None
        assert deadline_ms <= now_ms + wait_ms * 1.2 + 1
        machine.on_tick(now_ms := deadline_ms)
    assert acquire(machine, [0]) == [0]


def test_backoffs_have_jitter_and_block_no_new_record() -> None:
    machine = SharePartition(SETTINGS._replace(retry_backoff_ms=10_000), 0)
    for at in range(9):
        assert acquire(machine, range(at + 1)) == [at]
        say(machine, AcknowledgeType.RELEASE, at, at)
        settle(machine, Coordinator())
    assert len({run.deadline_ms for run in machine.runs()}) > 5


def test_the_last_attempts_of_records_that_failed_together_are_apart() -> None:
    machine = SharePartition(
        SETTINGS._replace(retry_backoff_ms=10_000), 0, [PersistedBatch(0, 7, RecordState(0), 4)], now_ms=0
    )
    assert len({run.deadline_ms for run in machine.runs()}) == 8


def test_only_records_without_a_dead_letter_count_as_discarded() -> None:
    machine = SharePartition(SETTINGS._replace(delivery_count_limit=1), 0)
    acquire(machine, range(4))
    for at, kind in enumerate(AcknowledgeType):
        if kind is not AcknowledgeType.RENEW:
            say(machine, kind, at, at)
    assert [(run.first_offset, run.is_rejected) for run in settle(machine, Coordinator())] == [(2, False), (3, True)]


def test_a_very_large_batch_is_acquired_in_parts() -> None:
    machine = Coordinator().load()
    batch = FetchedBatch(0, WHOLE_BATCH_MAX + 9)
    found: list[Acquired] = []
    for member_id in ("a", "b"):
        found += machine.acquire(member_id, 0, [batch], max_records=5, batch_size=5, is_limit_strict=False, now_ms=0)
    assert found == [(0, WHOLE_BATCH_MAX - 1, 1)], "the rest waits until some of it is done with"
    machine.acknowledge("a", [Acknowledgement(0, WHOLE_BATCH_MAX - 1, (AcknowledgeType.ACCEPT,))], 0)
    machine.on_written(write(machine), is_kept=True, now_ms=0)
    rest = machine.acquire("b", WHOLE_BATCH_MAX, [batch], max_records=5, batch_size=5, is_limit_strict=False, now_ms=0)
    assert rest == [(WHOLE_BATCH_MAX, WHOLE_BATCH_MAX + 9, 1)]


def test_the_first_invalid_acknowledgement_determines_the_error() -> None:
    machine = SharePartition(SETTINGS, 0)
    acquire(machine, range(5))
    say(machine, AcknowledgeType.ACCEPT, 2, 2)
    before = list(machine.runs())
    done, beyond, own = (Acknowledgement(at, at, (AcknowledgeType.ACCEPT,)) for at in (2, 5, 1))
    for said, error in (
        ((done, beyond), ErrorCode.INVALID_RECORD_STATE),
        ((own, beyond), ErrorCode.INVALID_REQUEST),
        ((own, own), ErrorCode.INVALID_RECORD_STATE),
    ):
        with pytest.raises(KafkaError) as rejected:
            machine.acknowledge("m", said, 0)
        assert rejected.value.code is error
        assert list(machine.runs()) == before, "all of it or nothing"


def test_a_record_with_a_renewed_lock_may_be_acknowledged_again() -> None:
    """As in Kafka 4.3.1, where each acknowledgement sees the effect of the earlier ones."""
    machine = SharePartition(SETTINGS, 0)
    acquire(machine, range(5))
    renewed = Acknowledgement(0, 2, (AcknowledgeType.RENEW,))
    machine.acknowledge("m", (renewed, Acknowledgement(2, 2, (AcknowledgeType.RENEW,))), 7)
    machine.acknowledge("m", (renewed, Acknowledgement(2, 3, (AcknowledgeType.RELEASE, AcknowledgeType.ACCEPT))), 9)
    machine.on_written(write(machine), is_kept=True, now_ms=9)
    states = {at: run.state for run in machine.runs() for at in range(run.first_offset, run.last_offset + 1)}
    acquired, available, acknowledged = RecordState.ACQUIRED, RecordState.AVAILABLE, RecordState.ARCHIVED
    assert states == {0: acquired, 1: acquired, 2: available, 3: acknowledged, 4: acquired}
    deadlines = {run.deadline_ms - SETTINGS.record_lock_duration_ms for run in machine.runs() if run.last_offset < 2}
    assert deadlines == {9}
    accepted = Acknowledgement(0, 1, (AcknowledgeType.RENEW, AcknowledgeType.ACCEPT))
    with pytest.raises(KafkaError) as rejected:
        machine.acknowledge("m", (accepted, Acknowledgement(1, 1, (AcknowledgeType.RENEW,))), 9)
    assert rejected.value.code is ErrorCode.INVALID_RECORD_STATE


def test_an_unacquired_record_cannot_be_acknowledged() -> None:
    """As in Kafka 4.3.1: this fails as an unacquired record, not as an offset beyond the end."""
    with pytest.raises(KafkaError) as rejected:
        SharePartition(SETTINGS, 3).acknowledge("m", (Acknowledgement(3, 3, (AcknowledgeType.ACCEPT,)),), 0)
    assert rejected.value.code is ErrorCode.INVALID_RECORD_STATE


def test_offsets_below_the_start_may_be_acknowledged_repeatedly() -> None:
    """As in Kafka 4.3.1."""
    machine = SharePartition(SETTINGS, 0)
    acquire(machine, range(3))
    say(machine, AcknowledgeType.ACCEPT, 0, 1)
    machine.on_written(write(machine), is_kept=True, now_ms=0)
    assert machine.start_offset == 2
    below = Acknowledgement(0, 0, (AcknowledgeType.ACCEPT,))
    assert machine.acknowledge("m", (below, below), 0) is None


@pytest.mark.parametrize(
    ("ranges", "is_rejected"),
    [
        (((0, 1), (2, 3)), False),
        (((0, 1), (1, 2)), False),  # accepted here; the share partition detects this overlap later
        (((0, 0), (0, 0)), False),
        (((0, 1), (0, 1)), True),
        (((0, 3), (2, 4)), True),
        (((2, 3), (0, 1)), True),
        (((1, 0),), True),
    ],
)
def test_acknowledgements_in_a_request_must_be_ascending(
    ranges: tuple[tuple[int, int], ...], *, is_rejected: bool
) -> None:
    """As in Kafka 4.3.1: no range may start below the last offset of the previous one."""
    said = [Acknowledgement(first, last, (AcknowledgeType.ACCEPT,)) for first, last in ranges]
    if not is_rejected:
        check_acknowledgements(said, may_renew=False)
        return
    with pytest.raises(KafkaError) as rejected:
        check_acknowledgements(said, may_renew=False)
    assert rejected.value.code is ErrorCode.INVALID_REQUEST


def test_individual_acknowledgements_of_thousands_of_records() -> None:
    count = 10_000
    machine = SharePartition(ShareSettings(partition_max_record_locks=count), 0)
    machine.acquire(
        "m",
        0,
        [FetchedBatch(0, count - 1)],
        max_records=count,
        batch_size=count,
        is_limit_strict=False,
        now_ms=0,
    )
    types = [AcknowledgeType.RELEASE, AcknowledgeType.ACCEPT, AcknowledgeType.RENEW, AcknowledgeType.REJECT]
    assert machine.acknowledge("m", [Acknowledgement(0, count - 1, types * (count // 4))], 7) == 1
    said = write(machine)
    assert len(said.batches) == count * 3 // 4
    machine.on_written(said, is_kept=True, now_ms=7)
    states = [RecordState.AVAILABLE, RecordState.ARCHIVED, RecordState.ACQUIRED, RecordState.ARCHIVED]
    assert [run.state for run in machine.runs()] == states * (count // 4)


def test_a_rejected_record_is_finished_once_it_has_a_dead_letter() -> None:
    settings = SETTINGS._replace(has_dead_letters=True)
    coordinator = Coordinator()
    machine = SharePartition(settings, 0)
    acquire(machine, range(3))
    say(machine, AcknowledgeType.REJECT, 0, 0)
    say(machine, AcknowledgeType.ACCEPT, 1, 2)
    assert machine.dead_letters() == []  # no dead letter until the archiving state is persisted
    first = write(machine)
    assert (first.start_offset, first.batches[0].state) == (0, RecordState.ARCHIVING)
    coordinator.keep(first)
    machine.on_written(first, is_kept=True, now_ms=0)
    (run,) = machine.dead_letters()
    assert (run.first_offset, run.last_offset, run.is_rejected) == (0, 0, True)

    # The new leader after a crash starts with the same dead letter.
    (again,) = coordinator.load().dead_letters()
    assert (again.first_offset, again.last_offset, again.delivery_count, again.is_rejected) == (0, 0, 1, True)

    machine.on_dead_letters([run])
    lost = write(machine)
    machine.on_written(lost, is_kept=False, now_ms=0)
    assert machine.dead_letters() == []  # the dead letter is already written; only the state write is retried
    deadline_ms = machine.next_deadline_ms()
    assert deadline_ms is not None
    machine.on_tick(deadline_ms)
    last = write(machine)
    assert last.start_offset == 3
    machine.on_written(last, is_kept=True, now_ms=deadline_ms)
    assert machine.start_offset == 3


def test_a_record_over_the_delivery_limit_gets_a_dead_letter() -> None:
    settings = SETTINGS._replace(has_dead_letters=True, delivery_count_limit=2)
    machine = SharePartition(settings, 0)
    for _ in range(2):
        assert acquire(machine, range(1)) == [0]
        say(machine, AcknowledgeType.RELEASE, 0, 0)
        machine.on_written(write(machine), is_kept=True, now_ms=0)
    (run,) = machine.dead_letters()
    assert (run.delivery_count, run.is_rejected) == (2, False)
    assert acquire(machine, range(1)) == []


def test_an_offset_gap_gets_no_dead_letter() -> None:
    machine = SharePartition(SETTINGS._replace(has_dead_letters=True), 0)
    acquire(machine, range(1))
    say(machine, AcknowledgeType.GAP, 0, 0)
    assert write(machine).start_offset == 1


def test_a_record_rejected_during_a_dead_letter_write_waits_for_its_own() -> None:
    machine = SharePartition(SETTINGS._replace(has_dead_letters=True), 0)
    acquire(machine, range(3))
    for offsets in ((0, 2), (1,)):
        for offset in offsets:
            say(machine, AcknowledgeType.REJECT, offset, offset)
        waiting = machine.dead_letters()
        machine.on_written(write(machine), is_kept=True, now_ms=0)
    assert [run.first_offset for run in waiting] == [0, 2]
    machine.on_dead_letters(waiting)
    assert [run.first_offset for run in machine.dead_letters()] == [1]


def test_offsets_without_records_are_passed_over_and_unfinished_ones_stay() -> None:
    machine = Coordinator().load()
    assert acquire(machine, [0, 1]) == [0, 1]
    machine.pass_over(2, 5)
    assert (machine.start_offset, machine.next_fetch_offset()) == (0, 5)
    assert acquire(machine, [5]) == [5]


def test_nothing_is_delivered_while_acknowledgements_cannot_be_persisted() -> None:
    """Each record that a member completed meanwhile would be delivered again."""
    machine = Coordinator().load()
    assert acquire(machine, range(1)) == [0]
    say(machine, AcknowledgeType.ACCEPT, 0, 0)
    machine.on_written(write(machine), is_kept=False, now_ms=0)
    assert acquire(machine, range(3)) == []
    machine.on_tick(now_ms := machine.next_deadline_ms() or 0)
    retry = write(machine)
    assert acquire(machine, range(3)) == []
    machine.on_written(retry, is_kept=True, now_ms=now_ms)
    assert acquire(machine, range(3)) == [1, 2]
