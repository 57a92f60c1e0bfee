"""A task whose clocks exceed the default size of offset metadata. See docs/thresholds.md."""

from __future__ import annotations

import time

import pytest

from ottla.client.sync import Admin, Producer
from ottla.streams import Materialized, Streams, StreamsBuilder, StreamsError, TimeWindows, Topology
from tests.kit.waiting import wait_until
from tests.streams.lab import TEXT, TIMEOUT_S, Lab

START_MS = int(time.time() * 1000)


def final_counts(source: str, target: str, stores: int, *, logging: bool) -> Topology:
    builder = StreamsBuilder()
    grouped = builder.stream(source, **TEXT).group_by_key()
    for number in range(stores):
        windows = grouped.windowed_by(TimeWindows(size_ms=1_000 + number)).emit_strategy("on-window-close")
        counts = windows.count(Materialized(logging=logging)).to_stream()
        counts.select_key(lambda window, _: window.key).to(target, key_serde=TEXT["key_serde"])
    return builder.build()


@pytest.mark.parametrize(
    ("stores", "logging", "guarantee"),
    [
        (24, True, "exactly_once_v2"),
        pytest.param(500, False, "exactly_once_v2", marks=pytest.mark.slow),
        pytest.param(500, False, "at_least_once", marks=pytest.mark.soak),
        pytest.param(500, True, "exactly_once_v2", marks=pytest.mark.soak),
    ],
)
def test_any_number_of_windows_stay_closed_after_a_restart(
    lab: Lab, stores: int, logging: bool, guarantee: str
) -> None:
    def run(*records: tuple[bytes, int], until: bytes) -> list[bytes | None]:
        with Producer(lab.servers) as producer:
            for key, timestamp_ms in records:
                producer.send(source, b"x", key=key, timestamp_ms=START_MS + timestamp_ms)
        with Streams(topology, config):
            return [r.key for r in lab.read(target, lambda found: [r.key for r in found].count(until) >= stores)]

    source, target = lab.topic("in", 1), lab.topic("out", 1)
    topology, config = final_counts(source, target, stores, logging=logging), lab.config(processing_guarantee=guarantee)
    run((b"a", 0), (b"b", 0), (b"c", 0), (b"d", 2_000), until=b"c")
    keys = run((b"late", 0), (b"e", 4_000), until=b"d")
    assert sorted(filter(None, keys)) == sorted([b"a", b"b", b"c", b"d"] * stores)
    with Admin(lab.servers) as admin:
        parts = [topic.name for topic in admin.topics.list_topics() if topic.name.startswith(f"{lab.name}-CLOCKS-")]
        assert bool(parts) == (stores > 24)
        if not parts or logging:
            return
        admin.topics.delete(parts[:1])
        wait_until(lambda: parts[0] not in [partition.topic for partition in admin.offsets.committed(lab.name)])
    with pytest.raises(StreamsError, match="has lost its clocks"), Streams(topology, config) as streams:
        streams.wait("NOT_RUNNING", timeout_s=TIMEOUT_S)
