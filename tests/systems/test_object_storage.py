"""Tiered and diskless topics on real object stores, with the checker of `tests.kit.faults` on real processes."""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

import ottla
from ottla.client import NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Admin
from ottla.offline.restore import restore
from ottla.testing.cluster import LocalCluster
from ottla.testing.embedded import BrokerFailed
from tests.kit.buckets import DISKLESS, TIERED, bucket_settings, consume, numbered, produce, wait_offloaded
from tests.kit.faults.clients import PARTITIONS, TOPICS, records_of
from tests.kit.faults.history import anomalies
from tests.kit.faults.run import history_of, start_loads
from tests.kit.waiting import wait_until
from tests.systems.object_stores import AzuriteBucket, MinioBucket, SeaweedBucket

pytestmark = pytest.mark.systems


@pytest.fixture
def location(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    with getattr(request, "param", MinioBucket)(tmp_path / "store") as store:
        for name, value in store.environment.items():
            monkeypatch.setenv(name, value)
        yield store.location


@pytest.mark.parametrize(
    "location",
    [MinioBucket, *(pytest.param(each, marks=pytest.mark.soak) for each in (SeaweedBucket, AzuriteBucket))],
    indirect=True,
)
def test_a_killed_broker_is_restored(location: str, tmp_path: Path) -> None:
    settings = bucket_settings(location)
    with ottla.embedded(settings=settings) as broker:
        for topic, configs in (("tiered", TIERED), ("diskless", DISKLESS)):
            produce(broker.bootstrap_servers, broker.create_topic(topic, configs=configs), numbered(20))
        wait_offloaded(broker.admin, "tiered", 18)
        assert consume(broker.bootstrap_servers, "tiered", 20) == numbered(20)
        broker.kill()
    restore(location, tmp_path / "restored")
    with ottla.embedded(tmp_path / "restored", settings=settings) as broker:
        assert consume(broker.bootstrap_servers, "tiered", 18) == numbered(18)
        assert consume(broker.bootstrap_servers, "diskless", 20) == numbered(20)


def test_a_missing_bucket_and_wrong_credentials_are_named(location: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for url, reason in (("s3://absent/cluster", "NoSuchBucket"), (location, "SignatureDoesNotMatch")):
        with pytest.raises(BrokerFailed, match=rf"ottla\.remote\.storage\.url.*{reason}") as raised:
            ottla.embedded(settings=bucket_settings(url)).__enter__()
        assert "not-the-secret" not in str(raised.value)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "not-the-secret")


@pytest.mark.soak
def test_frozen_leaders_and_deleted_disks_lose_nothing(location: str, tmp_path: Path) -> None:
    settings = {"ottla.remote.storage.url": location, "ottla.topic.storage.default": "diskless"}
    settings |= {"ottla.remote.delete.delay.ms": "5000", "log.roll.ms": "5000", "broker.session.timeout.ms": "4000"}
    settings |= dict.fromkeys(("offsets.topic.num.partitions", "transaction.state.log.num.partitions"), "3")
    settings["share.coordinator.state.topic.num.partitions"] = "3"
    with LocalCluster(tmp_path, brokers=3, controllers=1, settings=settings) as cluster:
        servers = cluster.bootstrap_servers
        with Admin(servers) as admin:
            admin.topics.create([NewTopic(name=topic, partitions=PARTITIONS) for topic in TOPICS])
            admin.configs.alter(ResourceType.GROUP, "sharer", {"share.auto.offset.reset": "earliest"})
            loads = start_loads(servers, tmp_path, with_java=False)
            try:
                _inflict_faults(cluster, admin, tmp_path)
                for name in ("idempotent", "transactional"):
                    loads[name].communicate(b"stop\n", timeout=120)
                    assert loads[name].returncode == 0, name

                def found() -> dict[str, int]:
                    kinds = anomalies(history_of(tmp_path), dict(records_of(servers, to_end=True)))
                    return {kind: len(values) for kind, values in kinds.items()}

                wait_until(lambda: not found(), found, timeout_s=120, pause_s=3)
                print(f"{len(history_of(tmp_path).committed)} committed: no anomaly")
            finally:
                for load in loads.values():
                    load.kill()
                    load.communicate()


def _inflict_faults(cluster: LocalCluster, admin: Admin, directory: Path) -> None:
    """Alternate between the two faults, on the brokers without a controller, and give each its partitions back."""
    random, until_s = Random(0), time.monotonic() + int(os.environ.get("SOAK_SECONDS", "300")) / 3

    def wait_for_writers() -> None:
        before = history_of(directory).committed
        wait_until(
            lambda: len({group.split("/")[0] for group in history_of(directory).committed - before}) == 2,
            timeout_s=180,
            pause_s=1,
        )

    def leaders() -> set[int]:
        return {partition.leader_id for view in admin.topics.describe(TOPICS) for partition in view.partitions.values()}

    rounds = 0
    while rounds < 2 or time.monotonic() < until_s:
        node_id = random.choice((2, 3))
        node, topics = cluster.nodes[node_id], admin.topics.list_topics(internal=True)
        partitions = [TopicPartition(view.name, index) for view in topics for index in view.partitions]
        moves = {at: [node_id] for at in partitions if random.random() < 0.4}
        wait_until(lambda: not admin.replicas.reassign(moves))  # noqa: B023
        wait_for_writers()
        if rounds % 2:
            node.kill()
            shutil.rmtree(node.data_dir)
        else:
            node.send_signal(signal.SIGSTOP)
        wait_until(lambda: node_id not in leaders(), pause_s=0.5)  # noqa: B023
        if rounds % 2:
            node.start()
        else:
            node.send_signal(signal.SIGCONT)
        wait_for_writers()
        rounds += 1
