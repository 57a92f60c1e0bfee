"""Job queues and Celery, against Redis. The CPU time is that of the server, the sender and the workers together."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import redis

from bench.harness import Bench, Case, Figures, Metric, Program, Sides, expect, wait
from bench.records import fresh
from bench.servers import Redis, Server, SyncedOttla
from bench.workers import Email
from ottla.client import Topic, sync
from ottla.errors import NotFoundError

WORKERS: Final = 4
JOB: Final = Email("ada@example.com", "welcome")


def ottla_and_redis(bench: Bench) -> Sequence[Sequence[Server]]:
    return [[bench.enter_context(kind(bench.directory / kind.name))] for kind in (SyncedOttla, Redis)]


def _done_file(bench: Bench) -> Path:
    (done := bench.directory / fresh("done")).touch()
    return done


def _side(
    server: Server, workers: Sequence[Program], done: Path, send: Callable[[], object], count: int, what: str
) -> Callable[[], Figures]:
    """Each round sends `count` jobs, one at a time, and waits until the workers have completed them."""

    def others_cpu_s() -> float:
        return sum(part.cpu_seconds() for part in (server, *workers))

    def run() -> Figures:
        target, before_s = done.stat().st_size + count, others_cpu_s()
        began_s, own_s = time.monotonic(), time.process_time()
        for _ in range(count):
            send()
        workers[0].wait_for(lambda: done.stat().st_size >= target, "the jobs", interval_s=0.005)
        took_s, own_s = time.monotonic() - began_s, time.process_time() - own_s
        cpu_s = others_cpu_s() - before_s + own_s
        expect(done.stat().st_size, target, "completed jobs")
        return {
            Metric(f"{what}: CPU of server and clients", "µs per job"): cpu_s / count * 1e6,
            Metric(f"{what}: throughput", "jobs/s"): count / took_s,
        }

    return run


def jobs(bench: Bench) -> Sides:
    (ours,), (theirs,) = bench.servers
    queue = Topic(name := "emails", Email, format="json")
    admin, producer = (bench.enter_context(kind(ours.bootstrap)) for kind in (sync.Admin, sync.Producer))
    admin.queues.create(name)
    client = bench.enter_context(redis.Redis(port=theirs.port))
    client.xgroup_create(name, name, mkstream=True)

    def assigned_workers() -> int:
        with suppress(NotFoundError):
            return sum(bool(member.assignment) for member in admin.groups.describe(name).members)
        return 0

    def side(server: Server, send: Callable[[], object], ready: Callable[[], int]) -> Callable[[], Figures]:
        done, command = _done_file(bench), (sys.executable, "-m", "bench.workers", server.name.lower(), server.port)
        workers = [bench.spawn(*command, name, DONE=str(done)) for _ in range(WORKERS)]
        wait(lambda: ready() == WORKERS, "the workers", interval_s=0.2)
        return _side(server, workers, done, send, bench.scaled(1500), f"Jobs, sent one at a time to {WORKERS} workers")

    return (
        side(
            ours,
            lambda: producer.send_and_wait(queue, JOB),
            assigned_workers,
        ),
        side(
            theirs,
            lambda: client.xadd(name, {"job": json.dumps(asdict(JOB))}),
            lambda: client.info("clients")["blocked_clients"],
        ),
    )


def celery_tasks(bench: Bench) -> Sides:
    import celery

    def side(server: Server) -> Callable[[], Figures]:
        url, done = f"{server.name.lower()}://{server.bootstrap}", _done_file(bench)
        command = (sys.executable, "-m", "celery", "-q", "-A", "bench.celery_app", "-b", url, "worker", "-c", 2)
        worker = bench.spawn(*command, DONE=str(done))
        app = bench.enter_context(celery.Celery(broker=url, set_as_current=False))
        what = "Celery, empty tasks with `acks_late`"
        return _side(server, [worker], done, lambda: app.send_task("empty"), bench.scaled(700), what)

    return [side(server) for (server,) in bench.servers]


CASES: Final = (
    Case(jobs, "Redis Streams", ottla_and_redis),
    Case(celery_tasks, "Redis", ottla_and_redis, extra="celery"),
)
