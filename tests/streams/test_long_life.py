"""Results stay right after compaction, expired or moved offsets, and restores from an input topic."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.streams import (
    KStream,
    Materialized,
    RangeQuery,
    SessionWindows,
    SlidingWindows,
    Streams,
    StreamsBuilder,
    StreamsError,
    Suppressed,
    TimeWindows,
    TopologyTestDriver,
    serdes,
)
from tests.streams.lab import TEXT, TIMEOUT_S, Lab, until, word_count


def send(lab: Lab, topic: str, *records: tuple[bytes, bytes, int]) -> None:
    with Producer(lab.servers) as producer:
        for key, value, timestamp in records:
            producer.send(topic, value, key=key, timestamp_ms=timestamp)


def wait_for_commit(lab: Lab, topic: str, offset: int) -> None:
    with Admin(lab.servers) as admin:
        until(lambda: offset in [each.offset for p, each in admin.offsets.committed(lab.name).items() if topic in p])


def test_a_compacted_changelog_has_the_latest_versions() -> None:
    builder = StreamsBuilder()
    builder.table("in", Materialized(name="v", history_retention_ms=100), **TEXT)
    with TopologyTestDriver(builder.build(), {"application.id": "app"}) as driver:
        source = driver.create_input_topic("in", serdes.STRING, serdes.STRING)
        for key, newer, older, timestamp in [
            ("changed", "new", "old", 990),
            ("kept", "new", None, 990),
            ("deleted", None, "old", 990),
            ("late", "new", "old", 5),
        ]:
            source.pipe_input(key, newer, timestamp=1_000)
            source.pipe_input(key, older, timestamp=timestamp)
        changelog = driver.create_output_topic("app-v-changelog", serdes.STRING, serdes.STRING)
        compacted = {record.key: (record.value, record.timestamp) for record in changelog.read_records_to_list()}
        assert compacted == dict.fromkeys(["changed", "kept", "late"], ("new", 1_000)) | {"deleted": (None, 1_000)}
        assert list(driver._task.context.dropped.values()) == [1]


def test_state_without_offsets_does_not_count_the_input_again(lab: Lab) -> None:
    source, target = lab.topic("in", 1), lab.topic("out")
    lab.write(source, ("k", "a a"))
    with Streams(word_count(source, target), lab.config()):
        lab.totals(target, {"a": 2})
    with Admin(lab.servers) as admin:
        admin.groups.delete(lab.name)  # as offsets.retention.minutes does
        with (
            pytest.raises(StreamsError, match=r"has state in .*counts-changelog, but no committed offsets"),
            Streams(word_count(source, target), lab.config()) as streams,
        ):
            streams.wait(timeout_s=TIMEOUT_S)


def test_an_aborted_first_transaction_is_no_state(lab: Lab) -> None:
    source, target, changelog = lab.topic("in", 1), lab.topic("out"), lab.topic("counts-changelog", 1)
    with Producer(lab.servers, transactional_id=lab.name) as producer:
        producer.begin_transaction()
        producer.send_and_wait(changelog, (7).to_bytes(8), key=b"a")
        producer.abort_transaction()
    lab.write(source, ("k", "a a"))
    with Streams(word_count(source, target), lab.config()):
        lab.totals(target, {"a": 2})


def test_final_results_are_not_repeated_after_a_tool_has_moved_the_offsets(lab: Lab) -> None:
    source, target = lab.topic("in", 1), lab.topic("out", 1)
    builder = StreamsBuilder()
    grouped: Any = builder.stream(source, **TEXT).group_by_key()
    for number, windows in enumerate([TimeWindows(100), SlidingWindows(50), SessionWindows(50)]):
        kept: Any = Materialized(name=f"kept{number}", retention_ms=10_000)
        closed = grouped.windowed_by(windows).emit_strategy("on-window-close").count(kept)
        suppressed = grouped.windowed_by(windows).count().suppress(Suppressed.until_window_closes())
        for name, table in ((f"closed{number}", closed), (f"suppressed{number}", suppressed)):
            table.to_stream(lambda key, _, name=name: f"{name} {key.key}").to(target, key_serde=serdes.STRING)
    start_ms = 2_000_000_000 * 100
    send(lab, source, (b"a", b"", start_ms), (b"b", b"", start_ms + 110))
    with Streams(builder.build(), lab.config()):
        wait_for_commit(lab, source, 2)
    with Admin(lab.servers) as admin:
        admin.groups.set_offsets(lab.name, {TopicPartition(source, 0): OffsetAndMetadata(2)})
    send(lab, source, (b"late", b"", start_ms), (b"c", b"", start_ms + 300))
    with Streams(builder.build(), lab.config()):
        records = lab.read(target, lambda records: sum(b" b" in (each.key or b"") for each in records) == 6)
    assert Counter((each.key or b"").split()[1] for each in records) == {b"a": 6, b"b": 6}


def test_a_table_that_is_restored_from_its_input_has_the_same_rows(lab: Lab) -> None:
    source = lab.topic("in", 1)
    builder = StreamsBuilder({"topology.optimization": "all"})
    store: Any = Materialized(name="rows", in_memory=True)
    builder.table(source, store, key_serde=serdes.JSON, timestamp_extractor=lambda record, _: record.value)
    values = [(b"[1, 1]", b"7"), (b"[1, 1]", b"{bad"), (b"[2, 2]", b"8"), (b"[2,2]", b"9"), (b"[2,2]", b"-1")]
    send(lab, source, *((key, value, 1) for key, value in values))
    config = lab.config(topology_optimization="all", deserialization_exception_handler="log-and-continue")
    for _ in range(2):
        with Streams(builder.build(), config) as streams:
            streams.wait(timeout_s=TIMEOUT_S)
            wait_for_commit(lab, source, len(values))
            rows = [(key, row.value, row.timestamp) for key, row in streams.query("rows", RangeQuery())]
            assert rows == [([1, 1], 7, 7), ([2, 2], 9, 9)]


def test_a_regrouped_table_has_no_time_to_live() -> None:
    """Its rows would be subtracted from an aggregate that has started again without them."""
    grouped = StreamsBuilder().table("in").group_by(lambda key, value: (value, key))
    with pytest.raises(ValueError, match="ttl_ms"):
        grouped.count(Materialized(name="counts", ttl_ms=10))


@pytest.mark.parametrize("item", [1, 1.5, True])
def test_an_aggregate_whose_keys_json_has_changed_is_an_error(item: Any) -> None:
    builder = StreamsBuilder()
    source: KStream[Any, Any] = builder.stream("in")
    source.group_by_key().aggregate(lambda: [{}], lambda _, value, old: [old[0] | {value: old[0].get(value, 0) + 1}])
    with TopologyTestDriver(builder.build()) as driver:
        driver.create_input_topic("in").pipe_input("k", item)
        with pytest.raises(StreamsError, match="keys of a JSON object are strings"):
            driver.create_input_topic("in").pipe_input("k", item)
