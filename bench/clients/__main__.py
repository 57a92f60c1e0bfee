"""Compare ottla.client with confluent-kafka on one broker: CPU time per record, and median acknowledgement latency.

Each measurement runs in a separate process. The clients alternate; medians of the rounds are compared.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

from bench.clients.cases import BATCH, CASES, PARTITIONS, VALUE
from ottla.client import sync
from ottla.testing.broker import BrokerProcess
from ottla.testing.inspector import Inspector

TITLES = {
    "produce": "send, one by one",
    "send_many": "send_many",
    "consume": "consume objects",
    "arrow": "consume as Arrow",
    "latency": "one record, linger 0",
}
Medians = dict[str, dict[str, float]]
"""Microseconds per record, by case and client."""


def goal(case: str, client: str) -> float:
    """Return the allowed fraction of confluent-kafka's time."""
    latency = 1.2 if client == "blocking" else 2
    return {"produce": 0.5, "send_many": 0.3, "consume": 0.8, "arrow": 0.15, "latency": latency}[case]


def measure(servers: str, cases: list[str], count: int, rounds: int) -> Medians:
    broker = Inspector(servers)
    full = broker.create_topic(partitions=PARTITIONS)
    with sync.Producer(servers) as producer:
        producer.send_many((VALUE for _ in range(count)), topic=full)
    spent: dict[str, dict[str, list[float]]] = {case: {client: [] for client in CASES[case]} for case in cases}
    for _ in range(rounds):
        for case, clients in spent.items():
            for client, values in clients.items():
                topic = full if case in ("consume", "arrow") else broker.create_topic(partitions=PARTITIONS)
                command = [sys.executable, "-m", "bench.clients.cases", case, client, servers, topic, str(count)]
                # pyarrow loads NumPy, whose idle threads would spin and count as client CPU time.
                values.append(
                    1e6 * float(subprocess.check_output(command, env=os.environ | {"OPENBLAS_NUM_THREADS": "1"}))
                )
                if topic != full:
                    broker.admin.topics.delete(topic)
    broker.admin.topics.delete(full)
    broker.close_clients()
    return {case: {c: statistics.median(values) for c, values in clients.items()} for case, clients in spent.items()}


def plot(medians: Medians, path: Path, caption: str) -> None:
    from matplotlib.figure import Figure

    figure = Figure(figsize=(2.4 * len(medians) + 1, 2.8), layout="constrained")
    for axes, (case, clients) in zip(
        figure.subplots(1, len(medians), sharey=True, squeeze=False)[0], medians.items(), strict=True
    ):
        bars = axes.barh(list(clients), list(clients.values()), color=["#999999", *["#1f77b4"] * 3])
        axes.bar_label(bars, fmt="%.3g", padding=3)
        for row, client in enumerate(clients):
            if client != "confluent":
                axes.vlines(goal(case, client) * clients["confluent"], row - 0.5, row + 0.5, "#d62728", "dotted")
        axes.set(title=TITLES[case], xlabel="µs, p50" if case == "latency" else "µs of CPU a record", ylim=(3.6, -0.6))
        axes.margins(x=0.25)
        axes.spines[["top", "right"]].set_visible(False)
    figure.suptitle(f"{caption}. Less is better; dotted: the goal.", fontsize=10)
    path.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(path, dpi=100)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--servers", help="A broker that runs already.")
    parser.add_argument("--records", type=int, default=500_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=list(CASES), default=list(CASES))
    parser.add_argument("--plot", type=Path, default=Path(tempfile.gettempdir()) / "ottla-clients.png")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    count = max(options.records // BATCH, 1) * BATCH
    with ExitStack() as stack:
        if not (servers := options.servers):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            servers = stack.enter_context(BrokerProcess(directory / "d")).bootstrap_servers
        medians = measure(servers, options.only, count, options.rounds)
    if options.json:
        print(json.dumps(medians))
        return
    caption = f"{count} records of {len(VALUE)} B, medians of {options.rounds} rounds"
    caption += f", {os.cpu_count()} cores at load {os.getloadavg()[0]:.1f}"
    print(caption)
    for case, clients in medians.items():
        for client, spent_us in clients.items():
            share = f"{spent_us / clients['confluent']:5.2f} of confluent's (goal {goal(case, client)})"
            print(f"{case:10} {client:10} {spent_us:8.2f} us  {'' if client == 'confluent' else share}")
    if find_spec("matplotlib") is None:
        print("no plot: it needs matplotlib (make .venv/.group-bench)")
    else:
        plot(medians, options.plot, caption)
        print(f"plot: {options.plot}")


if __name__ == "__main__":
    main()
