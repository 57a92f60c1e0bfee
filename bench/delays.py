"""Memory, idle CPU and lateness of delayed jobs. `python -m bench.delays [--brokers 3] [--waiting N] [--due N]`.

It sends `--waiting` jobs with a delay of an hour, then one with a short delay, and `--due` jobs that are all due at
the same moment. On several brokers it then kills the leader of the waiting jobs, and counts them again.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from bench.servers import process_cpu_seconds
from ottla.client import LATEST, NewTopic, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.testing.cluster import LocalCluster

VALUE: Final = b"x" * 100
HOUR_MS: Final = 3_600_000


def resident_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) / 256


def idle_percent(pids: list[int]) -> str:
    before = list(map(process_cpu_seconds, pids))
    time.sleep(5)
    return ", ".join(f"{(process_cpu_seconds(pid) - was) * 20:.1f} %" for pid, was in zip(pids, before, strict=True))


def wait_for(admin: Admin, count: int) -> float:
    """Return the monotonic time at which the queue has had this many jobs."""
    at = TopicPartition("jobs", 0)
    while admin.offsets.list_offsets({at: LATEST})[at].offset < count:
        time.sleep(0.02)
    return time.monotonic()


def measure(cluster: LocalCluster, admin: Admin, producer: Producer[Any, Any], waiting: int, due: int) -> None:
    pids = [node.pid for node in cluster.nodes.values()]
    admin.topics.create([NewTopic(name="plain", partitions=len(pids) ** 2, replication_factor=len(pids))])
    time.sleep(2)
    print("idle CPU with an ordinary topic:", idle_percent(pids))
    admin.queues.create("jobs")
    producer.send_and_wait("jobs", VALUE, delay_ms=1)
    wait_for(admin, 1)
    empty_mib = list(map(resident_mib, pids))

    def print_memory(when: str) -> None:
        added = (f"{resident_mib(pid) - was:+.1f} MiB" for pid, was in zip(pids, empty_mib, strict=True) if pid)
        print(f"memory {when}:", ", ".join(added))

    for _ in range(waiting):
        producer.send("jobs", VALUE, delay_ms=HOUR_MS)
    producer.flush()
    sent_s = time.monotonic()
    level = producer.send_and_wait("jobs", VALUE, delay_ms=HOUR_MS).partition
    producer.send_and_wait("jobs", VALUE, delay_ms=1000)
    print(f"a delay of 1 s after {waiting} long ones is late by {wait_for(admin, 2) - sent_s - 1:.2f} s")
    print_memory(f"with {admin.queues.describe('jobs').delayed} waiting jobs")
    time.sleep(2)
    print("idle CPU with them:", idle_percent(pids))

    due_s, cpu_s = time.monotonic() + 5 + due / 50_000, sum(map(process_cpu_seconds, pids))
    for _ in range(due):
        producer.send("jobs", VALUE, delay_ms=max(due_s - time.monotonic(), 0) * 1000)
    producer.flush()
    first_s, last_s = wait_for(admin, 3) - due_s, wait_for(admin, 2 + due) - due_s
    print(f"{due} jobs that are due at once are late by {first_s:.2f} to {last_s:.2f} s")
    print(f"the brokers' CPU time for them: {(sum(map(process_cpu_seconds, pids)) - cpu_s) / due * 1e6:.0f} µs per job")
    print_memory("after their release")
    if len(pids) > 1:
        leader = admin.topics.describe("jobs.delayed")[0].partitions[level].leader_id
        pids[pids.index(cluster.nodes[leader].pid)] = 0
        cluster.nodes[leader].kill()
        print_memory(f"with {admin.queues.describe('jobs', timeout_ms=30_000).delayed} waiting jobs after a failover")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--brokers", type=int, default=3)
    parser.add_argument("--waiting", type=int, default=1_000_000)
    parser.add_argument("--due", type=int, default=100_000)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalCluster(Path(directory), brokers=options.brokers) as cluster,
        Admin(cluster.bootstrap_servers) as admin,
        Producer[Any, Any](cluster.bootstrap_servers) as producer,
    ):
        measure(cluster, admin, producer, options.waiting, options.due)


if __name__ == "__main__":
    main()
