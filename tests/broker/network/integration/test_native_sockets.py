"""Native calls on real sockets: large responses, small buffers, and clients that stall, leave or send garbage."""

from __future__ import annotations

import os
import resource
import select
import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import ottla
from ottla._native import build_batch, decode_batches
from ottla._protocol.codec import decode_response, encode_request
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.join_group import JoinGroupRequest
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from tests.kit.native_lab import NativeLab, now_ms, wall_ms

MIB = 1 << 20
SECONDS_MAX = 30.0


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[NativeLab]:
    with NativeLab(tmp_path / "data", {"t": 1}) as lab:
        yield lab


METADATA = struct.pack(">ihhihc", 11, ApiKey.METADATA, 1, 7, 1, b"c")


def frame(api: ApiKey, version: int, message: object, *, correlation_id: int = 1) -> bytes:
    header = struct.pack(">hhih4s", api, version, correlation_id, 4, b"test")
    body = encode_request(api, version, message)
    return struct.pack(">i", len(header) + len(body)) + header + body


def produce(records: bytes, *, acks: int = -1, correlation_id: int = 1) -> bytes:
    data = TopicProduceData(name="t", partition_data=(PartitionProduceData(index=0, records=records),))
    request = ProduceRequest(acks=acks, timeout_ms=30_000, topic_data=(data,))
    return frame(ApiKey.PRODUCE, 8, request, correlation_id=correlation_id)


def fetch(offset: int, *, max_bytes: int = 64 * MIB, max_wait_ms: int = 0, correlation_id: int = 1) -> bytes:
    wanted = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=max_bytes)
    topic = FetchTopic(topic="t", partitions=(wanted,))
    request = FetchRequest(max_wait_ms=max_wait_ms, min_bytes=1, max_bytes=max_bytes, topics=(topic,))
    return frame(ApiKey.FETCH, 11, request, correlation_id=correlation_id)


def batch(size: int) -> bytes:
    return build_batch([(None, b"x" * size, wall_ms(), [])])


def fill(lab: NativeLab, batches: int, size: int) -> None:
    for _ in range(batches):
        lab.partitions["t", 0].append_batch(batch(size), wall_ms=wall_ms())
    while lab.partitions["t", 0].offsets().high_watermark < batches:
        lab.turn()


def receive_frame(client: socket.socket) -> bytes:
    client.settimeout(SECONDS_MAX)
    (size,) = struct.unpack(">i", client.recv(4, socket.MSG_WAITALL))
    received = bytearray()
    while len(received) < size:
        received += client.recv(size - len(received))
    return bytes(received)


def serve_until(lab: NativeLab, done: threading.Event) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not done.is_set():
        assert time.monotonic() < deadline
        assert lab.turn() == []


def step(lab: NativeLab) -> Any:
    """Return the events of one data plane step."""
    lab.plane.step(now_ms(), wall_ms())
    return lab.plane.take()


def ends(lab: NativeLab) -> bool:
    """Return whether the data plane reports the connection as closed within a few seconds."""
    deadline = time.monotonic() + 5
    while time.monotonic() < deadline:
        lab.wait(0.02)
        is_over, owed = lab.poll()
        assert not owed
        if is_over:
            return True
    return False


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()


def in_thread(work: object, *args: object) -> tuple[list[bytes], threading.Event]:
    results: list[bytes] = []
    done = threading.Event()

    def run() -> None:
        try:
            results.append(work(*args))  # type: ignore[operator]
        finally:
            done.set()

    threading.Thread(target=run, daemon=True).start()
    return results, done


def test_a_large_response_is_sent_in_pieces_through_a_small_buffer(lab: NativeLab) -> None:
    fill(lab, 40, 500_000)
    with socket.socket(fileno=os.dup(lab.server_fileno)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    lab.client.sendall(fetch(0))
    results, done = in_thread(receive_frame, lab.client)
    serve_until(lab, done)
    response = decode_response(ApiKey.FETCH, 11, results[0][4:])
    (partition,) = response.responses[0].partitions
    assert [b.base_offset for b in decode_batches(partition.records or b"")] == list(range(40))


def test_a_delayed_fetch_continues_after_each_pause_in_its_large_response() -> None:
    with ottla.embedded() as broker:
        broker.create_topic("t", configs={"max.message.bytes": str(64 * MIB)})
        host, _, port = broker.bootstrap_servers.rpartition(":")
        with (
            socket.create_connection((host, int(port))) as reader,
            socket.create_connection((host, int(port))) as writer,
        ):
            for offset in range(3):
                reader.sendall(fetch(offset, max_wait_ms=600_000))
                writer.sendall(produce(batch(3 * MIB // 2)))
                response = decode_response(ApiKey.FETCH, 11, receive_frame(reader)[4:])
                (found,) = decode_batches(response.responses[0].partitions[0].records or b"")
                assert found.base_offset == offset
                receive_frame(writer)


def test_partitions_in_one_response_keep_their_bytes_separate(tmp_path: Path) -> None:
    topics = {f"t{n}": 3 for n in range(40)}
    with NativeLab(tmp_path / "data", topics) as lab:
        for n, partition in enumerate(lab.partitions.values()):
            # The sizes cover both small batches, which the broker copies, and large ones, which it sends with sendfile.
            for size in (n * 10, n * 1000):
                records = build_batch([(None, bytes([n]) * size, wall_ms(), [])])
                partition.append_batch(records, wall_ms=wall_ms())
        while any(p.offsets().high_watermark < 2 for p in lab.partitions.values()):
            lab.turn()
        wanted = tuple(
            FetchTopic(
                topic=topic,
                partitions=tuple(FetchPartition(partition=i, partition_max_bytes=MIB) for i in range(count)),
            )
            for topic, count in topics.items()
        )
        response = lab.request(ApiKey.FETCH, 11, FetchRequest(max_wait_ms=0, max_bytes=64 * MIB, topics=wanted))
        values = [
            [value for b in decode_batches(partition.records or b"") for _, _, _, value, _ in b.records]
            for topic in response.responses
            for partition in topic.partitions
        ]
        assert values == [[bytes([n]) * (n * 10), bytes([n]) * (n * 1000)] for n in range(len(lab.partitions))]


def test_a_large_request_is_received_in_any_pieces(lab: NativeLab) -> None:
    lab.plane.update_config("t", 0, {"max.message.bytes": str(64 * MIB)})
    request = produce(batch(20 * MIB))

    def send() -> bytes:
        position = 0
        for size in (1, 3, 10, 5000, 300_000, 2_000_000):
            lab.client.sendall(request[position : position + size])
            position += size
        lab.client.sendall(request[position:])
        return receive_frame(lab.client)

    results, done = in_thread(send)
    serve_until(lab, done)
    response = decode_response(ApiKey.PRODUCE, 8, results[0][4:])
    assert response.responses[0].partition_responses[0].base_offset == 0
    assert lab.partitions["t", 0].offsets().high_watermark == 1


def test_idle_connections_keep_no_receive_buffer(lab: NativeLab) -> None:
    count, size = 200, 100_000
    before_bytes = resident_bytes()
    with ExitStack() as stack:
        for _ in range(count):
            client, server = socket.socketpair()
            stack.enter_context(client)
            lab.plane.open_session(server.detach())
            client.sendall(produce(b"x" * size) + METADATA[:9])
            deadline = time.monotonic() + SECONDS_MAX
            while not select.select([client], [], [], 0)[0]:
                assert time.monotonic() < deadline
                lab.turn()
            receive_frame(client)
        assert resident_bytes() - before_bytes < count * size / 2


def test_reading_pauses_for_a_client_that_reads_no_responses(lab: NativeLab) -> None:
    fill(lab, 4, 500_000)
    lab.client.setblocking(False)
    request = fetch(0)
    sent = 0
    deadline = time.monotonic() + 5
    idle = 0
    while idle < 20 and time.monotonic() < deadline:
        try:
            sent += lab.client.send(request * 50)
            idle = 0
        except BlockingIOError:
            idle += 1
        lab.turn()
    assert idle == 20, "the client can send no more"
    assert not lab.wait(0.05), "nothing to do until it reads responses"
    assert lab.plane.metrics()["fetch"]["requests"] < 10


def test_in_flight_requests_are_bounded(tmp_path: Path) -> None:
    with NativeLab(tmp_path / "data", {"t": 1}, **{"ottla.log.dir.tail.max.bytes": "100000"}) as lab:
        requests = b"".join(produce(batch(50_000), correlation_id=n) for n in range(100))

        def send() -> bytes:
            lab.client.sendall(requests)
            for n in range(100):
                assert receive_frame(lab.client)[:4] == struct.pack(">i", n)
            return b"all"

        results, done = in_thread(send)
        serve_until(lab, done)
        assert results == [b"all"]
        assert lab.partitions["t", 0].offsets().high_watermark == 100


@pytest.mark.parametrize("parked", [False, True])
def test_a_disconnect_is_detected_immediately(lab: NativeLab, parked: bool) -> None:
    if parked:
        lab.client.sendall(fetch(0, max_wait_ms=60_000))
        assert lab.turn() == []
        assert lab.plane.next_deadline_ms() is not None
    lab.client.close()
    assert lab.wait()
    assert lab.poll() == (True, [])
    assert lab.close_reason is None, "it was not our doing"
    assert lab.plane.next_deadline_ms() is None


def test_a_disconnect_is_detected_immediately_while_a_request_waits(lab: NativeLab) -> None:
    lab.client.sendall(frame(ApiKey.JOIN_GROUP, 5, JoinGroupRequest(group_id="g")))
    assert len(lab.turn()) == 1
    assert not lab.wait(0.02)
    lab.client.close()
    assert lab.wait()
    assert lab.poll() == (True, [])


def test_a_half_closed_client_gets_its_pending_response(lab: NativeLab) -> None:
    lab.client.sendall(METADATA)
    ((request_id, *_),) = lab.turn()
    lab.client.shutdown(socket.SHUT_WR)
    assert lab.wait()
    assert lab.poll() == (False, [])
    assert not lab.wait(0.02), "and is not polled repeatedly"
    lab.plane.reply(lab.session_id, request_id, b"result")
    assert lab.poll() == (True, [])
    assert lab.client.recv(100) == b"\0\0\0\6result"


def test_records_sent_with_acks_0_just_before_the_client_left_are_kept(lab: NativeLab) -> None:
    lab.client.sendall(b"".join(produce(batch(100), acks=0) for _ in range(20)))
    lab.client.close()
    assert ends(lab)
    assert lab.partitions["t", 0].offsets().log_end_offset == 20


@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (b"\xff\xff\xff\xff", "negative size (-1)"),
        (b"\x7f\xff\xff\xff", "socket.request.max.bytes is 104857600"),
        (b"\0\0\0\0", "malformed request header"),
        (b"GET / HTTP/1.1\r\n\r\n", "a frame declares 1195725856 bytes"),
        (b"\0\0\0\x0a\0\x04\0\0\0\0\0\x01\xff\xff", "request of unknown API 4 (version 0)"),
        (b"\0\0\0\x0a\0\x00\0\x02\0\0\0\x01\xff\xff", "Produce version 2 is not supported"),
    ],
)
def test_garbage_closes_the_connection_with_a_reason(lab: NativeLab, sent: bytes, reason: str) -> None:
    lab.client.sendall(sent)
    assert ends(lab)
    assert reason in (lab.close_reason or "")


def test_replying_to_a_forwarded_request_resumes_the_requests_after_it(lab: NativeLab) -> None:
    lab.client.sendall(METADATA + produce(batch(10), correlation_id=8) + METADATA)
    assert lab.wait()
    is_over, ((request_id, api, version, correlation_id, client_id, body),) = lab.poll()
    assert (is_over, api, version, correlation_id, client_id, body) == (False, 3, 1, 7, "c", b"")
    assert lab.partitions["t", 0].offsets().log_end_offset == 0
    lab.plane.reply(lab.session_id, request_id, b"\0\0\0\x07")
    requests = lab.turn()
    assert receive_frame(lab.client) == b"\0\0\0\x07"
    while not requests:
        requests = lab.turn()
    assert receive_frame(lab.client)[:4] == b"\0\0\0\x08"
    (request_id, *_) = requests[0]
    lab.plane.reject(lab.session_id, "not today")
    assert lab.poll() == (True, [])
    assert lab.close_reason == "not today"


@pytest.mark.alone
def test_a_busy_client_does_not_starve_others(lab: NativeLab) -> None:
    lab.plane.update_config("t", 0, {"max.message.bytes": str(64 * MIB)})
    ours, theirs = socket.socketpair()
    with ours, theirs:
        other = lab.plane.open_session(ours.detach())
        request = produce(batch(30 * MIB))
        results, done = in_thread(lambda: lab.client.sendall(request) or receive_frame(lab.client))
        waits = []
        while not done.is_set():
            started = time.monotonic()
            theirs.sendall(METADATA)
            while True:
                assert lab.wait()
                requests = [request for session_id, request in step(lab)[2] if session_id == other]
                if requests:
                    break
            waits.append(time.monotonic() - started)
            lab.plane.reply(other, requests[0][0], None)
        assert results
        assert sorted(waits)[len(waits) // 2] < 0.05


def test_a_request_after_a_produce_is_forwarded_once(lab: NativeLab) -> None:
    for number in range(100):
        lab.client.sendall(produce(batch(10), correlation_id=number) + METADATA)
        requests = []
        while not requests:
            assert lab.wait()
            requests = lab.poll()[1]
        ((request_id, *_),) = requests
        lab.reply(request_id, b"\0\0\0\x07")
        assert receive_frame(lab.client)[:4] == number.to_bytes(4)
        assert receive_frame(lab.client) == b"\0\0\0\x07"


def test_an_append_to_a_watched_partition_is_reported(lab: NativeLab) -> None:
    partition = lab.partitions["t", 0]
    partition.watch(is_watched=True)
    for end_offset in range(1, 101):
        lab.client.sendall(produce(batch(10)))
        moved: list[tuple[str, int, int]] = []
        while not moved:
            assert lab.wait()
            moved = step(lab)[0]
        assert moved == [("t", 0, end_offset)]
        receive_frame(lab.client)


def connected(lab: NativeLab, stack: ExitStack, count: int) -> list[tuple[int, socket.socket]]:
    """Connect more clients, and return their session ids and sockets."""
    found = []
    for _ in range(count):
        client, server = socket.socketpair()
        stack.enter_context(client)
        found.append((lab.plane.open_session(server.detach()), client))
    return found


def test_a_thread_serves_requests_in_arrival_order(tmp_path: Path) -> None:
    with NativeLab(tmp_path / "data", {}, **{"num.network.threads": "1"}) as lab, ExitStack() as stack:
        clients = connected(lab, stack, 8)
        for _, client in clients:
            client.sendall(METADATA)
        served: list[int] = []
        while len(served) < len(clients):
            assert lab.wait()
            served += [session_id for session_id, _ in step(lab)[2]]
        assert served == [session_id for session_id, _ in clients]


def test_clients_that_send_continuously_starve_no_other(lab: NativeLab) -> None:
    with ExitStack() as stack:
        *busy, (session_id, client) = connected(lab, stack, 13)
        for _, sender in busy:
            sender.sendall(fetch(0, max_wait_ms=0) * 1000)
        client.sendall(METADATA)
        polls = 1
        while session_id not in [requesting for requesting, _ in step(lab)[2]]:
            polls += 1
        assert polls <= 13, "each poll serves at least one who waits"
        assert lab.plane.metrics()["fetch"]["requests"] < 12 * 1000, "they still have more"
