"""Random request sequences, sent to two brokers to compare their responses one by one.

A `World` is one side's topics, groups and ids. A step names one of its methods, with arguments that mean the same on
both sides (the second producer id that was issued, the member's last epoch). The next step usually depends on the first
side's response, as a client's next request would, and is sometimes entirely random.
"""

from __future__ import annotations

from random import Random
from typing import Any, Protocol

from tests.golden.lab import Lab, Observation, differences

Step = tuple[str, dict[str, Any]]
SHOWN_STEPS = 15
"""How many steps to show of a sequence in which the sides differ."""


class World(Protocol):
    """The resources of a sequence on one of the two brokers."""

    def __init__(self, lab: Lab) -> None:
        """Create the sequence's resources under the lab's run name."""

    def settle(self) -> bool:
        """Wait until nothing is in flight. Return False on timeout."""


class Draws(Protocol):
    """Chooses steps."""

    def __init__(self, random: Random) -> None: ...

    def step(self) -> Step:
        """Choose the next step."""

    def learn(self, step: Step, response: Observation) -> None:
        """Observe the first side's response."""


def compare(sides: tuple[World, World], draws: Draws, *, steps: int) -> tuple[int, list[str]]:
    """Run steps on both sides until responses differ. Return the number that matched, and the difference."""
    one, other = sides
    results: list[str] = []
    for _ in range(steps):
        name, arguments = step = draws.step()
        expected = getattr(one, name)(**arguments)
        if not one.settle():
            break  # the first side did not finish the step, so there is no response to compare with
        found = getattr(other, name)(**arguments)
        if not other.settle():
            return len(results), [*results[-SHOWN_STEPS:], f"{name} {arguments}: this does not end"]
        if different := differences(expected, found):
            return len(results), [*results[-SHOWN_STEPS:], f"{name} {arguments}", *different]
        results.append(f"{name} {arguments} -> {expected}")
        draws.learn(step, expected)
    return len(results), []
