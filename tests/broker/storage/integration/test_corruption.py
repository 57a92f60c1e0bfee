"""A single broker whose files were corrupted: what clients and the operator see."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from ottla._native import decode_batches
from ottla.client import ResourceType, TopicPartition
from ottla.client.sync import Admin, Consumer
from ottla.errors import ErrorCode
from ottla.offline.check import Summary, check_directory
from ottla.offline.finding import Severity
from ottla.testing.broker import BrokerFailed, BrokerProcess
from tests.kit.corruption import WITHOUT_SCRUB
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

VALUES = [b"%04d" % n + b"z" * 100_000 for n in range(35)]
"""Segments of ten records, and a last one of five."""
SETTINGS = {"log.segment.bytes": str(1 << 20)}


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    data_dir = tmp_path_factory.mktemp("stopped") / "data"
    with BrokerProcess(data_dir, settings=SETTINGS) as broker, Wire(broker.port) as wire:
        wire.create("topic")
        for value in VALUES:
            assert wire.produce("topic", value).error_code is ErrorCode.NONE
    return data_dir


@pytest.fixture
def data_dir(stopped: Path, tmp_path: Path) -> Path:
    return shutil.copytree(stopped, tmp_path / "data")


def segment(data_dir: Path, base_offset: int) -> Path:
    return data_dir / "topic-0" / f"{base_offset:020}.log"


def flip_a_bit_of_offset_15(data_dir: Path) -> None:
    content = bytearray(segment(data_dir, 10).read_bytes())
    content[content.index(VALUES[15]) + 100] ^= 1
    segment(data_dir, 10).write_bytes(content)


def read_all(wire: Wire) -> list[bytes | None]:
    """Return the value at each offset, or None where the broker reports corruption."""
    found: list[bytes | None] = []
    while len(found) < len(VALUES):
        fetched = wire.fetch("topic", len(found))
        if fetched.error_code is ErrorCode.CORRUPT_MESSAGE:
            found.append(None)
        else:
            assert fetched.error_code is ErrorCode.NONE
            records = [record for batch in decode_batches(fetched.records or b"") for record in batch.records]
            assert not records or records[0][0] == len(found)  # a fetch during a salvage may be empty
            found += [record[3] for record in records]
    return found


def findings(data_dir: Path) -> list[str]:
    return [found.message for found in check_directory(data_dir, Summary()) if found.severity is Severity.CORRUPTION]


@pytest.mark.parametrize(
    ("spoil", "lost"),
    [
        pytest.param(flip_a_bit_of_offset_15, range(15, 16), id="flipped bit"),
        pytest.param(lambda path: segment(path, 30).write_bytes(b""), range(30, 35), id="emptied active segment"),
        pytest.param(lambda path: segment(path, 0).unlink(), range(10), id="oldest segment", marks=pytest.mark.soak),
        pytest.param(lambda path: shutil.rmtree(path / "topic-0"), range(35), id="removed directory"),
    ],
)
def test_lost_records_are_reported_and_the_others_are_served(
    data_dir: Path, spoil: Callable[[Path], object], lost: range
) -> None:
    spoil(data_dir)
    assert findings(data_dir)
    with BrokerProcess(data_dir, settings=SETTINGS | WITHOUT_SCRUB) as broker, Wire(broker.port) as wire:
        assert read_all(wire) == [None if offset in lost else value for offset, value in enumerate(VALUES)]
        assert wire.produce("topic", b"next").base_offset == len(VALUES)
        reported = f"records_corrupt topic=topic partition=0 offsets={lost[0]}-{lost[-1]} "
        wait_until(lambda: reported in broker.output_path.read_text())
    assert any(f"offsets {lost[0]} to {lost[-1]} are corrupt" in message for message in findings(data_dir))


@pytest.mark.slow
def test_readers_pass_what_the_scrub_has_found_once_the_loss_is_accepted(data_dir: Path) -> None:
    broker = BrokerProcess(data_dir, settings=SETTINGS | {"ottla.scrub.interval.ms": "100"})
    with broker, Wire(broker.port) as wire, Admin(broker.bootstrap_servers) as admin:
        assert wire.values("topic") == VALUES
        flip_a_bit_of_offset_15(data_dir)
        wait_until(lambda: "ottla.accept.lost.offsets=0:15-15" in broker.output_path.read_text())
        admin.configs.alter(ResourceType.TOPIC, "topic", {"ottla.accept.lost.offsets": "0:0-20"})
        wait_until(lambda: "loss_accepted" in broker.output_path.read_text())
        assert wire.values("topic") == VALUES[:15] + VALUES[16:]
    assert findings(data_dir) == []


def test_a_consumer_says_that_it_waits_at_a_corrupt_offset(data_dir: Path, caplog: pytest.LogCaptureFixture) -> None:
    flip_a_bit_of_offset_15(data_dir)
    with BrokerProcess(data_dir, settings=SETTINGS) as broker, Consumer(broker.bootstrap_servers) as consumer:
        consumer.assign([TopicPartition("topic", 0)])
        consumer.seek(TopicPartition("topic", 0), 15)
        wait_until(lambda: not consumer.poll(timeout_ms=50) and "waits at the corrupt offset 15" in caplog.text)


@pytest.mark.slow
def test_a_coordinator_loads_once_the_loss_of_its_last_record_is_accepted(data_dir: Path) -> None:
    at = TopicPartition("topic", 0)
    with BrokerProcess(data_dir, settings=SETTINGS) as broker, Admin(broker.bootstrap_servers) as admin:
        for offset in (3, 7):
            admin.groups.set_offsets("group", {at: offset})
    (path,) = (path for path in data_dir.glob("__consumer_offsets-*/*.log") if path.stat().st_size)
    path.write_bytes(path.read_bytes()[:-1])
    index = path.parent.name.rpartition("-")[2]
    with BrokerProcess(data_dir, settings=SETTINGS) as broker, Admin(broker.bootstrap_servers) as admin:
        admin.configs.alter(ResourceType.TOPIC, "__consumer_offsets", {"ottla.accept.lost.offsets": f"{index}:0-9"})
        assert [lag.committed for lag in admin.groups.lag(admin.groups.describe("group"))] == [3]


def test_a_wrong_topic_id_in_one_of_several_directories_is_corrected(data_dir: Path, tmp_path: Path) -> None:
    path = data_dir / "topic-0" / "partition.metadata"
    original = path.read_text()
    path.write_text(original[:-5] + ("B" if original[-5] == "A" else "A") + original[-4:])
    settings = SETTINGS | {"log.dirs": f"{data_dir},{tmp_path / 'other'}"}
    with BrokerProcess(data_dir, settings=settings) as broker, Wire(broker.port) as wire:
        assert wire.values("topic") == VALUES
    assert path.read_text() == original


def test_a_node_whose_metadata_log_is_gone_does_not_start(data_dir: Path) -> None:
    shutil.rmtree(data_dir / "__cluster_metadata-0")
    for _ in range(2):
        with pytest.raises(BrokerFailed, match=r"cannot start: .*__cluster_metadata-0"):
            BrokerProcess(data_dir).start()
    assert segment(data_dir, 0).exists()


@pytest.mark.parametrize(("old", "new"), [("node.id=1", "node.id=3"), ("cluster.id", "aluster.id")])
def test_a_flipped_bit_in_meta_properties_stops_the_node_and_deletes_nothing(
    data_dir: Path, old: str, new: str
) -> None:
    path = data_dir / "meta.properties"
    original = path.read_text()
    path.write_text(original.replace(old, new))
    with pytest.raises(BrokerFailed, match=r"cannot start: .*meta\.properties"):
        BrokerProcess(data_dir).start()
    path.write_text(original)
    with BrokerProcess(data_dir) as broker, Wire(broker.port) as wire:
        assert wire.values("topic") == VALUES
