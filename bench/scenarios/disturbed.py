"""Isolation between clients: a latency probe that runs concurrently with a load."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from pathlib import Path

import trio

from bench.load import Tools
from bench.scenarios.model import GB, Goal, Scenario, no_worse
from bench.servers import Server
from bench.wire import (
    Client,
    create_topic,
    framed,
    heartbeat_frame,
    percentile,
    produce_frame,
    repeat,
    round_trip,
)
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config import ResourceType

PROBE_INTERVAL_S = 0.02


def _probe_during(server: Server, frame: bytes, load: Callable[[], object]) -> list[float]:
    """Return the latencies in ms of a request sent 50 times per second until the load ends."""
    latencies: list[float] = []

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            client = await Client.connect(server.port)
            nursery.start_soon(repeat, client, frame, latencies, PROBE_INTERVAL_S, 600.0, 0.0)
            await trio.to_thread.run_sync(load)
            nursery.cancel_scope.cancel()

    trio.run(main)
    return latencies


def _heartbeat_during_gzip(server: Server, tools: Tools) -> dict[str, float]:
    tools.create_topic(server.bootstrap, "beside-gzip", 6)
    load = functools.partial(
        tools.produce, server.bootstrap, "beside-gzip", records=150_000, record_bytes=1_000,
        properties=["acks=all", "batch.size=131072", "linger.ms=5", "compression.type=gzip"],
    )  # fmt: skip
    latencies = _probe_during(server, heartbeat_frame(server.port, "beside-gzip"), load)
    return {"heartbeat p99 ms": percentile(latencies, 0.99)}


def _produce_during(server: Server, topic_count: int, build_request: Callable[[list[str]], bytes]) -> dict[str, float]:
    """A small producer runs while another client repeats one request about many topics."""
    probed, names = server.fresh("small"), [server.fresh(f"asked-{number}") for number in range(topic_count)]
    create_topic(server.port, probed, partitions=1)
    wanted = tuple(CreatableTopic(name=name, num_partitions=1, replication_factor=1) for name in names)
    round_trip(server.port, ApiKey.CREATE_TOPICS, 5, CreateTopicsRequest(topics=wanted, timeout_ms=60_000))
    response_times_ms: list[float] = []

    async def keep_requesting() -> None:
        await repeat(await Client.connect(server.port), build_request(names), response_times_ms, 0.0, 10.0, 0.0)

    latencies = _probe_during(server, produce_frame(probed, 0, b"v" * 100), lambda: trio.run(keep_requesting))
    round_trip(server.port, ApiKey.DELETE_TOPICS, 5, DeleteTopicsRequest(topic_names=tuple(names), timeout_ms=60_000))
    return {
        "produce p50 ms": percentile(latencies, 0.5),
        "produce p99 ms": percentile(latencies, 0.99),
        "answer p50 ms": percentile(response_times_ms, 0.5),
    }


def _produce_during_configs(server: Server, _: Tools) -> dict[str, float]:
    def build_request(names: list[str]) -> bytes:
        resources = tuple(DescribeConfigsResource(resource_type=ResourceType.TOPIC, resource_name=n) for n in names)
        return framed(ApiKey.DESCRIBE_CONFIGS, 4, DescribeConfigsRequest(resources=resources))

    return _produce_during(server, 500, build_request)


def _produce_during_metadata(server: Server, _: Tools) -> dict[str, float]:
    return _produce_during(server, 2000, lambda _: framed(ApiKey.METADATA, 12, MetadataRequest(topics=None)))


def _drop_from_cache(directory: Path) -> None:
    """Flush all files under a directory, and evict them from the page cache."""
    for path in directory.rglob("*"):
        if path.is_file():
            fd = os.open(path, os.O_RDONLY)
            os.fdatasync(fd)
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            os.close(fd)


def _cold_replay(server: Server, tools: Tools) -> dict[str, float]:
    """A consumer reads an uncached topic from the start while a producer writes to another."""
    records, record_bytes = 1_000_000, 1_000
    cold, probed = server.fresh("cold"), server.fresh("probe")
    tools.create_topic(server.bootstrap, cold, 6)
    properties = ["acks=all", "batch.size=131072", "linger.ms=5"]
    tools.produce(server.bootstrap, cold, records=records, record_bytes=record_bytes, properties=properties)
    create_topic(server.port, probed, partitions=1)
    _drop_from_cache(server.directory / "data")
    rates: list[float] = []
    before = server.cpu_seconds()
    latencies = _probe_during(
        server,
        produce_frame(probed, 0, b"v" * 100),
        lambda: rates.append(tools.consume(server.bootstrap, cold, records=records)),
    )
    cpu = server.cpu_seconds() - before
    return {
        "consume MiB/s": rates[0],
        "CPU s/GB": cpu / (records * record_bytes / GB),
        "produce p99 ms": percentile(latencies, 0.99),
    }


_UNDISTURBED = Goal("produce p99 ms", absolute_max=10.0)
SCENARIOS = (
    Scenario(
        "small producer beside configs",
        _produce_during_configs,
        (_UNDISTURBED, Goal("answer p50 ms", absolute_max=40.0)),
    ),
    Scenario("small producer beside metadata", _produce_during_metadata, (_UNDISTURBED,)),
    Scenario("heartbeat beside a gzip producer", _heartbeat_during_gzip, no_worse("heartbeat p99 ms")),
    Scenario(
        "cold replay",
        _cold_replay,
        (Goal("consume MiB/s", ratio_min=1.0), *no_worse("CPU s/GB", "produce p99 ms")),
        rounds=3,
    ),
)
