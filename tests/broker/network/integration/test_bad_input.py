"""Malformed input gets a response or a closed connection, uses bounded memory, and affects no other client."""

from __future__ import annotations

import contextlib
import random
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._protocol.header import encode_request_frame
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Wire

GROWTH_BYTES_MAX = 24 << 20
"""Maximum memory growth during an attack, including allocator overhead and idle sessions."""


@pytest.fixture(scope="module")
def victim(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with BrokerProcess(tmp_path_factory.mktemp("victim") / "data") as broker:
        with Wire(broker.port) as wire:
            wire.create("topic")
        yield broker


@pytest.fixture(autouse=True)
def others_are_served(victim: BrokerProcess) -> Iterator[None]:
    """Check that an existing client is still served after the attack, and that memory stayed bounded."""
    with Wire(victim.port) as wire:
        assert wire.produce("topic", b"here").error_code is ErrorCode.NONE
        before_bytes = rss_bytes(victim)
        yield
        started_s = time.monotonic()
        assert wire.produce("topic", b"still here").error_code is ErrorCode.NONE
        assert time.monotonic() - started_s < 2
        assert rss_bytes(victim) - before_bytes < GROWTH_BYTES_MAX


def rss_bytes(broker: BrokerProcess) -> int:
    status = Path(f"/proc/{broker.pid}/status").read_text()
    return next(int(line.split()[1]) << 10 for line in status.splitlines() if line.startswith("VmRSS"))


def connect(broker: BrokerProcess) -> socket.socket:
    return socket.create_connection(("127.0.0.1", broker.port), timeout=5)


def is_closed(sock: socket.socket) -> bool:
    try:
        return sock.recv(1) == b""
    except ConnectionResetError:
        return True


def fetch_frame(*, max_wait_ms: int, min_bytes: int) -> bytes:
    wanted = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
    topics = (FetchTopic(topic="topic", partitions=(wanted,)),)
    request = FetchRequest(max_wait_ms=max_wait_ms, min_bytes=min_bytes, topics=topics)
    frame = encode_request_frame(ApiKey.FETCH, 12, request, correlation_id=1, client_id="bad")
    return struct.pack(">i", len(frame)) + frame


@pytest.mark.parametrize("size", [-(2**31), -1, 0, 1, 7, 100 * 1024 * 1024 + 1, 2**31 - 1])
def test_invalid_frame_sizes_close_the_connection(victim: BrokerProcess, size: int) -> None:
    with connect(victim) as sock:
        sock.sendall(struct.pack(">i", size) + bytes(64))
        assert is_closed(sock)


def test_memory_is_allocated_as_bytes_arrive_not_by_declared_length(victim: BrokerProcess) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            sock = stack.enter_context(connect(victim))
            sock.sendall(struct.pack(">ihhih", 100 << 20, ApiKey.PRODUCE, 9, 1, -1) + bytes(100))
        time.sleep(0.2)
        assert rss_bytes(victim) < 200 << 20


def test_a_client_that_sends_byte_by_byte_gets_a_response(victim: BrokerProcess) -> None:
    frame = encode_request_frame(ApiKey.METADATA, 9, MetadataRequest(topics=()), correlation_id=1, client_id="slow")
    with Wire(victim.port) as wire:
        for byte in struct.pack(">i", len(frame)) + frame:
            wire.send_bytes(bytes((byte,)))
        assert wire.receive(ApiKey.METADATA, 9).error_code is ErrorCode.NONE


@pytest.mark.parametrize(("max_wait_ms", "min_bytes"), [(0, 1), (600_000, 1 << 30)], ids=["immediate", "parked"])
def test_endless_requests_whose_responses_are_never_read(
    victim: BrokerProcess, max_wait_ms: int, min_bytes: int
) -> None:
    with connect(victim) as sock:
        sock.settimeout(0.5)
        with contextlib.suppress(TimeoutError):  # the broker stopped reading, as it should
            sock.sendall(fetch_frame(max_wait_ms=max_wait_ms, min_bytes=min_bytes) * 20_000)


def test_a_disconnect_during_a_waiting_fetch_is_detected_immediately(victim: BrokerProcess) -> None:
    descriptors = Path(f"/proc/{victim.pid}/fd")
    before = len(list(descriptors.iterdir()))
    for _ in range(50):
        with connect(victim) as sock:
            sock.sendall(fetch_frame(max_wait_ms=600_000, min_bytes=1 << 30))
    wait_until(lambda: len(list(descriptors.iterdir())) <= before, timeout_s=3)


@pytest.mark.parametrize("seed", range(4))
def test_random_bytes_are_rejected_or_get_a_response(victim: BrokerProcess, seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(100):
        body = chance.randbytes(chance.choice((1, 8, 50, 400, 5000)))
        with connect(victim) as sock, contextlib.suppress(OSError):
            sock.sendall(body if chance.random() < 0.3 else struct.pack(">i", len(body)) + body)


def test_every_api_with_oversized_length_fields(victim: BrokerProcess) -> None:
    bodies = (b"", b"\x7f\xff\xff\xff" * 10, b"\xff" * 40, b"\0\0\0" + b"\xff\xff\xff\xff\x07" * 8, bytes(80))
    for key in [*range(95), 999, -1, 32767]:
        for version in (0, 1, 4, 9, 13, -1, 32767):
            for body in bodies:
                frame = struct.pack(">hhih", key, version, 1, 1) + b"c" + body
                with connect(victim) as sock, contextlib.suppress(OSError):
                    sock.sendall(struct.pack(">i", len(frame)) + frame)
    assert "Traceback" not in victim.output_path.read_text()


def test_a_busy_connection_among_hundreds_of_idle_ones(victim: BrokerProcess) -> None:
    with contextlib.ExitStack() as stack, Wire(victim.port) as busy:
        for _ in range(400):  # stay well below the usual limit of 1024 descriptors per process
            stack.enter_context(connect(victim))
        started_s = time.monotonic()
        for _ in range(100):
            assert busy.produce("topic", b"busy").error_code is ErrorCode.NONE
        assert time.monotonic() - started_s < 5


def test_bytes_after_an_incomplete_frame_get_no_response(victim: BrokerProcess) -> None:
    with Wire(victim.port) as wire:
        wire.send_bytes(struct.pack(">i", 50) + bytes(10))
        wire.socket.shutdown(socket.SHUT_WR)
        with pytest.raises(ClosedByBroker):
            wire.receive_frame()


def test_a_half_closed_client_gets_its_responses(victim: BrokerProcess) -> None:
    """As in Apache Kafka, except that a parked fetch completes early: such a client has usually exited."""
    offset = OffsetCommitRequestPartition(partition_index=0, committed_offset=1)
    topics = (OffsetCommitRequestTopic(name="topic", partitions=(offset,)),)
    with Wire(victim.port) as wire:
        found = wire.request(ApiKey.FIND_COORDINATOR, 2, FindCoordinatorRequest(key="half", key_type=0))
        assert found.error_code is ErrorCode.NONE
        wire.send(ApiKey.OFFSET_COMMIT, 7, OffsetCommitRequest(group_id="half", topics=topics))
        wire.send(ApiKey.METADATA, 9, MetadataRequest(topics=()))
        wire.send_bytes(fetch_frame(max_wait_ms=600_000, min_bytes=1 << 30))
        wire.socket.shutdown(socket.SHUT_WR)
        committed = wire.receive(ApiKey.OFFSET_COMMIT, 7).topics[0].partitions[0]
        assert committed.error_code is ErrorCode.NONE
        assert wire.receive(ApiKey.METADATA, 9).brokers
        assert wire.receive(ApiKey.FETCH, 12).error_code is ErrorCode.NONE
        with pytest.raises(ClosedByBroker):
            wire.receive_frame()
