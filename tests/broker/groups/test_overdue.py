"""Members that time out while the log is not writable are removed once it is writable again."""

from __future__ import annotations

from itertools import pairwise

import pytest

from ottla.broker.groups.core.machine import DECISIONS_PER_TICK_MAX
from ottla.errors import ErrorCode
from tests.kit.groups.consumers import Consumer, ConsumerContext, settle
from tests.kit.groups.context import GROUP, GroupContext
from tests.kit.groups.conversion import rejoin, settled_classic
from tests.kit.groups.sharers import ShareContext

CONSUMER_SESSION_MS = 45_000
REBALANCE_MS = 30_000


def reject_for(group: GroupContext, ms: int) -> None:
    """Simulate a full disk for the given time."""
    group.append_error = ErrorCode.KAFKA_STORAGE_ERROR
    group.advance(ms)
    group.append_error = None


@pytest.mark.parametrize("sessions", [1, 3])
def test_a_silent_consumer_is_removed(sessions: int) -> None:
    group = ConsumerContext()
    settle(Consumer(group, "a"))
    reject_for(group, sessions * CONSUMER_SESSION_MS)
    assert len(group.describe_consumers().members) == 1
    group.advance(CONSUMER_SESSION_MS)
    assert len(group.describe_consumers().members) == 0


def test_a_silent_share_consumer_is_removed() -> None:
    group = ShareContext()
    group.enter("a")
    reject_for(group, CONSUMER_SESSION_MS)
    group.advance(CONSUMER_SESSION_MS)
    shares = group.machine.table.shares.get(GROUP)
    assert shares is not None
    assert len(shares.members) == 0


def test_the_last_consumer_among_classic_members_times_out() -> None:
    group = ConsumerContext()
    _, (a,) = settled_classic(group, None)
    b = Consumer(group, "b")
    b.poll()
    rejoin(group, a, 0, 1, 2, 3)
    generation_id, _ = rejoin(group, a, 0, 1)

    def stay_for(ms: int) -> None:
        for _ in range(10):
            group.advance(ms // 10)
            group.heartbeat(a, generation_id)

    b.poll()
    group.append_error = ErrorCode.KAFKA_STORAGE_ERROR
    stay_for(CONSUMER_SESSION_MS)
    group.append_error = None
    assert len(group.describe_consumers().members) == 2
    stay_for(CONSUMER_SESSION_MS)
    assert group.list(types=["classic"]) == {GROUP: "PreparingRebalance"}


def test_a_consumer_that_does_not_revoke_is_removed() -> None:
    group = ConsumerContext()
    a, b = Consumer(group, "a"), Consumer(group, "b")
    a.poll()
    b.poll()
    a.poll()
    for _ in range(2):
        group.stay("a", a.epoch)
        b.poll()
        reject_for(group, REBALANCE_MS // 2)
    assert len(b.partitions) == 0
    for _ in range(2):
        group.stay("a", a.epoch)
        group.advance(REBALANCE_MS // 2)
    settle(b)
    assert len(b.partitions) == 4


@pytest.mark.parametrize("context", [ConsumerContext, ShareContext])
@pytest.mark.parametrize("are_together", [True, False], ids=["one group", "groups of one"])
def test_members_that_time_out_after_a_restart_are_removed_in_small_batches(
    context: type[ConsumerContext | ShareContext], are_together: bool
) -> None:
    before = context()
    for number in range(100):
        before.begin_beat(
            f"member-{number}",
            0,
            group_id=GROUP if are_together else f"{GROUP}-{number}",
            subscribed_topic_names=("topic",),
            **{"rebalance_timeout_ms": REBALANCE_MS, "owned": {}} if context is ConsumerContext else {},
        )
    before.advance(1_000)
    group = before.restarted()

    def count_members() -> int:
        tables = group.machine.table
        return sum(len(found.members) for table in (tables.consumers, tables.shares) for found in table)

    group.jump(CONSUMER_SESSION_MS)
    left = [count_members()]
    while (due_ms := group.shard.next_deadline_ms()) is not None and due_ms <= group.now_ms:
        group.tick()
        left.append(count_members())
    assert (left[0], left[-1]) == (100, 0)
    assert max(a - b for a, b in pairwise(left)) <= DECISIONS_PER_TICK_MAX
