"""Helpers for tests that use confluent-kafka."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT_S = 20.0


def admin(bootstrap: str) -> AdminClient:
    return AdminClient({"bootstrap.servers": bootstrap})


def done(futures: dict[Any, Future[Any]]) -> list[Any]:
    return [future.result(TIMEOUT_S) for future in futures.values()]


def create(bootstrap: str, topic: str, *, partitions: int = 1, **config: str) -> str:
    new = NewTopic(topic, partitions, 1, config={key.replace("_", "."): value for key, value in config.items()})
    client = admin(bootstrap)  # keep a reference: destroying the client would cancel requests in flight
    done(client.create_topics([new]))
    return topic


def produce(bootstrap: str, topic: str, values: list[str], *, partition: int | None = None, **config: Any) -> list[int]:
    """Produce and return the offsets; all have to be acknowledged."""
    offsets: list[int] = []

    def on_delivery(error: KafkaError | None, message: Message) -> None:
        assert error is None, error
        offsets.append(message.offset() or 0)

    producer = Producer({"bootstrap.servers": bootstrap} | {key.replace("_", "."): v for key, v in config.items()})
    where = {} if partition is None else {"partition": partition}
    for number, value in enumerate(values):
        producer.produce(topic, value, key=str(number), on_delivery=on_delivery, **where)
        producer.poll(0)
    assert producer.flush(TIMEOUT_S) == 0
    assert len(offsets) == len(values)
    return offsets


@contextmanager
def consumer(bootstrap: str, group: str, *topics: str, **config: Any) -> Iterator[Consumer]:
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": group,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "session.timeout.ms": 6000,
        "heartbeat.interval.ms": 500,
    }
    running = Consumer(settings | {key.replace("_", "."): value for key, value in config.items()})
    try:
        if topics:
            running.subscribe(list(topics))
        yield running
    finally:
        running.close()


def poll(running: Consumer, count: int, *, timeout_s: float = TIMEOUT_S) -> list[Message]:
    """Poll until `count` messages have come."""
    found: list[Message] = []
    deadline_s = time.monotonic() + timeout_s
    while len(found) < count and time.monotonic() < deadline_s:
        message = running.poll(0.2)
        if message is not None:
            assert message.error() is None, message.error()
            found.append(message)
    assert len(found) >= count, f"{len(found)} of {count} within {timeout_s} s"
    return found


def read_each_once(members: list[Consumer], count: int, *, timeout_s: float = TIMEOUT_S) -> None:
    """Assert that the members together read `count` distinct values, none of them twice."""
    seen: Counter[str] = Counter()
    deadline_s = time.monotonic() + timeout_s
    while seen.total() < count and time.monotonic() < deadline_s:
        for member in members:
            message = member.poll(0.1)
            if message is not None and message.error() is None:
                seen[(message.value() or b"").decode()] += 1
    assert len(seen) == count
    assert set(seen.values()) == {1}


def values(messages: list[Message]) -> list[str]:
    return [(message.value() or b"").decode() for message in messages]


def share(*members: Consumer) -> None:
    """Poll until each member has as many partitions as the others."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while len({len(member.assignment()) for member in members}) > 1 or not members[0].assignment():
        assert time.monotonic() < deadline_s, [member.assignment() for member in members]
        for member in members:
            assert member.poll(0.1) is None
