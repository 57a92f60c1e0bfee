"""A task whose clocks exceed the default size of offset metadata. See docs/thresholds.md."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla.client.sync import Admin, Producer
from ottla.streams import Materialized, Streams, StreamsBuilder, StreamsError, TimeWindows, Topology
from ottla.testing.broker import BrokerProcess
from tests.kit.waiting import wait_until
from tests.streams.lab import TEXT, TIMEOUT_S, Lab

STORES = 400


def windowed_counts(source: str, target: str) -> Topology:
    """Every store counts each record. The last one writes its counts. No changelog restores its clock."""
    builder = StreamsBuilder()
    grouped = builder.stream(source, **TEXT).group_by_key()
    for number in range(STORES):
        counts = grouped.windowed_by(TimeWindows(size_ms=1_000 + number)).count(
            Materialized(in_memory=True, logging=False)
        )
    counts.to_stream().select_key(lambda window, _: window.key).to(target, key_serde=TEXT["key_serde"])
    return builder.build()


@pytest.mark.slow
@pytest.mark.parametrize("guarantee", ["at_least_once", "exactly_once_v2"])
def test_clocks_that_the_broker_rejects_stop_the_instance_and_none_is_dropped(tmp_path: Path, guarantee: str) -> None:
    def write(*records: tuple[bytes, int]) -> None:
        with Producer(lab.servers) as producer:
            for key, timestamp_ms in records:
                producer.send(source, b"x", key=key, timestamp_ms=timestamp_ms)

    def committed() -> bool:
        with Admin(lab.servers) as admin:
            return bool(admin.offsets.committed(lab.name))

    with BrokerProcess(tmp_path / "data", settings={"log.retention.ms": "-1"}) as broker:
        lab = Lab(broker.bootstrap_servers, tmp_path)
        source, target = lab.topic("in", 1), lab.topic("out", 1)
        topology, config = windowed_counts(source, target), lab.config(processing_guarantee=guarantee)
        write((b"first", 1_000_000))
        problem = r"task 0_0 .* of its 400 stores .* offset\.metadata\.max\.bytes to at least \d+"
        with pytest.raises(StreamsError, match=problem), Streams(topology, config) as streams:
            streams.wait("NOT_RUNNING", timeout_s=TIMEOUT_S)
        assert not committed()

        broker.terminate()
        broker.settings["offset.metadata.max.bytes"] = "32000"
        broker.start()
        with Streams(topology, config):
            wait_until(committed)
        write((b"late", 900_000), (b"last", 1_000_001))
        with Streams(topology, config):
            found = lab.read(target, lambda records: b"last" in [record.key for record in records])
        assert {record.key for record in found} == {b"first", b"last"}
