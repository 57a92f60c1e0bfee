"""Members that join together, or while a target assignment is being written, share one assignment computation."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ottla.broker.groups.consumer.core.targets import QUIET_PERIODS_MAX
from ottla.errors import ErrorCode
from tests.kit.groups.consumers import EAGER, Consumer, ConsumerContext, settle
from tests.kit.groups.context import GROUP


def begin_entering(group: ConsumerContext, *member_ids: str) -> list[int]:
    whole = {"rebalance_timeout_ms": 30_000, "owned": {}, "subscribed_topic_names": ("topic",)}
    return [group.begin_beat(member_id, 0, **whole) for member_id in member_ids]


def test_members_that_join_together_share_one_target_assignment() -> None:
    group = ConsumerContext(topics={"topic": 6})
    with group.holding_commits():
        first, *others = begin_entering(group, *"abcd")
        appends = group.appends
        group.commit()
        assert group.appends == appends + 1, "one write for all who waited"
        assert group.assigned(group.reply_to(first)) == {"topic": (0, 1, 2, 3, 4, 5)}
        assert all(map(group.is_parked, others))
    described = group.describe_consumers()
    assert (described.group_epoch, described.assignment_epoch) == (5, 5)
    for token in others:
        response = group.reply_to(token)
        # The first member still owns all partitions, and must release some before others get any.
        assert (response.member_epoch, group.assigned(response)) == (5, {})
    result = group.beat("a", 2, owned={"topic": range(6)})
    kept = group.assigned(result)
    assert kept is not None
    assert len(kept["topic"]) == 2
    assert group.beat("a", 2, owned=kept).member_epoch == 5
    held = sorted(p for m in "bcd" for p in (group.assigned(group.beat(m, 5)) or {})["topic"])
    assert held == sorted({*range(6)} - {*kept["topic"]})


def test_a_leaving_member_defers_no_heartbeat() -> None:
    group = ConsumerContext()
    a = Consumer(group, "a")
    a.poll()
    with group.holding_commits():
        leaving = group.begin_beat("a", -1)
        first, second = begin_entering(group, "b", "c")
    assert group.reply_to(leaving).error_code is ErrorCode.NONE
    assert group.assigned(group.reply_to(first)) == {"topic": (0, 1, 2, 3)}
    response = group.reply_to(second)
    assert (response.member_epoch, group.assigned(response)) == (5, {})


def test_a_deferred_heartbeat_may_revoke_partitions() -> None:
    """The owned partitions in a deferred heartbeat take effect when it completes, like those of any other."""
    group = ConsumerContext()
    a, b = Consumer(group, "a"), Consumer(group, "b")
    a.poll()
    b.poll()
    kept = group.assigned(group.beat("a", 2, owned={"topic": range(4)}))
    assert kept == {"topic": (0, 1)}
    with group.holding_commits():
        begin_entering(group, "c", "d")
        letting_go = group.begin_beat("a", 2, owned={"topic": (0,)})
        assert group.is_parked(letting_go)
    response = group.reply_to(letting_go)
    assert (response.member_epoch, group.assigned(response)) == (5, {"topic": (0,)})


def test_a_deferred_heartbeat_of_a_departed_member_gets_unknown_member_id() -> None:
    group = ConsumerContext()
    with group.holding_commits():
        _, waiting = begin_entering(group, "a", "b")
        group.begin_beat("b", -1)
    assert group.reply_to(waiting).error_code is ErrorCode.UNKNOWN_MEMBER_ID
    assert [m.member_id for m in group.describe_consumers().members] == ["a"]


def test_a_repeated_deferred_request_gets_two_responses() -> None:
    group = ConsumerContext()
    with group.holding_commits():
        tokens = begin_entering(group, "a", "b", "b")
    responses = [group.reply_to(token) for token in tokens]
    assert [r.member_epoch for r in responses[1:]] == [3, 3]
    assert group.describe_consumers().group_epoch == 3


@pytest.mark.parametrize("is_late", [False, True])
def test_a_failed_write_fails_its_waiting_requests(is_late: bool) -> None:
    group = ConsumerContext()
    group.holding = True
    tokens = begin_entering(group, "a", "b")
    if is_late:
        group.advance(5_000)
        expected = ErrorCode.REQUEST_TIMED_OUT
    else:
        group.lose_uncommitted()
        expected = ErrorCode.KAFKA_STORAGE_ERROR
    assert [group.error_of(token) for token in tokens] == [expected] * 2
    group.holding = False
    group.commit()
    a, b = Consumer(group, "a"), Consumer(group, "b")
    settle(a, b)
    assert sorted(a.partitions | b.partitions) == [("topic", p) for p in range(4)]


def test_the_assignment_interval_defers_no_heartbeat() -> None:
    group = ConsumerContext(config=None)
    with group.holding_commits():
        tokens = begin_entering(group, "a", "b")
    assert [group.reply_to(token).member_epoch for token in tokens] == [2, 2]


def test_groups_do_not_wait_for_each_other() -> None:
    group = ConsumerContext()
    whole = {"rebalance_timeout_ms": 30_000, "owned": {}, "subscribed_topic_names": ("topic",)}
    with group.holding_commits():
        begin_entering(group, "a")
        other = group.begin_beat("b", 0, group_id="other", **whole)
        group.commit()
        assert group.assigned(group.reply_to(other)) == {"topic": (0, 1, 2, 3)}
    assert group.list() == {GROUP: "Stable", "other": "Stable"}


QUIET_MS = 2


def quiet_context(**options: object) -> ConsumerContext:
    return ConsumerContext(config=replace(EAGER, targets_quiet_ms=QUIET_MS), **options)


def test_members_that_start_together_get_their_assignments_immediately() -> None:
    group = quiet_context(topics={"topic": 6})
    tokens = []
    for member_id in "abc":
        tokens += begin_entering(group, member_id)
        group.advance(QUIET_MS - 1)
        assert all(map(group.is_parked, tokens))
    group.advance(1)
    shares = [(group.assigned(group.reply_to(token)) or {})["topic"] for token in tokens]
    assert sorted(p for share in shares for p in share) == list(range(6))
    assert {len(share) for share in shares} == {2}
    described = group.describe_consumers()
    assert (described.group_epoch, described.assignment_epoch) == (4, 4)


def test_the_wait_for_more_joining_members_is_bounded() -> None:
    group = quiet_context()
    (first,) = begin_entering(group, "a")
    for number in range(QUIET_PERIODS_MAX * QUIET_MS):
        assert group.is_parked(first)
        begin_entering(group, f"b{number}")
        group.advance(1)
    assert group.reply_to(first).error_code is ErrorCode.NONE


def test_a_heartbeat_that_needs_no_targets_does_not_wait() -> None:
    group = quiet_context()
    a = Consumer(group, "a")
    (entering,) = begin_entering(group, "a")
    group.advance(QUIET_MS)
    a.take(group.reply_to(entering))
    assert group.beat("a", a.epoch, owned=a.owned).error_code is ErrorCode.NONE


def test_lost_writes_are_reported_before_the_quiet_period_ends() -> None:
    group = quiet_context()
    group.holding = True
    tokens = begin_entering(group, "a", "b")
    group.lose_uncommitted()
    assert [group.error_of(token) for token in tokens] == [ErrorCode.KAFKA_STORAGE_ERROR] * 2
    group.advance(QUIET_MS)
    assert group.list() == {}


def test_waiting_members_may_leave_and_empty_the_group() -> None:
    group = quiet_context()
    (entering,) = begin_entering(group, "a")
    assert group.beat("a", -1).error_code is ErrorCode.NONE
    group.advance(QUIET_MS)
    assert group.reply_to(entering).error_code is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.list() == {GROUP: "Empty"}


def test_an_earlier_request_does_not_revive_a_temporarily_departed_static_member() -> None:
    """The member's request is parked on a closed connection. Its next process can take over the instance id."""
    group = ConsumerContext()
    whole = {"rebalance_timeout_ms": 30_000, "owned": {}, "subscribed_topic_names": ("topic",), "instance_id": "s"}
    with group.holding_commits():
        begin_entering(group, "a")
        waiting = group.begin_beat("s-1", 0, **whole)
        group.begin_beat("s-1", -2, instance_id="s")
    assert group.reply_to(waiting).error_code is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.beat("s-2", 0, **whole).error_code is ErrorCode.NONE
