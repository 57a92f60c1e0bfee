"""A queue on three brokers accounts for every job, while workers and brokers are killed."""

from __future__ import annotations

import random
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from ottla.client import TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import KafkaError
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import wait_formed
from tests.kit.queue_worker import CONCURRENCY, LOCK_S

QUEUE = "jobs"
WORKERS = 4
ATTEMPTS = 5
KINDS = {"plain": 94_000, "delayed": 4_000, "flaky": 1_000, "slow": 700, "failing": 290, "long": 6, "killing": 4}
"""The weight of each kind of job."""
STEP = 250
BACKLOG_MAX = 4_000


class Run:
    def __init__(self, cluster: LocalCluster, admin: Admin, producer: Producer, folder: Path, seed: int) -> None:
        self.cluster, self.admin, self.producer, self.folder = cluster, admin, producer, folder
        self.random = random.Random(seed)
        self.workers: list[subprocess.Popen[bytes]] = []
        self.kinds: list[str] = []
        self.due_ms: dict[int, int] = {}
        self.events: Counter[str] = Counter()
        self._down: tuple[int, float] | None = None

    def keep_running(self) -> None:
        """Replace the workers that have ended, and start a broker that has been down for long enough."""
        self.events["dead workers"] += sum(worker.poll() == -signal.SIGKILL for worker in self.workers)
        self.workers = [worker for worker in self.workers if worker.returncode is None]
        while len(self.workers) < WORKERS:
            words = ["-m", "tests.kit.queue_worker", self.cluster.bootstrap_servers, QUEUE, str(self.folder / "log")]
            with (self.folder / "errors").open("ab") as errors:
                self.workers.append(subprocess.Popen([sys.executable, *words], stderr=errors))
        if self._down is not None and time.monotonic() > self._down[1]:
            self.cluster.nodes[self._down[0]].start()
            self._down = None

    def stop_a_worker(self) -> None:
        self.events["stopped workers"] += 1
        self.workers[0].terminate()  # the oldest one, which has installed its signal handler

    def kill_something(self) -> None:
        if self._down is None and self.random.random() < 0.4 and self._is_in_sync():
            node_id = self.random.choice(list(self.cluster.nodes))
            self.cluster.nodes[node_id].kill()
            self._down = node_id, time.monotonic() + self.random.uniform(0, 12)
            self.events["dead brokers"] += 1
        else:
            self.random.choice(self.workers).kill()

    def _is_in_sync(self) -> bool:
        views = self.admin.topics.list_topics(internal=True)
        return all(len(partition.isr) == 3 for view in views for partition in view.partitions.values())

    def unfinished(self) -> int | None:
        with suppress(KafkaError):
            queue = self.admin.queues.describe(QUEUE, timeout_ms=3_000)
            if (jobs := queue.jobs) is not None and queue.delayed is not None:
                return jobs.waiting + jobs.running + jobs.retrying + jobs.dying + queue.delayed
        return None

    def wait_for_backlog(self, at_most: int, *, times: int = 1) -> None:
        deadline_s, seen = time.monotonic() + 300, 0
        while seen < times:
            self.keep_running()
            left = self.unfinished()
            seen = seen + 1 if left is not None and left <= at_most else 0
            assert time.monotonic() < deadline_s, self.admin.queues.describe(QUEUE)
            time.sleep(0.5 if seen < times else 0)

    def send(self, count: int, fault: Callable[[], None], faults: int, *, without: str = "") -> None:
        """Send jobs in steps, with `faults` faults among them, and wait until all are finished."""
        weights = {kind: weight for kind, weight in KINDS.items() if kind != without}
        kinds = [*weights, *self.random.choices(list(weights), list(weights.values()), k=count - len(weights))]
        self.random.shuffle(kinds)
        steps = range(0, count, STEP)
        faulty = set(self.random.sample(steps[1:], faults))
        for first in steps:
            for kind in kinds[first : first + STEP]:
                number, delay_ms = len(self.kinds), self.random.randint(1_000, 20_000) if kind == "delayed" else 0
                self.due_ms[number] = time.time_ns() // 1_000_000 + delay_ms
                self.kinds.append(kind)
                job = f"{number} {kind}".encode()
                self.producer.send(QUEUE, job, key=b"%d" % number, headers={"kind": kind.encode()}, delay_ms=delay_ms)
            self.producer.flush()
            if first in faulty:
                fault()
            self.wait_for_backlog(BACKLOG_MAX)
        self.wait_for_backlog(0, times=4)

    def check(self) -> tuple[int, int]:
        """Account for every job. Return how many attempts no handler started, and how many jobs completed twice."""
        started: defaultdict[int, set[int]] = defaultdict(set)
        done: Counter[int] = Counter()
        for line in (self.folder / "log").read_text().splitlines():
            event, number, attempt, at_ms = line.split()
            assert int(at_ms) >= self.due_ms[int(number)], f"job {number} ran early"
            started[int(number)].add(int(attempt))
            done[int(number)] += event == "done"
        dead = set()
        with Consumer(self.cluster.bootstrap_servers, auto_offset_reset="earliest") as consumer:
            consumer.assign([TopicPartition(f"dlq.{QUEUE}", 0)])
            for letter in (record for batch in consumer.read_to_end() for record in batch):
                dead.add(job := int(letter.key or b""))
                kind = self.kinds[job].encode()
                assert (letter.value, letter.headers[0]) == (b"%d %s" % (job, kind), ("kind", kind))
        assert not [(job, kind) for job, kind in enumerate(self.kinds) if not done[job] and job not in dead]
        assert dead >= {job for job, kind in enumerate(self.kinds) if kind in ("failing", "killing")}
        self.events["innocent dead letters"] = sum(self.kinds[job] not in ("failing", "killing") for job in dead)
        last = {job: ATTEMPTS if job in dead else max(started[job]) for job in range(len(self.kinds))}
        unstarted = sum(len(set(range(1, attempts + 1)) - started[job]) for job, attempts in last.items())
        return unstarted, sum(count > 1 for count in done.values())


@contextmanager
def running(folder: Path, seed: int) -> Iterator[Run]:
    settings = {"group.share.min.record.lock.duration.ms": "1000", "min.insync.replicas": "2"}
    with LocalCluster(folder / "data", brokers=3, settings=settings) as cluster:
        wait_formed(cluster)
        with Admin(cluster.bootstrap_servers) as admin, Producer(cluster.bootstrap_servers) as producer:
            admin.queues.create(QUEUE, partitions=3, backoff_ms=200, lock_duration_ms=LOCK_S * 1000)
            run = Run(cluster, admin, producer, folder, seed)
            try:
                yield run
            finally:
                for worker in run.workers:
                    worker.kill()
                    worker.wait()


@pytest.mark.soak
@pytest.mark.parametrize("count", [10_000, 100_000])
def test_every_job_is_completed_or_is_a_dead_letter(tmp_path: Path, fresh_seed: int, count: int) -> None:
    with running(tmp_path, fresh_seed) as run:
        # While no process dies, each attempt reaches a handler, also those of a worker that is shutting down.
        run.send(count // 5, run.stop_a_worker, 5, without="killing")
        assert run.check() == (0, 0)
        assert run.events["innocent dead letters"] == 0

        run.send(count - count // 5, run.kill_something, 4 + count // 5_000)
        unstarted, repeated = run.check()
        print(f"{count} jobs: {dict(run.events)}; {unstarted} attempts not started, {repeated} jobs completed twice")
        # A death costs at most the jobs that were in flight to or from the workers that it affects.
        in_flight = 3 * CONCURRENCY * (run.events["dead workers"] + WORKERS * run.events["dead brokers"])
        assert max(unstarted, repeated) <= in_flight
