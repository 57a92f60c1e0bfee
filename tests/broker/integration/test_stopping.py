"""SIGTERM under load: a clean shutdown within seconds, no data loss, and no recovery scan at the next startup."""

from __future__ import annotations

import contextlib
import select
import socket
import struct
import time
from pathlib import Path

import pytest

from ottla._native import build_batch
from ottla._protocol.header import encode_request_frame
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.testing.broker import BrokerProcess
from tests.kit.wire import Wire
from tests.kit.workload import SETTINGS, Churn, clients

STOP_S = 5.0


def framed(api: ApiKey, version: int, message: object) -> bytes:
    frame = encode_request_frame(api, version, message, correlation_id=1, client_id="waits")
    return struct.pack(">i", len(frame)) + frame


def requests_that_take_long() -> list[bytes]:
    """Build slow requests: a waiting fetch, a parked join, highly compressed records and half a frame."""
    wanted = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
    fetch = FetchRequest(max_wait_ms=2**31 - 1, min_bytes=1, topics=(FetchTopic(topic="empty", partitions=(wanted,)),))
    join = JoinGroupRequest(
        group_id="g",
        session_timeout_ms=60_000,
        rebalance_timeout_ms=60_000,
        protocol_type="consumer",
        protocols=(JoinGroupRequestProtocol(name="range", metadata=b"\0" * 10),),
    )
    bomb = build_batch([(None, bytes(60 << 20), int(time.time() * 1000), ())], compression="zstd")
    data = TopicProduceData(name="empty", partition_data=(PartitionProduceData(index=9, records=bomb),) * 200)
    produce = ProduceRequest(acks=1, timeout_ms=60_000, topic_data=(data,))
    return [
        framed(ApiKey.FETCH, 12, fetch),
        framed(ApiKey.JOIN_GROUP, 3, join),
        framed(ApiKey.PRODUCE, 9, produce),
        struct.pack(">ihhi", 1000, ApiKey.METADATA, 9, 1),
        b"",
    ]


@pytest.mark.slow
def test_shutdown_under_load_is_clean_and_fast(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    with BrokerProcess(data_dir, settings=SETTINGS) as broker:
        all_members = clients(broker)
        with Wire(broker.port) as wire:
            wire.create("empty")
            for client in all_members:
                client.prepare(wire)
        for client in all_members:
            client.start()
        with contextlib.ExitStack() as stack:
            for request in requests_that_take_long() * 20:
                sock = stack.enter_context(socket.create_connection(("127.0.0.1", broker.port)))
                sock.sendall(request)
            time.sleep(1)
            began_s = time.monotonic()
            assert broker.terminate() == 0
            assert time.monotonic() - began_s < STOP_S
        assert (data_dir / ".kafka_cleanshutdown").exists()
        broker.start()
        time.sleep(0.5)
        for client in all_members:
            client.stop()
        assert [client.failure for client in all_members if client.failure] == []
        with Wire(broker.port) as wire:
            for client in all_members:
                client.check(wire)
        assert all(client.promises > 0 for client in all_members if not isinstance(client, Churn))
        assert "Traceback" not in broker.output_path.read_text()


def test_accepted_records_are_acknowledged_before_shutdown(tmp_path: Path) -> None:
    records = build_batch([(None, b"x", int(time.time() * 1000), ())])
    data = TopicProduceData(name="synced", partition_data=(PartitionProduceData(index=0, records=records),))
    request = framed(ApiKey.PRODUCE, 9, ProduceRequest(acks=-1, timeout_ms=60_000, topic_data=(data,)))
    with BrokerProcess(tmp_path / "data", settings={"log.flush.interval.messages": "1"}) as broker:
        with Wire(broker.port) as wire:
            wire.create("synced")
        with contextlib.ExitStack() as stack:
            socks = [stack.enter_context(socket.create_connection(("127.0.0.1", broker.port))) for _ in range(20)]
            for sock in socks:
                sock.sendall(request * 50)
            assert select.select(socks, [], [], 60)[0], "the broker has begun to accept records"
            assert broker.terminate() == 0
            acknowledged = sum(count_responses_until_closed(sock) for sock in socks)
        broker.start()
        with Wire(broker.port) as wire:
            assert wire.fetch("synced").high_watermark == acknowledged > 0


def count_responses_until_closed(sock: socket.socket) -> int:
    """Count the complete responses received before the connection closed."""
    received = bytearray()
    with contextlib.suppress(ConnectionResetError):
        while chunk := sock.recv(1 << 16):
            received += chunk
    count, position = 0, 0
    while position + 4 <= len(received):
        position += 4 + struct.unpack_from(">i", received, position)[0]
        count += position <= len(received)
    return count
