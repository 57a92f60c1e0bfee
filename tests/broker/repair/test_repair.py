"""The decisions of a repair: which copies it accepts, whom it queries, and when it tries again."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pytest

from ottla._protocol.messages.read_replica import EpochStart, OffsetRange, ReadReplicaResponse, ReplicaLog
from ottla.broker.repair.core.copies import copyable
from ottla.broker.repair.core.repair import BACKOFF_MS_MAX, Fill, Peers, Read, Repair, Wait
from ottla.broker.repair.core.set_aside import (
    COMMITTED_GRACE_MS,
    FILES_MAX,
    UNCONFIRMED_RETENTION_MS,
    SetAsideFile,
    files_to_delete,
)
from ottla.errors import ErrorCode

BOTH = Peers(live=(2, 3), down=(), partition_epoch=0)


def log(
    *corrupt: range, epochs: Mapping[int, int] | None = None, start: int = 0, end: int = 100, committed: int = 100
) -> ReplicaLog:
    starts = {0: 0} if epochs is None else epochs
    return ReplicaLog(
        start_offset=start,
        high_watermark=committed,
        end_offset=end,
        epochs=tuple(EpochStart(leader_epoch=epoch, start_offset=offset) for epoch, offset in starts.items()),
        corrupt=tuple(OffsetRange(first_offset=each.start, end_offset=each.stop) for each in corrupt),
    )


def respond(peer: ReplicaLog, read: Read) -> ReadReplicaResponse:
    """Return up to ten offsets, with one byte for each."""
    offsets = read.offsets[:10]
    return ReadReplicaResponse(log=peer, next_offset=offsets.stop, records=bytes(offsets))


def run(repair: Repair, own: ReplicaLog, logs: Mapping[int, ReplicaLog], now_ms: int = 0) -> Fill | Wait:
    peers = Peers(live=tuple(logs), down=tuple({2, 3} - logs.keys()), partition_epoch=0)
    while isinstance(step := repair.next_step(own, peers, now_ms), Read):
        repair.on_response(own, respond(logs[step.peer_id], step))
    return step


@pytest.mark.parametrize(
    ("own_epochs", "peer", "expected"),
    [
        pytest.param({0: 0}, log(), [range(20, 60)], id="equal"),
        pytest.param({0: 0}, log(range(70, 80)), [range(20, 60)], id="corrupt elsewhere"),
        pytest.param({0: 0}, log(range(30, 40)), [range(20, 30), range(40, 60)], id="corrupt within"),
        pytest.param({0: 0}, log(start=50), [range(50, 60)], id="retention"),
        pytest.param({0: 0}, log(end=30), [range(20, 30)], id="lagging"),
        pytest.param({0: 0, 2: 30}, log(epochs={0: 0}), [range(20, 30)], id="uncommitted tail of the peer"),
        pytest.param({0: 0}, log(epochs={0: 0, 2: 30}), [range(20, 30)], id="uncommitted tail of its own"),
        pytest.param({0: 0, 2: 30}, log(epochs={0: 0, 1: 30}), [range(20, 30)], id="both diverge"),
        pytest.param({7: 0}, log(), [], id="another history"),
        pytest.param({0: 0, 5: 100}, log(epochs={0: 0, 3: 30, 5: 90}), [range(20, 30)], id="an empty epoch"),
        pytest.param({0: 0, 2: 60}, log(epochs={0: 0, 1: 30, 2: 60}), [range(20, 60)], id="epoch compacted away"),
        pytest.param({}, log(committed=40), [range(20, 40)], id="no epochs"),
    ],
)
def test_a_copy_is_intact_and_from_the_same_history(
    own_epochs: Mapping[int, int], peer: ReplicaLog, expected: Sequence[range]
) -> None:
    assert copyable(log(range(20, 60), epochs=own_epochs), peer) == expected


@pytest.mark.parametrize(("live", "is_lost"), [((2, 3), True), ((2,), False)], ids=["all respond", "one is down"])
def test_offsets_are_lost_only_when_every_peer_has_shown_that_it_has_no_copy(
    live: tuple[int, ...], is_lost: bool
) -> None:
    repair, corrupt = Repair(), log(range(20, 45))
    assert isinstance(run(repair, corrupt, dict.fromkeys(live, corrupt)), Wait)
    assert repair.is_lost_everywhere(BOTH) is is_lost


def test_a_peer_that_is_corrupt_in_the_same_place_is_skipped() -> None:
    step = run(Repair(), log(range(20, 45)), {2: log(range(10, 50)), 3: log(range(60, 70))})
    assert step == Fill(3, range(20, 45), bytearray(range(20, 45)))


def test_a_long_range_is_filled_in_bounded_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.repair.core.repair.PIECE_BYTES", 15)
    assert run(Repair(), log(range(0, 90)), {2: log()}) == Fill(2, range(20), bytearray(range(20)))


def test_a_peer_that_diverges_during_a_copy_supplies_only_what_it_had_before() -> None:
    repair, own = Repair(), log(range(20, 60))
    for peer in (log(), log(), log(epochs={0: 0, 1: 30})):
        step = repair.next_step(own, BOTH, 0)
        assert isinstance(step, Read)
        repair.on_response(own, respond(peer, step))
    assert repair.next_step(own, BOTH, 0) == Fill(2, range(20, 30), bytearray(range(20, 30)))


def test_a_copy_is_dropped_if_the_log_has_been_truncated_meanwhile() -> None:
    repair = Repair()
    assert isinstance(run(repair, log(range(20, 60)), {2: log()}), Fill)
    assert repair.next_step(log(range(20, 30), end=30), BOTH, 0) == Read(2, range(0))


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(ReadReplicaResponse(error_code=ErrorCode.KAFKA_STORAGE_ERROR), id="an error"),
        pytest.param(ReadReplicaResponse(log=log(), next_offset=20), id="no progress"),
        pytest.param(ReadReplicaResponse(log=log(), next_offset=61), id="too much"),
        pytest.param(ReadReplicaResponse(log=log(range(20, 60)), next_offset=60), id="a hole that it has just found"),
    ],
)
def test_an_unusable_response_moves_on_to_the_next_peer(response: ReadReplicaResponse) -> None:
    repair, own = Repair(), log(range(20, 60))
    repair.next_step(own, BOTH, 0)
    repair.on_response(own, ReadReplicaResponse(log=log()))
    repair.next_step(own, BOTH, 0)
    repair.on_response(own, response)
    assert repair.next_step(own, BOTH, 0) == Read(3, range(0))


def test_without_a_copy_the_repair_backs_off_and_says_why() -> None:
    repair, own, now_ms, delays_ms = Repair(), log(range(20, 60)), 0, []
    for _ in range(12):
        step = run(repair, own, {2: own}, now_ms)
        assert isinstance(step, Wait)
        delays_ms.append(step.until_ms - now_ms)
        now_ms = step.until_ms
    assert delays_ms[:2] == [100, 200]
    assert delays_ms[-1] == BACKOFF_MS_MAX
    assert repair.is_stuck
    assert repair.why_stuck(range(20, 60)) == "broker 2 is damaged there too, broker 3 is down"


def test_a_peer_that_returns_ends_the_backoff() -> None:
    repair, own = Repair(), log(range(20, 60))
    assert isinstance(run(repair, own, {2: own}), Wait)
    assert isinstance(run(repair, own, {2: own, 3: log()}), Fill)
    assert not repair.is_stuck


def file(wall_ms: int, *, is_committed: bool) -> SetAsideFile:
    return SetAsideFile("t", 0, 0, 1, is_committed, wall_ms, f"{wall_ms}.log", 100)


@pytest.mark.parametrize(("bytes_max", "deleted_ms"), [(400, []), (300, [4]), (200, [4, 1]), (0, [4, 1, 2])])
def test_unconfirmed_and_old_files_are_deleted_first_and_the_last_truncation_stays(
    bytes_max: int, deleted_ms: list[int]
) -> None:
    files = [*(file(wall_ms, is_committed=True) for wall_ms in (1, 2, 3)), file(4, is_committed=False)]
    deleted = files_to_delete(files, bytes_max=bytes_max, wall_ms=COMMITTED_GRACE_MS + 4)
    assert [each.wall_ms for each in deleted] == deleted_ms


def test_the_limit_takes_none_of_the_committed_records_that_one_election_has_truncated() -> None:
    files = [file(wall_ms, is_committed=True) for wall_ms in (1, 2, 3)]
    assert files_to_delete(files, bytes_max=0, wall_ms=60_000) == []


def test_only_unconfirmed_files_expire() -> None:
    files = [file(1, is_committed=True), file(2, is_committed=False), file(3, is_committed=True)]
    assert files_to_delete(files, bytes_max=1000, wall_ms=2 * UNCONFIRMED_RETENTION_MS) == [files[1]]


def test_the_number_of_files_is_bounded() -> None:
    files = [file(wall_ms, is_committed=False) for wall_ms in range(FILES_MAX + 1)]
    assert files_to_delete(files, bytes_max=1 << 40, wall_ms=0) == [files[0]]
