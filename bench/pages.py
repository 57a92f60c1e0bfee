"""Writes docs/performance.md, its appendix and their plots from the published figures: `python -m bench.pages`."""

from __future__ import annotations

import json
import os
import platform
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from bench import report
from bench.published import Published
from bench.scenarios import SCENARIOS
from ottla import _native

DOCS = Path(__file__).parents[1] / "docs"
PUBLISHED = DOCS / "performance.json"
"""The comparison with Apache Kafka, from `make bench`."""
SCALE = DOCS / "performance-scale.json"
"""From `bench.scale`."""
QUIET = DOCS / "performance-quiet.json"
"""From `bench.quiet`."""

ROUND_TRIP = "round trip, p50 ms"
RECORD = "CPU ms per record"
IDLE = "idle CPU % of a core, busiest node"
TOPIC = "CPU ms to create a topic"
MEMORY = "memory of all three, MiB"
DESCRIPTORS = "descriptors per node"
FAILOVER = "seconds until others lead a killed broker's partitions"
FAILOVER_CPU = "CPU seconds of the two survivors in that time"
DISTURBANCES = "controller elections and ISR changes while the cluster grew"

WARM = {
    ("100 B records", "produce CPU s/GB"): "CPU to produce records of 100 B, s/GB",
    ("1000 B records", "produce CPU s/GB"): "CPU to produce records of 1000 B, s/GB",
    ("1000 B records", "consume CPU s/GB"): "CPU to consume records of 1000 B, s/GB",
    ("transactional produce", "CPU s/GB"): "CPU to produce in transactions, s/GB",
    ("share group", "CPU s/GB"): "CPU to consume in a share group, s/GB",
    ("end to end", "mean ms"): "latency from producer to consumer, mean ms",
    ("end to end", "p99 ms"): "latency from producer to consumer, p99 ms",
    ("500 small producers", "CPU µs a request"): "CPU per request of 500 small producers, µs",
    ("500 small producers", "p99 ms"): "latency of 500 small producers, p99 ms",
    ("offset commits", "CPU µs a commit"): "CPU per offset commit, µs",
    ("heartbeats", "CPU µs a heartbeat"): "CPU per group heartbeat, µs",
    ("after the load", "resident MiB"): "memory after all loads, MiB",
}
"""The figures on the first screen. Earlier loads had warmed up both brokers."""
SETTINGS = (
    "Apache Kafka is 4.3.1 with 1 GiB of heap. Both have group.initial.rebalance.delay.ms and "
    "group.consumer.assignment.interval.ms at 0. Load and broker share the cores; CPU is the broker process's user and "
    "system time."
)


class Scale(NamedTuple):
    circumstances: str
    by_size: dict[str, dict[str, float]]
    """The figures by the number of quiet partitions, starting at 0."""
    largest: dict[str, float]
    """Further figures of the largest size."""


class Quiet(NamedTuple):
    circumstances: str
    costs: dict[str, list[float]]
    """By load, the cost without and with quiet neighbours."""
    sizes: dict[str, float]
    """KiB of broker memory, by what takes it."""


def circumstances() -> str:
    """Describe the date, host and build."""
    build = _native.build_info()
    return (
        f"{datetime.now(UTC).date().isoformat()} on {os.cpu_count()} cores of {platform.machine()}, "
        f"{platform.system()}, with Python {platform.python_version()} and Ottla {build['version']} "
        f"({build['profile']})"
    )


def _table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    def cell(value: object) -> str:
        return str(value) if not isinstance(value, float) else f"{value:.0f}" if value >= 100 else f"{value:.3g}"

    lines = [head, ["---", *["---:"] * (len(head) - 1)], *([cell(value) for value in row] for row in rows)]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def scale_tables(found: Scale) -> str:
    sizes = found.by_size
    rows = [[figure, *(of_size[figure] for of_size in sizes.values())] for figure in sizes["0"]]
    largest = _table([f"with {list(sizes)[-1]} partitions", ""], found.largest.items())
    return f"{_table(['quiet partitions', *sizes], rows)}\n{largest}\nMeasured {found.circumstances}.\n"


def quiet_table(found: Quiet) -> str:
    rows = [[load, alone, other, f"{other / alone:.2f}"] for load, (alone, other) in found.costs.items()]
    return f"{_table(['CPU µs', 'without them', 'with them', 'ratio'], rows)}\nMeasured {found.circumstances}.\n"


def sizes_table(scale: Scale, quiet: Quiet) -> str:
    size, largest = list(scale.by_size.items())[-1]
    replica_kib = (largest[MEMORY] - scale.by_size["0"][MEMORY]) * 1024 / (3 * int(size))
    rows = [("an idle node of a cluster", f"{scale.by_size['0'][MEMORY] / 3:.0f} MiB")]
    rows += [(what, f"{kib:.1f} KiB") for what, kib in {"an empty replica": replica_kib, **quiet.sizes}.items()]
    return _table(["", "memory"], rows)


def warm_table(found: Published) -> str:
    by_name = {(row.scenario, row.figure): row for row in rows(found)}
    shown = [(phrase, by_name[at]) for at, phrase in WARM.items()]
    lines = [[phrase, row.ottla, row.kafka, f"{row.ratio:.2f}"] for phrase, row in shown]
    return _table(["lower is better", "Ottla", "Apache Kafka", "ratio"], lines)


def rows(found: Published) -> list[report.Row]:
    return report.rows(SCENARIOS, found.kafka, found.ottla)


def details(found: Published) -> str:
    """Return all figures of the comparison, and their bounds."""
    plain = [
        [f"{row.scenario}: {row.figure}", row.kafka or "", row.ottla, f"{row.ratio:.2f}" if row.ratio else ""]
        for row in rows(found)
    ]
    return "\n".join(
        [
            f"{found.circumstances()} {SETTINGS}\n",
            _table(["load and figure", "Apache Kafka", "Ottla", "ratio"], plain),
            "## CPU lower bound\n\nOttla compared with one thread that does only the unavoidable work on this host.\n",
            report.distance_from_limit(found.limit, found.ottla),
            "## Throughput upper bound\n\nOttla compared with a broker that responds at once and stores nothing.\n",
            report.distance_from_load(found.nothing, found.kafka, found.ottla),
        ]
    )


def plot_scale(found: Scale, path: Path) -> None:
    """Plot each cost, relative to the empty cluster, and the memory against the number of quiet partitions."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    sizes, empty = [int(size) for size in found.by_size], found.by_size["0"]
    figure, (costs, memory) = pyplot.subplots(1, 2, figsize=(10, 3.6))
    for name in (ROUND_TRIP, RECORD, IDLE, TOPIC):
        costs.plot(sizes, [of_size[name] / empty[name] for of_size in found.by_size.values()], marker="o", label=name)
    costs.set(xlabel="quiet partitions", ylabel="relative to the empty cluster", ylim=(0, max(3, costs.get_ylim()[1])))
    costs.legend(fontsize="small")
    memory.plot(sizes, [of_size[MEMORY] for of_size in found.by_size.values()], marker="o")
    memory.set(xlabel="quiet partitions", ylabel=MEMORY, ylim=(0, None))
    figure.tight_layout()
    figure.savefig(path, dpi=90)


def texts() -> Mapping[Path, str]:
    """Return the pages, with their tables filled in from the published figures."""
    compared = Published.read(PUBLISHED)
    scale, quiet = Scale(**json.loads(SCALE.read_text())), Quiet(**json.loads(QUIET.read_text()))
    parts = {
        DOCS / "performance.md": {
            "warm": warm_table(compared),
            "scale": scale_tables(scale),
            "quiet": quiet_table(quiet),
            "sizes": sizes_table(scale, quiet),
        },
        DOCS / "performance-appendix.md": {"details": details(compared)},
    }
    found = {path: path.read_text() for path in parts}
    for path, tables in parts.items():
        for name, table in tables.items():
            found[path] = report.replaced(found[path], name, table)
    return found


def write() -> None:
    for path, text in texts().items():
        path.write_text(text)
    report.plot(rows(Published.read(PUBLISHED)), PUBLISHED.with_suffix(".png"))
    plot_scale(Scale(**json.loads(SCALE.read_text())), SCALE.with_suffix(".png"))


if __name__ == "__main__":
    write()
