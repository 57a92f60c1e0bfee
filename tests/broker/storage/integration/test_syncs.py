"""Synced topics on running brokers. The Rust tests `syncing` and `journal` have the details, on a simulated disk."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import ottla
from ottla.client import LATEST, NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.testing.broker import BrokerProcess
from tests.kit.power import Disk
from tests.kit.waiting import wait_until

ON, OFF = {"ottla.sync.enable": "true"}, {"ottla.sync.enable": "false"}
COUNT = 20


def produce(servers: str, topics: dict[str, dict[str, str]], *, replicas: int = 1) -> None:
    with Admin(servers) as admin, Producer(servers) as producer:
        admin.topics.create(
            [
                NewTopic(name=name, partitions=3, replication_factor=replicas, configs=own)
                for name, own in topics.items()
            ]
        )
        for number in range(3 * COUNT):
            for name in topics:
                producer.send_and_wait(name, b"value", partition=number % 3)


def is_journaled(data_dir: Path, topic: str) -> bool:
    return any(f"{topic}-0".encode() in path.read_bytes() for path in data_dir.glob(".journal-[01]"))


def test_an_embedded_broker_syncs_no_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TEST_OTTLA_SKIP_SYNCS")
    with ottla.embedded() as broker:
        produce(broker.bootstrap_servers, {"asks": ON})
        assert not is_journaled(broker.data_dir, "asks")


def test_all_replicas_sync_a_topic_unless_it_declines(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path, brokers=3, settings=ON) as cluster:
        produce(cluster.bootstrap_servers, {"inherits": {}, "declines": OFF}, replicas=3)
        for broker in cluster.brokers.values():
            assert is_journaled(broker.data_dir, "inherits")
            assert not is_journaled(broker.data_dir, "declines")
    assert not [*tmp_path.rglob(".journal-[01]")]


def test_the_default_applies_to_a_live_topic() -> None:
    with ottla.embedded(settings=OFF) as broker, Admin(broker.bootstrap_servers) as admin:
        produce(broker.bootstrap_servers, {"live": {}})
        assert not is_journaled(broker.data_dir, "live")
        admin.configs.alter(ResourceType.BROKER, "", ON)
        wait_until(lambda: is_journaled(broker.data_dir, "live"))


@pytest.mark.slow
def test_why_reports_a_missing_journal(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path / "data", settings=ON) as broker:
        produce(broker.bootstrap_servers, {"kept": {}})
        broker.kill()
        (tmp_path / "data" / ".journal-1").unlink()
        broker.start()
        command = [sys.executable, "-m", "ottla", "why", "cluster", "--bootstrap-server", broker.bootstrap_servers]
        printed = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    assert ".journal-1 is missing" in " ".join(printed.split())


@pytest.mark.soak
def test_acknowledged_records_survive_a_power_cut(tmp_path: Path) -> None:
    with Disk(tmp_path / "disk") as disk:
        broker = BrokerProcess(disk.path / "data", settings=ON)
        broker.output_path = tmp_path / "broker.log"
        with broker:
            disk.place_witness()
            produce(broker.bootstrap_servers, {"kept": {}})
            broker.kill()
        assert disk.cut()
        with broker, Admin(broker.bootstrap_servers) as admin:
            ends = admin.offsets.list_offsets({TopicPartition("kept", index): LATEST for index in range(3)})
            assert [end.offset for end in ends.values()] == [COUNT] * 3
