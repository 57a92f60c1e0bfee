"""What quiet neighbours add to the cost of a request, on one broker: `python -m bench.quiet`.

Each load runs without and with its neighbours, in the same process. The memory that they take is reported too.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import socket
import statistics
import struct
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import Producer

from bench import pages
from bench.servers import Ottla, Server
from bench.wire import alter_group, check, commit_frame, create_topic, find_coordinator, framed, produce_frame
from ottla._native import build_batch
from ottla._protocol.header import decode_response_frame
from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.client import TopicPartition
from ottla.client.sync import Consumer, ShareConsumer

PARTITIONS = 5_000
NEIGHBOURS = 10_000
CONNECTIONS = 1_000
ROUNDS = 5
ROUND_REQUESTS = 200


class Connection:
    """A blocking connection for pre-encoded requests."""

    def __init__(self, server: Server) -> None:
        self._socket = socket.create_connection(("127.0.0.1", server.port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def round_trip(self, frame: bytes) -> bytes:
        self._socket.sendall(frame)
        (size,) = struct.unpack(">i", self._socket.recv(4, socket.MSG_WAITALL))
        return self._socket.recv(size, socket.MSG_WAITALL)

    def call(self, api: ApiKey, version: int, message: Any) -> Any:
        return decode_response_frame(api, version, self.round_trip(framed(api, version, message))).message

    def close(self) -> None:
        self._socket.close()


def costs_us(server: Server, step: Callable[[], object]) -> tuple[float, float]:
    """Return the broker's and this process's CPU time per step: the medians of several rounds, after a warm-up."""
    broker, client = [], []
    for _ in range(1 + ROUNDS):
        before_s, own_s = server.cpu_seconds(), time.process_time()
        for _ in range(ROUND_REQUESTS):
            step()
        broker.append((server.cpu_seconds() - before_s) / ROUND_REQUESTS * 1e6)
        client.append((time.process_time() - own_s) / ROUND_REQUESTS * 1e6)
    return statistics.median(broker[1:]), statistics.median(client[1:])


def deliveries(
    server: Server, connection: Connection, consumer: Any, topic: str, *, commits: bool = False
) -> tuple[float, float]:
    """Measure the delivery of one record at a time from partition 0, optionally with its commit."""
    frame = produce_frame(topic, 0, b"v" * 100)

    def deliver() -> None:
        connection.round_trip(frame)
        while not consumer.poll(1_000):
            pass
        if commits:
            consumer.commit()

    return costs_us(server, deliver)


def consumers(server: Server, connection: Connection) -> Iterator[tuple[str, list[float]]]:
    plain, committing, shared = [], [], []
    for topic, count in (("narrow", 1), ("wide", 1 + PARTITIONS)):
        create_topic(server.port, topic, partitions=count)
        settings: Any = {"group_id": f"{topic}-plain", "auto_offset_reset": "earliest", "enable_auto_commit": False}
        with Consumer(server.bootstrap, **settings) as consumer:
            consumer.assign([TopicPartition(topic, index) for index in range(count)])
            plain.append(deliveries(server, connection, consumer, topic))
            committing.append(deliveries(server, connection, consumer, topic, commits=True))
        alter_group(server.port, topic, "share.auto.offset.reset", "earliest")
        with ShareConsumer(server.bootstrap, group_id=topic) as member:
            member.subscribe(topic)
            while not member.poll(1_000):
                pass
            while member.poll(1_000):  # the backlog; after it, a fetch loads all other partitions
                pass
            shared.append(deliveries(server, connection, member, topic))
    for load, (alone, concurrent) in (
        ("a record for a consumer", plain),
        ("a record and its commit for a consumer", committing),
        ("a record for a share consumer", shared),
    ):
        yield f"{load} with {PARTITIONS} quiet partitions: broker", [alone[0], concurrent[0]]
        yield f"{load} with {PARTITIONS} quiet partitions: `ottla.client`", [alone[1], concurrent[1]]


def compare(server: Server, step: Callable[[], object], neighbours: Iterable[object]) -> tuple[list[float], float]:
    """Return the broker's cost of a step before and after the neighbours are created, and the KiB of each."""
    alone_us, before_bytes = costs_us(server, step)[0], server.resident_bytes()
    count = sum(1 for _ in neighbours)
    size_kib = (server.resident_bytes() - before_bytes) / count / 1024
    return [alone_us, costs_us(server, step)[0]], size_kib


def find_transaction_coordinator(server: Server) -> None:
    """Create the transaction state topic, and wait until its coordinator responds."""
    producer: Any = Producer({"bootstrap.servers": server.bootstrap, "transactional.id": "busy", "log_level": 0})
    producer.init_transactions()


def init_producer(connection: Connection, transactional_id: str | None) -> int:
    request = InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=60_000)
    response = connection.call(ApiKey.INIT_PRODUCER_ID, 4, request)
    check(response.error_code, "InitProducerId")
    return int(response.producer_id)


def write_idempotently(connection: Connection, producer_id: int, sequence: int = 0) -> int:
    rows: list[Any] = [(None, b"v", time.time_ns() // 1_000_000, ())]
    batch = build_batch(rows, producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
    data = TopicProduceData(name="alone", partition_data=(PartitionProduceData(index=0, records=batch),))
    response = connection.call(ApiKey.PRODUCE, 9, ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=(data,)))
    check(response.responses[0].partition_responses[0].error_code, "Produce")
    return sequence


def measure(server: Server) -> pages.Quiet:
    costs: dict[str, list[float]] = {}
    sizes: dict[str, float] = {}
    create_topic(server.port, "alone", partitions=1)
    find_coordinator(server.port, "busy")
    find_transaction_coordinator(server)
    with contextlib.ExitStack() as opened:
        connection = opened.enter_context(contextlib.closing(Connection(server)))
        producer_id, sequences, numbers = init_producer(connection, None), itertools.count(), range(NEIGHBOURS)
        costs[f"an offset commit with {NEIGHBOURS} quiet groups"], sizes["a group with one offset"] = compare(
            server,
            partial(connection.round_trip, commit_frame("busy", "alone")),
            (connection.round_trip(commit_frame(f"quiet-{number}", "alone")) for number in numbers),
        )
        costs[f"InitProducerId with {NEIGHBOURS} quiet transactional ids"], sizes["a transactional id"] = compare(
            server,
            partial(init_producer, connection, "busy"),
            (init_producer(connection, f"quiet-{number}") for number in numbers),
        )
        costs[f"a record with {NEIGHBOURS} quiet producers in its partition"], sizes["a producer in a partition"] = (
            compare(
                server,
                lambda: write_idempotently(connection, producer_id, next(sequences)),
                (write_idempotently(connection, init_producer(connection, None)) for _ in numbers),
            )
        )
        hello = framed(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
        costs[f"a record with {CONNECTIONS} quiet connections"], sizes["an idle connection, without TLS"] = compare(
            server,
            partial(connection.round_trip, produce_frame("alone", 0, b"v")),
            (
                opened.enter_context(contextlib.closing(Connection(server))).round_trip(hello)
                for _ in range(CONNECTIONS)
            ),
        )
    with contextlib.closing(Connection(server)) as connection:
        costs = dict(consumers(server, connection)) | costs
    return pages.Quiet(f"{pages.circumstances()}, at a load average of {os.getloadavg()[1]:.0f}", costs, sizes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--publish", action="store_true", help="also write docs/performance*")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, Ottla(Path(directory)) as server:
        found = measure(server)
    print(pages.quiet_table(found), found.sizes, sep="\n")
    if arguments.publish:
        pages.QUIET.write_text(json.dumps(found._asdict(), indent=1) + "\n")
        pages.write()


if __name__ == "__main__":
    main()
