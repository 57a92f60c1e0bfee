"""State is restored correctly from changelogs, standbys, source topics and snapshots."""

from __future__ import annotations

import sqlite3
import threading
import time
from contextlib import closing
from typing import Any

import pytest

from ottla._native import source_records
from ottla.client.sync import Admin, Producer
from ottla.streams import (
    JoinWindows,
    Materialized,
    Restoration,
    Streams,
    StreamsBuilder,
    Topology,
    serdes,
)
from tests.kit.thresholds import Limits
from tests.streams.lab import TEXT, TIMEOUT_S, Lab, contents, task_states, until


def counted(source: str, target: str, **options: Any) -> Topology:
    """Counts by key. The value "delete" deletes a key."""
    builder = StreamsBuilder()
    store = Materialized(name="counts", value_serde=serdes.LONG, **options)
    grouped = builder.stream(source, **TEXT).group_by_key()
    grouped.aggregate(int, lambda _, value, n: None if value == "delete" else n + 1, store).to_stream().to(target)
    return builder.build()


def test_a_restore_of_several_partitions_creates_few_objects_at_a_time(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys, counts, steps = lab.topic("keys", 3), lab.topic("counts"), []
    wanted = {str(number): 1 for number in range(3_000)}
    lab.write(keys, *((key, "x") for key in wanted))
    with Streams(counted(keys, counts), lab.config()):
        lab.totals(counts, wanted)

    def build(records: Any) -> Any:
        steps.append(len(records))
        return source_records(records)

    monkeypatch.setattr("ottla.streams.runtime.stream_task.source_records", build)
    with Streams(counted(keys, counts), lab.config(state_dir=lab.directory / "elsewhere")) as streams:
        streams.wait(timeout_s=TIMEOUT_S)
        assert contents(streams) == wanted
    assert sum(steps) == len(wanted)
    assert max(steps) < 700  # the threshold of Python 3.11's garbage collector


def test_a_restore_reads_past_an_open_transaction(lab: Lab) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    with Producer(lab.servers, transactional_id=f"other-{lab.name}", transaction_timeout_ms=600_000) as other:
        with Streams(counted(keys, counts), lab.config()) as streams:
            streams.wait(timeout_s=TIMEOUT_S)
            other.begin_transaction()
            other.send_and_wait(f"{lab.name}-counts-changelog", bytes(8), key=b"aborted")
            lab.write(keys, ("a", "x"))
            lab.totals(counts, {"a": 1})
        lab.write(keys, ("a", "x"))
        with Streams(counted(keys, counts), lab.config(state_dir=lab.directory / "elsewhere")) as streams:
            until(lambda: task_states(streams) == ["restoring"])
            assert streams.status()["tasks"][0]["restore"]["remaining_records"] > 0
            other.abort_transaction()
            lab.totals(counts, {"a": 2})
            until(lambda: contents(streams) == {"a": 2})


@pytest.mark.parametrize("in_memory", [True, False])
def test_a_standby_that_becomes_active_has_every_change(lab: Lab, in_memory: bool) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    topology, config = counted(keys, counts, in_memory=in_memory), lab.config(num_standby_replicas=1)
    with Streams(topology, config) as active:
        lab.write(keys, ("a", "x"), ("b", "x"))
        lab.totals(counts, {"a": 1, "b": 1})
        with Streams(topology, config) as standby:
            until(lambda: contents(standby, standby=True) == {"a": 1, "b": 1})
            active.close()
            lab.write(keys, ("a", "x"))
            lab.totals(counts, {"a": 2, "b": 1})
            assert standby.status()["tasks"][0]["restore"]["restored_records"] == 0


@pytest.mark.parametrize("by_standby", [True, False])
def test_a_source_topic_restores_only_what_was_processed(lab: Lab, by_standby: bool) -> None:
    teams, sizes = lab.topic("teams", 1), lab.topic("sizes")
    builder = StreamsBuilder({"topology.optimization": "reuse.ktable.source.topics"})
    table = builder.table(teams, Materialized(name="teams"), **TEXT)
    table.group_by(lambda _, team: (team, team), **TEXT).count().to_stream().to(sizes)
    topology, config = builder.build(), lab.config(num_standby_replicas=1)
    lab.write(teams, ("ada", "red"))
    with Streams(topology, config):
        lab.totals(sizes, {"red": 1})
    if not by_standby:
        lab.write(teams, ("ada", "blue"))
        with Streams(topology, config | {"state.dir": lab.directory / "elsewhere"}):
            lab.totals(sizes, {"red": 0, "blue": 1})
        return
    with Streams(topology, config) as one, Streams(topology, config) as two:
        one.pause()
        two.pause()
        lab.write(teams, ("ada", "blue"))
        until(lambda: task_states(one) == task_states(two) == ["running", "standby"])
        until(lambda: all(contents(each, "teams", standby=True) == {"ada": "red"} for each in (one, two)))
        first_runs = any(task["id"] == "0_0" and task["state"] == "running" for task in one.status()["tasks"])
        active, standby = (one, two) if first_runs else (two, one)
        active.close()
        standby.resume()
        lab.totals(sizes, {"red": 0, "blue": 1})


def test_an_evicted_member_does_not_repeat_the_work_of_another(lab: Lab) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    asleep, wake = threading.Event(), threading.Event()

    def sleep_once(new: str, old: str) -> None:
        if new == "RUNNING" and not asleep.is_set():
            asleep.set()
            wake.wait(TIMEOUT_S)

    config = lab.config(max_poll_interval_ms=2_000)
    with Streams(counted(keys, counts), config, state_listener=sleep_once):
        assert asleep.wait(TIMEOUT_S)
        with Admin(lab.servers) as admin:
            until(lambda: not admin.groups.describe(lab.name).members)
        with Streams(counted(keys, counts), lab.config()):
            lab.write(keys, ("a", "x"))
            lab.totals(counts, {"a": 1})
        wake.set()
        lab.write(keys, ("b", "x"))
        lab.totals(counts, {"a": 1, "b": 1})
    found = lab.read(counts, lambda records: {r.key for r in records} == {b"a", b"b"})
    assert len(found) == 2


@pytest.mark.slow
@pytest.mark.parametrize("snapshot", ["fresh", "old", "of a deleted changelog", "corrupted", "corrupted inside"])
def test_only_a_usable_snapshot_avoids_reading_the_changelog(lab: Lab, snapshot: str) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    topology, file = counted(keys, counts, caching=False), lab.directory / "snapshots" / lab.name / "0_0.db"
    place = f"file://{file.parents[1]}" if snapshot == "fresh" else str(file.parents[1])
    lab.write(keys, *[("a", "x")] * 50, ("b", "x"))
    with Streams(topology, lab.config()):
        lab.totals(counts, {"a": 50, "b": 1})
    with Streams(topology, lab.config(state_snapshot_dir=place, state_snapshot_interval_ms=1)):
        until(file.exists)
    lab.write(keys, ("b", "delete"))
    with Streams(topology, lab.config()):
        lab.totals(counts, {"a": 50, "b": 0})
    with closing(sqlite3.connect(file)) as database, database:
        if snapshot == "old":  # age it by 25 hours, because the changelog keeps tombstones for only 24
            database.execute("UPDATE facts SET value = value - 25 * 3600000 WHERE name = 'current at'")
        elif snapshot == "of a deleted changelog":
            database.execute("UPDATE facts SET value = 'another' WHERE name LIKE 'id of %'")
    if snapshot == "corrupted":
        file.write_bytes(b"no database" * 100)
    elif snapshot == "corrupted inside":  # the last page has the store's rows
        file.write_bytes(file.read_bytes()[:-4096] + bytes(4096))
    seen: list[Restoration] = []
    config = lab.config(state_snapshot_dir=place, state_dir=lab.directory / "elsewhere")
    with Streams(topology, config, restore_listener=seen.append) as streams:
        until(lambda: contents(streams) == {"a": 50})
    assert (seen[-1].restored_records, seen[-1].remaining_ms) == (1 if snapshot == "fresh" else 52, 0)


@pytest.mark.parametrize("state_dir", ["state", "elsewhere"])
def test_keys_expire_after_a_restart(lab: Lab, state_dir: str) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    topology, now = counted(keys, counts, ttl_ms=100), int(time.time() * 1000)
    with Producer(lab.servers) as producer:
        producer.send(keys, b"x", key=b"a", timestamp_ms=now)
        producer.send(keys, b"x", key=b"b", timestamp_ms=now + 1)
        with Streams(topology, lab.config()):
            lab.totals(counts, {"a": 1, "b": 1})
        producer.send(keys, b"x", key=b"c", timestamp_ms=now + 100)
        with Streams(topology, lab.config(state_dir=lab.directory / state_dir)):
            lab.totals(counts, {"a": 0, "b": 1, "c": 1})


def test_a_file_that_lags_behind_the_commits_is_completed_from_the_changelog(lab: Lab, limits: Limits) -> None:
    limits.lower("streams.runtime.stream_task.SAVE_INTERVAL_MS", 3_600_000)
    left, right, pairs, builder = lab.topic("left", 1), lab.topic("right", 1), lab.topic("pairs", 1), StreamsBuilder()
    lefts = builder.stream(left, **TEXT).peek(lambda _, value: int(value))
    lefts.join(builder.stream(right, **TEXT), str.__add__, JoinWindows(time_difference_ms=3_600_000)).to(pairs, **TEXT)
    config = lab.config(processing_exception_handler=lambda *_: next(verdicts))
    verdicts = iter(["fail", "continue"])
    lab.write(right, ("k", "a"))
    with Streams(builder.build(), config, uncaught_exception_handler=lambda _: "replace-thread"):
        for count in (1, 2):
            lab.write(left, ("k", str(count)))
            lab.read(pairs, lambda records, count=count: len(records) >= count)
        lab.write(left, ("k", "fails once"))  # the task closes without saving its file
        lab.write(right, ("k", "b"), ("k", "c"))
        found = lab.read(pairs, lambda records: b"2c" in [record.value for record in records])
    assert [record.value for record in found] == [b"1a", b"2a", b"1b", b"2b", b"1c", b"2c"]
