"""Known replication bugs, injected on purpose. The simulation must detect each.

Each scenario runs twice. It passes with the correct protocol. With one rule removed, a broker that lacks acknowledged
records becomes leader.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from ottla._protocol.messages.alter_partition import AlterPartitionRequest
from ottla.broker.controller.core.isr_control import IsrControl
from ottla.broker.controller.core.partition_control import PartitionControl
from tests.simulation.controller.broker import Broker
from tests.simulation.controller.replica import LAG_MAX_MS, Replica
from tests.simulation.controller.world import SESSION_MS, World


class Story:
    """Three healthy brokers. `leader` leads one partition; on failover `second` is preferred to `third`."""

    def __init__(self) -> None:
        self.world = world = World(1, brokers=3)
        world.is_healed = True
        world.run(2_000)
        world.create_topics()
        world.run(1_000)
        self.at = (world.image.topic_ids["a"], 0)
        self.leader, self.second, self.third = (world.brokers[node] for node in self.partition.replicas)
        self.sent: list[Any] = []
        self.write()

    @property
    def partition(self) -> Any:
        return self.world.image.topics[self.at[0]].partitions[self.at[1]]

    def write(self) -> None:
        self.world.write(self.leader, self.at)
        self.world.run(600)

    def cut(self, *ways: tuple[int, int]) -> None:
        self.world.cut = set(ways)

    def until(self, *isr: int) -> None:
        """Run until the metadata has this ISR and all reachable brokers know it."""
        for _ in range(200):
            if set(self.partition.isr) == set(isr):
                self.world.run(200)
                return
            self.world.run(20)
        raise TimeoutError(f"{self.partition} does not get the ISR {isr}")

    def lose(self, *brokers: Broker) -> None:
        """Kill processes simultaneously. Their files survive."""
        for broker in brokers:
            broker.crash()
        self.world.run(2 * SESSION_MS)

    def lose_log(self, broker: Broker) -> None:
        """Crash a host, which loses the tails of its logs."""
        broker.crash()
        for log in broker.replicas.values():
            del log.log[:]
        self.world.controller.release_broker_id(broker.node)

    @property
    def ids(self) -> tuple[int, int, int]:
        return self.leader.node, self.second.node, self.third.node


def a_replica_joins_and_the_leader_does_not_hear_of_it() -> None:
    story = Story()
    one, two, three = story.ids
    story.cut((three, one))
    story.until(one, two)
    story.cut((0, one))  # the leader proposes an ISR change, and never learns that the controller accepted it
    story.until(one, two, three)
    story.cut((0, one), (three, one))
    story.write()
    story.lose(story.leader, story.second)
    assert story.partition.leader == three


def a_copy_of_a_proposal_comes_late() -> None:
    story = Story()
    one, two, three = story.ids
    send = story.world.call_controller

    def listen(broker: Broker, request: Any, on_response: Callable[[Any], None]) -> None:
        story.sent += [request] * isinstance(request, AlterPartitionRequest)
        send(broker, request, on_response)

    story.world.call_controller = listen  # type: ignore[method-assign]
    story.cut((three, one))
    story.until(one, two)
    story.sent.clear()
    story.cut()
    story.until(one, two, three)
    joined = next(sent for sent in story.sent if sent.topics[0].topic_id == story.at[0])
    story.cut((three, one))
    story.until(one, two)
    story.write()
    story.world.administer(joined)
    story.lose(story.leader, story.second)


def a_replica_that_was_in_sync_comes_back_without_its_log() -> None:
    story = Story()
    one, two, three = story.ids
    story.cut((three, one))
    story.until(one, two)
    story.cut((one, 0))  # replica three catches up, but the leader cannot report that to the controller
    story.world.run(LAG_MAX_MS // 2)
    story.lose_log(story.third)
    story.cut((one, 0), (three, one), (0, one))
    story.third.start()
    story.world.run(SESSION_MS // 2)
    story.cut((three, one), (0, one))
    story.world.run(SESSION_MS // 2)
    story.lose(story.leader, story.second)


def an_eligible_replica_loses_its_log() -> None:
    story = Story()
    story.lose(story.second)
    story.lose_log(story.third)
    story.world.run(2 * SESSION_MS)
    assert story.partition.eligible_leader_replicas == (story.third.node,)
    story.cut((story.third.node, story.leader.node))
    story.third.start()
    story.world.run(SESSION_MS)
    story.lose(story.leader)


def a_leader_comes_back_at_once_without_its_log() -> None:
    story = Story()
    story.lose_log(story.leader)
    story.leader.start()
    story.world.run(SESSION_MS)


def ignore_joiners(monkeypatch: pytest.MonkeyPatch) -> None:
    advance = Replica.advance

    def without_proposed(self: Replica) -> None:
        proposed, self.proposed = self.proposed, None
        advance(self)
        self.proposed = proposed

    monkeypatch.setattr(Replica, "advance", without_proposed)


def ignore_partition_epochs(monkeypatch: pytest.MonkeyPatch) -> None:
    fault = IsrControl._validate
    monkeypatch.setattr(
        IsrControl,
        "_validate",
        lambda self, broker, topic, partition, wanted: fault(
            self, broker, topic, partition, replace(wanted, partition_epoch=partition.partition_epoch)
        ),
    )


def ignore_broker_epochs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(IsrControl, "_may_be_in_sync", lambda self, seen: self._cluster.is_live(seen.broker_id))


def ignore_crashes(monkeypatch: pytest.MonkeyPatch) -> None:
    restarted = PartitionControl.on_broker_restarted
    monkeypatch.setattr(
        PartitionControl, "on_broker_restarted", lambda self, node, *, was_clean: restarted(self, node, was_clean=True)
    )


def ignore_the_startup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Broker, "knows_its_start", lambda self, registered: True)


@pytest.mark.parametrize(
    ("story", "mistake"),
    [
        (a_replica_joins_and_the_leader_does_not_hear_of_it, ignore_joiners),
        (a_copy_of_a_proposal_comes_late, ignore_partition_epochs),
        (a_replica_that_was_in_sync_comes_back_without_its_log, ignore_broker_epochs),
        (an_eligible_replica_loses_its_log, ignore_crashes),
        (a_leader_comes_back_at_once_without_its_log, ignore_the_startup),
    ],
)
def test_a_disabled_rule_is_detected(
    story: Callable[[], None], mistake: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    story()
    mistake(monkeypatch)
    with pytest.raises(AssertionError, match="was acknowledged"):
        story()
