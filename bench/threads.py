"""Several I/O threads: the share of their time in which they hold shared locks, and the CPU per request.

    python -m bench.threads

The share is the time from acquiring a lock to releasing it, by the wall clock, over the CPU time of the I/O threads.
It includes the stopwatch's own cost, and any time in which a thread has lost its core while it held a lock. Holds of
more than 100 µs are mostly of that kind, so they are also shown separately.

- Broker-wide locks: all mutexes that `ottla_log::locking::lock` takes. Those are the inboxes, the queue to Python, the
  queues of writers, readers and validators, the sets of changed partitions, quota meters and fetch session slots.
- All shared locks: those, and the locks of single partitions and segments. Two threads wait for each other there only
  if they serve the same partition at once.
- Not counted: the lock of a thread's own state, which Python's calls take but no other I/O thread; the read lock of the
  broker epochs; and locks in the allocator and the kernel.
"""

from __future__ import annotations

import argparse
import os
import socket
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from bench.servers import Ottla, Server
from bench.wire import FETCH, PRODUCE, check, create_topic, framed, produce_frame
from ottla._native import time_locks
from ottla._protocol.header import decode_response_frame
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.versions import ApiKey
from ottla.testing.broker import EmbeddedBroker

PARTITIONS: Final = 50
THREADS: Final = 4


@dataclass(frozen=True)
class Load:
    """Connections that all send a request, and then all read their responses."""

    name: str
    producers: int
    record_bytes: int
    consumers: int = 0
    """Each waits for one partition, in a fetch session."""
    pipelined: int = 1
    """Produce requests that arrive in one packet."""


LOADS: Final = (
    Load("500 producers of 100 B", 500, 100),
    Load("200 producers of 100 B, 200 consumers", 200, 100, consumers=200),
    Load("200 producers of 16 kB, 200 consumers", 200, 16_000, consumers=200),
    Load("500 producers of 100 B, 5 requests per packet", 500, 100, pipelined=5),
)


class Clients:
    """The connections of a load, on a new topic."""

    def __init__(self, stack: ExitStack, port: int, topic: str, load: Load) -> None:
        create_topic(port, topic, partitions=PARTITIONS)
        self._topic, self._load = topic, load

        def connect() -> tuple[socket.socket, BinaryIO]:
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            return connection, stack.enter_context(connection.makefile("rb"))

        self._producers = [connect() for _ in range(load.producers)]
        self._consumers = [connect() for _ in range(load.consumers)]
        value = bytes(load.record_bytes)
        self._frames = [produce_frame(topic, index, value) * load.pipelined for index in range(PARTITIONS)]
        self._positions = [(0, 0, 0)] * load.consumers
        """Each consumer's session id, session epoch and offset."""

    def run(self, rounds: int) -> int:
        """Return the number of requests."""
        for _ in range(rounds):
            for number, (connection, _) in enumerate(self._consumers):
                connection.sendall(self._fetch_frame(number))
            for number, (connection, _) in enumerate(self._producers):
                connection.sendall(self._frames[number % PARTITIONS])
            for _, responses in self._producers:
                frames = [_receive(responses) for _ in range(self._load.pipelined)]
            produced = decode_response_frame(ApiKey.PRODUCE, PRODUCE, frames[-1]).message
            check(produced.responses[0].partition_responses[0].error_code, "Produce")
            for number, (_, responses) in enumerate(self._consumers):
                fetched = decode_response_frame(ApiKey.FETCH, FETCH, _receive(responses)).message
                check(fetched.error_code, "Fetch")
                data = fetched.responses[0].partitions[0]
                check(data.error_code, "Fetch")
                self._positions[number] = (fetched.session_id, self._positions[number][1] + 1, data.high_watermark)
        return rounds * (self._load.producers * self._load.pipelined + self._load.consumers)

    def _fetch_frame(self, number: int) -> bytes:
        session_id, epoch, offset = self._positions[number]
        wanted = FetchPartition(partition=number % PARTITIONS, fetch_offset=offset, partition_max_bytes=1 << 20)
        topics = (FetchTopic(topic=self._topic, partitions=(wanted,)),)
        request = FetchRequest(
            max_wait_ms=60_000, min_bytes=1, session_id=session_id, session_epoch=epoch, topics=topics
        )
        return framed(ApiKey.FETCH, FETCH, request)


def _receive(responses: BinaryIO) -> bytes:
    return responses.read(int.from_bytes(responses.read(4)))


def io_threads_cpu_ns() -> int:
    """Return the CPU time of this process's I/O threads."""
    names = Path("/proc/self/task").glob("*/comm")
    ids = [int(name.parent.name) for name in names if name.read_text() == "ottla-io\n"]
    return sum(time.clock_gettime_ns(~thread_id << 3 | 6) for thread_id in ids)  # Linux: a thread's CPU clock


def lock_shares(load: Load, rounds: int) -> list[float]:
    """Return the percentages of the broker-wide and of all shared locks, each with and without the long holds."""

    def totals() -> list[int]:
        held = [ns for _, total_ns, long_ns in time_locks() for ns in (total_ns, total_ns - long_ns)]
        return [io_threads_cpu_ns(), *held]

    with EmbeddedBroker(settings={"num.network.threads": str(THREADS)}) as broker, ExitStack() as stack:
        clients = Clients(stack, broker.port, "locks", load)
        clients.run(3)
        before = totals()
        clients.run(rounds)
        cpu_ns, *held_ns = (end - start for start, end in zip(before, totals(), strict=True))
    return [100 * ns / cpu_ns for ns in held_ns]


def cpu_per_request(servers: list[Server], load: Load, rounds: int, repeats: int) -> list[float]:
    """Return each broker's median CPU µs per request. The brokers take turns."""

    def measure(server: Server, clients: Clients) -> float:
        before_s = server.cpu_seconds()
        requests = clients.run(rounds)
        return (server.cpu_seconds() - before_s) / requests * 1e6

    with ExitStack() as stack:
        runs: list[Callable[[], float]] = [
            partial(measure, server, Clients(stack, server.port, server.fresh("cpu"), load)) for server in servers
        ]
        _warm_up, *results = ([run() for run in runs] for _ in range(1 + repeats))
    return [statistics.median(column) for column in zip(*results, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=50, help="requests per connection and measurement")
    parser.add_argument("--repeats", type=int, default=5)
    options = parser.parse_args()
    print(f"Load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores.\n")
    print(f"| % of {THREADS} threads' time | broker-wide locks | without long holds | all shared locks | without |")
    print("| --- | ---: | ---: | ---: | ---: |")
    for load in LOADS:
        results = [lock_shares(load, options.rounds) for _ in range(options.repeats)]
        medians = (f"{statistics.median(column):.1f}" for column in zip(*results, strict=True))
        print(f"| {load.name} | {' | '.join(medians)} |", flush=True)
    print(f"\n| broker CPU per request, µs | 1 thread | {THREADS} threads |\n| --- | ---: | ---: |")
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        servers: list[Server] = []
        for threads in (1, THREADS):
            server = Ottla(Path(directory, str(threads)))
            server.settings = f"num.network.threads={threads}"
            servers.append(stack.enter_context(server))
        for load in LOADS:
            found = cpu_per_request(servers, load, options.rounds // 2, options.repeats)
            print(f"| {load.name} | {found[0]:.1f} | {found[1]:.1f} |", flush=True)


if __name__ == "__main__":
    main()
