"""The fast paths have the results of the general ones."""

from __future__ import annotations

import datetime
import json
import random
import struct
from collections import OrderedDict
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest

from ottla._native import FetchedRecords, RecordSlice, RowBuffer, build_batch
from ottla.client import ProducerRecord, serializers
from ottla.streams import (
    JoinWindows,
    Materialized,
    SessionWindows,
    StreamJoined,
    StreamsBuilder,
    StreamsConfig,
    StreamsError,
    TimeWindows,
    TopologyTestDriver,
    serdes,
)
from ottla.streams.core.partition_group import Deadline
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord
from ottla.streams.runtime.disk import DiskKeyValues, TaskDatabase
from ottla.streams.stores.cache import CacheBudget
from ottla.streams.stores.memory import MemoryEngines
from ottla.streams.stores.typed import TimestampedKeyValueStore
from ottla.streams.stores.windowed import WindowStore
from tests.kit.thresholds import Limits

VALUES = [
    10**30,
    True,
    [2**64, -(2**63) - 1, 19_933_688_932_870_350_000, 3 * 2**64 + 5],
    [float("nan"), float("inf"), 1e16, 1e-5, -0.0, 0.1 + 0.2],
    {1: "a", None: "b", 2.5: "c", False: ("é", "\x1f\u2028\N{GRINNING FACE}")},
    {"é\n": "".join(map(chr, range(200))) + "\u2028\N{GRINNING FACE}", "b": -(10**30), "c": None, "d": False},
    *({"a": x} for x in (float("nan"), -float("inf"), 1e16, 1e16 - 2, 1e-4, 0.99e-4, -0.0, 5.0, 0.1 + 0.2, (1e22,))),
    {True: 1},
    [2**63 - 1, -(2**63), {"a": [{}, [], ("", None, True, 1e-7, -1.5e300, 5e-324)]}],
    [OrderedDict(b=1, a=2), HTTPStatus.OK],
    json.loads("[" * 40 + "]" * 40),
]


def fetched(topic: str, records: list[InputRecord]) -> RecordSlice:
    """The records as a consumer returns them, in batches of seven."""
    rows = [(r.key, r.value, r.timestamp, list(r.headers)) for r in records]
    data = b"".join(build_batch(rows[at : at + 7], base_offset=records[at].offset) for at in range(0, len(rows), 7))
    return FetchedRecords(topic, 0, data, 0, []).take_slice(len(rows))


@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_json_is_written_and_read_as_by_the_json_module(value: Any) -> None:
    data = serdes.JSON.serialize(value)
    assert data == json.dumps(value, separators=(",", ":"), ensure_ascii=False).replace("Infinity", "1e999").encode()
    assert repr(serdes.JSON.deserialize(data)) == repr(json.loads(data))


def test_random_floats_are_written_as_by_the_json_module() -> None:
    chance = random.Random(0)
    numbers = [chance.uniform(-1, 1) * 10.0 ** chance.randrange(-6, 19) for _ in range(20_000)]
    numbers += [chance.randrange(2**53) / 2 ** chance.randrange(12) for _ in range(20_000)]
    numbers += [*struct.unpack("2000d", chance.randbytes(16_000)), *(10.0**n for n in range(-6, 19))]
    assert [x for x in numbers if serdes.JSON.serialize(x) != json.dumps(x).encode()] == []


def test_json_accepts_and_rejects_what_the_json_module_does() -> None:
    for data in (b"1e999", b'"\\ud800"', b"\xef\xbb\xbf1", '"a"'.encode("utf-16"), b'{"a":1,"a":2}', b" -0 "):
        assert repr(serdes.JSON.deserialize(data)) == repr(json.loads(data))
    for data in (b"", b"{", b'"\xff"', b"1 2", b"01"):
        with pytest.raises((json.JSONDecodeError, UnicodeDecodeError)):
            serdes.JSON.deserialize(data)
    for value in (b"", {1}, datetime.date.min):
        with pytest.raises(TypeError):
            serdes.JSON.serialize({"a": value})
    circular: list[Any] = []
    circular.append(circular)
    for value in (circular, float("nan")):
        with pytest.raises(ValueError, match=r"Circular|Out of range"):
            serializers.json().serialize(value)


def test_generic_classes_can_be_created_with_their_parameters() -> None:
    assert Materialized[str, int](name="a") == Materialized(name="a")
    assert StreamJoined[str, int, int]() == StreamJoined()
    assert ProducerRecord[str, int](1) == ProducerRecord(1)


@pytest.mark.parametrize("step", ["none", "mapped", "changed by a sibling"])
def test_a_join_keeps_the_bytes_of_its_input_only_if_nothing_can_change_the_value(step: str) -> None:
    builder = StreamsBuilder()
    left = builder.stream("a")
    if step == "mapped":
        left = left.map_values(lambda value: [*value, 2])
    elif step != "none":
        left.foreach(lambda _, value: value.append(2))
    left.join(builder.stream("b"), lambda one, _: one, JoinWindows(time_difference_ms=10)).to("out")
    with TopologyTestDriver(builder.build()) as driver:
        for topic in "ab":
            driver.create_input_topic(topic, serdes.STRING, serdes.STRING).pipe_input("k", "[ 1 ]", timestamp=0)
        assert driver.create_output_topic("out").read_key_values_to_list() == [("k", [1] if step == "none" else [1, 2])]


@pytest.mark.parametrize("seed", range(5))
def test_two_inputs_are_merged_in_the_order_of_single_records(seed: int) -> None:
    def order(at_once: bool) -> list[Any]:
        chance, builder, seen = random.Random(seed), StreamsBuilder(), []
        for topic in "ab":
            builder.stream(topic).foreach(lambda _, value, topic=topic: seen.append((topic, value)))
        task = Task(builder.build(), StreamsConfig(), now_ms=0)
        for topic in "ab":
            records = [InputRecord(n, n // 4 + chance.randrange(3), None, b"%d" % n) for n in range(60)]
            task.inputs.add_records(topic, records)
        while task.is_processable():
            task.process_many(7) if at_once else task.process()
        return [*seen, task.times()]

    assert order(True) == order(False)


def load(kind: str) -> StreamsBuilder:
    builder = StreamsBuilder()
    stream: Any = (
        builder.stream("a").filter_not(lambda _, n: n == 3).filter(lambda _, n: n != 4).map_values(lambda n: n)
    )
    grouped = stream.group_by_key()

    def add(key: str, number: Any, total: Any) -> Any:
        return None if number == 5 else (total or 0) + (number or 0)

    if kind == "join":
        stream = builder.stream("b").outer_join(builder.stream("c"), lambda *pair: pair, JoinWindows(20, grace_ms=30))
    elif kind == "count":
        stream = grouped.count().to_stream()
    elif kind == "sum":
        stream = grouped.aggregate(int, add).filter(lambda _, total: total % 3).to_stream()
    elif kind == "cogroup":
        other = builder.stream("b").group_by_key()
        stream = (
            grouped.cogroup(add)
            .cogroup(other, lambda _, n, total: -(total or 0) * 10**18 % 10**30)
            .aggregate(int)
            .to_stream()
        )
    elif kind == "sessions":
        sessions = grouped.windowed_by(SessionWindows(inactivity_gap_ms=12, grace_ms=5))
        stream = sessions.aggregate(int, add, lambda _, one, two: one + two).to_stream()
    elif kind != "stateless":
        windows = TimeWindows(size_ms=50, advance_ms=25 if kind == "hopping" else None, grace_ms=10)
        stream = grouped.windowed_by(windows).aggregate(int, add).to_stream()
    stream.to("out", value_serde=serdes.JSON)
    return builder


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", ["stateless", "count", "sum", "cogroup", "tumbling", "hopping", "sessions", "join"])
def test_runs_and_flushed_columns_have_the_results_of_single_records(
    kind: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits: Limits
) -> None:
    def results(is_fast: bool) -> Any:
        chance, budget, database = random.Random(seed), CacheBudget(1 << 20), TaskDatabase(tmp_path / str(is_fast))
        engines = database if is_fast else None
        config = StreamsConfig.parse({"deserialization.exception.handler": "log-and-continue"})
        topology = load(kind).build()
        task = Task(topology, config, now_ms=0, budget=budget, engines=engines, partition_count=lambda _: 3)
        for first in range(0, limits.either(1_500, 6_000), size):
            for topic in {"join": "bc", "cogroup": "ab"}.get(kind, "a"):
                records = []
                for n in range(first, first + size):
                    key = chance.choice(keys)
                    value = chance.choice(
                        [None, b"{", b"NaN" if kind == "join" else b"null", *[b"%d" % k for k in range(40)]]
                    )
                    time = max(0, n - chance.choice([0] * 12 + [1, 4, 15, 70])) // 2 * 2
                    records.append(InputRecord(n, time, key, value, (("h", b"1"),) * (chance.random() < 0.05)))
                task.inputs.add(topic, fetched(topic, records)) if is_fast else task.inputs.add_records(topic, records)
            while task.is_processable():
                task.process_many(37) if is_fast else task.process()
            task.commit()
        database.close()
        rows = sorted(task.collector.rows, key=lambda row: row[0])
        return rows, task.times(), task.context.stream_time, task.context.dropped, task.record_counts()

    size = limits.either(100, 2_000)
    keys = [
        None,
        b"\xff",
        *[b"%d" % k for k in range(limits.lower("streams.stores.cache._STEP_ENTRIES", 5) * 7 // 5 - 1)] * 6,
    ]
    fast = results(True)
    monkeypatch.setattr("ottla.streams.serdes.LOSSLESS", ())
    for store in (TimestampedKeyValueStore, WindowStore):
        monkeypatch.setattr(store, "cached_aggregator", lambda *_: None)
    assert fast == results(False)
    assert len(fast[0]) > 80


@pytest.mark.parametrize("handler", ["log-and-fail", "log-and-continue"])
def test_an_aggregation_counts_its_cache_entries_and_shows_them_to_queries(handler: str) -> None:
    builder, budget = StreamsBuilder(), CacheBudget(1 << 20)
    budget.max_entries = 3
    windows = builder.stream("a").group_by_key().windowed_by(TimeWindows(size_ms=10, grace_ms=100))
    windows.aggregate(str, lambda _, n, text: text + "x" * n, Materialized(name="s"))
    config = StreamsConfig.parse({"processing.exception.handler": handler})
    task = Task(builder.build(), config, now_ms=0, budget=budget)
    store, (cache,) = task.state.stores["s"], task.state.caches
    wanted = {0: "", 10: "", 20: "", 30: ""}
    for offset, (time, length) in enumerate([(11, 1), (2, 50), (10, 0), (25, 2), (1, 3), (30, 1), (12, 90)]):
        task.inputs.add_records("a", [InputRecord(offset, time, b"k", b"%d" % length)])
        task.process_many(1)
        wanted[time // 10 * 10] += "x" * length
        assert {start: found.value for start, found in store.fetch("k", 0, 99)} == {
            s: x for s, x in wanted.items() if x
        }
        assert len(list(store.fetch_all())) == len(list(filter(None, wanted.values())))
        assert (budget.entries, budget.used_bytes) == (len(cache.entries), sum(e[4] for e in cache.entries.values()))
    assert (budget.flushes, budget.entries, store.fetch_one("k", 10**19)) == (1, 1, None)
    assert cache.entries[b"k", 10][3].offset == (-1 if handler == "log-and-fail" else 6)
    task.close()
    assert (budget.entries, budget.used_bytes) == (0, 0)


@pytest.mark.parametrize("node", ["filter", "mapper", "sum"])
def test_an_error_in_a_run_names_its_node_and_record(node: str) -> None:
    def check(name: str, number: int) -> int:
        assert (name, number) != (node, 7)
        return number

    builder = StreamsBuilder()
    stream = builder.stream("a").filter(lambda _, n: check("filter", n) > 0, name="filter")
    grouped = stream.map_values(lambda n: check("mapper", n), name="mapper").group_by_key()
    grouped.aggregate(int, lambda _, n, total: total + check("sum", n), name="sum")
    budget = CacheBudget(1 << 20)
    task = Task(builder.build(), StreamsConfig(), now_ms=0, budget=budget)
    task.inputs.add("a", fetched("a", [InputRecord(n, n, b"k", b"%d" % n) for n in range(10)]))
    with pytest.raises(StreamsError, match=f"^{node} failed for the record at a-0 offset 7"):
        task.process_many(10)


def test_short_time_slices_do_not_prefetch_a_record_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wanted: list[bytes] = []
    monkeypatch.setattr(DiskKeyValues, "prefetch", lambda _, keys: wanted.extend(keys))
    monkeypatch.setattr("ottla.streams.core.task._PREFETCH_RECORDS", 40)
    builder, database = StreamsBuilder(), TaskDatabase(tmp_path)
    builder.stream("a").group_by_key().count(Materialized(name="s"))
    task = Task(builder.build(), StreamsConfig(), now_ms=0, engines=database)
    for offsets in (range(50), range(50, 100)):
        task.inputs.add("a", fetched("a", [InputRecord(n, n, b"%d" % n, b"1") for n in offsets]))
        while task.is_processable():
            assert task.process_many(1_000, Deadline(lambda: 1.0, 0.0)) == 1
    assert wanted == [b"%d" % n for n in range(100) if n not in (0, 40, 50, 90)]
    assert [found.value for _, found in task.state.stores["s"].all()] == [1] * 100
    database.close()


def test_a_run_stops_at_a_record_without_a_timestamp_and_at_one_that_is_too_large() -> None:
    builder = StreamsBuilder()
    builder.stream("a").to("out")
    for last, text in (
        (InputRecord(2, -1, None, b"1"), "offset 2: .* no timestamp"),
        (InputRecord(2, 2, None, b"123"), "offset 2: the record needs"),
    ):
        task = Task(builder.build(), StreamsConfig(), now_ms=0)
        task.collector.record_bytes_max = 2
        task.inputs.add("a", fetched("a", [InputRecord(0, 0, b"k", b"1"), InputRecord(1, 1, b"k", None), last]))
        with pytest.raises(StreamsError, match=text):
            task.process_many(10)
        assert task.collector.rows == [("out", None, b"k", b"1", 0, ()), ("out", None, b"k", None, 1, ())]
        assert list(task.record_counts().values()) == [2, 3]


@pytest.mark.parametrize("prefix", [b"", b"a common prefix"])
def test_a_row_buffer_equals_a_dictionary_and_reclaims_replaced_rows(prefix: bytes) -> None:
    chance, buffer, size_bytes = random.Random(0), RowBuffer(), 0
    rows: dict[bytes, bytes | None] = {}
    dirty: set[bytes] = set()
    keys = [prefix + bytes(chance.choices(b"\0\0\0\xff", k=chance.randrange(12))) for _ in range(200)]
    for step in range(10_000):
        key, is_dirty = chance.choice(keys), chance.random() < 0.8
        assert buffer.get(key, 0) == rows.get(key, 0)
        rows[key] = chance.choice([None, b"", chance.randbytes(3), chance.randbytes(50)])
        size_bytes += buffer.put(key, rows[key], is_dirty)
        dirty |= {key} if is_dirty else set()
        assert size_bytes == buffer.size_bytes < 30_000
        if step % 50 == 49:
            written, values, deleted = buffer.take_dirty(25) or ([], [], [])
            taken = sorted(dirty)[: len(written) + len(deleted)]
            assert list(map(bytes, deleted)) == [key for key in taken if rows[key] is None]
            assert list(zip(written, values, strict=True)) == [(k, rows[k]) for k in taken if rows[k] is not None]
            dirty, size_bytes = dirty - set(taken), buffer.size_bytes
            assert not dirty or 25 in (len(written), len(deleted))
    assert (len(buffer), buffer.missing([None, b"absent", *rows])) == (len(rows), [b"absent"])


@pytest.mark.parametrize("memory_bytes", [0, 20_000, 1 << 24])
@pytest.mark.parametrize("kind", ["windows", "aligned", "duplicates", "sessions", "key_values", "versions"])
def test_a_disk_store_equals_a_memory_store_across_evictions_and_restarts(
    tmp_path: Path, kind: str, memory_bytes: int, limits: Limits
) -> None:
    def create(engines: Any) -> Any:
        if kind in ("windows", "aligned", "duplicates"):
            return engines.windows("s", 3_000, duplicates=kind == "duplicates", aligned=kind == "aligned")
        return engines.key_values("s") if kind == "key_values" else getattr(engines, kind)("s", 3_000)

    def reopen() -> TaskDatabase:
        database = TaskDatabase(tmp_path)
        database.resize(memory_bytes)
        return database

    limits.lower("streams.runtime.disk_windows._TRIM_BYTES_MIN", 2_000)
    limits.lower("streams.runtime.disk._INSERT_ROWS", 3)
    padding = bytes(limits.either(0, 20_000))
    chance, database = random.Random(memory_bytes), reopen()
    disk, memory = create(database), create(MemoryEngines())
    for step in range(1_200):
        key, value = b"%d" % chance.randrange(4), chance.choice([None, b"", *[b"%d" % step + padding] * 2])
        time = max(0, step // 10 - int(chance.expovariate(0.15))) * 100
        start, last = time - chance.choice([0, 100]), time + chance.choice([0, 500, 10**19])
        if kind == "key_values":
            writes = [("put", key, value), ("put_all", [key, b"%d" % step], [value, value])]
            reads = [("get", key), ("range", key, key + b"5")]
            if step % 7 == 0:
                disk.prefetch([None, key, *(b"%d" % n for n in range(max(0, step - 150), step + 5))])
            reads[0] = ("get", chance.choice([key, b"%d" % max(0, step - chance.randrange(150))]))
            writes.append(("put", b"%d" % step, bytes(3_000)))
        elif kind == "versions":
            writes = [("put", key, value, max(0, start))]
            reads = [("get", key), ("get_as_of", key, time), chance.choice([("history", key), ("latest",)])]
        elif kind == "sessions":
            writes = [("put", key, max(0, start), time, value)]
            reads = [("get", key, start, time), ("find", key, time, last), ("find_ended", start, time)]
        else:
            writes = [("put", key, time, value), ("put_all", [key, b"9"], [time, max(0, start)], [value, b"x"])]
            reads = [("get", key, time), ("fetch", key, time, last), ("fetch_all", start, time)]
        for name, *arguments in (chance.choice(reads[: 3 if step % 9 == 0 else 2]), chance.choice(writes)):
            found, wanted = (getattr(engine, name)(*arguments) for engine in (disk, memory))
            assert (list(found) == list(wanted)) if hasattr(wanted, "__next__") else found == wanted, (step, name)
        if step % 250 == 249:
            database.commit({})
            database.close()
            disk = create(database := reopen())
    database.close()
