"""The Iceberg sink's columns, upserts and maintenance, as pyiceberg and Polars see them."""

from __future__ import annotations

import json
import os
import random
import shutil
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from ottla._objects.cloud import CloudStore
from ottla._objects.directory import DirectoryStore
from ottla._schemas.types import Field, Type
from ottla.connect import api
from ottla.connect.access import Access
from ottla.connect.api import ConnectError, struct
from ottla.connect.convert.typed import to_schema
from ottla.connect.plugins import find
from ottla.connect.settings import InvalidConfig, read_config
from tests.kit import sinks, tables
from tests.kit.tables import TIDY, Topic, Writer, read, sync, table_at
from tests.kit.thresholds import Limits


@pytest.fixture(autouse=True)
def without_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", lambda _: None)


@pytest.fixture
def topic() -> Topic:
    return Topic([[]])


def named(schema: api.Schema, name: str) -> api.Schema:
    return replace(schema, name=f"io.debezium.time.{name}")


def event(operation: str, after: Any) -> dict[str, Any]:
    return {"op": operation, "before": None, "after": after, "source": {}}


def edit_metadata(directory: Path, change: Callable[[dict[str, Any]], object]) -> None:
    """Commit as another engine would."""
    hint = directory / "metadata/version-hint.text"
    version = int(hint.read_text())
    metadata = json.loads((directory / f"metadata/v{version}.metadata.json").read_text())
    change(metadata)
    (directory / f"metadata/v{version + 1}.metadata.json").write_text(json.dumps(metadata))
    hint.write_text(str(version + 1))


def test_inferred_columns_follow_the_records(topic: Topic, tmp_path: Path) -> None:
    sync(topic, tmp_path)
    assert read(tmp_path) == []
    topic.add({})
    sync(topic, tmp_path)
    assert read(tmp_path) == [{}]
    for values in (
        [{"n": 1, "later": None, "at": "2026-01-01", "in": {"a": 1, "b": None}, "items": [{"x": 1}], "none": {}}],
        [{"n": 2, "later": "x", "in": {"b": [True], "a": 2}}, None],
        [{"n": 2.5, "in": {"a": 0.5}, "items": [{"y": "é", "x": 1.5}, None]}],
    ):
        for value in values:
            topic.add(value)
        assert sync(topic, tmp_path) == []
    nulls = dict.fromkeys(("n", "at", "in", "items", "none", "later"))
    # Not with pyiceberg, which reads a null list of structs as an empty one.
    assert tables.values(tables.by_polars(tmp_path)) == [
        nulls,
        nulls
        | {"n": 1.0, "at": "2026-01-01", "in": {"a": 1.0, "b": None}, "items": [{"x": 1.0, "y": None}]}
        | {"none": {"_": None}},
        nulls | {"n": 2.0, "later": "x", "in": {"a": 2.0, "b": [True]}},
        nulls,
        nulls | {"n": 2.5, "in": {"a": 0.5, "b": None}, "items": [{"x": 1.5, "y": "é"}, None]},
    ]


def test_declared_columns_and_their_widening(topic: Topic, tmp_path: Path) -> None:
    moment = datetime(2026, 1, 2, 3, 4, 5, 6000, UTC)
    columns = {
        "n": (api.INT16, 7, 7),
        "f": (api.FLOAT32, 1.5, 1.5),
        "price": (api.DECIMAL(1), Decimal("1.5"), Decimal("1.5")),
        "data": (api.BYTES, b"\xff", b"\xff"),
        "day": (named(api.INT32, "Date"), 1, date(1970, 1, 2)),
        "clock": (named(api.INT64, "MicroTime"), 1, time(microsecond=1)),
        "local": (named(api.INT64, "Timestamp"), 1000, datetime(1970, 1, 1, 0, 0, 1)),
        "zoned": (named(api.STRING, "ZonedTimestamp"), "2026-01-02T04:04:05.006+01:00", moment),
        "times": (api.array(api.TIMESTAMP), [moment], [moment]),
    }
    first = {name: schema for name, (schema, _, _) in columns.items()}
    topic.add({name: value for name, (_, value, _) in columns.items()}, schema=struct(first))
    assert sync(topic, tmp_path) == []
    second = {"n": api.INT64, "f": api.FLOAT64, "tags": api.map_of(api.STRING, api.INT32)}
    topic.add({"n": 2**40, "f": 0.1, "tags": {"a": 1}}, schema=struct(second))
    assert sync(topic, tmp_path) == []
    assert len(table_at(tmp_path).snapshots()) == 2  # Iceberg allows these changes without a rewrite
    assert len(table_at(tmp_path).scan(row_filter="n > 100").plan_files()) == 1
    topic.add({"price": Decimal("0.125"), "tags": {"b": 0.5}}, schema=struct(
        {"price": api.DECIMAL(3), "tags": api.map_of(api.STRING, api.FLOAT64)}
    ))  # fmt: skip
    assert sync(topic, tmp_path) == []
    nulls = dict.fromkeys([*columns, "tags"])
    assert tables.values(tables.by_pyiceberg(tmp_path)) == [
        nulls | {name: stored for name, (_, _, stored) in columns.items()},
        nulls | {"n": 2**40, "f": 0.1, "tags": {"a": 1.0}},
        nulls | {"price": Decimal("0.125"), "tags": {"b": 0.5}},
    ]


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_record_that_does_not_fit_is_reported_and_changes_no_column(
    topic: Topic, tmp_path: Path, is_committed: bool
) -> None:
    deep: Any = 1
    for _ in range(40):
        deep = {"a": deep}
    bad = {
        "surrogate": {"new": "\ud800", "id": "x"},
        "more than 30 levels": deep,
        "more than 2000 columns": {f"c{number}": 1 for number in range(2000)},
    }
    topic.add({"id": 2**60 + 1})
    if is_committed:
        sync(topic, tmp_path)
    for value in [*bad.values(), {"id": 2}]:
        topic.add(value)
    rejected = sorted(sync(topic, tmp_path))
    assert [offset for offset, _ in rejected] == list(range(1, len(bad) + 1))
    for (_, error), text in zip(rejected, bad, strict=True):
        assert text in error
    assert read(tmp_path) == [{"id": 2**60 + 1}, {"id": 2}]


def test_change_events(topic: Topic, tmp_path: Path) -> None:
    def apply(*changes: tuple[bytes | None, Any]) -> list[str]:
        for key, value in changes:
            topic.add(value, key)
        return [error for _, error in sync(topic, tmp_path, upsert=True)]

    unchanged = "__debezium_unavailable_value"
    assert not apply(
        (b"1", event("r", {"id": 1, "text": "one"})),
        (b"2", event("c", {"id": 2, "text": "two"})),
        (b"3", event("c", {"id": 3, "text": "three"})),
        (b"3", event("u", {"id": 30, "text": unchanged})),
    )
    errors = apply(
        (b"1", event("u", {"id": 0, "text": "changed"})),
        (b"1", event("d", None)),
        (b"1", None),
        (b"1", event("c", {"id": 10, "text": "again"})),
        (b"2", event("u", {"id": 20, "text": unchanged})),
        (b"4", event("u", {"id": 4, "text": unchanged})),
        (b"5", event("m", None)),
        (None, {"id": 6}),
    )
    for error, text in zip(errors, ("leaves out text", "op='m'", "has no key"), strict=True):
        assert text in error
    assert read(tmp_path) == [{"id": 30, "text": "three"}, {"id": 10, "text": "again"}, {"id": 20, "text": "two"}]
    assert not apply((b"7", {"id": 7}), (None, event("t", None)), (b"2", {"id": 2}))
    assert read(tmp_path) == [{"id": 2, "text": None}]
    assert not apply((b"2", None))
    assert read(tmp_path) == []


@pytest.mark.slow
@pytest.mark.parametrize("upsert", [False, True])
def test_files_manifests_and_snapshots_stay_few(topic: Topic, tmp_path: Path, upsert: bool) -> None:
    with Writer(topic, DirectoryStore(tmp_path), upsert=upsert, **TIDY) as writer:
        for number in range(45):
            topic.add({"n": number}, b"%d" % number)
            topic.add({"n": -number}, b"hot")
            writer.sync()
        writer.finish()
    topic.check(tmp_path, [tables.by_pyiceberg, tables.by_polars], upsert=upsert)
    table = table_at(tmp_path)
    assert len(table.snapshots()) == 2
    assert len(table.scan().plan_files()) <= 12
    assert len(table.current_snapshot().manifests(table.io)) <= 24
    assert not tables.unused_files(tmp_path)
    assert len(list(tmp_path.glob("metadata/*.metadata.json"))) == 11


def test_nothing_is_deleted_from_a_table_with_gc_disabled(topic: Topic, tmp_path: Path) -> None:
    topic.add({"n": 0})
    sync(topic, tmp_path, **TIDY)
    edit_metadata(tmp_path, lambda metadata: metadata["properties"].update({"gc.enabled": "false"}))
    seen = set[Path]()
    for number in range(1, 5):
        seen |= set(tmp_path.glob("*/*"))
        topic.add({"n": number})
        sync(topic, tmp_path, **TIDY)
    assert seen <= set(tmp_path.glob("*/*"))
    assert len(table_at(tmp_path).snapshots()) >= 5


def test_a_file_with_many_deleted_rows_is_rewritten(topic: Topic, tmp_path: Path) -> None:
    for value, keys in (({"n": 1}, 2000), (None, 1500)):
        for key in range(keys):
            topic.add(value, b"%d" % key)
        sync(topic, tmp_path, upsert=True)
    (task,) = table_at(tmp_path).scan().plan_files()
    assert (task.file.record_count, task.delete_files) == (500, set())


@pytest.mark.slow
@pytest.mark.parametrize("is_cloud", [False, True])
def test_large_files_are_read_in_ranges_after_each_restart(
    topic: Topic, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits: Limits, is_cloud: bool
) -> None:
    """The key index and unchanged values come from files with several row groups, before and after their rewrite."""
    for name, value in (("files.ROW_GROUP_BYTES", 1), ("task.BATCH_ROWS", 40), ("table.DELETED_ROWS_MIN", 10)):
        limits.lower(f"connect.connectors.iceberg.{name}", value)
    count = limits.either(400, 6_000)
    store: Any = DirectoryStore(tmp_path)
    if is_cloud:  # obstore reads the ranges. Its local store has no conditional writes
        store.get = CloudStore(store.url, timeout_s=10, options={}).get
        store.replace = lambda key, content, _: DirectoryStore(tmp_path).put(key, content)
        monkeypatch.setattr("ottla.connect.connectors.iceberg.catalogs.probe", lambda _: None)
    chance, expected = random.Random(0), dict[int, Any]()
    for step, keys in enumerate((range(count), range(0, count, 70), range(1, count, 3), range(2, count, 51))):
        for key in keys:
            old = expected.pop(key, None)
            if step == 2:
                topic.add(None, b"%d" % key)
                continue
            expected[key] = row = {"n": step, "text": old["text"] if old else chance.randbytes(6000).hex()}
            topic.add(event("u", row | {"text": "__debezium_unavailable_value"} if old else row), b"%d" % key)
        with Writer(topic, store, upsert=True, max_bytes=1 << 28, **TIDY) as writer:
            writer.finish()
        assert read(tmp_path) == list(expected.values())
        largest = max((task.file for task in table_at(tmp_path).scan().plan_files()), key=lambda f: f.record_count)
        assert largest.file_size_in_bytes > 1 << 20
        assert (largest.record_count == count) == (step < 2)


def test_garbage_outlives_its_snapshot_by_the_delay_and_foreign_files_stay(topic: Topic, tmp_path: Path) -> None:
    def run() -> set[str]:
        topic.add({"n": 1})
        sync(topic, tmp_path, snapshots_max=1)
        return tables.unused_files(tmp_path)

    def let_the_delay_pass() -> None:
        (marker,) = tmp_path.glob("metadata/ottla-garbage-*")
        marker.write_text(json.dumps(json.loads(marker.read_text()) | {"marked_ms": 0}))

    run()
    (foreign := tmp_path / "data/00000001-0000-0000-0000-000000000000-o1.parquet").touch()
    old = run()
    let_the_delay_pass()
    assert len(old) == 2
    assert old < run()
    let_the_delay_pass()
    assert old & run() == {f"file://{foreign}"}


def test_changes_by_another_engine(topic: Topic, tmp_path: Path) -> None:
    def rename_and_tag(metadata: dict[str, Any]) -> None:
        schema = json.loads(json.dumps(metadata["schemas"][-1]).replace('"old"', '"new"')) | {"schema-id": 9}
        metadata["refs"]["kept"] = {"type": "tag", "snapshot-id": metadata["current-snapshot-id"]}
        metadata.update({"schemas": [*metadata["schemas"], schema], "current-schema-id": 9})

    def roll_back(metadata: dict[str, Any]) -> None:
        parent = metadata["snapshots"][-1]["parent-snapshot-id"]
        metadata["current-snapshot-id"] = metadata["refs"]["main"]["snapshot-id"] = parent

    def replace_our_snapshots(metadata: dict[str, Any]) -> None:
        for snapshot in metadata["snapshots"]:
            del snapshot["summary"]["ottla.offsets"]

    topic.add({"old": {"old": 0}})
    with Writer(topic, DirectoryStore(tmp_path), **TIDY) as writer:
        writer.sync()
        for change in (rename_and_tag, roll_back, *[len] * 9):
            topic.add({"new": {"new": len(topic.partitions[0])}})
            edit_metadata(tmp_path, change)
            writer.finish()
    edit_metadata(tmp_path, replace_our_snapshots)
    sync(topic, tmp_path, **TIDY)
    assert read(tmp_path) == [{"new": {"new": number}} for number in range(12)]
    table = table_at(tmp_path)
    assert len(table.scan().plan_files()) < 10
    assert len(table.scan(snapshot_id=table.snapshot_by_name("kept").snapshot_id).to_arrow()) == 1


def test_a_dropped_table_is_not_continued(topic: Topic, tmp_path: Path) -> None:
    with Writer(topic, DirectoryStore(tmp_path / "t")) as writer:
        topic.add({"n": 1})
        writer.sync()
        shutil.rmtree(tmp_path / "t")
        topic.add({"n": 2})
        with pytest.raises(ConnectError, match="was dropped"):
            writer.sync()


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda m: m["properties"].update({"ottla.topic": "u"}), "has ottla.topic=u, not t"),
        (lambda m: m["properties"].update({"ottla.upsert": "true"}), "has ottla.upsert=true"),
        (lambda m: m.update({"format-version": 3}), "format version 3"),
        (lambda m: m["partition-specs"][0]["fields"].append({}), "is partitioned"),
        (lambda m: m["schemas"][-1]["fields"][0].update(required=True), "is required"),
        (lambda m: m["snapshots"][-1].update({"manifest-list": "file:///etc/hostname"}), "which is outside"),
    ],
)
def test_a_table_that_the_sink_cannot_continue(topic: Topic, tmp_path: Path, change: Any, text: str) -> None:
    sync(topic, tmp_path)
    edit_metadata(tmp_path, change)
    with pytest.raises(ConnectError, match=text):
        sync(topic, tmp_path)


def test_the_location_must_be_an_allowed_path(topic: Topic, tmp_path: Path) -> None:
    (allowed := tmp_path / "allowed").mkdir()
    (allowed / "metadata").symlink_to(tmp_path)
    with Access(allowed_paths=[str(allowed)]).applied():
        with pytest.raises(InvalidConfig, match=r"ottla\.allowed\.paths"):
            read_config(find("IcebergSink").load().config_type, {"topics": "t", "location": f"file://{tmp_path}"})
        with pytest.raises(ConnectError, match=r"ottla\.allowed\.paths"):
            sync(topic, allowed)
    assert list(tmp_path.iterdir()) == [allowed]


WIDE = {f"f{number}": 1 for number in range(200)}


@pytest.mark.parametrize("in_map", [False, True])
def test_a_list_of_wide_structs_is_rejected_before_it_expands(topic: Topic, tmp_path: Path, in_map: bool) -> None:
    element = struct(dict.fromkeys(WIDE, api.optional(api.INT64)))
    schema = struct({"a": api.map_of(api.INT32, element)}) if in_map else None
    for elements in ([WIDE], [WIDE, *[{}] * 100_000], [WIDE, WIDE]):
        topic.add({"a": dict(enumerate(elements)) if in_map else elements}, schema=schema)
    ((offset, error),) = sync(topic, tmp_path)
    assert offset == 1
    assert "'a' expands to more than" in error
    assert [len(row["a"]) for row in tables.values(tables.by_pyiceberg(tmp_path))] == [1, 2]


def test_new_fields_do_not_expand_earlier_lists_without_bound(topic: Topic, tmp_path: Path) -> None:
    long = {"n": 1, "a": [{"f0": 1}] * 100_000}
    for value in (long, {"a": [WIDE]}):
        topic.add(value)
    assert [offset for offset, _ in sync(topic, tmp_path)] == [1]
    topic.add({"a": [WIDE]})
    assert sync(topic, tmp_path) == []  # Iceberg adds the fields without a rewrite
    topic.add({"n": 0.5})
    assert sync(topic, tmp_path) == []  # a rewrite would expand the first row, so the column keeps its type
    scan = tables.table_at(tmp_path).scan(selected_fields=("n", "n__json"))
    assert {"n": None, "n__json": "0.5"} in scan.to_arrow().to_pylist()


def test_a_list_whose_field_names_never_repeat_is_json_text(topic: Topic, tmp_path: Path) -> None:
    topic.add({"a": [{f"f{number}": 1} for number in range(20_000)]})
    assert sync(topic, tmp_path) == []
    assert read(tmp_path) == [{"a": [f'{{"f{number}":1}}' for number in range(20_000)]}]


def test_infinite_times_sort_around_all_others(topic: Topic, tmp_path: Path) -> None:
    schema = struct({"until": named(api.STRING, "ZonedTimestamp")})
    for text in ("infinity", "1970-01-01T00:00:00Z", "-infinity"):
        topic.add({"until": text}, schema=schema)
    assert sync(topic, tmp_path) == []
    found = table_at(tmp_path).scan().to_arrow()["until"].cast("int64").to_pylist()
    assert found == [9_223_372_036_825_200_000, 0, -9_223_372_036_832_400_000]
    assert len(table_at(tmp_path).scan(row_filter="until > '2026-01-01T00:00:00+00:00'").to_arrow()) == 1


@pytest.mark.parametrize("is_replaced", [True, False], ids=["by another writer", "lost"])
def test_a_data_file_disappears_before_a_widening_reads_it(topic: Topic, tmp_path: Path, is_replaced: bool) -> None:
    topic.add({"n": 1})
    with Writer(topic, DirectoryStore(tmp_path), **TIDY) as writer:
        writer.sync()
        (first,) = (tmp_path / "data").glob("*.parquet")
        topic.add({"n": 0.5})
        if is_replaced:
            sync(topic, tmp_path, **TIDY)
            first.unlink(missing_ok=True)
            writer.finish()
            assert tables.values(tables.by_pyiceberg(tmp_path)) == [{"n": 1.0}, {"n": 0.5}]
        else:
            first.unlink()
            with pytest.raises(ConnectError, match="restore the file"):
                writer.finish()


def test_a_filter_finds_nan(topic: Topic, tmp_path: Path) -> None:
    for number in (3.0, float("nan")):
        topic.add({"x": number}, schema=struct({"x": api.FLOAT64}))
    assert sync(topic, tmp_path) == []
    assert [len(table_at(tmp_path).scan(row_filter=test).to_arrow()) for test in ("x is nan", "x != 3")] == [1, 1]


@pytest.mark.parametrize("has_schema", [False, True])
def test_flattened_events_keep_unchanged_values(topic: Topic, tmp_path: Path, has_schema: bool) -> None:
    schema = struct(sinks.LARGE_SCHEMAS) if has_schema else None
    changed = {"text": "changed"}
    for batch in ([(1, sinks.LARGE), (2, sinks.LARGE), (1, {})], [(2, {}), (1, changed), (1, {}), (1, {}), (3, {})]):
        for key, row in batch:
            topic.add(sinks.OMITTED | row | {"n": len(topic.partitions[0])}, b"%d" % key, schema)
        rejected = sync(topic, tmp_path, upsert=True)
    assert read(tmp_path) == [sinks.LARGE | {"n": 3}, sinks.LARGE | changed | {"n": 6}]
    assert [(offset, "leaves out text, data" in error) for offset, error in rejected] == [(7, True)]


@pytest.mark.parametrize("is_text", [False, True])
@pytest.mark.parametrize("change", sinks.KEY_CHANGES)
def test_a_changed_key_finds_its_row_or_stops(topic: Topic, tmp_path: Path, change: str, is_text: bool) -> None:
    form: Any = (lambda key: json.dumps(key).encode()) if is_text else dict
    for number in (1, 2):
        topic.add({"n": number}, form({"id": number}))
    sync(topic, tmp_path, upsert=True)
    for number, value in ((1, {"n": 10}), (2, None)):
        topic.add(value, form(sinks.KEY_CHANGES[change](number)))
    rejected = sync(topic, tmp_path, upsert=True)
    stops = bool(change or is_text)
    assert [(change or "'region' was added") in error for _, error in rejected] == [True, True] * stops
    assert read(tmp_path) == ([{"n": 1}, {"n": 2}] if stops else [{"n": 10}])
    topic.add({"n": 3}, form({"other": 1}))
    assert sync(topic, tmp_path, upsert=True, on_key_change="continue") == []


def test_a_deletion_outlives_its_commit_for_older_records_of_other_partitions(tmp_path: Path) -> None:
    """A new schema id moves a key to another partition, which may be read first."""
    topic = Topic()
    with Writer(topic, DirectoryStore(tmp_path), upsert=True) as writer:
        for writer.timestamp_ms, value, partition in ((2, None, 1), (1, {"n": 1}, 0)):
            topic.add(value, b"k", partition=partition)
            writer.sync()
    assert read(tmp_path) == []


def test_a_deletion_outlives_restarts_until_all_partitions_are_read(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr("ottla.connect.connectors.iceberg.table.DELETION_FILES_MAX", 2)
    topic = Topic()
    deletions = [(2, None, key, 1) for key in (b"a", b"b", b"c", b"d")]
    older = [(1, {"n": 1}, key, 0) for key in (b"a", b"c", b"d")]
    for step in (steps := [*deletions, (3, {"n": 2}, b"d", 1), *older]):
        with Writer(topic, DirectoryStore(tmp_path), upsert=True, **TIDY) as writer:
            writer.timestamp_ms, value, key, partition = step
            topic.add(value, key, partition=partition)
            writer.task.is_at_end = step is steps[-1]
            writer.sync()
            writer.task.maintain()
    assert read(tmp_path) == [{"n": 2}]
    assert not tables.unused_files(tmp_path)


@pytest.mark.parametrize("condition", ["n != 7", "n not in (7, 8)", "x != 7.0", "s != 'b'"])
def test_a_deletion_by_pyiceberg_keeps_the_nulls(topic: Topic, tmp_path: Path, condition: str) -> None:
    """It drops a whole file if the file's statistics seem to match."""
    for rows in ([{"n": 1, "x": 0.5, "s": "a"}, {"other": 1}], [{"other": 2}]):
        for row in rows:
            topic.add(row)
        sync(topic, tmp_path)
    from pyiceberg.expressions import visitors

    scan = table_at(tmp_path).scan(row_filter=condition)
    matches_all = visitors._StrictMetricsEvaluator(scan.projection(), scan.row_filter).eval
    assert [matches_all(task.file) for task in table_at(tmp_path).scan().plan_files()] == [False, False]


def test_a_struct_of_zeros_is_no_placeholder(topic: Topic, tmp_path: Path) -> None:
    point = struct({"x": api.INT32})
    for x in (1, 0):
        topic.add({"at": {"x": x}, "path": [{"x": x}]}, b"k", struct({"at": point, "path": api.array(point)}))
    assert sync(topic, tmp_path, upsert=True) == []
    assert read(tmp_path) == [{"at": {"x": 0}, "path": [{"x": 0}]}]


def test_earlier_rows_get_the_default_of_a_new_field(topic: Topic, tmp_path: Path) -> None:
    old, new = struct({"n": api.INT32}), struct({"n": api.INT32, "unit": api.optional(api.STRING, default="g")})
    for batch in ([({"n": 1}, old), (None, old)], [({"n": 2}, old), ({"n": 3, "unit": None}, new)], [({"n": 4}, old)]):
        for value, schema in batch:
            topic.add(value, schema=schema)
        assert sync(topic, tmp_path) == []
    assert [tuple(row.values()) for row in read(tmp_path)] == [(1, "g"), (None, None), (2, "g"), (3, None), (4, "g")]


def test_a_row_of_nulls_gets_the_default_of_a_new_field(topic: Topic, tmp_path: Path) -> None:
    old = {"n": api.optional(api.INT32)}
    new = old | {"unit": api.optional(api.STRING, default="g")}
    for batch in ([({"n": None}, old), (None, old)], [({"n": None}, old), ({"n": 3, "unit": "kg"}, new)]):
        for value, fields in batch:
            topic.add(value, schema=struct(fields))
        assert sync(topic, tmp_path) == []
    assert [row["unit"] for row in read(tmp_path)] == ["g", None, "g", "kg"]


@pytest.mark.parametrize("upsert", [False, True])
def test_only_the_rows_of_its_kind_get_the_default_of_a_new_field(topic: Topic, tmp_path: Path, upsert: bool) -> None:
    n, unit = {"n": api.INT32}, {"unit": api.optional(api.STRING, default="g")}
    tags = {"tags": api.optional(api.map_of(api.STRING, api.INT32), default={"a": 1})}
    for batch in (
        [("A", n, {"n": 1})],
        [("B", n, {"n": 2}), ("C", n | unit, {"n": 3, "unit": None})],
        [("A", n, {"n": 4}), ("A", n | unit | tags, {"n": 5, "unit": None, "tags": None})],
    ):
        for name, fields, value in batch:
            topic.add(value, b"%d" % value["n"], struct(fields, name=name))
        assert sync(topic, tmp_path, upsert=upsert) == []
    found = [(row["unit"], row["tags"]) for row in tables.values(tables.by_pyiceberg(tmp_path))]
    assert found == [("g", {"a": 1}), (None, None), (None, None), ("g", {"a": 1}), (None, None)]


def test_a_field_that_was_only_null_has_a_column_until_its_type_is_known(topic: Topic, tmp_path: Path) -> None:
    topic.add(first := {"n": None, "in": {"a": 1, "b": None}, "row": None})
    assert sync(topic, tmp_path) == []
    assert read(tmp_path) == [first]
    topic.add(second := {"n": 10, "in": {"a": 2, "b": True}, "row": {"c": "x"}})
    assert sync(topic, tmp_path) == []
    assert read(tmp_path) == [first, second]
    assert len(table_at(tmp_path).snapshots()) == 2  # no file was rewritten


def test_a_name_that_moves_to_another_field_leaves_no_file_with_the_old_meaning(topic: Topic, tmp_path: Path) -> None:
    for number in (1, 2):
        field = Field("a", Type("long", nullable=True), number=number)
        topic.add({"a": number}, schema=to_schema(Type("record", name="M", fields=(field,), wire="message")))
        assert sync(topic, tmp_path) == []
    assert read(tmp_path) == [{"a_1": 1, "a": None}, {"a_1": None, "a": 2}]
    assert [each.summary.operation.value for each in table_at(tmp_path).snapshots()] == ["append", "replace", "append"]


def synced_rows(topic: Topic, directory: Path) -> list[dict[str, Any]]:
    """Bring the table up to date, and return the cells that are not null."""
    assert sync(topic, directory) == []
    rows = tables.values(tables.by_pyiceberg(directory))
    return [{name: cell for name, cell in row.items() if cell is not None} for row in rows]


@pytest.mark.parametrize(
    ("first", "later", "expected"),
    [
        pytest.param(("long", 2**53 + 1), ("double", 0.5), {"n__json": "0.5"}, id="long-double"),
        pytest.param(("long", 2**53 + 1), ("float", 0.5), {"n__json": "0.5"}, id="long-float"),
        pytest.param(("double", 0.5), ("long", 2**53 + 1), {"n__json": "9007199254740993"}, id="double-long"),
        pytest.param(("long", 2**60), ("double", 0.5), {"n": 0.5}, id="power-of-two"),
        pytest.param(("int", 2**24 + 1), ("float", 0.5), {"n": 0.5}, id="int-float"),
        pytest.param(("float", 0.5), ("int", 2**24 + 1), {"n": 2**24 + 1}, id="float-int"),
    ],
)
def test_an_avro_promotion_rounds_no_integer(
    topic: Topic, tmp_path: Path, first: Any, later: Any, expected: dict[str, Any]
) -> None:
    for kind, value in (first, later):
        topic.add({"n": value}, schema=sinks.avro_schema(n=kind))
    assert synced_rows(topic, tmp_path) == [{"n": first[1]}, expected]


@pytest.mark.parametrize(
    ("first", "later", "text"),
    [
        pytest.param(("float", 1.5), ("double", 1234567.891), "1234567.891", id="float-double"),
        pytest.param(("float", 1.5), ("double", 1e300), "1e300", id="beyond-float"),
        pytest.param(("float", 1.5), ("int", 2**24 + 1), "16777217", id="float-int"),
        pytest.param(("bytes", b"a"), ("string", "abcd"), '"abcd"', id="text-like-base64"),
    ],
)
def test_a_column_that_cannot_widen_takes_no_value_that_it_would_change(
    topic: Topic, tmp_path: Path, first: Any, later: Any, text: str
) -> None:
    for (kind, value), (other_kind, other) in ((first, ("bytes", b"\xff")), (later, ("string", "x"))):
        inner = sinks.avro_schema(n=kind, b=other_kind)
        assert inner is not None
        topic.add({"in": {"n": value, "b": other}}, schema=struct({"in": inner}))
    assert [row["in"] for row in synced_rows(topic, tmp_path)] == [
        {"n": first[1], "b": b"\xff", "n__json": None, "b__json": None},
        {"n": None, "b": None, "n__json": text, "b__json": '"x"'},
    ]


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_column_widens_although_others_cannot(topic: Topic, tmp_path: Path, is_committed: bool) -> None:
    first = {"f": 1.5, "b": b"\xff", "n": 2**53 + 1}
    topic.add(first, schema=sinks.avro_schema(f="float", b="bytes", n="long"))
    if is_committed:
        sync(topic, tmp_path)
    for _ in range(2):
        topic.add({"f": 1234567.891, "b": "x", "n": 0.5}, schema=sinks.avro_schema(f="double", b="string", n="double"))
    later = {"f": 1234567.891, "b__json": '"x"', "n__json": "0.5"}
    assert synced_rows(topic, tmp_path) == [first, later, later]
