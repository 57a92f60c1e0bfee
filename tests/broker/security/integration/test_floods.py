"""Clients cannot lock nodes out, escape their quota, or make the broker create topics for them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from msgspec.structs import replace

from ottla._auth.acl import Operation, ResourceType
from ottla._auth.jaas import PLAIN_MODULE
from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.fetch import FetchRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.messages.streams_group_heartbeat import (
    StreamsGroupHeartbeatRequest,
    Subtopology,
    TopicInfo,
    Topology,
)
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.broker.controller import messages
from ottla.broker.rpc.frames import PEER_CLIENT_ID, request_frame
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.broker.security.controller_listener import CLIENTS_MAX
from ottla.client import Acl, sync
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from ottla.testing.cluster import LocalCluster
from tests.golden.authorization.filled import filled
from tests.kit.sharer import REJECT, Sharer, configure
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Connection, Wire

CONNECTIONS_MAX: Final = 5
LOGIN: Final = f"{PLAIN_MODULE} required username=node password=x user_node=x user_eve=x user_bob=x;"


def logged_in(address: tuple[str, int], user: str, client_id: str = "probe") -> Connection:
    connection = Connection(address, client_id=client_id)
    connection.socket.settimeout(60)
    try:
        connection.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
        connection.call(ApiKey.SASL_AUTHENTICATE, 1, SaslAuthenticateRequest(auth_bytes=f"\0{user}\0x".encode()))
    except ClosedByBroker:
        connection.close()
        raise
    return connection


def is_served(connection: Connection) -> bool:
    return bool(connection.call(ApiKey.API_VERSIONS, 0, ApiVersionsRequest()).api_keys)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, tuple[str, int]]]:
    """The listeners of a cluster's only node. Clients share the inter-broker listener."""
    settings = {
        "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        "inter.broker.listener.name": "PLAINTEXT",
        "sasl.jaas.config": LOGIN,
        **dict.fromkeys(
            ("sasl.enabled.mechanisms", "sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol"),
            "PLAIN",
        ),
        AUTHORIZER: STANDARD_AUTHORIZER,
        "super.users": "User:node",
        "max.connections": str(CONNECTIONS_MAX),
    }
    with LocalCluster(tmp_path_factory.mktemp("floods"), brokers=1, settings=settings) as cluster:
        yield {e.name: (e.host, e.port) for e in parse_endpoints(cluster.nodes[1].settings["listeners"])}


def test_idle_logins_do_not_lock_a_node_out_of_a_controller(node: dict[str, tuple[str, int]]) -> None:
    with contextlib.ExitStack() as stack:
        other = stack.enter_context(logged_in(node["CONTROLLER"], "bob"))
        broker = stack.enter_context(logged_in(node["CONTROLLER"], "node"))
        idle = [stack.enter_context(logged_in(node["CONTROLLER"], "eve")) for _ in range(CLIENTS_MAX + 5)]
        assert idle[0].socket.recv(1) == b""
        assert is_served(other)
        for node_id, each in enumerate((broker, stack.enter_context(logged_in(node["CONTROLLER"], "node"))), 7):
            each.send_frame(
                request_frame(messages.HELLO, 1, encode_value(messages.Hello(node_id=node_id, expected_node_id=1)))
            )
            assert decode_value(messages.Welcome, each.receive_frame()[4:]).rejection is None


def test_clients_at_the_limit_do_not_lock_a_follower_out(node: dict[str, tuple[str, int]]) -> None:
    address = node["PLAINTEXT"]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(logged_in(address, "eve")) for _ in range(CONNECTIONS_MAX)]
        for user, client_id in (("eve", "probe"), ("eve", PEER_CLIENT_ID), ("node", "probe")):
            with pytest.raises(ClosedByBroker):
                is_served(stack.enter_context(logged_in(address, user, client_id)))
        follower = stack.enter_context(logged_in(address, "node", PEER_CLIENT_ID))
        silent = [stack.enter_context(Connection(address)) for _ in range(140)]
        silent[0].socket.settimeout(60)
        assert silent[0].socket.recv(1) == b""
        assert all(map(is_served, [follower, *clients]))


def test_a_separate_inter_broker_listener_is_exempt_and_each_listener_has_a_limit(tmp_path: Path) -> None:
    settings = {
        "listeners": "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,OUTSIDE:PLAINTEXT",
        "listener.name.outside.max.connections": "1",
        "max.connections": "2",
    }
    with EmbeddedBroker(tmp_path, settings=settings) as broker, contextlib.ExitStack() as stack:

        def connect(listener: str, client_id: str = "probe") -> Connection:
            return stack.enter_context(
                Connection(("127.0.0.1", broker.ready.listeners[listener].port), client_id=client_id)
            )

        first = connect("OUTSIDE")
        assert is_served(first)
        waiting = connect("OUTSIDE")
        assert is_served(connect("PLAINTEXT"))  # this listener may use the last connection, which `waiting` may not
        follower = connect("PLAINTEXT", "broker-2-fetcher")
        assert follower.call(ApiKey.FETCH, 12, FetchRequest(max_wait_ms=0)).error_code is ErrorCode.NONE
        assert is_served(connect("PLAINTEXT"))
        first.close()
        assert is_served(waiting)


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    """A broker on which clients may do everything with resources that have no ACL."""
    settings = {
        AUTHORIZER: STANDARD_AUTHORIZER,
        "allow.everyone.if.no.acl.found": "true",
        "offsets.topic.num.partitions": "1",
        "share.coordinator.state.topic.num.partitions": "1",
        "group.share.assignment.interval.ms": "0",
        "errors.deadletterqueue.auto.create.topics.enable": "true",
    }
    with EmbeddedBroker(tmp_path_factory.mktemp("creation") / "data", settings=settings) as broker:
        with Wire(broker.port) as wire:
            wire.create("input")
            wire.call(ApiKey.FIND_COORDINATOR, 3, FindCoordinatorRequest(key="g"))
        with sync.Admin(broker.bootstrap_servers) as admin:
            operations = (Operation.ALTER, Operation.ALTER_CONFIGS)  # but not CREATE
            admin.access.create_acls([allowed("kafka-cluster", each, ResourceType.CLUSTER) for each in operations])
        yield broker


def allowed(name: str, operation: Operation, resource: ResourceType = ResourceType.TOPIC) -> Acl:
    return Acl(resource=resource, name=name, principal="User:ANONYMOUS", operation=operation)


def test_a_streams_member_recreates_a_topic_only_with_create(broker: EmbeddedBroker) -> None:
    changelog = TopicInfo(name="changelog")
    part = Subtopology(subtopology_id="0", source_topics=("input",), state_changelog_topics=(changelog,))
    request = StreamsGroupHeartbeatRequest(
        group_id="app",
        member_id="m",
        rebalance_timeout_ms=60_000,
        process_id="p",
        topology=Topology(subtopologies=(part,)),
    )
    with Wire(broker.port) as wire, sync.Admin(broker.bootstrap_servers) as admin:

        def status() -> str | None:
            nonlocal request
            response = wire.call(ApiKey.STREAMS_GROUP_HEARTBEAT, 0, request)
            if response.error_code is not ErrorCode.NONE:
                return None
            request = replace(request, member_epoch=response.member_epoch, topology=None)
            return "".join(each.status_detail for each in response.status or ())

        wire.create("changelog")
        admin.access.create_acls([allowed("changelog", Operation.DELETE)])
        wait_until(lambda: status() == "")
        wire.delete("changelog")
        wait_until(lambda: "unauthorized to CREATE on topics changelog" in (status() or ""))
        admin.access.create_acls([allowed("changelog", Operation.CREATE)])
        wait_until(lambda: status() == "")


def test_a_dead_letter_topic_is_created_only_with_create(
    broker: EmbeddedBroker, caplog: pytest.LogCaptureFixture
) -> None:
    with Wire(broker.port) as wire, sync.Admin(broker.bootstrap_servers) as admin:
        admin.access.create_acls([allowed("dlq.jobs", each) for each in (Operation.READ, Operation.WRITE)])
        wire.create("jobs")
        configure(wire, "workers", share_auto_offset_reset="earliest", errors_deadletterqueue_topic_name="dlq.jobs")
        wire.produce("jobs", b"job")
        with Sharer(broker, "workers", "jobs") as member:
            assert member.fetch() == [(0, 0, 1)]
            assert member.acknowledge(0, 0, REJECT) is ErrorCode.NONE
            wait_until(lambda: any("may not create it" in str(vars(record)) for record in caplog.records))
            admin.access.create_acls([allowed("dlq.jobs", Operation.CREATE)])
            wait_until(lambda: wire.fetch("dlq.jobs").records)


def test_rejected_requests_count_toward_the_request_quota(broker: EmbeddedBroker) -> None:
    with sync.Admin(broker.bootstrap_servers) as admin, Connection(("127.0.0.1", broker.port), client_id="eve") as eve:
        admin.access.create_acls([allowed("hidden", Operation.ALTER_CONFIGS, ResourceType.GROUP)])
        admin.access.set_quotas({"client-id": "eve"}, {"request_percentage": 0.01})
        eve.socket.settimeout(60)
        response = eve.call(ApiKey.DESCRIBE_GROUPS, 5, DescribeGroupsRequest(groups=("hidden",) * 10_000))
        assert {group.error_code for group in response.groups} == {ErrorCode.GROUP_AUTHORIZATION_FAILED}
        assert response.throttle_time_ms > 0


@pytest.mark.parametrize(
    "api", [ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.SHARE_GROUP_HEARTBEAT, ApiKey.STREAMS_GROUP_HEARTBEAT]
)
@pytest.mark.parametrize("field", ["group_id", "member_id", "rack_id"])
def test_a_string_that_no_record_can_hold_is_rejected(broker: EmbeddedBroker, api: ApiKey, field: str) -> None:
    request: Any = replace(filled(api, group="g", topic="input"), **{field: "é" * 16_384})
    with Wire(broker.port) as wire:
        response = wire.call(api, API_VERSIONS[api][1], request)
    assert response.error_code is (ErrorCode.INVALID_GROUP_ID if field == "group_id" else ErrorCode.INVALID_REQUEST)
    assert field in response.error_message
