"""Multi-process clusters: discovery, agreement on metadata, and failover after kills."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from ottla.broker.controller.messages import CONTROLLER, HELLO, Hello, decode_outcome
from ottla.broker.rpc.peer import Peer
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.client import Consumer, Producer
from ottla.client._admin.admin import Admin
from ottla.client._admin.topics import NewTopic
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerFailed, BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import PATIENT, active_controller, create_topic, wait_formed
from tests.kit.waiting import wait_until


def run_query(servers: str, query: Callable[[Admin], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        async with Admin(servers) as admin:
            return await query(admin)

    return trio.run(main)


def cluster_id_of(node: BrokerProcess) -> str:
    text = (node.data_dir / "meta.properties").read_text()
    found = re.search(r"cluster\.id=(\S+)", text)
    assert found is not None
    return found[1]


def brokers_of(node: BrokerProcess) -> dict[int, int]:
    """Return the ports of all brokers in a node's metadata, by broker id."""
    described = run_query(node.bootstrap_servers, lambda admin: admin.describe_cluster())
    return {broker.node_id: broker.port for broker in described.brokers}


async def write_and_read(servers: str, topic: str, count: int) -> None:
    async with Producer(servers) as producer:
        for number in range(count):
            await producer.send_and_wait(topic, b"%d" % number, key=b"%d" % number)
    async with Consumer(servers, group_id=f"readers of {topic}", auto_offset_reset="earliest") as consumer:
        await consumer.subscribe([topic])
        found: set[bytes] = set()
        with trio.fail_after(60):
            while len(found) < count:
                found |= {record.value or b"" for record in await consumer.poll(1_000)}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Any:
    """The offsets topic has three replicas: a group's coordinator may be on the node that a test kills."""
    settings = PATIENT | {"offsets.topic.num.partitions": "3"}
    with LocalCluster(tmp_path_factory.mktemp("cluster"), brokers=3, settings=settings) as running:
        wait_formed(running)
        yield running


def test_new_nodes_form_one_cluster_and_discover_each_other(cluster: LocalCluster) -> None:
    ids = {cluster_id_of(node) for node in cluster.nodes.values()}
    assert len(ids) == 1
    for node in cluster.nodes.values():
        described = run_query(node.bootstrap_servers, lambda admin: admin.describe_cluster())
        assert described.cluster_id in ids
        assert {(b.node_id, b.port) for b in described.brokers} == {(i, n.port) for i, n in cluster.nodes.items()}


def test_any_broker_accepts_controller_requests(cluster: LocalCluster) -> None:
    for node_id, node in cluster.nodes.items():
        new = NewTopic(name=f"made-by-{node_id}", partitions=6, replication_factor=1)
        create_topic(node.bootstrap_servers, new)
    for node in cluster.nodes.values():
        wait_until(
            lambda node=node: (
                {t.name for t in run_query(node.bootstrap_servers, lambda admin: admin.topics.list_topics())}
                >= {"made-by-1", "made-by-2", "made-by-3"}
            )
        )
    trio.run(write_and_read, cluster.nodes[1].bootstrap_servers, "made-by-3", 30)


def test_the_controller_rejects_a_stale_broker_epoch(cluster: LocalCluster) -> None:
    controller_id = active_controller(cluster)
    port = int(cluster.nodes[controller_id].settings["listeners"].rpartition(":")[2])
    peer = Peer(controller_id, lambda: ("127.0.0.1", port))
    heartbeat = BrokerHeartbeatRequest(broker_id=1, broker_epoch=0, want_fence=True)

    async def send() -> bytes:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peer.run)
            await peer.call(HELLO, encode_value(Hello(node_id=9, expected_node_id=controller_id)), timeout_s=30)
            outcome = await peer.call(CONTROLLER, b"BrokerHeartbeatRequest\n" + encode_value(heartbeat), timeout_s=30)
            nursery.cancel_scope.cancel()
        return outcome

    changed_offset, response = decode_outcome(trio.run(send))
    assert decode_value(BrokerHeartbeatResponse, response).error_code is ErrorCode.STALE_BROKER_EPOCH
    assert changed_offset == -1


def test_the_cluster_continues_when_its_controller_is_killed(cluster: LocalCluster) -> None:
    killed = active_controller(cluster)
    cluster.nodes[killed].kill()
    others = [node for node_id, node in cluster.nodes.items() if node_id != killed]
    new = NewTopic(name="made-without-it", partitions=4, replication_factor=1)
    # Requests wait for the next controller, which may place replicas on the dead broker until it is fenced.
    wait_until(lambda: len(brokers_of(others[0])) == 2)
    create_topic(others[0].bootstrap_servers, new)
    trio.run(write_and_read, others[1].bootstrap_servers, "made-without-it", 10)
    assert active_controller(cluster) != killed
    cluster.nodes[killed].start()
    wait_until(lambda: len(brokers_of(others[0])) == 3)


@pytest.mark.slow
def test_a_broker_only_node_joins_and_a_node_of_another_cluster_is_rejected(tmp_path: Path) -> None:
    settings = PATIENT | {"offsets.topic.replication.factor": "1"}
    with LocalCluster(tmp_path, brokers=2, controllers=1, settings=settings) as pair:
        new = NewTopic(name="spread", partitions=2, replication_factor=1)
        create_topic(pair.nodes[2].bootstrap_servers, new)
        trio.run(write_and_read, pair.nodes[2].bootstrap_servers, "spread", 10)
        pair.nodes[1].kill()
        pair.nodes[1].start()
        new = NewTopic(name="later", partitions=2, replication_factor=1)
        create_topic(pair.nodes[2].bootstrap_servers, new)
        pair.nodes[2].kill()
        with pytest.raises(BrokerFailed, match="belongs to a broker of a cluster"):
            BrokerProcess(pair.nodes[2].data_dir).start()
        with BrokerProcess(tmp_path / "other", settings={"node.id": "2"}):
            pass
        foreign = BrokerProcess(tmp_path / "other", settings=pair.nodes[2].settings)
        with pytest.raises(BrokerFailed, match="the log directories of node 2 are of"):
            foreign.start()
