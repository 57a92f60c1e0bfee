"""Topics, settings and waits for tests of applications on a broker."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from ottla.client import ConsumerRecord, NewTopic, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.streams import (
    Materialized,
    RangeQuery,
    Streams,
    StreamsBuilder,
    StreamsError,
    Topology,
    serdes,
)
from tests.kit.waiting import wait_until

TEXT: dict[str, Any] = {"key_serde": serdes.STRING, "value_serde": serdes.STRING}
TIMEOUT_S = 60


class Lab:
    """Topics and settings of one test."""

    def __init__(self, servers: str, directory: Path) -> None:
        self.servers, self.directory = servers, directory
        self.name = f"a{uuid.uuid4().hex[:8]}"

    def topic(self, name: str, partitions: int = 2) -> str:
        with Admin(self.servers) as admin:
            admin.topics.create([NewTopic(name=f"{self.name}-{name}", partitions=partitions)])
        return f"{self.name}-{name}"

    def write(self, topic: str, *values: str | tuple[str, str | None]) -> None:
        with Producer(self.servers) as producer:
            for number, value in enumerate(values):
                key, content = (None, value) if isinstance(value, str) else value
                producer.send(
                    topic,
                    None if content is None else content.encode(),
                    key=None if key is None else key.encode(),
                    partition=number % 2 if key is None else None,
                )

    def config(self, **settings: object) -> dict[str, Any]:
        return {
            "application.id": self.name,
            "bootstrap.servers": self.servers,
            "state.dir": str(self.directory / "state"),
            "processing.guarantee": "exactly_once_v2",
            "heartbeat.interval.ms": 100,
            "session.timeout.ms": 45_000,  # a stall of the host must not move tasks
            "transaction.timeout.ms": 60_000,
        } | {name.replace("_", "."): value for name, value in settings.items()}

    def read(self, topic: str, enough: Callable[[list[ConsumerRecord]], bool]) -> list[ConsumerRecord]:
        records: list[ConsumerRecord] = []
        until_s = time.monotonic() + TIMEOUT_S
        with Consumer(self.servers, isolation_level="read_committed", auto_offset_reset="earliest") as consumer:
            with Admin(self.servers) as admin:
                (found,) = admin.topics.describe(topic)
            consumer.assign([TopicPartition(topic, partition) for partition in found.partitions])
            while not enough(records):
                assert time.monotonic() < until_s, [(r.key, r.value) for r in records]
                records += consumer.poll(200)
        return records

    def totals(self, topic: str, wanted: dict[str, int]) -> None:
        """Wait until the last counts are these."""

        def last(records: list[ConsumerRecord]) -> dict[str, int]:
            return {(r.key or b"").decode(): int.from_bytes(r.value or b"") for r in records}

        assert last(self.read(topic, lambda records: last(records) == wanted)) == wanted


def word_count(source: str, target: str) -> Topology:
    builder = StreamsBuilder()
    words = builder.stream(source, **TEXT).flat_map_values(str.split).group_by(lambda _, word: word)
    words.count(Materialized(name="counts")).to_stream().to(target)
    return builder.build()


def until(condition: Callable[[], object]) -> None:
    """Wait for a condition. A store that is not available yet counts as false."""

    def holds() -> object:
        with suppress(StreamsError):
            return condition()
        return False

    wait_until(holds, condition, timeout_s=TIMEOUT_S)


def task_states(streams: Streams) -> list[str]:
    return sorted(task["state"] for task in streams.status()["tasks"])


def contents(streams: Streams, store: str = "counts", **how: Any) -> dict[Any, Any]:
    return {key: found.value for key, found in streams.query(store, RangeQuery(), **how)}
