"""A broker with four I/O threads. Consecutive connections are served by different threads."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from ottla._native import build_batch, decode_batches
from ottla._protocol.messages.alter_client_quotas import AlterClientQuotasRequest, OpData
from ottla._protocol.messages.alter_client_quotas import AlterClientQuotasRequestEntityData as EntityData
from ottla._protocol.messages.alter_client_quotas import AlterClientQuotasRequestEntryData as EntryData
from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess, EmbeddedBroker
from tests.kit.native_lab import NativeLab, wall_ms
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Wire

THREADS: Final = 4
SETTINGS: Final = {"num.network.threads": str(THREADS)}
FOREVER_MS: Final = 600_000
"""Longer than a `Wire` waits, so that a missed wake-up fails the test."""


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker(settings=SETTINGS | {"ottla.log.dir.tail.max.bytes": "1000"}) as running:
        yield running


@contextmanager
def connections(port: int, count: int = THREADS) -> Iterator[list[Wire]]:
    with ExitStack() as stack:
        yield [stack.enter_context(Wire(port)) for _ in range(count)]


def fetch_request(topic: str, offset: int | None, session: tuple[int, int], max_wait_ms: int) -> FetchRequest:
    wanted = FetchPartition(partition=0, fetch_offset=offset or 0, partition_max_bytes=1 << 20)
    return FetchRequest(
        max_wait_ms=max_wait_ms,
        min_bytes=1,
        session_id=session[0],
        session_epoch=session[1],
        topics=() if offset is None else (FetchTopic(topic=topic, partitions=(wanted,)),),
    )


def offsets(response: Any) -> list[int]:
    assert response.error_code is ErrorCode.NONE
    records = b"".join(data.records or b"" for topic in response.responses for data in topic.partitions)
    return [record[0] for batch in decode_batches(records) for record in batch.records]


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs /proc")
@pytest.mark.parametrize("threads", [None, THREADS])
def test_the_setting_is_the_number_of_threads(
    data_dir: Path, threads: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("TEST_OTTLA_NETWORK_THREADS", raising=False)
    with BrokerProcess(data_dir, settings=SETTINGS if threads else {}) as broker:
        tasks = Path(f"/proc/{broker.pid}/task")
        wait_until(lambda: [it.read_text() for it in tasks.glob("*/comm")].count("ottla-io\n") == (threads or 1))


def test_a_record_wakes_the_quiet_sessions_of_all_threads(broker: EmbeddedBroker) -> None:
    with connections(broker.port, 2 * THREADS) as wires:
        producers, consumers = wires[:THREADS], wires[THREADS:]
        producers[0].create_with("woken")
        ids = [it.request(ApiKey.FETCH, 12, fetch_request("woken", 0, (0, 0), 0)).session_id for it in consumers]
        for offset, producer in enumerate(producers):
            for consumer, session_id in zip(consumers, ids, strict=True):
                for epoch in range(4 * offset + 1, 4 * offset + 4):
                    request = fetch_request("woken", offset, (session_id, epoch), 0)
                    assert offsets(consumer.request(ApiKey.FETCH, 12, request)) == []
                consumer.send(ApiKey.FETCH, 12, fetch_request("woken", None, (session_id, 4 * offset + 4), FOREVER_MS))
            assert consumers[-1].is_silent(wait_s=0.05)
            assert producer.produce("woken", b"x").base_offset == offset
            assert [offsets(it.receive(ApiKey.FETCH, 12)) for it in consumers] == [[offset]] * THREADS


def test_concurrent_producers_and_consumers_that_change_connections_miss_nothing(broker: EmbeddedBroker) -> None:
    count, producers = 150, 6

    def produce(wire: Wire) -> list[int]:
        # Large compressed batches take the path through the validation workers.
        large = build_batch([(None, os.urandom(10_000), 1_700_000_000_000, ())], compression="gzip")
        responses = [wire.produce("busy", b"x") if n % 10 else wire.produce_batch("busy", large) for n in range(count)]
        return [response.base_offset for response in responses]

    def consume(wires: list[Wire]) -> list[int]:
        seen: list[int] = []
        session_id = epoch = 0
        while len(seen) < count * producers:
            request = fetch_request("busy", len(seen), (session_id, epoch), FOREVER_MS)
            response = wires[epoch // 2 % len(wires)].request(ApiKey.FETCH, 12, request)
            seen += offsets(response)
            session_id, epoch = response.session_id, epoch + 1
        return seen

    with ThreadPoolExecutor(producers + 2) as pool, connections(broker.port, producers + THREADS + 1) as wires:
        wires[0].create_with("busy")
        consumed = [pool.submit(consume, wires[producers:-1]), pool.submit(consume, wires[-1:])]
        acknowledged = sorted(offset for some in pool.map(produce, wires[:producers]) for offset in some)
        assert [acknowledged, *(it.result() for it in consumed)] == [list(range(count * producers))] * 3


def test_deleting_a_topic_ends_the_fetches_of_all_threads(broker: EmbeddedBroker, wire: Wire) -> None:
    wire.create_with("deleted")
    with connections(broker.port) as consumers:
        for consumer in consumers:
            consumer.send(ApiKey.FETCH, 12, fetch_request("deleted", 0, (0, -1), FOREVER_MS))
        assert consumers[-1].is_silent()
        wire.delete("deleted")
        for consumer in consumers:
            assert consumer.receive(ApiKey.FETCH, 12).responses[0].partitions[0].error_code is not ErrorCode.NONE


def test_a_quota_counts_the_bytes_of_all_threads(broker: EmbeddedBroker, wire: Wire) -> None:
    wire.create_with("limited")
    quota = EntryData(
        entity=(EntityData(entity_type="client-id", entity_name="limited"),),
        ops=(OpData(key="producer_byte_rate", value=10_000.0),),
    )
    altered = wire.request(ApiKey.ALTER_CLIENT_QUOTAS, 1, AlterClientQuotasRequest(entries=(quota,)))
    assert altered.entries[0].error_code is ErrorCode.NONE
    # The quota allows 100 000 bytes in its ten windows: more than one connection sends, and less than all four.
    batch = build_batch([(None, bytes(30_000), 1_700_000_000_000, ())])
    data = TopicProduceData(name="limited", partition_data=(PartitionProduceData(index=0, records=batch),))
    request = ProduceRequest(acks=1, timeout_ms=10_000, topic_data=(data,))
    with connections(broker.port) as wires:
        waits_ms = [it.request(ApiKey.PRODUCE, 9, request, client_id="limited").throttle_time_ms for it in wires]
    assert [wait_ms > 0 for wait_ms in waits_ms] == [False, False, False, True]


def test_the_connection_limit_counts_the_connections_of_all_threads() -> None:
    def is_served(wire: Wire) -> bool:
        try:
            wire.request(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
        except ClosedByBroker:
            return False
        return True

    with EmbeddedBroker(settings=SETTINGS | {"max.connections.per.ip": "3"}) as broker, ExitStack() as stack:
        wires = [stack.enter_context(Wire(broker.port)) for _ in range(THREADS)]
        assert [is_served(wire) for wire in wires] == [True, True, True, False]
        for _ in range(5 * THREADS):
            closed = wires.pop(0)
            closed.send_bytes(b"\xff" * 4)  # the broker closes it, and has a free slot from then on
            assert not is_served(closed)
            wires.insert(2, stack.enter_context(Wire(broker.port)))
            assert is_served(wires[2])


def test_a_partition_can_be_configured_as_soon_as_it_is_visible(tmp_path: Path) -> None:
    count, done = 300, threading.Event()
    with NativeLab(tmp_path, {}, **{"num.network.threads": "64"}) as lab, ThreadPoolExecutor(2) as pool:

        def create() -> None:
            for index in range(count):
                lab.plane.create_partition("t", index, topic_id=b"t" * 16, config={}, wall_ms=wall_ms())

        def contend() -> None:
            """Hold the threads' locks, so that `create_partition` releases the GIL between two of them."""
            while not done.is_set():
                lab.plane.set_ahead([])

        creating, contending = pool.submit(create), pool.submit(contend)
        try:
            deadline = time.monotonic() + 120
            for index in range(count):
                while lab.plane.partition("t", index) is None:
                    assert time.monotonic() < deadline
                    time.sleep(0)
                assert lab.plane.replicas("t", index) == []
                lab.plane.update_config("t", index, {"max.message.bytes": "1000"})
        finally:
            done.set()
        creating.result(timeout=60)
        contending.result(timeout=60)
