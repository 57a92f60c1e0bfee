"""A share session's acknowledgements, and the turns of leaders."""

from __future__ import annotations

import uuid
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from ottla._protocol.messages.share_fetch import AcquiredRecords
from ottla.client._consumer.core.share_session import Acknowledgement, Acquired, ShareSession
from ottla.client._consumer.core.share_turns import Turn, plan_fetches
from ottla.errors import ErrorCode

PLACE = (uuid.UUID(int=1), 0)
OUTCOMES = st.sampled_from([Acknowledgement.ACCEPT, Acknowledgement.RELEASE, Acknowledgement.REJECT])


def holding(count: int, failed: list[int]) -> tuple[ShareSession, list[Acquired]]:
    session = ShareSession("g", "m", lambda records, _: failed.extend(one.offset for one in records))
    session.epoch, session.lock_duration_s = 1, 30.0
    return session, session.add(PLACE, "t", [AcquiredRecords(first_offset=0, last_offset=count - 1)], 0.0)


def named(request: Any) -> dict[int, int]:
    batches = [batch for t in request.topics for p in t.partitions for batch in p.acknowledgement_batches]
    pairs = [(at, one.acknowledge_types[0]) for one in batches for at in range(one.first_offset, one.last_offset + 1)]
    assert [at for at, _ in pairs] == sorted({at for at, _ in pairs})
    return dict(pairs)


@given(
    st.dictionaries(st.integers(0, 7), OUTCOMES),
    st.sets(st.integers(0, 7)),
    st.lists(st.sampled_from(["early", "timed out", "served"]), max_size=6),
)
def test_every_outcome_arrives_unless_its_own_lock_has_expired(
    outcomes: dict[int, Acknowledgement], expired: set[int], faults: list[str]
) -> None:
    failed, applied, epoch = list[int](), dict[int, int](), 1
    session, records = holding(8, failed)
    for offset, outcome in outcomes.items():
        session.acknowledge(records[offset], outcome, 0.0)
    while session.pending:
        request, fault = session.acknowledge_request(1.0), faults.pop() if faults else "served"
        assert request.share_session_epoch == epoch
        if fault == "early":
            session.on_acknowledge_failed(was_early=True)
            continue
        epoch += 1
        if fault == "timed out":
            session.on_acknowledged({PLACE: ErrorCode.REQUEST_TIMED_OUT}, 1.0)
        elif expired & named(request).keys():
            session.on_acknowledged({PLACE: ErrorCode.INVALID_RECORD_STATE}, 1.0)
        else:
            applied |= named(request)
            session.on_acknowledged({}, 1.0)
    assert applied == {offset: outcome for offset, outcome in outcomes.items() if offset not in expired}
    assert sorted(failed) == sorted(expired & outcomes.keys())
    assert {offset for _, offset in session.held} == set(range(8)) - outcomes.keys()


def test_the_applications_renewals_do_not_starve_the_automatic_ones() -> None:
    session, (manual, buffered, running, timed_out, accepted) = holding(5, [])
    manual.renew_until_s, running.renew_until_s, timed_out.renew_until_s = 0.0, 300.0, 5.0
    session.acknowledge(accepted, Acknowledgement.ACCEPT, 0.0)
    for now_s, renewed in ((1.0, [manual]), (10.0, [manual, buffered, running]), (11.0, [manual])):
        session.renewals.append(manual)
        assert named(session.acknowledge_request(now_s)) == {one.offset: Acknowledgement.RENEW for one in renewed}
        session.on_acknowledged({}, now_s)


@given(st.lists(st.sampled_from([5.0, 10.5, 30.0]), min_size=1, max_size=8))
def test_rejected_renewals_end_and_make_way_for_acknowledgements(lock_ends_s: list[float]) -> None:
    """Locks may have ended before the request, while it is in flight, or not at all by the member's clock."""
    session, (*records, finished) = holding(len(lock_ends_s) + 1, [])
    for one, end_s in zip(records, lock_ends_s, strict=True):
        one.lock_ends_s = end_s
    session.renewals += records
    session.acknowledge(finished, Acknowledgement.ACCEPT, 10.0)
    for count in range(len(records) + 2):
        if session.renewals:
            session.acknowledge_request(10.0 + count)
            session.on_acknowledged({PLACE: ErrorCode.INVALID_RECORD_STATE}, 11.0 + count)
    assert named(session.acknowledge_request(25.0)) == {finished.offset: Acknowledgement.ACCEPT}


@given(st.sets(st.integers(0, 7)))
def test_every_lock_is_renewed_unless_it_has_expired(expired: set[int]) -> None:
    session, records = holding(8, [])
    session.renewals += records
    while session.renewals:
        is_rejected = expired & named(session.acknowledge_request(10.0)).keys()
        session.on_acknowledged({PLACE: ErrorCode.INVALID_RECORD_STATE} if is_rejected else {}, 10.0)
    assert [one.lock_ends_s for one in records] == [30.0 if offset in expired else 40.0 for offset in range(8)]


def test_the_outcome_of_an_earlier_delivery_is_not_sent() -> None:
    failed: list[int] = []
    session, (first,) = holding(1, failed)
    session.acknowledge(first, Acknowledgement.REJECT, 0.0)
    session.add(PLACE, "t", [AcquiredRecords(delivery_count=2)], 40.0)
    assert (named(session.acknowledge_request(40.0)), failed) == ({}, [0])


@given(
    st.lists(st.tuples(st.floats(0, 1), st.booleans(), st.booleans()), max_size=5), st.integers(1, 8), st.integers(1, 9)
)
def test_fetches_request_exactly_what_is_wanted(states: list[tuple[float, bool, bool]], calls: int, count: int) -> None:
    leaders = [Turn(fetched_s, has_records) for fetched_s, has_records, _ in states]
    idle = [leader for leader, state in zip(leaders, states, strict=True) if state[2]]
    plan = plan_fetches(leaders, idle, calls=calls, records=count, now_s=1.0)
    assert sum(requested for _, requested, _ in plan) == (count if idle else 0)
    assert len(plan) <= calls
    assert all(leader in idle and requested > 0 for leader, requested, _ in plan)
