"""The definition of a scenario: a load for one server, the figures that it returns, and their goals."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bench.load import Tools
from bench.servers import Server

GB = 1e9


@dataclass(frozen=True, slots=True)
class Goal:
    """`ratio_max` (or min): Ottla's figure over Kafka's. `absolute_max`: Ottla's own figure."""

    figure: str
    ratio_max: float | None = None
    ratio_min: float | None = None
    absolute_max: float | None = None


@dataclass(frozen=True, slots=True)
class Scenario:
    """A load. Scenarios of one run share a server, in order; `run` returns figures by name.

    With several rounds, medians are reported. That suits short loads that vary with the host's speed.
    """

    name: str
    run: Callable[[Server, Tools], dict[str, float]]
    goals: tuple[Goal, ...]
    rounds: int = 1
    unhindered: Callable[[Server, Tools], dict[str, float]] | None = None
    """Measures the load's upper bound on the discarding broker."""


@dataclass(frozen=True, slots=True)
class ClusterScenario:
    """A load for the nodes of a cluster, with an approximate duration in seconds."""

    name: str
    run: Callable[[Sequence[Server], float], dict[str, float]]
    goals: tuple[Goal, ...]


def no_worse(*figures: str) -> tuple[Goal, ...]:
    """At most Kafka's."""
    return tuple(Goal(figure, ratio_max=1.0) for figure in figures)
