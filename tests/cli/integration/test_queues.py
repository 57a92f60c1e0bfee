"""`ottla queues`, and `admin.queues` below it."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import ottla as package
from ottla.client import NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Admin, Producer, ShareConsumer
from ottla.testing.embedded_broker import EmbeddedBroker
from tests.kit.commands import Ottla, ottla
from tests.kit.waiting import wait_until

__all__ = ["ottla"]

HEADERS = (("trace", b"7f"), ("trace", None), ("__dlq.errors.topic", b"a header of the job itself"))


@pytest.fixture(scope="module")
def node() -> Iterator[EmbeddedBroker]:
    with package.embedded() as broker:
        yield broker


def take(node: EmbeddedBroker, queue: str, count: int, outcome: str) -> list[tuple[Any, ...]]:
    """Take this many jobs, and accept or reject each. Return their keys, values and headers."""
    jobs: list[tuple[Any, ...]] = []

    def has_all() -> bool:
        for record in consumer.poll(200):
            jobs.append((record.key, record.value, record.headers))
            getattr(consumer, outcome)(record)
        consumer.commit()
        return len(jobs) >= count

    with ShareConsumer(node.bootstrap_servers, group_id=queue) as consumer:
        consumer.subscribe(queue)
        wait_until(has_all)
    return jobs


def topics(node: EmbeddedBroker, part: str) -> set[str]:
    return {view.name for view in node.admin.topics.list_topics() if part in view.name}


def test_a_queue_is_created_once_and_deleted_with_its_parts(node: EmbeddedBroker, ottla: Ottla) -> None:
    at = ("-b", node.bootstrap_servers)
    assert ottla("queues", "create", "mails", "--max-attempts", "7", *at).out == b"Created the queue mails.\n"
    assert topics(node, "mails") == {"mails", "mails.delayed", "dlq.mails"}
    again = ottla("queues", "create", "mails", *at)
    assert (again.status, "already exists" in again.err) == (1, True)
    assert ottla("queues", "create", "mails", "--if-not-exists", "--json", *at).json["created"] is False
    assert "mails" in node.admin.queues.list_queues()
    (limit,) = node.admin.configs.describe(ResourceType.GROUP, "mails", keys=["share.delivery.count.limit"])
    assert limit.value == "7"
    assert ottla("queues", "delete", "mails", "-y", *at).status == 0
    assert not topics(node, "mails")


def test_a_rejected_creation_leaves_nothing(node: EmbeddedBroker, ottla: Ottla) -> None:
    at = ("-b", node.bootstrap_servers)
    assert "share.delivery.count.limit" in ottla("queues", "create", "left", "--max-attempts", "1", *at).err
    node.admin.topics.create([NewTopic(name="events")])
    node.admin.groups.set_offsets("left", {TopicPartition("events", 0): 0})
    assert "classic group left" in ottla("queues", "create", "left", *at).err
    assert "--convert" in ottla("queues", "create", "events", "--if-not-exists", *at).err
    assert "not a queue" in ottla("queues", "delete", "events", "-y", *at).err
    assert (topics(node, "left"), topics(node, "events")) == (set(), {"events"})


def test_concurrent_creators_complete_one_queue_and_a_topic_can_be_converted(node: EmbeddedBroker) -> None:
    def create(_: int) -> bool:
        with Admin(node.bootstrap_servers) as admin:
            return admin.queues.create("raced", if_not_exists=True)

    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(create, range(4))) == 1
    node.admin.topics.delete(["raced.delayed"])
    assert create(0)
    with Producer(node.bootstrap_servers) as producer:
        producer.send_and_wait("early", b"sent before the queue existed")
    assert node.admin.queues.create("early", convert=True)
    assert take(node, "early", 1, "accept") == [(None, b"sent before the queue existed", ())]
