"""Run all probes on a broker and record its responses: `python -m tests.golden.record HOST:PORT [AREA...]`.

The tables in tests/golden/responses were recorded from a fresh Apache Kafka 4.3.1, with the differences of 4.4.0 stored
next to them (`tests.golden.recorded`). The broker was one node with both roles, replication factors of 1,
group.initial.rebalance.delay.ms=0, and defaults otherwise.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

from tests.golden import recorded
from tests.golden.lab import Lab, Observation, Probe, all_probes

RECORDING = Path(__file__).parent / "responses"


def load(area: str) -> dict[str, Observation]:
    path = RECORDING / f"{area}.json"
    found: dict[str, Observation] = recorded.load(path) if path.exists() else {}
    return found


def expected(probe: Probe) -> Observation:
    """Return the recorded response, as a dictionary for a probe with variants."""
    return probe.loaded(load(probe.area)[probe.name])


def as_stored(response: Observation) -> Observation:
    return json.loads(json.dumps(response))


def main(bootstrap: str, *areas: str) -> None:
    host, _, port = bootstrap.rpartition(":")
    lab = Lab((host, int(port)), settle_seconds=0.15)
    lab.wait_for_coordinators()
    time.sleep(3)  # until all partitions of the offsets topic are loaded
    tables: dict[str, dict[str, Observation]] = {}
    for probe in all_probes().values():
        if not areas or probe.area in areas:
            tables.setdefault(probe.area, {})[probe.name] = probe.stored(probe.run(lab))
    for area, table in tables.items():
        recorded.keep(RECORDING / f"{area}.json", table)
        print(f"{area}: {len(table)} probes")


if __name__ == "__main__":
    main(*sys.argv[1:])
