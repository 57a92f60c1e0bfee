"""Valid values that their column's type cannot hold: each reaches every reader exactly."""

import io
import json
from decimal import Decimal
from typing import Any, NamedTuple

import fastavro
import polars as pl
import pytest

from ottla import scan as scan_topic
from ottla.client import DecodeError, TopicPartition
from ottla.client.sync import Consumer
from ottla.connect.connectors.files.formats import RENAMED_FIELDS
from tests.kit.commands import ottla  # noqa: F401
from tests.sql.integration.test_alternatives import INTEGER, NUMBER, STRING, event, object_of, present
from tests.sql.integration.test_field_reports import record
from tests.sql.integration.test_kept_values import Topic, topic  # noqa: F401
from tests.sql.integration.test_tables import write
from tests.wheel.judge.comparison import Comparison

DRAFT_2020 = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
BASE64 = STRING | {"contentEncoding": "base64"}
HASH = 2**64 - 1


class Case(NamedTuple):
    """A schema, values of its field `x` of which the first fits its type, and the cells of a scan."""

    schema: Any
    values: list[Any]
    cells: list[Any] | None = None
    kinds: tuple[str, ...] = ("paid", "sent", "sent")

    @property
    def records(self) -> list[dict[str, Any]]:
        return [{"kind": kind, "x": value} for kind, value in zip(self.kinds, self.values, strict=False)]


def of_field(field: Any, *values: Any, cells: list[Any] | None = None, draft: Any = DRAFT_2020) -> Case:
    return Case(object_of(kind=STRING, x=field) | draft, list(values), cells)


CASES = {
    "hash": of_field(INTEGER, 1, HASH, -HASH),
    "forty-digits": of_field(INTEGER, 1, 10**40, cells=["1", str(10**40)]),
    "hash-in-a-list": of_field({"type": "array", "items": object_of(h=INTEGER)}, [{"h": 1}], [{"h": HASH}]),
    "integer-as-number": of_field(NUMBER, 0.5, 2**53 + 1, cells=["0.5", str(2**53 + 1)]),
    "base64": of_field(BASE64, "aGk=", "not Base64!"),
    "base64-in-draft-7": of_field(BASE64, "aGk=", "not Base64!", draft={}),
    "base64-with-spare-bits": of_field(BASE64, "aGk=", "QR=="),
    "date-time": of_field(STRING | {"format": "date-time"}, "2026-01-02T03:04:05Z", "yesterday"),
    "decimal": of_field(STRING | {"format": "decimal"}, "1.5", "3.333333333333333333333333333"),
    "properties-without-type": of_field({"properties": {"a": INTEGER}}, {"a": 1}, [1], cells=['{"a":1}', "[1]"]),
    "open-branch": Case({"oneOf": [event("paid", x=INTEGER), event("sent")]}, [5, "5", "five"], ["5", '"5"', "five"]),
    "number-for-a-date": Case(
        {"oneOf": [event("paid", x=STRING | {"format": "date"}), event("sent")]}, ["2026-01-02", 5], ["2026-01-02", "5"]
    ),
    "integer-or-number": Case(
        {"oneOf": [event("paid", x=NUMBER), event("sent", x=INTEGER)]}, [0.5, 2**53 + 1], ["0.5", str(2**53 + 1)]
    ),
}


def differences(expected: list[Any], rows: list[Any]) -> list[str]:
    return [text for value, row in zip(expected, rows, strict=True) for text in Comparison().of_row(value, row)]


def add_plain(topic: Topic, *values: Any) -> None:  # noqa: F811
    topic.values += (data := [json.dumps(value).encode() for value in values])
    write(topic.broker, topic.name, data)


@pytest.mark.parametrize("name", CASES)
def test_a_scan_has_a_wider_column(topic: Topic, name: str) -> None:  # noqa: F811
    case = CASES[name]
    topic.add(case.schema, *case.records)
    assert [row["x"] for row in topic.scan()] == (case.cells or case.values)


@pytest.mark.parametrize("name", CASES)
def test_files_have_each_value(topic: Topic, name: str) -> None:  # noqa: F811
    case = CASES[name]
    topic.add(case.schema, *case.records)
    assert [differences(case.records, topic.file_rows(format_)) for format_ in ("parquet", "avro")] == [[], []]
    assert topic.file_rows("jsonl")[1:] == case.records[1:]


@pytest.mark.parametrize(
    "name", [name if name in ("hash", "base64") else pytest.param(name, marks=pytest.mark.soak) for name in CASES]
)
def test_a_table_that_already_has_the_column_keeps_each_value(topic: Topic, name: str) -> None:  # noqa: F811
    first, *rest = CASES[name].records
    topic.add(CASES[name].schema, first)
    topic.table()
    topic.add(CASES[name].schema, *rest, first)
    assert differences([first, *rest, first], topic.table()) == []


def test_an_invalid_record_does_not_widen_a_column(topic: Topic) -> None:  # noqa: F811
    (valid,) = topic.add(object_of(x=INTEGER), {"x": 1})
    write(topic.broker, topic.name, [valid[:5] + b'{"x": "text"}'])
    assert topic.scan(on_decode_error="skip") == [{"x": 1}]
    with pytest.raises(DecodeError, match="offset 1"):
        topic.scan()


def test_a_list_as_the_whole_value_widens(topic: Topic) -> None:  # noqa: F811
    topic.add({"type": "array", "items": INTEGER}, [1], [HASH])
    assert topic.scan() == [{"value": [1]}, {"value": [HASH]}]


def test_a_union_with_names_that_differ_only_in_case_is_json_text(topic: Topic) -> None:  # noqa: F811
    topic.add(record("R", x=[record("Inner", id="long", ID="long"), "string"]), {"x": {"id": 1, "ID": 2}})
    assert topic.sql("x") == [('{"Inner":{"id":1,"ID":2}}',)]


def test_a_date_without_a_year_reaches_tables_and_files(topic: Topic) -> None:  # noqa: F811
    schema = 'import "google/type/date.proto"; message M { google.type.Date x = 1; }'
    topic.add(schema, {"x": "2020-03-14"})
    topic.table()
    topic.add(schema, *(values := [{"x": {"year": 0, "month": 3, "day": 14}}, {"x": "2021-03-14"}]))
    for rows in (topic.scan(), topic.table(), *map(topic.file_rows, ("parquet", "avro", "jsonl"))):
        assert differences([{"x": "2020-03-14"}, *values], rows) == []


@pytest.mark.parametrize(
    "values",
    [[{"_offset": 7}], [[1, "a"], 5], [{"x": 1}, {"x": 10**40}]],
    ids=["renamed-column", "no-objects", "decimal-as-text"],
)
def test_a_consumer_reads_the_columns_of_a_scan(topic: Topic, values: list[Any]) -> None:  # noqa: F811
    add_plain(topic, *values)
    columns = scan_topic(topic.name, servers=topic.broker.bootstrap_servers, registry=topic.url).schema
    with Consumer(topic.broker.bootstrap_servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic.name, 0)])
        assert differences(values, next(iter(consumer.arrow(columns))).to_pylist()) == []


def test_a_default_of_another_type_is_ignored(topic: Topic) -> None:  # noqa: F811
    topic.add(object_of(n=INTEGER, x=STRING | {"format": "date-time", "default": ""}), {"n": 1})
    assert topic.scan() == [{"n": 1, "x": None}]


CHANGES = {
    "list": ([8, [1], 9], [{"x": 8}, {"x__json": "[1]"}, {"x": 9}]),
    "text-and-object": ([8, "8", {"a": 1}], [{"x": 8}, {"x__json": '"8"'}, {"x__json": '{"a":1}'}]),
    "fraction": ([8, 8.32, "a"], [{"x": 8.0}, {"x": 8.32}, {"x__json": '"a"'}]),
    "hash": ([8, HASH], [{"x": Decimal(8)}, {"x": Decimal(HASH)}]),
    "fraction-after-a-large-integer": ([2**53 + 1, 0.5], [{"x": 2**53 + 1}, {"x__json": "0.5"}]),
    "large-integer-after-a-fraction": ([0.5, 2**53 + 1, 2], [{"x": 0.5}, {"x__json": str(2**53 + 1)}, {"x": 2.0}]),
    "nested": ([{"a": 1, "b": 2}, {"a": [], "b": 3}], [{"x": {"a": 1, "b": 2}}, {"x": {"a__json": "[]", "b": 3}}]),
    "element": ([[1], [2, "a"], [3]], [{"x": [1]}, {"x__json": '[2,"a"]'}, {"x": [3]}]),
    "empty-list": ([[], [1]], [{"x": []}, {"x": [1]}]),
    "empty-list-of-objects": ([[], [{"a": 1}]], [{"x": []}, {"x": [{"a": 1}]}]),
    "empty-object": ([{}, {"a": 1}], [{"x": {}}, {"x": {"a": 1}}]),
}


def without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without_nulls(part) for name, part in value.items() if part is not None}
    return value


@pytest.mark.slow
@pytest.mark.parametrize("name", CHANGES)
def test_a_field_without_a_schema_changes_its_type_in_a_table(topic: Topic, name: str) -> None:  # noqa: F811
    (first, *rest), rows = CHANGES[name]
    add_plain(topic, {"x": first})
    assert present(topic.table()) == [{"x": first}]
    add_plain(topic, *({"x": value} for value in rest))
    assert list(map(without_nulls, topic.table())) == rows


def test_a_companion_column_is_reported_once(topic: Topic, caplog: pytest.LogCaptureFixture) -> None:  # noqa: F811
    for value in (8, [1], [2]):
        add_plain(topic, {"x": value})
        topic.table()
    assert caplog.text.count("'x__json'") == 1


def test_an_incompatible_avro_field_goes_to_a_companion_column(topic: Topic) -> None:  # noqa: F811
    topic.add(record("R", x="long"), {"x": 1})
    topic.add(record("R", x={"type": "array", "items": "string"}), {"x": ["a"]})
    assert topic.table() == [{"x": 1, "x__json": None}, {"x": None, "x__json": '["a"]'}]


def test_values_that_are_not_objects_are_the_column_value(topic: Topic) -> None:  # noqa: F811
    add_plain(topic, *(values := [[1, 2], {"a": 1}, 5, "text", [[1], "a"]]))
    assert differences(values, topic.table()) == differences(values, topic.file_rows("parquet")) == []


def test_a_table_renames_fields_that_engines_cannot_tell_apart(topic: Topic) -> None:  # noqa: F811
    values = [{"id": 1, "a.b": 2, "_kafka_offset": 3, "": 4}, {"ID": 5, "a": {"b": 6}}, {"ID": 7, "id": 8}]
    for value in values:
        add_plain(topic, value)
        topic.sync()
    first, second, third = map(without_nulls, topic.table())
    assert (first["id"], first["a.b"], list(second["a"].values()), third["id"]) == (1, 2, [6], 8)
    assert (second["ID_11d363"], third["ID_11d363"]) == (5, 7)


def test_an_avro_file_renames_fields_and_keeps_their_names(topic: Topic) -> None:  # noqa: F811
    add_plain(topic, {"$schema": "s", "10": [{"größe in cm": 1}], "session.status": "a", "session_status": "b"})
    file = fastavro.reader(io.BytesIO(topic.files("avro")[0]))
    originals = json.loads(file.metadata[RENAMED_FIELDS])
    (row,) = file
    assert {originals.get(name, name): value for name, value in row.items()} == {  # type: ignore[union-attr]
        "$schema": "s",
        "10": [{"größe_in_cm": 1}],
        "session.status": "a",
        "session_status": "b",
    }


def test_an_avro_file_uses_a_record_without_a_namespace_in_a_union_and_again(topic: Topic) -> None:  # noqa: F811
    topic.add(record("R", a=[record("Inner", n="long"), "string"], b="Inner"), {"a": "text", "b": {"n": 1}})
    assert present(topic.file_rows("avro")) == [{"a": {"string": "text"}, "b": {"n": 1}}]


LATE = {
    "hash": (object_of(x=INTEGER), 1, HASH, [1, HASH]),
    "annotation": (object_of(x=BASE64) | DRAFT_2020, "aGk=", "no!", ["aGk=", "no!"]),
    "fraction-without-a-schema": (None, 8, 8.32, [8.0, 8.32]),
    "list-without-a-schema": (None, 8, [1], ["8", "[1]"]),
}


def add_late(topic: Topic, name: str, monkeypatch: pytest.MonkeyPatch) -> list[Any]:  # noqa: F811
    """Write one misfit that is in no sample, and return the cells of all records."""
    monkeypatch.setattr("ottla.sql.decoded.SAMPLE_RECORDS", 1)
    monkeypatch.setattr("ottla.sql.session.SAMPLE_RECORDS", 4)
    schema, usual, misfit, (usual_cell, misfit_cell) = LATE[name]
    values = [{"x": value} for value in (usual, usual, usual, misfit, usual, usual)]
    add_plain(topic, *values) if schema is None else topic.add(schema, *values)
    return [usual_cell] * 3 + [misfit_cell] + [usual_cell] * 2


@pytest.mark.parametrize("name", LATE)
def test_a_scan_widens_a_column_after_the_sample(topic: Topic, name: str, monkeypatch: Any) -> None:  # noqa: F811
    cells = add_late(topic, name, monkeypatch)
    source = scan_topic(topic.name, servers=topic.broker.bootstrap_servers, registry=topic.url)
    assert pl.DataFrame(source)["x"].to_list() == [row["x"] for row in topic.scan()] == cells


@pytest.mark.parametrize("name", LATE)
def test_a_query_starts_again_with_a_wider_column(topic: Topic, name: str, monkeypatch: Any) -> None:  # noqa: F811
    cells = add_late(topic, name, monkeypatch)
    ran = topic.run("sql", f'create table other (n int); select x from "{topic.name}"', "--json")
    assert [row["x"] for row in json.loads(ran.out)] == cells


@pytest.mark.parametrize("format_", ["csv", "parquet"])
def test_a_query_that_starts_again_writes_its_output_once(topic: Topic, format_: str, monkeypatch: Any) -> None:  # noqa: F811
    cells = add_late(topic, "list-without-a-schema", monkeypatch)
    out = topic.run("sql", f'select x from "{topic.name}"', "--format", format_).out
    assert getattr(pl, f"read_{format_}")(out)["x"].to_list() == cells


@pytest.fixture
def delivered(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> Topic:  # noqa: F811
    """A topic whose misfit is in the second batch of its only reading."""
    monkeypatch.setattr("ottla.sql.decoded.SAMPLE_RECORDS", 1)
    monkeypatch.setattr("ottla.sql.session.SAMPLE_RECORDS", 4)
    monkeypatch.setattr("ottla.sql.decoded.HELD_BYTES_MAX", 1)
    monkeypatch.setattr("ottla.sql.scan.BATCH_RECORDS", 2)
    topic.add(object_of(x=INTEGER), *({"x": value} for value in (1, 1, 1, HASH, 1, 1)))
    return topic


def test_a_scan_that_has_delivered_rows_names_the_remedy(delivered: Topic) -> None:
    source = scan_topic(delivered.name, servers=delivered.broker.bootstrap_servers, registry=delivered.url)
    with pytest.raises(DecodeError, match=r"offset 3 .* The record is valid.*to_arrow"):
        list(source.batches())
    assert source.to_arrow()["x"].to_pylist()[3] == HASH


@pytest.mark.slow
def test_a_query_whose_output_has_begun_names_the_remedy(delivered: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.cli.sql.HELD_BYTES_MAX", 1)
    # The second statement of the union is read only after the rows of the first have filled DuckDB's buffer.
    query = f'set threads = 1; select 0 as x from range(300000) union all select x from "{delivered.name}"'
    ran = delivered.run("sql", query, "--format", "csv")
    assert (ran.status, "offset 3" in ran.err, "--output" in ran.err) == (1, True, True)


@pytest.mark.parametrize(
    ("base", "logical"), [("int", "date"), ("int", "time-millis"), ("long", "local-timestamp-millis")]
)
def test_a_converter_keeps_an_avro_time_that_python_lacks(topic: Topic, base: str, logical: str) -> None:  # noqa: F811
    stored = 2**30 if base == "int" else 2**50
    field = {"name": "at", "type": {"type": base, "logicalType": logical}}
    topic.add({"type": "record", "name": "R", "fields": [field]}, {"at": stored})
    assert topic.file_rows("parquet")[0]["at"] == str(stored)
