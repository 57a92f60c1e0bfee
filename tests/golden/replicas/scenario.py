"""Broker failures and restarts during reassignments, run on both Apache Kafka and our controller.

Broker 1 is also the controller and never stops. `RECORDING` has the state of each partition once the cluster has
stabilized after each step.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

RECORDING: Final = Path(__file__).with_name("responses.json")
MIN_ISR: Final = 2
TOPICS: Final[dict[str, tuple[int, ...]]] = {"all": (1, 2, 3), "moved": (1, 2), "two": (2, 3), "lone": (2,)}
"""Replicas of the one partition that each topic has."""

STEPS: Final[tuple[tuple[str, ...], ...]] = (
    ("begin",),
    ("move", "moved", "3,1"),
    ("move", "moved", "2,3"),
    ("move", "moved", ""),
    ("move", "moved", "3,1"),
    ("move", "moved", "1,2"),
    ("move", "moved", "2,1"),
    ("kill", "2"),
    ("start", "3"),
)
"""Initially broker 3 is registered and offline. `move` with an empty list cancels."""
