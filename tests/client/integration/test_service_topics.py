"""The replication factor of the topics that Connect, the registry and `ottla migrate` create for themselves."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

import ottla
from ottla._auth.acl import Acl, Operation, PatternType, Permission, ResourceType
from ottla.broker.config.protection import STANDARD_AUTHORIZER
from ottla.client import NewTopic, PartitionView, TopicView, lowlevel
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded_registry import EmbeddedRegistry
from tests.kit.migration import migrate
from tests.kit.waiting import wait_until


class LiveOnlyAdmin:
    """A cluster that places replicas only on live brokers, as Kafka with ZooKeeper does."""

    def __init__(self, live: list[int], replicas: tuple[int, ...], voters: int) -> None:
        self.topics = self.cluster = self
        self.network = SimpleNamespace(view=SimpleNamespace(brokers=dict.fromkeys(live)))
        self._replicas, self._voters = replicas, voters
        self.created: list[int] = []

    async def create(self, topics: list[NewTopic]) -> None:
        if topics[0].replication_factor > len(self.network.view.brokers):
            raise KafkaError(ErrorCode.INVALID_REPLICATION_FACTOR, "too few brokers")
        self.created.append(topics[0].replication_factor)

    async def list_topics(self, *, internal: bool) -> list[TopicView]:
        return [TopicView("other", None, False, {0: PartitionView(1, 0, self._replicas, (1,), ())})]

    async def describe_quorum(self) -> Any:
        return SimpleNamespace(voters=range(self._voters))

    def run(self) -> list[int]:
        asyncio.run(lowlevel.create_service_topic(cast(Any, self), NewTopic(name="own", replication_factor=3)))
        return self.created


@pytest.mark.parametrize(("live", "voters", "warns"), [([1], 1, False), ([1], 3, True), ([1, 2], 1, True)])
def test_a_small_cluster_gets_fewer_replicas(
    live: list[int], voters: int, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    assert LiveOnlyAdmin(live, (1,), voters).run() == [len(live)]
    assert ("instead of 3" in caplog.text) == warns


def test_a_broker_that_only_replica_lists_name_still_counts() -> None:
    with pytest.raises(KafkaError, match=r"own needs 3 replicas, but these brokers are down: \[3\]"):
        LiveOnlyAdmin([1, 2], (1, 3), 1).run()


@pytest.mark.slow
def test_topics_get_three_replicas_while_one_of_three_brokers_is_down() -> None:
    with ottla.embedded(brokers=3) as cluster, ottla.embedded() as source:
        source.create_topic("copied")
        cluster.brokers[3].stop()
        wait_until(lambda: len(cluster.admin.describe_cluster().brokers) == 2)
        servers = cluster.brokers[1].bootstrap_servers
        assert migrate(source.bootstrap_servers, servers)["topics"] == ["copied"]
        registry = EmbeddedRegistry()
        registry.start(servers)
        registry.stop()
        factors = {view.name: len(view.partitions[0].replicas) for view in cluster.admin.topics.list_topics()}
        assert {"copied", "_schemas"} <= factors.keys()
        assert set(factors.values()) == {3}, factors


def test_the_registry_needs_no_permission_to_create_a_topic_that_exists() -> None:
    settings = {"authorizer.class.name": STANDARD_AUTHORIZER, "allow.everyone.if.no.acl.found": "true"}
    with ottla.embedded(settings=settings) as broker:
        broker.admin.topics.create([NewTopic(name="_schemas", partitions=1, configs={"cleanup.policy": "compact"})])
        acls = [
            Acl(
                resource=resource,
                name=name,
                pattern=PatternType.LITERAL,
                principal="User:ANONYMOUS",
                host="*",
                operation=operation,
                permission=permission,
            )
            for resource, name in ((ResourceType.TOPIC, "_schemas"), (ResourceType.CLUSTER, "kafka-cluster"))
            for operation, permission in ((Operation.ALL, Permission.ALLOW), (Operation.CREATE, Permission.DENY))
        ]
        broker.admin.access.create_acls(acls)
        wait_until(lambda: len(broker.admin.access.acls()) == len(acls))
        registry = EmbeddedRegistry()
        assert registry.start(broker.bootstrap_servers).startswith("http://")
        registry.stop()
