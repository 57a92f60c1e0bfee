"""Loads of single requests, from frames that are encoded once, so that the client costs little."""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Any, NamedTuple

import trio

from bench.harness import PATIENCE_S, expect, wait
from bench.servers import Server
from ottla._native import build_batch
from ottla._protocol.header import decode_response_frame, encode_request_frame
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode

PRODUCE, FETCH = 9, 11
"""Versions that name topics."""


def framed(api: ApiKey, version: int, message: Any) -> bytes:
    """Encode a request as a size-prefixed frame."""
    frame = encode_request_frame(api, version, message, correlation_id=1, client_id="bench")
    return struct.pack(">i", len(frame)) + frame


def _produce_request(topic: str, partitions: Collection[int], value: bytes) -> ProduceRequest:
    batch = build_batch([(None, value, int(time.time() * 1000), ())])
    data = tuple(PartitionProduceData(index=index, records=batch) for index in partitions)
    return ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=(TopicProduceData(name=topic, partition_data=data),))


def produce_frame(topic: str, partition: int, value: bytes) -> bytes:
    return framed(ApiKey.PRODUCE, PRODUCE, _produce_request(topic, (partition,), value))


def check(code: ErrorCode, what: str) -> None:
    expect(code, ErrorCode.NONE, what)


def request(port: int, api: ApiKey, version: int, message: Any) -> Any:
    """Send one request on a new connection, and return the response."""
    with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S) as connection:
        connection.sendall(framed(api, version, message))
        with connection.makefile("rb") as responses:
            return decode_response_frame(api, version, responses.read(int.from_bytes(responses.read(4)))).message


def create_topics(
    port: int, names: Sequence[str], *, partitions: int, settings: Mapping[str, str] | None = None
) -> None:
    """Return when the controller has responded. The partitions may not accept records yet."""
    configs = tuple(CreatableTopicConfig(name=key, value=value) for key, value in (settings or {}).items())
    topics = tuple(
        CreatableTopic(name=name, num_partitions=partitions, replication_factor=1, configs=configs) for name in names
    )
    message = CreateTopicsRequest(topics=topics, timeout_ms=int(PATIENCE_S * 1000))
    for created in request(port, ApiKey.CREATE_TOPICS, 5, message).topics:
        expect((created.error_code, created.num_partitions), (ErrorCode.NONE, partitions), "CreateTopics")


def create_topic(port: int, topic: str, *, partitions: int, settings: Mapping[str, str] | None = None) -> None:
    """Create a topic on a single broker, with one record in each partition."""
    create_topics(port, [topic], partitions=partitions, settings=settings)
    missing = set(range(partitions))

    def is_done() -> bool:
        (found,) = request(port, ApiKey.PRODUCE, PRODUCE, _produce_request(topic, sorted(missing), b"first")).responses
        missing.difference_update(each.index for each in found.partition_responses if each.error_code is ErrorCode.NONE)
        return not missing

    wait(is_done, f"the partitions of {topic}", interval_s=0.01 + partitions / 20_000)


class Paced(NamedTuple):
    """The result of a paced load."""

    responses: list[bytes]
    latencies_ms: list[float]
    cpu_us: float
    """The broker's CPU time per request."""


async def _round_trip(stream: trio.SocketStream, frame: bytes) -> bytes:
    await stream.send_all(frame)
    received = bytearray()
    while len(received) < 4 or len(received) < 4 + int.from_bytes(received[:4]):
        if not (chunk := await stream.receive_some()):
            raise ConnectionError("the broker closed the connection")
        received += chunk
    return bytes(received[4:])


def paced(server: Server, frames: Sequence[bytes], *, interval_s: float, repeats: int) -> Paced:
    """Send each frame on a separate connection: once unmeasured, then `repeats` times, `interval_s` apart."""
    responses, latencies_ms, streams = [], [], []

    async def repeat(stream: trio.SocketStream, frame: bytes, first_s: float) -> None:
        for number in range(repeats):
            await trio.sleep_until(first_s + number * interval_s)
            began_s = time.monotonic()
            responses.append(await _round_trip(stream, frame))
            latencies_ms.append((time.monotonic() - began_s) * 1e3)

    async def main() -> float:
        async with AsyncExitStack() as connections:
            for frame in frames:
                stream = await trio.open_tcp_stream("127.0.0.1", server.port)
                streams.append(await connections.enter_async_context(stream))
                await _round_trip(stream, frame)
            before_s, first_s = server.cpu_seconds(), trio.current_time() + 0.05
            async with trio.open_nursery() as nursery:
                for number, (stream, frame) in enumerate(zip(streams, frames, strict=True)):
                    nursery.start_soon(repeat, stream, frame, first_s + interval_s * number / len(frames))
            return server.cpu_seconds() - before_s

    cpu_s = trio.run(main)
    return Paced(responses, latencies_ms, cpu_s / len(responses) * 1e6)
