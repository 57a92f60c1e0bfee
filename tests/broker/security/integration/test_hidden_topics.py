"""A client learns nothing of topics that it may not describe, and does nothing to those that it may not use."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import trio
from msgspec.structs import replace

from ottla._auth.acl import Operation, ResourceType
from ottla._protocol.messages.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.messages.describe_topic_partitions import DescribeTopicPartitionsRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.client import Acl, Admin, sync
from ottla.client._admin.topics import NewTopic
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.sharer import Sharer, configure
from tests.kit.waiting import wait_until
from tests.kit.wire import Connection, Wire


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    """Start a broker whose clients may use the topics `a` and `c`, but not `b`."""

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
        "share.coordinator.state.topic.num.partitions": "1",
    }
    with EmbeddedBroker(tmp_path_factory.mktemp("hidden") / "data", settings=settings) as broker:
        trio.run(prepare, f"127.0.0.1:{broker.port}")
        yield broker


@pytest.fixture
def client(broker: EmbeddedBroker) -> Iterator[Connection]:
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


def test_a_client_cannot_add_an_internal_topic_to_its_transaction(client: Connection) -> None:
    """As in Apache Kafka 4.3.1, even for a super user."""
    topics = tuple(AddPartitionsToTxnTopic(name=name, partitions=(0,)) for name in ("__transaction_state", "a"))
    request = AddPartitionsToTxnRequest(v3_and_below_transactional_id="t", v3_and_below_topics=topics)
    results = client.call(ApiKey.ADD_PARTITIONS_TO_TXN, 3, request).results_by_topic_v3_and_below
    assert [topic.results_by_partition[0].partition_error_code for topic in results] == [
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.OPERATION_NOT_ATTEMPTED,
    ]


def test_a_share_session_acquires_nothing_of_a_topic_that_it_may_no_longer_read(broker: EmbeddedBroker) -> None:
    def acl(operation: Operation) -> Acl:
        return Acl(resource=ResourceType.TOPIC, name="queue", principal="User:ANONYMOUS", operation=operation)

    with Wire(broker.port) as wire, sync.Admin(broker.bootstrap_servers) as admin:
        wire.create("queue")
        configure(wire, "workers", share_auto_offset_reset="earliest")
        with Sharer(broker, "workers", "queue") as member:
            assert member.fetch(max_wait_ms=0) == []
            admin.access.create_acls([acl(Operation.WRITE)])
            wire.produce("queue", b"job")
            member.begin_fetch()
            assert member.end_fetch().error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
            admin.access.create_acls([acl(Operation.READ)])
            assert member.fetch() == [(0, 0, 1)]
