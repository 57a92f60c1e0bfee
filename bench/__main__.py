"""`make bench`: run scenarios on Apache Kafka and on Ottla in turn, print the tables, draw the plot."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from bench import limit, memory, pages, report
from bench.load import Tools
from bench.pages import PUBLISHED, circumstances, details, rows
from bench.published import Published, Run
from bench.report import Figures
from bench.scenarios import SCENARIOS, Scenario
from bench.servers import ApacheKafka, KeepsNothing, Ottla, Server
from bench.stolen import calmest, stolen_seconds

Load = Callable[[Server, Tools], dict[str, float]]

SETTLE_SECONDS = 2.0
"""Time for a broker to catch up on background work after being paused for a minute."""
README_FIGURES = {
    ("idle", "start to first acknowledged record s"): "startup to the first acknowledged record, seconds",
    ("idle", "resident MiB"): "memory at rest, MiB",
    ("100 B records", "produce CPU s/GB"): "CPU seconds per GB produced, records of 100 bytes",
    ("1000 B records", "produce CPU s/GB"): "CPU seconds per GB produced, records of 1000 bytes",
    ("1000 B records", "produce MiB/s"): "MiB/s produced, records of 1000 bytes (the producer is the limit)",
}


def measure(
    servers: Sequence[Server], nothing: Server, tools: Tools, scenarios: Sequence[Scenario]
) -> tuple[list[Figures], Figures]:
    """Run each load on the servers in turn, so that all see similar host conditions.

    Args:
        nothing: The discarding broker, used for loads that measure their own upper bound.

    Returns:
        The figures of each server, and those of the discarding broker.
    """
    found: dict[Server, Figures] = {server: {} for server in (*servers, nothing)}
    memory.touch_free_memory()
    with contextlib.ExitStack() as running:
        for server in found:
            running.enter_context(server).pause()
        for scenario in scenarios:
            loads = dict.fromkeys(servers, scenario.run)
            if scenario.unhindered is not None:
                loads[nothing] = scenario.unhindered
            rounds = [
                {server: _put_on(server, scenario.name, load, tools) for server, load in loads.items()}
                for _ in range(scenario.rounds)
            ]
            calm = calmest([sum(met.stolen_s for met in of_round.values()) for of_round in rounds])
            for server in loads:
                found[server][scenario.name] = report.median([rounds[number][server].figures for number in calm])
    *of_servers, of_nothing = found.values()
    return of_servers, of_nothing


class Met(NamedTuple):
    """The outcome of one load on one server."""

    figures: dict[str, float]
    stolen_s: float


def _put_on(server: Server, name: str, load: Load, tools: Tools) -> Met:
    """Resume a paused server, run a load on it, and pause it again."""
    os.sync()  # do not charge this server for the previous one's dirty pages
    server.resume()
    settled = time.monotonic() + SETTLE_SECONDS
    memory.touch_free_memory(memory.LOAD_BYTES)
    time.sleep(max(0.0, settled - time.monotonic()))
    print(f"{server.name}: {name}", file=sys.stderr, flush=True)
    before_s = stolen_seconds()
    met = Met(load(server, tools), stolen_seconds() - before_s)
    print(f"  {met.figures}, stolen: {met.stolen_s:.2f} s", file=sys.stderr, flush=True)
    server.pause()
    return met


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench", description=__doc__)
    parser.add_argument("--jars", type=Path, required=True, help="directory with Apache Kafka's jars")
    parser.add_argument("--only", nargs="*", default=None, help="scenarios to run (default: all)")
    parser.add_argument("--out", type=Path, default=Path("bench/results"), help="where tables, plot and JSON go")
    parser.add_argument("--without-kafka", action="store_true", help="measure Ottla alone")
    parser.add_argument("--publish", action="store_true", help="also write README.md and docs/performance.*")
    args = parser.parse_args()
    chosen = tuple(s for s in SCENARIOS if args.only is None or s.name in args.only)
    if not chosen:
        parser.error(f"--only takes names of: {', '.join(s.name for s in SCENARIOS)}")
    if args.publish and args.without_kafka:
        parser.error("only what was measured on both brokers is published")
    tools = Tools(args.jars)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the servers exit with this process
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
        base = Path(directory)
        memory.touch_free_memory()
        bare = limit.measure(base)
        servers: list[Server] = [Ottla(base / "ottla")]
        if not args.without_kafka:
            servers.append(ApacheKafka(base / "kafka", args.jars))
        (ottla, *others), nothing = measure(servers, KeepsNothing(base / "nothing"), tools, chosen)
    run = Run(circumstances(), tuple(scenario.name for scenario in chosen))
    found = Published(runs=(run,), limit=bare, nothing=nothing, kafka=others[0] if others else {}, ottla=ottla)
    args.out.mkdir(parents=True, exist_ok=True)
    (args.out / "report.md").write_text(page(found))
    found.write(args.out / "figures.json")
    if others:
        report.plot(rows(found), args.out / "ratios.png")
    if args.publish:
        publish(found if args.only is None else Published.read(PUBLISHED).renewed(found))
    print(page(found))
    return 1 if any(row.reached is False for row in rows(found)) else 0


def page(found: Published) -> str:
    """Return a contributor's report of a run, with the project's goals."""
    table = rows(found)
    goals = "## Distance from the goals\n\nA value above 1 misses its goal. The largest gap comes first.\n"
    return "\n".join([details(found), "## Goals\n", report.table(table), goals, report.left_to_gain(table)])


def publish(found: Published) -> None:
    """Write the figures to the published pages."""
    found.write(PUBLISHED)
    pages.write()
    readme = Path("README.md")
    readme.write_text(report.replaced(readme.read_text(), "figures", for_readme(found)))


def for_readme(found: Published) -> str:
    """Return the headline figures for the README, with their source."""
    loads = {load for load, _ in README_FIGURES}
    measured = dict.fromkeys(run.circumstances for run in found.runs if loads & {*run.loads})
    return f"{report.headlines(rows(found), README_FIGURES)}\nMeasured {' and '.join(measured)}.\n"


if __name__ == "__main__":
    sys.exit(main())
