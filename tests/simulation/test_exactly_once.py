"""Exactly-once processing under broker and client kills, lost responses, zombie writers and clock jumps.

Several applications in one group copy numbers between topics in transactions: with or without KIP-890, in either group
protocol, with short and long timeouts. After every event, a read_committed consumer must find the numbers from 0, each
once and in order. So no uncommitted or aborted record is visible, nothing is duplicated, and nothing acknowledged is
lost.
"""

from __future__ import annotations

import itertools
from pathlib import Path
from random import Random

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from ottla._protocol.messages.offset_fetch import OffsetFetchRequestGroup, OffsetFetchRequestTopics
from ottla.errors import ErrorCode
from tests.kit.seeds import soak_seeds
from tests.simulation.application import GROUP, PARTITIONS, Abandoned, Application, Client, Disconnected
from tests.simulation.broker import INPUT, NEW_RULES, OLD_RULES, PendingResponse, SimBroker

APPLICATIONS = 3
INPUTS = 12
"""Records per partition."""
EVENTS = 400
EVENTS_TO_REST_MAX = 500_000
"""Seed 262145 needs 97 000 events: transactions with a 2 s timeout seldom end before the next clock jump."""


class Instance:
    """One process of an application, and its current request."""

    def __init__(self, application: Application) -> None:
        self.application = application
        self._steps = application.live()
        self._send = next(self._steps)
        self._response: PendingResponse | None = None
        self._requested_in = -1

    def step(self, broker: SimBroker, rng: Random, losses: float) -> bool:
        """Deliver the request or its response. Return whether the process continues."""
        if self._response is None:
            if rng.random() < losses:
                return self._disconnect(broker)
            self._response, self._requested_in = self._send(broker, self), broker.incarnation
        elif broker.incarnation > self._requested_in or (self._response.is_there and rng.random() < losses):
            return self._disconnect(broker)
        elif self._response.is_there:
            response, self._response = self._response, None
            try:
                self._send = self._steps.send(response)
            except Abandoned:
                return False
        return True

    def _disconnect(self, broker: SimBroker) -> bool:
        broker.disconnect(self)
        self._response = None
        self._send = self._steps.throw(Disconnected())
        return True


class World:
    def __init__(self, directory: Path, seed: int) -> None:
        self.rng = Random(seed)
        self.broker = SimBroker(directory, PARTITIONS)
        self.requested = dict.fromkeys(range(PARTITIONS), 0)
        """The highest offset that any commit has requested."""
        self.seen = dict.fromkeys(range(PARTITIONS), 0)
        self.positions = dict.fromkeys(range(PARTITIONS), 0)
        classic_share = self.rng.choice((0, 0, 0.5, 1))
        clients = [
            Client(
                self.rng.choice((NEW_RULES, OLD_RULES)),
                self.rng.random() < classic_share,
                self.rng.choice((60_000, 2_000)),
            )
            for _ in range(APPLICATIONS)
        ]
        self.instances = [
            Instance(Application(f"copier-{at}", client, INPUTS, self.rng, self.on_commit))
            for at, client in enumerate(clients)
        ]
        self.markers_share = self.rng.choice((0.15, 0.01))
        """The fraction of events that write a marker."""
        self.zombies: list[Instance] = []

    def on_commit(self, at: int, end: int) -> None:
        self.requested[at] = max(self.requested[at], end)

    def happen(self, losses: float) -> None:
        """One ordinary event."""
        rng, broker = self.rng, self.broker
        chance = rng.random()
        if chance < self.markers_share and broker.completions:
            completion = rng.choice(list(broker.completions))
            broker.write_marker(completion, rng.choice(sorted(broker.completions[completion])))
        elif chance < 0.25:
            broker.advance(rng.choice((1, 20, 200)))
        elif chance < 0.3 and self.zombies:
            at = rng.randrange(len(self.zombies))
            if not self.zombies[at].step(broker, rng, losses):
                broker.disconnect(self.zombies.pop(at))
        else:
            at = rng.randrange(APPLICATIONS)
            if not self.instances[at].step(broker, rng, losses):
                self.start_again(at)

    def go_wrong(self) -> None:
        """Inject one fault."""
        rng = self.rng
        match rng.randrange(6):
            case 0:
                self.broker.kill()
            case 1:
                self.start_again(rng.randrange(APPLICATIONS))
            case 2:  # a zombie: the application is restarted while its old process still runs
                at = rng.randrange(APPLICATIONS)
                self.zombies.append(self.instances[at])
                self.instances[at] = Instance(self.instances[at].application)
            case 3:
                self.broker.advance(rng.choice((5_000, 50_000, 70_000)))
            case 4:
                self.broker.elect()
            case 5:
                for _ in range(30):  # application 0 stalls while the others run
                    at = rng.randrange(1, APPLICATIONS)
                    if not self.instances[at].step(self.broker, rng, 0):
                        self.start_again(at)

    def start_again(self, at: int) -> None:
        before = self.instances[at]
        self.broker.disconnect(before)
        self.instances[at] = Instance(before.application)

    # Invariants

    def check(self) -> None:
        for at in range(PARTITIONS):
            copied = self.broker.read_committed(at)
            assert copied == list(range(len(copied))), f"partition {at}"
            assert self.seen[at] <= len(copied) <= self.requested[at]
            self.seen[at] = len(copied)
        positions = self.committed_offsets()
        for at, position in positions.items():
            assert self.positions[at] <= position <= self.requested[at]
        self.positions = positions
        members = self.broker.groups.machine.describe_consumers(GROUP).members
        owned = [p for member in members for topic in member.assignment.topic_partitions for p in topic.partitions]
        assert len(owned) == len(set(owned)), "a partition has two owners"

    def committed_offsets(self) -> dict[int, int]:
        request = OffsetFetchRequestGroup(
            group_id=GROUP, topics=(OffsetFetchRequestTopics(name=INPUT, partition_indexes=tuple(range(PARTITIONS))),)
        )
        (topic,) = self.broker.groups.machine.offsets.fetch(request).topics
        assert all(p.error_code is ErrorCode.NONE for p in topic.partitions)
        return {p.partition_index: max(p.committed_offset, 0) for p in topic.partitions}

    def is_done(self) -> bool:
        return not self.broker.completions and set(self.seen.values()) == set(self.positions.values()) == {INPUTS}


@pytest.mark.seeds
@given(seed=st.integers(0, 2**32 - 1))
@settings(
    max_examples=30,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
    phases=[Phase.explicit, Phase.reuse, Phase.generate],
)
def test_every_number_is_copied_once(tmp_path: Path, seed: int) -> None:
    simulate(tmp_path, seed)


@pytest.mark.soak
def test_fresh_seeds(tmp_path: Path, fresh_seed: int) -> None:
    for seed in soak_seeds(fresh_seed, 100):
        print("seed", seed)
        simulate(tmp_path, seed)


def simulate(tmp_path: Path, seed: int) -> None:
    world = World(tmp_path / f"{seed}-{next(RUNS)}", seed)
    try:
        for _ in range(EVENTS):
            if world.rng.random() < 0.03:
                world.go_wrong()
            else:
                world.happen(losses=0.05)
            world.check()
        for _ in range(EVENTS_TO_REST_MAX):
            world.happen(losses=0)
            if world.rng.random() < 0.05:
                world.check()
                if world.is_done():
                    break
        assert world.is_done(), "a client waits forever"
    finally:
        world.broker.close()


RUNS = itertools.count()
