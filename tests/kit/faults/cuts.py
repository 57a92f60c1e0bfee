"""Measure the longest gap between acknowledgements during network partitions. Requires root and iproute2.

`python -m tests.kit.faults.cuts DIRECTORY --rounds 3`

Uses the producer of `bench.failover`. Each fault lasts until every topic partition accepts records again.
"""

from __future__ import annotations

import argparse
import random
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.failover import PARTITIONS, PRODUCER, SHORT_TIMEOUTS, TOPIC, Load, wait_whole
from ottla.client import NewTopic
from ottla.client.sync import Admin
from tests.kit.faults.hosts import OTTLA, Host, address, cut, isolated, start_hosts
from tests.kit.waiting import wait_until

GOAL_S: Final = 5
CUTS: Final = (
    *(f"{cut}-{role}" for cut in ("unplug", "isolate", "mute") for role in ("leader", "controller")),
    "link-leader",
    "link-controller",
)
"""A node loses all links, its links to other nodes, their outgoing half, or the link to one non-controller node."""


@contextmanager
def _cut(kind: str, victim: Host, others: list[Host]) -> Iterator[None]:
    others = others[:1] if kind == "link" else others
    if kind == "unplug":
        with victim.unplugged():
            yield
    else:
        with cut([victim], others), cut([] if kind == "mute" else others, [victim]):
            yield


def _gap_s(hosts: list[Host], servers: str, name: str) -> float:
    wait_whole(servers)
    with Admin(servers) as admin:
        controller_id = admin.cluster.describe_quorum().leader_id
    kind, _, role = name.partition("-")
    ordered = sorted(random.sample(hosts, len(hosts)), key=lambda host: host.node_id == controller_id)
    victim = ordered.pop(-1 if role == "controller" else 0)
    load = Load({"bootstrap.servers": servers, **PRODUCER, **SHORT_TIMEOUTS})
    with load.running():
        time.sleep(1 + random.random())  # vary the fault's phase relative to librdkafka's one-second timers
        with _cut(kind, victim, ordered):
            load.wait_served()
        wait_whole(servers)
        load.wait_served()
    return load.longest_gap_s


def main(directory: Path, *, only: list[str], rounds: int) -> None:
    directory.mkdir(exist_ok=True)
    hosts = start_hosts(directory, brokers=3, voters=3, program=OTTLA)
    wait_until(lambda: all("listening on" in host.log.read_text() for host in hosts))
    servers = ",".join(f"{address(host.node_id)}:9092" for host in hosts)
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name=TOPIC, partitions=PARTITIONS, replication_factor=3)])
    missed = []
    for name in only:
        gaps_s = [_gap_s(hosts, servers, name) for _ in range(rounds)]
        each = " ".join(f"{gap_s:.2f}" for gap_s in gaps_s)
        print(f"{name}: median {statistics.median(gaps_s):.2f} s, goal {GOAL_S} s ({each})", flush=True)
        missed += [name] * (statistics.median(gaps_s) > GOAL_S)
    sys.exit(f"missed: {missed}" if missed else 0)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--only", nargs="+", choices=CUTS, default=CUTS)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    isolated()
    main(**vars(arguments))
