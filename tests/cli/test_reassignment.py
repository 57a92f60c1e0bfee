"""The rules of the operator commands, without a cluster."""

from __future__ import annotations

from typing import Any

import pytest
import typer

from ottla._common.balancing import Move, PartitionLoad
from ottla.cli.reassignment import plans
from ottla.cli.reassignment.commands import parse_rate
from ottla.cli.reassignment.execution import progress_line
from ottla.cli.reassignment.survey import Survey
from ottla.cli.stop_safety import endangered_partitions, endangered_quorum
from ottla.client import PartitionView, TopicPartition, TopicView
from ottla.errors import KafkaError

AT = TopicPartition("t", 0)


def survey(replicas: tuple[int, ...], **changes: Any) -> Survey:
    fields: dict[str, Any] = {
        "loads": [PartitionLoad(partition=AT, replicas=replicas, size_bytes=1000)],
        "topic_ids": {"t": None},
        "leaders": {AT: replicas[0]},
        "in_flight": {},
        "live": frozenset({1, 2, 3, 4}),
        "cordoned": frozenset(),
        "racks": {1: "a", 2: "b", 3: "a", 4: "b"},
        "usable_bytes": {},
    }
    return Survey(**fields | changes)


def test_a_replica_moves_within_its_rack_unless_that_broker_is_cordoned() -> None:
    (move,) = plans.decommission(survey((1, 2)), [2])
    assert move.adding == (4,)
    assert plans.summary(survey((1, 2)), [move], 100)["seconds"] == 10
    assert plans.decommission(survey((1, 2), cordoned=frozenset({4})), [2])[0].adding == (3,)


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"leaders": {}}, "no leader to copy from in t-0"),
        ({"live": frozenset({2, 3, 4})}, "broker 1 is down"),
        ({"usable_bytes": {4: 999}}, "broker 4 would receive 1000 B, but has 999 B free"),
    ],
)
def test_a_plan_that_cannot_complete_is_rejected(changes: dict[str, Any], text: str) -> None:
    with pytest.raises(KafkaError, match=text):
        plans.check(survey((1, 2), **changes), [Move(partition=AT, before=(1, 2), after=(1, 4))])


def test_a_planned_move_replaces_the_one_in_flight() -> None:
    found = survey((1, 4), in_flight={AT: Move(partition=AT, before=(1, 3), after=(1, 4))})
    (move,) = plans.with_in_flight(found, plans.decommission(found, [4]))
    assert (move.before, set(move.after)) == ((1, 3), {1, 2})


def test_rates_and_progress() -> None:
    assert [parse_rate(text) for text in ("0", "50000000", "5MB", "1.5KiB/s")] == [0, 50_000_000, 5_000_000, 1536]
    with pytest.raises(typer.BadParameter):
        parse_rate("fast")
    line = "[#####...............] 1 of 4 partitions, 1.0 KiB of 4.0 KiB, 512 B/s, 6 s left"
    assert progress_line(1, 4, 1024, 4096, 512) == line


@pytest.mark.parametrize(
    ("replicas", "isr", "running", "text"),
    [
        ((1, 2, 3), (1, 2, 3), {1, 2, 3}, None),
        ((2, 3), (2,), {1, 2}, None),
        ((1, 2, 3), (1, 2), {1, 2, 3}, "min.insync.replicas=2 until broker 3 is in sync"),
        ((1, 2, 3), (1, 2, 3), {1, 2}, "min.insync.replicas=2 until broker 3 is in sync"),
        ((1, 2, 3), (2,), {1, 2}, "min.insync.replicas=2 until broker 3 is in sync"),
        ((1,), (1,), {1, 2, 3}, "would be offline"),
    ],
)
def test_whether_broker_1_may_stop(
    replicas: tuple[int, ...], isr: tuple[int, ...], running: set[int], text: str | None
) -> None:
    topic = TopicView("t", None, False, {0: PartitionView(isr[0], 0, replicas, isr, ())})
    reasons = list(endangered_partitions([topic], {"t": 2}, running, [1], ignore_unreplicated=False))
    assert reasons == [] if text is None else text in reasons[0]


def test_only_a_voter_can_endanger_the_quorum() -> None:
    assert not list(endangered_quorum({1, 2, 3}, {1, 2, 3}, [1]))
    assert not list(endangered_quorum({1, 2, 3}, {1, 2}, [3, 4]))
    assert "down or lagging: 3" in next(endangered_quorum({1, 2, 3}, {1, 2}, [1]))
