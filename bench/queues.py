"""CPU time of single jobs and events. `python -m bench.queues [jobs] [backlog] [idle] [events] [echo]`.

jobs: one producer awaits each job, and eight workers take one job each; Ottla and Redis Streams (`redis-server`).
backlog: Ottla's cost per job with 10 and with a million waiting jobs.
idle: Ottla's cost per job with 8 and with 200 workers.
events: `send_and_wait` and a consumer group, each event in a separate fetch; ottla.client and confluent-kafka.
echo: the same with the producer and the consumer in one thread.

Records have 100 bytes. Clients have default settings and separate processes. The sides alternate, and a ratio is the
median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Semaphore
from pathlib import Path
from statistics import median
from typing import Any, Final

import confluent_kafka
import redis

from bench import wire
from bench.security import SecuredOttla, stores
from bench.servers import Ottla, Server, free_port, process_cpu_seconds
from ottla.client import Consumer, NewTopic, Producer, sync
from tests.kit.certificates import Authority

VALUE: Final = b"x" * 100
WORKERS: Final = 8
"""Also the maximum number of worker processes. More workers are threads of these."""
WARMING_JOBS: Final = 100
PATIENCE_S: Final = 60
PROCESSES: Final = multiprocessing.get_context("forkserver")


class Redis(Server):
    name = "Redis"

    def command(self) -> list[str]:
        place = ["--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(self.directory)]
        return ["redis-server", *place, "--appendonly", "yes", "--save", ""]


@dataclass(frozen=True)
class Target:
    """What a client connects to. `name` is the topic or stream, and the group."""

    port: int
    name: str = "jobs"
    trust_store: str | None = None

    @property
    def config(self) -> dict[str, Any]:
        tls = {"security.protocol": "SSL", "ssl.ca.location": self.trust_store} if self.trust_store else {}
        return {"bootstrap.servers": f"127.0.0.1:{self.port}", **tls}

    @property
    def group_config(self) -> dict[str, Any]:
        return self.config | {"group.id": self.name, "auto.offset.reset": "earliest"}


Turns = Iterator[None]
"""Yields once for each record that a producer must send."""
Done = Callable[[], object]


def ottla_sends(target: Target, turns: Turns) -> None:
    with sync.Producer(target.config) as producer:
        for _ in turns:
            producer.send_and_wait(target.name, VALUE)


def asyncio_sends(target: Target, turns: Turns) -> None:
    async def send() -> None:
        async with Producer(target.config) as producer:
            for _ in turns:
                await producer.send_and_wait(target.name, VALUE)

    asyncio.run(send())


def confluent_sends(target: Target, turns: Turns) -> None:
    producer = confluent_kafka.Producer(target.config)
    for _ in turns:
        producer.produce(target.name, VALUE)
        producer.flush()


def redis_sends(target: Target, turns: Turns) -> None:
    client = redis.Redis(port=target.port)
    for _ in turns:
        client.xadd(target.name, {"job": VALUE})


def ottla_works(target: Target, done: Done) -> None:
    with sync.ShareConsumer(target.config, group_id=target.name) as consumer:
        consumer.subscribe(target.name)
        consumer.run(lambda _: done(), concurrency=1)


def redis_works(target: Target, done: Done) -> None:
    client, name = redis.Redis(port=target.port), f"{os.getpid()}-{threading.get_ident()}"
    while True:
        streams: Any = client.xreadgroup(target.name, name, {target.name: ">"}, count=1, block=500)
        for _, jobs in streams:
            done()
            client.xack(target.name, target.name, jobs[0][0])


def ottla_reads(target: Target, done: Done) -> None:
    with sync.Consumer(target.group_config) as consumer:
        consumer.subscribe(target.name)
        for _ in consumer:
            done()


def asyncio_reads(target: Target, done: Done) -> None:
    async def read() -> None:
        async with Consumer(target.group_config) as consumer:
            await consumer.subscribe(target.name)
            async for _ in consumer:
                done()

    asyncio.run(read())


def confluent_reads(target: Target, done: Done) -> None:
    consumer = confluent_kafka.Consumer(target.group_config)
    consumer.subscribe([target.name])
    while True:
        if (message := consumer.poll(1)) is not None and message.error() is None:
            done()


def ottla_echoes(target: Target, turns: Turns) -> None:
    with sync.Producer(target.config) as producer, sync.Consumer(target.group_config) as consumer:
        consumer.subscribe(target.name)
        records = iter(consumer)
        for _ in turns:
            producer.send_and_wait(target.name, VALUE)
            next(records)


def asyncio_echoes(target: Target, turns: Turns) -> None:
    async def echo() -> None:
        async with Producer(target.config) as producer, Consumer(target.group_config) as consumer:
            await consumer.subscribe(target.name)
            for _ in turns:
                await producer.send_and_wait(target.name, VALUE)
                await anext(consumer)

    asyncio.run(echo())


def confluent_echoes(target: Target, turns: Turns) -> None:
    producer, consumer = confluent_kafka.Producer(target.config), confluent_kafka.Consumer(target.group_config)
    consumer.subscribe([target.name])
    for _ in turns:
        producer.produce(target.name, VALUE)
        producer.flush()
        while (message := consumer.poll(1)) is None or message.error() is not None:
            pass


@dataclass
class Side:
    """One producer and its readers, with the microseconds per record of each round."""

    label: str
    server: Server
    target: Target
    sends: Callable[[Target, Turns], None] = ottla_sends
    reads: Callable[[Target, Done], None] = ottla_works
    readers: int = WORKERS
    is_paced: bool = False
    """Whether the producer sends a record only when one is done, which keeps the backlog constant."""
    figures: dict[str, list[float]] = field(default_factory=dict)

    def median(self, figure: str) -> float:
        return median(self.figures[figure])


def _produce(
    sends: Callable[[Target, Turns], None], target: Target, is_paced: bool, done: Semaphore | None, orders: Connection
) -> None:
    def turns() -> Turns:
        while True:
            count = orders.recv()
            for _ in range(count):
                yield
                if done is not None and is_paced:
                    done.acquire()
            if done is not None and not is_paced:
                for _ in range(count):
                    done.acquire()
            orders.send(None)

    sends(target, turns())


def _read(reads: Callable[[Target, Done], None], target: Target, threads: int, done: Semaphore, may: Semaphore) -> None:
    def finish() -> None:
        may.acquire()  # blocks only between two rounds, so that a backlog stays
        done.release()

    for _ in range(threads - 1):
        threading.Thread(target=reads, args=(target, finish), daemon=True).start()
    reads(target, finish)


@contextmanager
def _started(side: Side) -> Iterator[Callable[[int], dict[str, float]]]:
    """Start a side's clients, and yield the function that runs one round of some records."""
    done, may, (ours, theirs) = PROCESSES.Semaphore(0), PROCESSES.Semaphore(0), PROCESSES.Pipe()
    count = min(side.readers, WORKERS)
    producing = (side.sends, side.target, side.is_paced, done if count else None, theirs)
    producer = PROCESSES.Process(target=_produce, args=producing)
    arguments = (side.reads, side.target, side.readers // max(count, 1), done, may)
    readers = [PROCESSES.Process(target=_read, args=arguments) for _ in range(count)]

    def run(records: int) -> dict[str, float]:
        before, began_s = {part: sum(map(process_cpu_seconds, pids[part])) for part in pids}, time.monotonic()
        for _ in range(records):
            may.release()
        ours.send(records)
        if not ours.poll(PATIENCE_S + records / 20):
            raise RuntimeError(f"{side.label}: the records were not all read")
        ours.recv()
        rate = records / (time.monotonic() - began_s)
        spent = {part: (sum(map(process_cpu_seconds, pids[part])) - before[part]) / records * 1e6 for part in pids}
        return spent | {"clients": spent["producer"] + spent["readers"], "all": sum(spent.values()), "per s": rate}

    with ExitStack() as stack:
        for process in (producer, *readers):
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        parts: dict[str, Any] = {"server": [side.server.process], "producer": [producer], "readers": readers}
        pids = {part: [process.pid for process in processes] for part, processes in parts.items()}
        print(f"{side.label}: process ids {pids}", file=sys.stderr, flush=True)
        yield run


def compare(sides: list[Side], options: argparse.Namespace) -> list[Side]:
    """Run the sides that `--sides` selects in turns, and print their medians."""
    sides = [side for side in sides if any(word in side.label for word in options.sides)]
    with ExitStack() as stack:
        runs = [stack.enter_context(_started(side)) for side in sides]
        for side, run in zip(sides, runs, strict=True):
            run(WARMING_JOBS)
            if side.readers and side.reads is ottla_works:
                _wait_for_members(side)
                run(WARMING_JOBS)
        for _ in range(options.rounds):
            for side, run in zip(sides, runs, strict=True):
                for figure, value in run(options.count).items():
                    side.figures.setdefault(figure, []).append(value)
    for side in sides:
        print(f"  {side.label:24}", "  ".join(f"{figure} {side.median(figure):5.0f}" for figure in side.figures))
    return sides


def _wait_for_members(side: Side) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    with sync.Admin(side.target.config) as admin:
        while True:
            members = admin.groups.describe(side.target.name).members
            if sum(bool(member.assignment) for member in members) >= side.readers:
                return
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"{side.label}: not all workers have an assignment")
            time.sleep(0.2)


def ratio(ours: Side, theirs: Side, figure: str, goal: float) -> None:
    if ours.figures and theirs.figures:
        ratios = (a / b for a, b in zip(ours.figures[figure], theirs.figures[figure], strict=True))
        print(f"  {figure}, {ours.label} / {theirs.label}: {median(ratios):.2f} (goal {goal})")


def queue(stack: ExitStack, directory: Path, label: str) -> Side:
    """Start a broker with one queue."""
    server = stack.enter_context(Ottla(directory / label))
    target = Target(server.port)
    with sync.Admin(target.config) as admin:
        admin.queues.create(target.name)
    return Side(label, server, target)


def fill(side: Side, *, single: int, bulk: int) -> Side:
    """Write `single` jobs in one batch each, as `send_and_wait` does, and then `bulk` jobs in full batches."""
    frame = wire.produce_frame(side.target.name, 0, VALUE)
    with (
        socket.create_connection(("127.0.0.1", side.target.port)) as connection,
        connection.makefile("rb") as responses,
    ):
        for first in range(0, single, 100):
            connection.sendall(frame * (count := min(100, single - first)))
            for _ in range(count):
                responses.read(int.from_bytes(responses.read(4)))
    with sync.Producer(side.target.config) as producer:
        producer.send_many((VALUE for _ in range(bulk)), topic=side.target.name)
    return replace(side, is_paced=True, figures={})


def jobs(stack: ExitStack, directory: Path, options: argparse.Namespace) -> None:
    server = stack.enter_context(Redis(directory / "redis"))
    ours, theirs = (
        queue(stack, directory, "Ottla"),
        Side("Redis", server, Target(server.port), redis_sends, redis_works),
    )
    with redis.Redis(port=server.port) as client:
        client.xgroup_create(theirs.target.name, theirs.target.name, mkstream=True)
    compare([ours, theirs], options)
    ratio(ours, theirs, "server", 3)
    ratio(ours, theirs, "all", 1.5)


def backlog(stack: ExitStack, directory: Path, options: argparse.Namespace) -> None:
    # The workers never get beyond the single jobs, nor does a read of 1 MiB.
    single = options.count * options.rounds + 2 * WARMING_JOBS + 10_000
    short = fill(queue(stack, directory, "10"), single=10, bulk=0)
    long = fill(queue(stack, directory, "a million"), single=single, bulk=1_000_000 - single)
    batched = fill(queue(stack, directory, "a million in batches"), single=0, bulk=1_000_000)
    compare([short, long, batched], options)
    for side in (long, batched):
        ratio(side, short, "server", 1.5)
        ratio(side, short, "all", 1.5)


def idle(stack: ExitStack, directory: Path, options: argparse.Namespace) -> None:
    few, many = (replace(queue(stack, directory, f"{n} workers"), readers=n, is_paced=True) for n in (WORKERS, 200))
    compare([few, many], options)
    ratio(many, few, "server", 1.5)
    ratio(many, few, "all", 1.5)


def events(stack: ExitStack, directory: Path, options: argparse.Namespace, *, is_echo: bool = False) -> None:
    server, authority, tls_port = SecuredOttla(directory / "events"), Authority(directory), free_port()
    server.more = stores(authority) | {"listeners": f"PLAINTEXT://{server.bootstrap},SSL://127.0.0.1:{tls_port}"}
    stack.enter_context(server)
    clients = {
        "confluent": (confluent_sends, confluent_reads, confluent_echoes),
        "blocking": (ottla_sends, ottla_reads, ottla_echoes),
        "asyncio": (asyncio_sends, asyncio_reads, asyncio_echoes),
    }
    sides = {}
    for kind, port, trust_store in (("plain", server.port, None), ("TLS", tls_port, authority.trust_store)):
        for client, (sends, reads, echoes) in clients.items():
            target = Target(port, f"{client}-{kind}", trust_store)
            with sync.Admin(server.bootstrap) as admin:
                admin.topics.create([NewTopic(name=target.name, partitions=1)])
            side = Side(f"{client} {kind}", server, target, sends, reads, readers=1, is_paced=True)
            sides[client, kind] = replace(side, sends=echoes, readers=0) if is_echo else side
    compare(list(sides.values()), options)
    for (client, kind), side in sides.items():
        if client != "confluent":
            ratio(side, sides["confluent", kind], "clients", 2 if client == "blocking" else 2.5)


def echo(stack: ExitStack, directory: Path, options: argparse.Namespace) -> None:
    events(stack, directory, options, is_echo=True)


def main() -> None:
    cases = {each.__name__: each for each in (jobs, backlog, idle, events, echo)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", help="The default is all.")
    parser.add_argument("--count", type=int, default=300, help="Records per round.")
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--sides", nargs="+", default=[""], help="Run only the sides whose label has one of these.")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(cases):
        parser.error(f"unknown case {unknown.pop()!r}: choose from {', '.join(cases)}")
    PROCESSES.set_forkserver_preload(["bench.security", "ottla.client.sync", "redis"])
    for name in options.cases or cases:
        print(f"{name}: µs of CPU per record, medians of {options.rounds} rounds of {options.count}", flush=True)
        with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory, ExitStack() as stack:
            cases[name](stack, Path(directory), options)
    print(f"load average {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
