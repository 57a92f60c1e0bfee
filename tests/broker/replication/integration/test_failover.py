"""Replicated partitions under load and kills: nothing acknowledged is lost, and failover is fast."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.liveness import HOLD_S, LISTED_S
from ottla.client import Consumer, Producer
from ottla.client._admin.admin import Admin
from ottla.client._admin.topics import NewTopic
from ottla.testing.cluster import LocalCluster, free_ports
from tests.kit.operating import PATIENT, active_controller, create, create_topic, wait_formed
from tests.kit.wire import ClosedByBroker, Wire

TOPIC = "kept"
PARTITIONS = 6
GAP_S_MAX = 45.0
"""Below the broker session timeout here: a failover must not wait for it. `make bench` measures the gap."""


class Load:
    """Sends numbers with an idempotent producer from several tasks, each sequentially."""

    def __init__(self, servers: str) -> None:
        self.acked: set[bytes] = set()
        self.longest_gap_s = 0.0
        self._servers = servers
        self._last_s = time.monotonic()

    async def run(self) -> None:
        async with Producer(self._servers, linger_ms=0) as producer:
            async with trio.open_nursery() as nursery:
                for sender in range(4):
                    nursery.start_soon(self._send, producer, sender)

    async def _send(self, producer: Producer, sender: int) -> None:
        number = 0
        while True:
            value = b"%d-%d" % (sender, number)
            await producer.send_and_wait(TOPIC, value, partition=number % PARTITIONS)
            self.acked.add(value)
            now_s = time.monotonic()
            self.longest_gap_s = max(self.longest_gap_s, now_s - self._last_s)
            self._last_s = now_s
            number += 1
            await trio.sleep(0.005)


async def read_all(servers: str, expected: set[bytes]) -> list[bytes]:
    found: list[bytes] = []
    async with Consumer(servers, auto_offset_reset="earliest") as consumer:
        await consumer.assign([(TOPIC, index) for index in range(PARTITIONS)])
        with trio.move_on_after(60):
            while not expected <= set(found):
                found += [record.value or b"" for record in await consumer.poll(1_000)]
    return found


async def leader_of(admin: Admin, index: int) -> int:
    (topic,) = await admin.topics.describe(TOPIC)
    return topic.partitions[index].leader_id


async def wait_in_sync(servers: str) -> None:
    """Until every replica is in sync again."""
    async with Admin(servers) as admin:
        with trio.fail_after(60):
            while True:
                (topic,) = await admin.topics.describe(TOPIC)
                if all(len(partition.isr) == 3 for partition in topic.partitions.values()):
                    return
                await trio.sleep(0.1)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path, brokers=3, settings={"broker.session.timeout.ms": "90000"}) as running:
        wait_formed(running)
        yield running


@pytest.mark.slow
def test_nothing_acknowledged_is_lost_when_a_follower_a_leader_and_the_controller_are_killed(
    cluster: LocalCluster,
) -> None:
    async def main() -> None:
        servers = cluster.bootstrap_servers
        new = NewTopic(name=TOPIC, partitions=PARTITIONS, replication_factor=3, configs={"min.insync.replicas": "2"})
        await trio.to_thread.run_sync(create_topic, servers, new)
        async with Admin(servers) as admin:
            leader = await leader_of(admin, 0)
        controller = active_controller(cluster)
        load = Load(servers)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.run)
            follower = next(node_id for node_id in cluster.nodes if node_id not in (leader, controller))
            for killed in (follower, leader, controller):
                before = len(load.acked)
                with trio.fail_after(60):
                    while len(load.acked) < before + 50:  # noqa: ASYNC110  # the load has no event
                        await trio.sleep(0.05)
                await trio.to_thread.run_sync(cluster.nodes[killed].kill)
                await trio.sleep(1)
                await trio.to_thread.run_sync(cluster.nodes[killed].start)
                await wait_in_sync(servers)
            nursery.cancel_scope.cancel()
        found = await read_all(servers, load.acked)
        assert load.acked <= set(found)
        assert len(found) == len(set(found)), "an idempotent producer's records are there once"
        assert load.longest_gap_s < GAP_S_MAX

    trio.run(main)


@pytest.mark.slow
def test_a_rolling_shutdown_transfers_leadership_first(cluster: LocalCluster) -> None:
    async def main() -> None:
        servers = cluster.bootstrap_servers
        new = NewTopic(name=TOPIC, partitions=PARTITIONS, replication_factor=3)
        await trio.to_thread.run_sync(create_topic, servers, new)
        load = Load(servers)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.run)
            for node in cluster.nodes.values():
                await trio.sleep(0.5)
                assert await trio.to_thread.run_sync(node.terminate) == 0
                assert "controlled_shutdown_complete" in node.output_path.read_text()
                await trio.to_thread.run_sync(node.start)
                await wait_in_sync(servers)
            nursery.cancel_scope.cancel()
        found = await read_all(servers, load.acked)
        assert load.acked <= set(found)
        assert load.longest_gap_s < GAP_S_MAX

    trio.run(main)


def test_metadata_waits_for_the_next_leader_and_shows_librdkafka_the_dead_one(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, brokers=2, controllers=1, settings=PATIENT) as cluster:
        one, two = cluster.nodes.values()
        create(one, TOPIC, [2, 1], [b"a"])
        with Wire(one.port) as wire:
            software = ApiVersionsRequest(client_software_name="librdkafka", client_software_version="2.16.0")
            wire.request(ApiKey.API_VERSIONS, 3, software)
            began_s = time.monotonic()
            two.send_signal(signal.SIGSTOP)
            wire.send(ApiKey.METADATA, 9, MetadataRequest(topics=(MetadataRequestTopic(name=TOPIC),)))
            two.kill()
            response = wire.receive(ApiKey.METADATA, 9)
            waited_s = time.monotonic() - began_s
            wire.request(ApiKey.API_VERSIONS, 3, replace(software, client_software_version="2.8.0"))
            older = wire.request(ApiKey.METADATA, 9, MetadataRequest(topics=(MetadataRequestTopic(name=TOPIC),)))
        assert len(older.brokers) == 1 or waited_s >= HOLD_S
        assert response.topics[0].partitions[0].leader_id == 1 or waited_s >= HOLD_S
        assert len(response.brokers) == 2 or waited_s >= LISTED_S


def test_an_isolated_broker_closes_its_connections(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, brokers=2, controllers=1) as cluster:
        wait_formed(cluster)
        cluster.nodes[1].send_signal(signal.SIGSTOP)
        with Wire(cluster.nodes[2].port) as wire, pytest.raises(ClosedByBroker):
            wire.receive_frame()


@pytest.mark.slow
def test_a_new_controller_fences_no_broker_whose_client_address_refuses_connections(tmp_path: Path) -> None:
    """As in a container that advertises `localhost` and a published port."""
    cluster = LocalCluster(tmp_path, brokers=2, controllers=1, settings=PATIENT)
    one, two = cluster.nodes.values()
    inner, published = free_ports(2)
    two.settings |= {
        "listeners": f"HOST://127.0.0.1:{two.port},PLAINTEXT://127.0.0.1:{inner}",
        "advertised.listeners": f"HOST://127.0.0.1:{published}",
        "listener.security.protocol.map": "HOST:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
    }
    with cluster:
        one.kill()
        one.start()
        create(one, TOPIC, [2, 1], [b"a"])
        assert "broker_lost" not in one.output_path.read_text()
