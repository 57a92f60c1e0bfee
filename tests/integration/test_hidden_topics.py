"""A client learns nothing of topics that it may not describe."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest
import trio

from ottla.client import Admin
from ottla.client.access import Acl
from ottla.client.topics import NewTopic
from ottla.common.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla.protocol.messages.describe_topic_partitions import DescribeTopicPartitionsRequest
from ottla.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.protocol.messages.metadata import MetadataRequest
from ottla.protocol.versions import ApiKey
from ottla.security.acl import Operation, ResourceType
from ottla.testing.broker import EmbeddedBroker
from tests.kit.waiting import wait_until
from tests.kit.wire import Connection


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    """May use the topics `a` and `c`, and not `b`."""

    async def prepare(servers: str) -> None:
        async with Admin(servers) as admin:
            await admin.topics.create([NewTopic(name=name, partitions=1) for name in "abc"])
            await admin.access.create_acls(
                Acl(resource=ResourceType.TOPIC, name=name, principal="User:other", operation=Operation.ALL)
                for name in ("b", "__consumer_offsets")
            )

    settings = {
        AUTHORIZER: STANDARD_AUTHORIZER,
        "allow.everyone.if.no.acl.found": "true",
        "offsets.topic.num.partitions": "1",
    }
    with EmbeddedBroker(tmp_path_factory.mktemp("hidden") / "data", settings=settings) as broker:
        trio.run(prepare, f"127.0.0.1:{broker.port}")
        with Connection(("127.0.0.1", broker.port)) as connection:
            yield connection


def test_the_cursor_of_a_page_skips_hidden_topics(client: Connection) -> None:
    page = client.call(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, DescribeTopicPartitionsRequest(response_partition_limit=1))
    assert ([topic.name for topic in page.topics], page.next_cursor.topic_name) == (["a"], "c")


def test_a_regular_expression_does_not_match_hidden_topics(client: Connection) -> None:
    names = {t.topic_id: t.name for t in client.call(ApiKey.METADATA, 12, MetadataRequest(topics=None)).topics}
    client.call(ApiKey.FIND_COORDINATOR, 3, FindCoordinatorRequest(key="g"))
    request = ConsumerGroupHeartbeatRequest(
        group_id="g", member_id="m", rebalance_timeout_ms=60_000, subscribed_topic_regex=".", topic_partitions=()
    )
    assigned: set[str | None] = set()

    def is_assigned() -> bool:
        nonlocal request
        response = client.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, request)
        request = replace(request, member_epoch=response.member_epoch)
        if response.assignment is not None:
            assigned.update(names.get(topic.topic_id) for topic in response.assignment.topic_partitions)
        return bool(assigned)

    wait_until(is_assigned)
    assert assigned == {"a", "c"}
