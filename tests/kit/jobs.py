"""Numbered jobs for the tests of share consumers."""

from __future__ import annotations

import uuid
from typing import Any

from ottla.client import NewTopic, ResourceType
from ottla.client.sync import Producer, ShareConsumer
from ottla.testing.embedded_cluster import EmbeddedCluster

SETTINGS = {"group.share.min.record.lock.duration.ms": "1000", "group.share.assignment.interval.ms": "0"}


def queue_of(cluster: EmbeddedCluster, *, partitions: int, jobs: int, **group: str) -> str:
    """Create a topic with one batch of `jobs` in each partition, and a group of its name. `_` stands for `.`."""
    name = f"q-{uuid.uuid4()}"
    cluster.admin.topics.create([NewTopic(name=name, assignments=[[1 + index % 3] for index in range(partitions)])])
    settings = {f"share.{key.replace('_', '.')}": value for key, value in group.items()}
    cluster.admin.configs.alter(ResourceType.GROUP, name, {"share.auto.offset.reset": "earliest", **settings})
    with Producer(cluster.bootstrap_servers, linger_ms=60_000) as producer:
        for number in range(partitions * jobs):
            producer.send(name, b"%d" % number, partition=number // jobs)
    return name


def worker(cluster: EmbeddedCluster, queue: str, **how: Any) -> ShareConsumer[bytes, bytes]:
    consumer = ShareConsumer[bytes, bytes](cluster.bootstrap_servers, **{"fetch_max_wait_ms": 100, **how})
    consumer.start().subscribe(queue)
    return consumer
