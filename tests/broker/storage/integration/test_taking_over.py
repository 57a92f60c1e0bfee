"""A data directory that Apache Kafka left: it opens, and nothing in its metadata is lost."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ottla._native import build_batch
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.core.held_records import ClientQuotaRecord, UserScramCredentialRecord
from ottla.broker.metadata.core.records import FeatureLevelRecord, MetadataRecord, decode_record, encode_record
from ottla.testing.broker import BrokerProcess
from tests.kit.metadata_log import GOLDEN, values_in
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

AGED = GOLDEN / "kafka-4.3.1-aged"
"""The metadata of a default Apache Kafka 4.3.1 cluster, killed after its log start offset had moved past 0."""
META = "version=1\ncluster.id=MkU3OEVBNTcwNTJENDM2Qg\nnode.id=1\ndirectory.id=ukCigj8nT5-_JyRn_2vdtQ\n"


@pytest.fixture
def left_by_kafka(tmp_path: Path) -> Path:
    data_dir = tmp_path / "data"
    shutil.copytree(AGED, data_dir / "__cluster_metadata-0")
    (data_dir / "meta.properties").write_text(META)
    return data_dir


def snapshots(data_dir: Path) -> list[Path]:
    return sorted((data_dir / "__cluster_metadata-0").glob("*.checkpoint"))


def test_old_metadata_is_served_and_written_into_snapshots_again(left_by_kafka: Path) -> None:
    theirs = sorted(AGED.glob("*.checkpoint"))[-1]
    settings = {"metadata.log.max.record.bytes.between.snapshots": "1"}
    with BrokerProcess(left_by_kafka, settings=settings) as broker:
        with Wire(broker.port) as wire:
            response = wire.request(ApiKey.METADATA, 12, MetadataRequest(topics=None))
            assert [(topic.name, topic.partitions[0].leader_id) for topic in response.topics] == [("kept", 1)]
        wait_until(lambda: snapshots(left_by_kafka)[-1].name != theirs.name, timeout_s=10)
    ours = snapshots(left_by_kafka)[-1]
    assert ours.name != theirs.name

    def kept(file: Path) -> list[MetadataRecord]:
        records = map(decode_record, values_in(file.read_bytes()))
        kinds = (FeatureLevelRecord, ClientQuotaRecord, UserScramCredentialRecord)
        return sorted((record for record in records if isinstance(record, kinds)), key=str)

    assert len(kept(theirs)) == 10
    assert kept(ours) == kept(theirs)
    said = broker.output_path.read_text()
    assert "metadata_without_effect" not in said
    # Kafka's voter set must be kept: Kafka cannot start from a snapshot without it.
    assert b"CONTROLLER" in ours.read_bytes()


def test_a_feature_level_that_is_too_new_fails_startup(tmp_path: Path) -> None:
    """Trying again would change nothing."""
    metadata = tmp_path / "data" / "__cluster_metadata-0"
    metadata.mkdir(parents=True)
    (tmp_path / "data" / "meta.properties").write_text(META)
    level = encode_record(FeatureLevelRecord(name="metadata.version", feature_level=99))
    (metadata / f"{0:020}.log").write_bytes(build_batch([(None, level, 0, ())], leader_epoch=1))
    command = [sys.executable, "-m", "ottla.broker", "--port", "0", "--data-dir", str(tmp_path / "data")]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert (ended.returncode, ended.stdout) == (1, "")
    assert ended.stderr.splitlines()[-1].startswith("cannot start: The cluster runs at level 99 of metadata.version")


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM])
def test_repeated_signals_still_shut_down_cleanly(tmp_path: Path, number: signal.Signals) -> None:
    with BrokerProcess(tmp_path / "data") as broker:
        os.kill(broker.pid, number)
        os.kill(broker.pid, number)
        assert broker.terminate() == 0
    assert (tmp_path / "data" / ".kafka_cleanshutdown").exists()


def test_unread_log_output_does_not_block_the_broker(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ottla.broker", "--port", "0", "--data-dir", str(tmp_path / "data")]
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    os.set_blocking(writer, True)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=writer, text=True) as broker:
        assert broker.stdout is not None
        port = int(broker.stdout.readline().rsplit(":", 1)[1])
        with Wire(port) as wire:
            assert wire.request(ApiKey.METADATA, 12, MetadataRequest(topics=None)).brokers
        broker.terminate()
        assert broker.wait(timeout=30) == 0
    os.close(reader)
    os.close(writer)
