"""The cost of an idle broker, before and after load."""

from __future__ import annotations

import statistics
import time

from bench.load import Tools
from bench.scenarios.model import Goal, Scenario
from bench.servers import Server
from bench.wire import first_acknowledged

IDLE_SECONDS = 20.0
STARTS = 5
"""The median of this many startups is reported."""


def _idle(server: Server, tools: Tools) -> dict[str, float]:
    """Uses a fresh broker, so that earlier loads affect neither startup nor idle cost."""
    del tools
    listening_s, acknowledged_s = [], []
    for _ in range(STARTS):
        listening_s.append(server.start_over())
        first_acknowledged(server.port, "first")
        acknowledged_s.append(time.monotonic() - server.started_s)
    time.sleep(5)
    before = server.cpu_seconds()
    resident = server.resident_bytes()
    time.sleep(IDLE_SECONDS)
    cpu = server.cpu_seconds() - before
    return {
        "start to listening s": statistics.median(listening_s),
        "start to first acknowledged record s": statistics.median(acknowledged_s),
        "resident MiB": resident / 2**20,
        "CPU % of a core": cpu / IDLE_SECONDS * 100,
    }


def _after_load(server: Server, tools: Tools) -> dict[str, float]:
    """On the broker that took all the load before."""
    del tools
    return {"resident MiB": server.resident_bytes() / 2**20}


IDLE = Scenario(
    "idle",
    _idle,
    (
        Goal("start to first acknowledged record s", absolute_max=0.6),
        Goal("resident MiB", absolute_max=60),
        Goal("CPU % of a core", absolute_max=0.5),
    ),
)
AFTER_LOAD = Scenario("after the load", _after_load, (Goal("resident MiB", absolute_max=150),))
