"""What relies on its topics being synced creates them so, whatever the brokers' default, and warns of a change."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from ottla import embedded
from ottla._http.client import request
from ottla.client import NewTopic, ResourceType
from ottla.client.lowlevel import create_synced
from ottla.client.sync import Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded import EmbeddedBroker
from ottla.testing.inspector import Inspector
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.cuts import UNSYNCED
from tests.kit.queues import alter, finish

SYNC = "ottla.sync.enable"


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with embedded(settings=UNSYNCED | {"ottla.unsafe.skip.syncs": "true"}, registry=True) as broker:
        broker.admin.queues.create("jobs")
        with Producer(broker.bootstrap_servers, transactional_id="shop") as producer, producer.transaction():
            producer.send("jobs", b"job")
            producer.send("plain", b"record")
        finish(broker, "jobs", 1)
        register(broker, "first")
        yield broker


def register(broker: EmbeddedBroker, subject: str) -> None:
    request(
        "POST", f"{broker.registry_url}/subjects/{subject}/versions", json={"schema": '"int"'}, timeout_s=30
    ).raise_for_status()


def setting(servers: Inspector, topic: str, key: str = SYNC) -> str | None:
    (entry,) = servers.admin.configs.describe(ResourceType.TOPIC, topic, keys=[key])
    return entry.value


@pytest.mark.parametrize(
    "topic", ["jobs", "jobs.delayed", "dlq.jobs", "__share_group_state", "__transaction_state", "_schemas"]
)
def test_a_service_topic_is_synced_under_a_default_of_false(broker: EmbeddedBroker, topic: str) -> None:
    assert setting(broker, topic) == "true"


def test_another_topic_shows_the_default_of_false(broker: EmbeddedBroker) -> None:
    assert setting(broker, "plain") == "false"


@pytest.mark.parametrize("topic", ["jobs", "jobs.delayed", "dlq.jobs", "_schemas"])
def test_unsetting_does_not_fall_back_to_the_default(broker: EmbeddedBroker, topic: str) -> None:
    alter(broker, topic, {SYNC: None})
    assert setting(broker, topic) == "true"


def test_the_registry_and_the_broker_warn_of_a_change(broker: EmbeddedBroker, caplog: pytest.LogCaptureFixture) -> None:
    alter(broker, "_schemas", {SYNC: "false"})
    register(broker, "second")
    alter(broker, "_schemas", {SYNC: "true"})
    assert "_schemas has ottla.sync.enable=false" in caplog.text
    assert "topic_not_synced" in caplog.text


def test_why_names_an_unsynced_topic_of_a_queue_until_it_is_synced(broker: EmbeddedBroker, ottla: Ottla) -> None:  # noqa: F811
    def why() -> str:
        return ottla("why", "queue", "jobs", "-b", broker.bootstrap_servers, "--sample", "0").out.decode()

    alter(broker, "dlq.jobs", {SYNC: "false"})
    assert "dlq.jobs: it has ottla.sync.enable=false, but the queue jobs relies on" in why()
    alter(broker, "dlq.jobs", {SYNC: "true"})
    assert "not synced" not in why()


def test_brokers_that_reject_the_setting_get_the_topic_without_it() -> None:
    async def create(topic: NewTopic) -> dict[str, str]:
        if any(name.startswith("ottla.") for name in topic.configs):
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown topic config name: {SYNC}")
        return dict(topic.configs)

    topic = NewTopic(name="state", configs={"cleanup.policy": "compact"})
    assert asyncio.run(create_synced(create, topic, "a test")) == topic.configs


@pytest.mark.slow
def test_a_queue_with_three_replicas_needs_two_in_sync() -> None:
    with embedded(brokers=3) as cluster:
        cluster.admin.queues.create("three")
        cluster.admin.queues.create("two", replication_factor=2)
        cluster.admin.topics.create([NewTopic(name="converted", partitions=1, replication_factor=3)])
        cluster.admin.queues.create("converted", convert=True)
        expected = {"three": "2", "three.delayed": "2", "dlq.three": "2", "converted": "2", "two": "1", "dlq.two": "1"}
        assert {topic: setting(cluster, topic, "min.insync.replicas") for topic in expected} == expected
