"""File sinks: formats, directories, and commits that are interrupted at each step."""

from __future__ import annotations

import csv
import io
import json
import os
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import fastavro
import polars
import pytest

from ottla._columns.cells import Budget
from ottla._schemas.types import Field, Type
from ottla.connect import api
from ottla.connect.connectors.changes.types import named
from ottla.connect.connectors.files.commits import Commits
from ottla.connect.connectors.files.local import LocalConfig, LocalStore, LocalTask
from ottla.connect.convert.typed import connect_form
from ottla.connect.runtime.sink import Context
from ottla.connect.settings import InvalidConfig
from tests.kit.sinks import PARTITION, avro_schema, records_of, rows_of
from tests.systems.pipes import connector


def written(directory: Path, records: list[api.SinkRecord], **settings: Any) -> tuple[dict[str, bytes], list[int]]:
    """Return the files, and the offsets of the rejected records."""
    task = LocalTask(LocalConfig(directory=str(directory), **settings), context := Context("c", 0))
    task.start()
    task.open([PARTITION])
    task.put(records)
    task.finish([PARTITION])
    assert task.flush() == {}
    files = {str(file.relative_to(directory)): file.read_bytes() for file in directory.rglob("t+*")}
    return files, sorted(record.offset for record, _ in context.reported)


@pytest.mark.parametrize("suffix", ["avro", "parquet"])
def test_columns_grow_and_a_changed_type_starts_a_new_file(tmp_path: Path, suffix: str) -> None:
    values = [{"a": 1, "b": None}, {"a": 2**70}, {"b": {"c": [1, 2.5]}}, None, {"a": [1, "x"]}, {"a": "one"}, "text"]
    files, rejected = written(tmp_path, records_of(values), format=suffix)
    first_file = [{"a": 1, "b": None}, {"a": 2**70, "b": None}, {"a": None, "b": {"c": [1, 2.5]}}]
    mixed = ["1", '"x"' if suffix == "avro" else "x"]
    assert rows_of(files) == [*first_file, {"a": mixed}, {"a": "one"}, {"value": "text"}]
    assert (len(files), rejected) == (4, [3])


@pytest.mark.parametrize("suffix", ["avro", "parquet"])
def test_types_of_a_schema_are_kept(tmp_path: Path, suffix: str) -> None:
    fields = {"price": api.DECIMAL(2), "day": api.DATE, "at": api.TIMESTAMP, "raw": api.BYTES, "ok": api.BOOLEAN}
    row = {
        "price": Decimal("1.50"),
        "day": date(2026, 1, 2),
        "at": datetime(2026, 1, 2, tzinfo=UTC),
        "raw": b"\0",
        "ok": True,
    }
    assert rows_of(written(tmp_path, records_of([row], api.struct(fields)), format=suffix)[0]) == [row]


def test_values_stay_inside_the_directory(tmp_path: Path) -> None:
    records = records_of([{"a": ".."}, {"a": "x/{y}"}, {}, {"a": "x" * 300}])
    files, rejected = written(tmp_path, records, path="{value.a}/{time:yyyy-HH}", timezone="Asia/Seoul")
    names = "%2E.", "x%2F%7By%7D", "__HIVE_DEFAULT_PARTITION__"
    assert ({path.rpartition("/")[0] for path in files}, rejected) == ({f"{name}/1970-09" for name in names}, [3])


def test_a_time_beyond_the_calendar_is_the_records_error(tmp_path: Path) -> None:
    records = records_of([{"at": "9999-12-31T23:00:00Z"}, {"at": 0}])
    assert written(tmp_path, records, path="{time:yyyy}", timezone="Asia/Seoul", timestamp_field="at")[1] == [0]


def test_a_second_connector_in_the_same_folder(tmp_path: Path) -> None:
    def write(name: str, topic: str = "t", **settings: Any) -> set[str]:
        task = LocalTask(LocalConfig(directory=str(tmp_path), path="{topic}", **settings), Context(name, 0))
        task.start()
        start = task.open([PARTITION]).get(PARTITION, api.Position(0)).offset
        task.put([records_of([1] * 9)[start].derive(topic=topic)])
        task.finish([PARTITION])
        task.flush()
        return {str(file.relative_to(tmp_path)).replace("0" * 9, "") for file in tmp_path.glob("[tu]/*")}

    files = write("first")
    with pytest.raises(api.ConfigError, match="the connector first writes t into t,"):
        write("second")
    assert write("routed", "u") == (files := files | {"u/t+0+0+0.jsonl"})
    assert write("renamed", writer_name="first") == (files := files | {"t/t+0+1+1.jsonl"})
    assert write("second", on_other_writer="continue") == files | {"t/t+0+0+0+second.jsonl"}


class Interrupted:
    """A store that calls `interrupt` after one of its operations."""

    def __init__(self, root: Path, step: int, interrupt: Callable[[], None]) -> None:
        self._store, self.left, self._interrupt = LocalStore(root), step, interrupt

    def __getattr__(self, name: str) -> Any:
        def call(*arguments: Any) -> Any:
            result = getattr(self._store, name)(*arguments)
            self.left -= 1
            if self.left == 0:
                self._interrupt()
            return result

        return call


def commit_next(commits: Commits, count: int) -> None:
    numbers = range(first := commits.position.offset if commits.position else 0, first + count)
    files = {f"{odd}/{first}+{count}.json": b"".join(b"%d\n" % n for n in numbers[odd::2]) for odd in (0, 1)}
    commits.commit(files, api.Position(numbers.stop))


@pytest.mark.parametrize("event", ["crash", "lost response", "rival", "fast rival"])
def test_each_record_is_in_one_file_whichever_step_is_interrupted(
    tmp_path: Path, event: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.fsync", lambda _: None)

    def interrupt() -> None:
        if "rival" not in event:
            raise api.RetriableError
        for _ in range(3 if "fast" in event else 1):
            commit_next(Commits(LocalStore(root), ".log"), 5)

    for step in range(1, 30):
        root = tmp_path / str(step)
        with suppress(api.ConnectError):
            commits = Commits(store := Interrupted(root, step, interrupt), ".log")
            for _ in range(2):
                with suppress(*([api.RetriableError] if event == "lost response" else [])):
                    commit_next(commits, 4)
        commit_next(last := Commits(LocalStore(root), ".log"), 3)
        assert sorted(rows_of({str(f): f.read_bytes() for f in root.glob("*/*.json")})) == list(
            range(last.position.offset)
        )
        assert len(list(root.glob(".log/*"))) == 1
    assert store.left > 0, "some steps were never interrupted"


def test_a_new_connector_keeps_the_files_of_a_deleted_topic(tmp_path: Path) -> None:
    for name in "AB":
        task = LocalTask(LocalConfig(directory=str(tmp_path)), context := Context(name, 0))
        context.known_ids["t"] = name
        task.start()
        task.open([PARTITION])
        task.put(records_of([name]))
        task.finish([PARTITION])
        task.flush()
    assert sorted(rows_of({file.name: file.read_bytes() for file in tmp_path.rglob("t+*")})) == ["A", "B"]


def test_a_recreated_topic_is_written_from_its_beginning_under_new_names(tmp_path: Path) -> None:
    for topic_id, first, stored in (("A", 0, None), ("B", 0, (2, -1, "A", None)), ("B", 2, (2, -1, "B", None))):
        task = LocalTask(LocalConfig(directory=str(tmp_path)), context := Context("c", 0))
        context.known_ids["t"] = topic_id
        task.start()
        assert task.open([PARTITION]).get(PARTITION) == stored
        task.put(records_of([topic_id] * 4)[first : first + 2])
        task.finish([PARTITION])
        task.flush()
    files = {file.name: file.read_bytes() for file in tmp_path.glob("t+*")}
    assert sorted(rows_of(files)) == list("AABBBB")
    assert "t+0+0000000002+0000000003+B.jsonl" in files


@pytest.mark.parametrize("suffix", ["avro", "parquet"])
def test_files_agree_on_the_type_of_a_column_that_is_null_in_one(tmp_path: Path, suffix: str) -> None:
    empty = {"n": 1, "a": None, "b": {"c": None}, "d": []}
    full = {"n": 0.5, "a": 2, "b": {"c": True}, "d": [3]}
    files, rejected = written(tmp_path, records_of([{"a": None}, empty, full, empty]), format=suffix, flush_size=1)
    assert (rows_of(files)[1:], rejected) == ([{"n": 1, "b__json": '{"c":null}', "d__json": "[]"}, full, empty], [])
    if suffix == "parquet":
        first, _, third, fourth = (polars.read_parquet(data).schema for _, data in sorted(files.items()))
        assert third == fourth
        assert polars.Null not in first.values()


def test_a_value_cannot_hide_its_directory(tmp_path: Path) -> None:
    files, _ = written(tmp_path, records_of([{"a": "_temporary"}]), path="{value.a}")
    assert [path.partition("/")[0] for path in files] == ["%5Ftemporary"]


def test_confluents_class_names_bring_their_defaults() -> None:
    hdfs = {"hdfs.url": "http://h", "partitioner.class": "DailyPartitioner", "timestamp.field": "at"}
    (record,) = records_of([{"at": "2001-02-03"}])
    for name, extractor, suffix, year in (
        ("HdfsSink", {}, "jsonl", "2001"),
        ("HdfsSinkConnector", {"timestamp.extractor": "Record"}, "avro", "1970"),
        ("HdfsSinkConnector", {"timestamp.extractor": "RecordField"}, "avro", "2001"),
    ):
        config = connector(hdfs | extractor, connector_class=name).config
        assert (config.suffix, config.directory_of(record)[:11]) == (suffix, f"t/year={year}")
    s3 = {"connector.class": "io.confluent.connect.s3.S3SinkConnector", "s3.bucket.name": "b"}
    assert (connector(s3).config.behavior_on_null_values, connector(s3).config.timestamp_extractor) == (
        "fail",
        "Wallclock",
    )
    with pytest.raises(InvalidConfig, match=r"s3\.compression\.type is not supported"):
        connector(s3, s3_compression_type="gzip")


def test_a_field_name_that_cannot_be_written_rejects_only_its_record(tmp_path: Path) -> None:
    files, rejected = written(tmp_path, records_of([{"a": 1}, {"a": 2, "\ud800": 1}, {"a": 3}]), format="parquet")
    assert (rows_of(files), len(files), rejected) == ([{"a": 1}, {"a": 3}], 1, [1])


@pytest.mark.parametrize("suffix", ["avro", "parquet"])
def test_lists_of_wide_structs_are_bounded(tmp_path: Path, suffix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.files.formats.Budget", lambda: Budget(16_000))
    wide = {f"f{number}": 1 for number in range(50)}
    long = [{"f0": 1}] * 100
    values = [{"a": [wide, *long]}, {"a": long}, {"a": [wide] * 15}, {"a": [wide] * 15}]
    files, rejected = written(tmp_path, records_of(values), format=suffix)
    assert (rows_of(files), len(files), rejected) == (values[1:], 2, [0])


def test_field_names_that_never_repeat_are_bounded(tmp_path: Path) -> None:
    values = [{"a": [[{f"f{number}": 1}] for number in range(20_000)]}, {"a": [[{"x": 1}], None, [{"y": 2}, None]]}]
    files, rejected = written(tmp_path, records_of(values), format="avro")
    texts = [[f'{{"f{number}":1}}'] for number in range(20_000)], [['{"x":1}'], None, ['{"y":2}', None]]
    assert (rows_of(files), rejected) == ([{"a": part} for part in texts], [])


def test_digits_in_a_string_are_not_read_as_a_date_of_the_sixteenth_century(tmp_path: Path) -> None:
    times = "1568120400000", "20190910", "20190910T130000Z", "1568120400", "1568120400.5", "20190910130000", True
    records = records_of([{"at": at} for at in times])
    files, rejected = written(tmp_path, records, path="{time:yyyy-MM-dd}", timestamp_field="at")
    assert ({path.partition("/")[0] for path in files}, rejected) == ({"2019-09-10"}, [3, 4, 5, 6])


def test_a_directory_keeps_other_scripts_as_hive_and_spark_expect(tmp_path: Path) -> None:
    """Spark 4.1.4 reads each %XX of a partition directory as one character, not as a byte of UTF-8."""
    records = records_of([{"a": "Köln/100%\n"}, {"a": "서" * 80}, {"a": "서" * 90}])
    files, rejected = written(tmp_path, records, path="a={value.a}")
    assert ({path.partition("/")[0] for path in files}, rejected) == ({"a=Köln%2F100%25%0A", "a=" + "서" * 80}, [2])


@pytest.mark.parametrize("suffix", ["avro", "parquet"])
def test_a_large_integer_is_not_rounded_or_rejected_for_its_neighbours(tmp_path: Path, suffix: str) -> None:
    values = [{"n": n} for n in (1, 1.5, 2**53 + 1, 2, 2.5, -(2**63) + 1)]
    files, rejected = written(tmp_path, records_of(values), format=suffix)
    assert (rows_of(files), len(files), rejected) == (values, 4, [])


def test_debeziums_times_are_times_in_paths_and_in_json(tmp_path: Path) -> None:
    schema = api.struct({"at": named(api.INT64, "time.MicroTimestamp"), "day": named(api.INT32, "time.Date")})
    records = records_of([{"at": 86_400_000_001, "day": 2}], schema)
    files, _ = written(tmp_path, records, path="{time:yyyy-MM-dd}", timestamp_field="at")
    assert [path.partition("/")[0] for path in files] == ["1970-01-02"]
    assert rows_of(files) == [{"at": "1970-01-02T00:00:00.000001", "day": "1970-01-03"}]


def test_json_lines_keep_decimals_and_nan(tmp_path: Path) -> None:
    schema = api.struct({"price": api.DECIMAL(2), "x": api.FLOAT64, "raw": api.BYTES})
    files, _ = written(tmp_path, records_of([{"price": Decimal("12.50"), "x": float("nan"), "raw": b"\xff"}], schema))
    assert list(files.values()) == [b'{"price":12.50,"x":"NaN","raw":"/w=="}\n']


@pytest.mark.parametrize("has_schema", [True, False])
def test_a_nested_value_is_json_in_a_csv_file(tmp_path: Path, has_schema: bool) -> None:
    row = {"tags": ["a", "b,c", ""], "home": {"city": "x=y, z"}, "name": "b,c"}
    fields = {"tags": api.array(api.STRING), "home": api.struct({"city": api.STRING}), "name": api.STRING}
    files, _ = written(tmp_path, records_of([row], api.struct(fields) if has_schema else None), format="csv")
    (found,) = csv.DictReader(b"".join(files.values()).decode().splitlines())
    assert found | {name: json.loads(found[name]) for name in ("tags", "home")} == row


def test_an_avro_file_of_several_blocks(tmp_path: Path) -> None:
    values = [{"n": number} for number in range(2_001)]
    files, rejected = written(tmp_path, records_of(values), format="avro")
    assert (rows_of(files), len(files), rejected) == (values, 1, [])


@pytest.mark.soak
def test_a_sparse_list_beyond_the_real_bound_is_rejected(tmp_path: Path) -> None:
    values = [{"a": [{f"f{number}": 1 for number in range(500)}, *[{"f0": 1}] * 40_000]}, {"a": [{"f0": 1}]}]
    files, rejected = written(tmp_path, records_of(values), format="parquet")
    assert (rows_of(files), rejected) == (values[1:], [0])


def test_max_bytes_finishes_files_early_and_loses_no_record(tmp_path: Path) -> None:
    values = [{"n": number} for number in range(7)]
    records = [record.derive(consumed=SimpleNamespace(value=bytes(10))) for record in records_of(values)]
    files, rejected = written(tmp_path, records, format="avro", max_bytes=30)
    assert (rows_of(files), len(files), rejected) == (values, 3, [])


def test_a_fifo_in_place_of_a_writers_claim_is_an_error(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "claim")
    with pytest.raises(api.ConnectError, match="claim is not a regular file"):
        LocalStore(tmp_path).read("claim")


@pytest.mark.parametrize("suffix", ["avro", "jsonl", "parquet"])
def test_a_large_json_integer_keeps_its_value_in_a_field_of_doubles(tmp_path: Path, suffix: str) -> None:
    schema, convert = connect_form(Type("record", fields=(Field("n", Type("double")),)), is_json=True)
    assert convert is not None
    values = [{"n": 2**60}, {"n": -(2**70)}]
    files, _ = written(tmp_path, records_of(list(map(convert, values)), schema), format=suffix)
    assert rows_of(files) == values


@pytest.mark.parametrize(
    ("kind", "key", "text"),
    [("unsigned", Decimal(2**64 - 1), "18446744073709551615"), ("int", -7, "-7"), ("boolean", True, "true")],
)
def test_the_keys_of_a_map_are_text_in_an_avro_file(tmp_path: Path, kind: Any, key: Any, text: str) -> None:
    entries = Type("map", key=Type(kind), parts=(Type("int"),))
    inner = Type("record", nullable=True, fields=(Field("m", entries),))
    schema, _ = connect_form(Type("record", fields=(Field("a", Type("array", parts=(inner,))),)), is_json=False)
    files, _ = written(tmp_path, records_of([{"a": [{"m": {key: 1}}, None]}], schema), format="avro")
    assert rows_of(files) == [{"a": [{"m": {text: 1}}, None]}]


@pytest.mark.parametrize(("unit", "microsecond"), [("millis", 7000), ("micros", 7)])
def test_a_local_timestamp_keeps_its_logical_type_in_an_avro_file(tmp_path: Path, unit: str, microsecond: int) -> None:
    schema = avro_schema(at=["null", {"type": "long", "logicalType": f"local-timestamp-{unit}"}])
    (data,) = written(tmp_path, records_of([{"at": 7}], schema), format="avro")[0].values()
    assert list(fastavro.reader(io.BytesIO(data))) == [{"at": datetime(1970, 1, 1, microsecond=microsecond)}]
