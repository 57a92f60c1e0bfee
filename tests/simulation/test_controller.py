"""Brokers die, messages are lost, doubled and late, replicas move, controllers change: nothing acknowledged is lost.

A failing seed is replayed by `python -m tests.simulation.test_controller SEED`.
"""

from __future__ import annotations

import sys

import pytest

from tests.kit.seeds import soak_seeds
from tests.simulation.controller.world import World

SEEDS = 8
FAULTS = 40
HEALING_MS = 12_000


def live(seed: int, *, elr: bool) -> World:
    """Run one simulation: startup, faults and recovery."""
    world = World(seed, elr=elr)
    world.run(2_000)
    world.create_topics()
    for _ in range(FAULTS):
        for _ in range(world.random.randrange(20)):
            world.run(world.random.randint(1, 100))
            world.produce()
        world.inject_fault()
    world.heal()
    world.run(HEALING_MS)
    world.check_rest()
    before = sum(map(len, world.acknowledged.values()))
    for _ in range(20):
        world.produce()
        world.run(200)
    world.run(2_000)
    assert sum(map(len, world.acknowledged.values())) == before + 20, "what is written now is acknowledged"
    return world


def run_seeds(seeds: range, *, elr: bool) -> None:
    for seed in seeds:
        try:
            world = live(seed, elr=elr)
        except AssertionError as broken:
            raise AssertionError(f"python -m tests.simulation.test_controller {seed} {int(elr)}") from broken
        assert sum(map(len, world.acknowledged.values())) > 50


@pytest.mark.slow
@pytest.mark.parametrize("elr", [False, True])
def test_nothing_acknowledged_is_lost_and_the_cluster_converges(elr: bool) -> None:
    run_seeds(range(SEEDS), elr=elr)


@pytest.mark.soak
@pytest.mark.parametrize("elr", [False, True])
def test_fresh_seeds(elr: bool, fresh_seed: int) -> None:
    run_seeds(soak_seeds(fresh_seed, 300), elr=elr)


def test_a_seed_reproduces_the_same_run() -> None:
    assert live(7, elr=True).trace.digest() == live(7, elr=True).trace.digest()


if __name__ == "__main__":
    live(int(sys.argv[1]), elr="0" not in sys.argv[2:])
