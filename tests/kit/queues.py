"""Helpers for tests of job queues."""

from __future__ import annotations

from ottla.client import EARLIEST, ResourceType, TopicPartition
from ottla.client.sync import ShareConsumer
from ottla.testing.inspector import Inspector
from tests.kit.waiting import wait_until

HOUR_MS = 3_600_000


def values(servers: Inspector, queue: str) -> list[bytes | None]:
    """Return the values in a queue's own topic, finished or not."""
    return [record.value for record in servers.records(queue)]


def finish(servers: Inspector, queue: str, count: int) -> None:
    """Accept the next `count` jobs."""
    accepted = 0

    def has_all() -> bool:
        nonlocal accepted
        for record in consumer.poll(200, max_records=count - accepted):
            consumer.accept(record)
            accepted += 1
        consumer.commit()
        return accepted >= count

    with ShareConsumer(servers.bootstrap_servers, group_id=queue) as consumer:
        consumer.subscribe(queue)
        wait_until(has_all, pause_s=0)


def alter(servers: Inspector, topic: str, settings: dict[str, str | None]) -> None:
    servers.admin.configs.alter(ResourceType.TOPIC, topic, settings)


def log_start(servers: Inspector, topic: str) -> int:
    at = TopicPartition(topic, 0)
    return servers.admin.offsets.list_offsets({at: EARLIEST})[at].offset
