"""`ottla.embedded(brokers=3)`."""

from __future__ import annotations

import threading
import uuid
from pathlib import Path

import anyio
import pytest

import ottla
from ottla.client.sync import Consumer, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded_cluster import EmbeddedCluster
from tests.kit.waiting import wait_until


def wait_in_sync(cluster: EmbeddedCluster) -> None:
    def is_in_sync() -> bool:
        topics = cluster.admin.topics.list_topics(internal=True)
        return all(len(one.isr) == 3 for topic in topics for one in topic.partitions.values())

    wait_until(is_in_sync)


def test_clients_continue_when_the_leader_is_killed_and_when_it_is_frozen() -> None:
    threads = set(threading.enumerate())
    with ottla.embedded(brokers=3) as cluster:
        topic, servers = cluster.create_topic(), cluster.bootstrap_servers
        with Producer(servers) as producer, Consumer(servers, group_id="g", auto_offset_reset="earliest") as consumer:
            consumer.subscribe(topic)

            def round_trip(value: bytes) -> None:
                producer.send_and_wait(topic, value)
                assert [record.value for record in consumer.poll(90_000)] == [value]

            round_trip(b"before")
            wait_in_sync(cluster)
            (killed := cluster.leader(topic)).kill()
            round_trip(b"killed")
            killed.start()
            wait_in_sync(cluster)
            (frozen := cluster.leader(topic)).freeze()
            round_trip(b"frozen")
            wait_until(lambda: cluster.leader(topic) is not frozen)
            frozen.thaw()
        cluster.assert_records(topic, ["before", "killed", "frozen"], timeout_s=60)
    assert not any(broker.data_dir.exists() for broker in cluster.brokers.values())
    assert not [thread for thread in set(threading.enumerate()) - threads if thread.name == "ottla-broker"]


def test_faults_and_time_reach_all_brokers() -> None:
    with ottla.embedded(brokers=3, faults=True) as cluster:
        topic = cluster.create_topic(partitions=3, configs={"retention.ms": "3600000"})
        fetches = cluster.faults.drop("Fetch")
        with Producer(cluster.bootstrap_servers) as producer:
            for partition in range(3):
                fault = cluster.faults.drop("Produce", is_carried_out=True)
                producer.send_and_wait(topic, b"%d" % partition, partition=partition)
                assert not fault.left
        assert fetches.left, "followers meet no faults"
        cluster.assert_records(topic, "012", timeout_s=60)
        wait_until(lambda: cluster.clock.advance(hours=2) or not cluster.records(topic), pause_s=1)


def test_a_directory_keeps_the_cluster(tmp_path: Path) -> None:
    async def write() -> None:
        async with ottla.embedded(tmp_path, brokers=2) as cluster:
            with Producer(cluster.bootstrap_servers) as producer:
                producer.send("kept", b"a")

    anyio.run(write)
    with ottla.embedded(tmp_path, brokers=2) as cluster:
        cluster.assert_records("kept", ["a"], timeout_s=60)


def test_the_admin_client_reaches_the_controller() -> None:
    with ottla.embedded(brokers=2) as cluster:
        admin = cluster.admin.cluster
        with pytest.raises(KafkaError) as added:
            admin.add_voter(admin.describe_quorum().leader_id, uuid.uuid4(), {"CONTROLLER": ("127.0.0.1", 1)})
        with pytest.raises(KafkaError) as removed:
            admin.remove_voter(77, uuid.uuid4())
        assert (added.value.code, removed.value.code) == (ErrorCode.DUPLICATE_VOTER, ErrorCode.VOTER_NOT_FOUND)
        cluster.brokers[2].kill()
        admin.unregister_broker(2)
        with pytest.raises(KafkaError, match="broker 2"):
            admin.unregister_broker(2)


def test_a_cluster_needs_at_least_one_broker() -> None:
    with pytest.raises(ValueError, match="brokers=0"):
        ottla.embedded(brokers=0)
