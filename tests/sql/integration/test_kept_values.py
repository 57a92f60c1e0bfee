"""Values that a reader could drop or change without an error: each is kept, or the error names its field."""

import io
import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import fastavro
import httpx
import pyarrow as pa
import pydantic
import pytest
import trio
from google.protobuf import message_factory

from ottla import scan as scan_topic
from ottla._schemas.registry.framing import split_id, with_id
from ottla._schemas.registry.lookup import Schemas
from ottla._schemas.types import Field, Type
from ottla._schemas.values import to_json, width_of
from ottla.client import DecodeError, serializers
from ottla.client.sync import Producer
from ottla.connect import api, schema_converters
from ottla.connect.auto_converter import AutoConfig, AutoConverter
from ottla.connect.connectors.file_stream import FileStreamSinkTask
from ottla.connect.connectors.files.config import FilesConfig
from ottla.connect.connectors.files.formats import Encoder
from ottla.connect.connectors.iceberg.layout import Layout
from ottla.connect.connectors.iceberg.task import IcebergTask
from ottla.connect.connectors.sql_sink.config import UpsertConfig
from ottla.connect.connectors.sql_sink.rows import write_of
from ottla.connect.connectors.upserts import KeyFields
from ottla.connect.pipeline import ServiceError
from ottla.connect.runtime import replay
from ottla.connect.runtime.parts import make_parts
from ottla.connect.worker_config import Worker
from ottla.streams import serdes
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.connect_worker import alone
from tests.kit.sinks import records_of, rows_of
from tests.kit.tables import by_polars
from tests.kit.thresholds import Limits
from tests.kit.waiting import wait_until
from tests.sql.integration.test_field_reports import read, record, written
from tests.sql.integration.test_tables import run, scan, write

AT, FINE, NANOS = datetime(2026, 1, 2, 3, 4, 5, 123_456, UTC), "2026-01-02T03:04:05.123456789Z", 123_456_789
ZERO = datetime(1, 1, 1, tzinfo=UTC)
"""Go's zero time, which a column in nanoseconds cannot hold."""


class Topic:
    """A topic whose subject accepts every change, and its readers."""

    def __init__(self, broker: EmbeddedBroker, command: Ottla, directory: Path) -> None:
        self.broker, self._command, self.directory = broker, command, directory
        self.name, self.url, self.values = broker.create_topic(), broker.registry_url, list[bytes]()
        self.subject, self.schemas = f"{self.name}-value", Schemas(broker.registry_url)
        httpx.put(f"{self.url}/config/{self.subject}", json={"compatibility": "NONE"}).raise_for_status()

    def register(self, schema: Any) -> int:
        is_avro = isinstance(schema, list) or "fields" in schema
        kind = "PROTOBUF" if isinstance(schema, str) else "AVRO" if is_avro else "JSON"
        text = f'syntax = "proto3"; {schema}' if isinstance(schema, str) else json.dumps(schema)
        return self.schemas.run(self.schemas.registry().schema_id(self.subject, text, kind, register=True))

    def add(self, schema: Any, *values: Any) -> list[bytes]:
        """Write values as `ottla produce` does."""
        schema_id = self.register(schema)
        data = [self.schemas.write_text(schema_id, json.dumps(value).encode()) for value in values]
        write(self.broker, self.name, data)
        self.values += data
        return data

    def scan(self, **options: Any) -> list[dict[str, Any]]:
        return _own(scan(self.broker, self.name, **options))

    def sql(self, columns: str) -> list[Any]:
        return run(self.broker, f'select {columns} from "{self.name}"')[0]

    def run(self, *words: Any) -> Any:
        return self._command(*words, "-b", self.broker.bootstrap_servers, "--registry", self.url)

    def sync(self, name: str = "table", *options: str) -> Any:
        return self.run("tables", "sync", self.name, "--location", self.directory / name, "--until-end", *options)

    def table(self, name: str = "table", *options: str) -> list[dict[str, Any]]:
        assert (ran := self.sync(name, *options)).status == 0, ran.err
        return _own(sorted(by_polars(self.directory / name), key=lambda row: row["_kafka_offset"]))

    def converter(self) -> AutoConverter:
        return AutoConverter(AutoConfig(schema_registry_url=(self.url,)))

    def records(self) -> list[api.SinkRecord]:
        converter = self.converter()
        pairs = (converter.from_bytes(self.name, data) for data in self.values)
        return [records_of([value], schema)[0] for schema, value in pairs]

    def files(self, format_: str) -> list[bytes]:
        encoder, groups = Encoder(FilesConfig(format=format_)), list[list[api.SinkRecord]]()
        for each in self.records():
            groups += [] if groups and encoder.belongs(each, groups[-1][0]) else [[]]
            groups[-1].append(each)
        return [data for group in groups for _, data in encoder.files(group, lambda _, error: pytest.fail(str(error)))]

    def file_rows(self, format_: str) -> list[Any]:
        return rows_of({f"{at}.{format_}": data for at, data in enumerate(self.files(format_))})

    def cells(self) -> list[dict[str, Any]]:
        config = UpsertConfig(connection_url=api.Secret("postgresql://nowhere/db"))
        writes: list[Any] = [write_of(config, each.derive(key="k")) for each in self.records()]
        return [{name: cell.value for name, cell in each.values.items()} for each in writes]


SLOW = ("--set", "transforms=t", "--set", "transforms.t.type=RegexRouter")
SLOW += ("--set", "transforms.t.regex=nothing", "--set", "transforms.t.replacement=x")
"""With a transform, a table's records pass through the converter."""


def _own(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [{name: value for name, value in row.items() if not name.startswith("_")} for row in rows]


@pytest.fixture
def topic(broker: EmbeddedBroker, ottla: Ottla, tmp_path: Path) -> Topic:  # noqa: F811
    return Topic(broker, ottla, tmp_path)


def message(fields: str) -> str:
    imports = 'import "google/protobuf/timestamp.proto";' * ("Timestamp" in fields)
    imports += 'import "google/protobuf/duration.proto";' * ("Duration" in fields)
    imports += 'import "google/type/timeofday.proto";' * ("TimeOfDay" in fields)
    return f"{imports} message M {{ {fields} }}"


TIMES = {
    "protobuf": message("google.protobuf.Timestamp at = 1;"),
    "json": {"type": "object", "properties": {"at": {"type": "string", "format": "date-time"}}},
    "avro": record("R", at={"type": "string", "connect.name": "io.debezium.time.ZonedTimestamp"}),
}


@pytest.mark.slow
@pytest.mark.parametrize("format_", TIMES)
def test_nanoseconds_are_kept(topic: Topic, format_: str) -> None:
    topic.add(TIMES[format_], {"at": "0001-01-01T00:00:00Z"}, {"at": FINE})
    rows = [{"at": ZERO, "at_nanos": None}, {"at": AT, "at_nanos": NANOS}]
    assert json.loads(to_json(topic.schemas.shown(topic.values[1]))) == {"at": FINE}
    assert topic.scan() == topic.table() == topic.table("slow", *SLOW) == topic.file_rows("parquet") == rows
    assert (topic.sql('"at"'), topic.sql("at_nanos")) == ([(ZERO,), (AT,)], [(None,), (NANOS,)])
    assert topic.file_rows("jsonl")[1] == {"at": FINE}
    assert FINE.encode() in topic.files("csv")[0]
    assert [row["at_nanos"] for row in fastavro.reader(io.BytesIO(topic.files("avro")[0]))] == [None, NANOS]  # type: ignore[call-overload,index]
    assert topic.cells() == [row | {"at": row["at"].replace(tzinfo=None)} for row in rows]  # type: ignore[attr-defined]


def test_nanoseconds_in_nested_and_renamed_fields(topic: Topic) -> None:
    def version(name: str) -> str:
        inner = "message I { google.type.TimeOfDay clock = 1; repeated google.protobuf.Timestamp times = 2; }"
        return message(
            f"google.protobuf.Timestamp {name} = 1; {inner} repeated I items = 2; google.protobuf.Duration d = 3;"
        )

    item, span = (
        {"clock": "03:04:05.000000007", "times": ["2026-01-02T03:04:05.123456Z", FINE]},
        {"seconds": 1, "nanos": 7},
    )
    topic.add(version("at"), {"at": FINE, "items": [item], "d": span})
    topic.add(version("created"), {"created": FINE})
    item_row = {"clock": time(3, 4, 5), "times": [AT, AT], "clock_nanos": 7, "times_nanos": [None, NANOS]}
    times = {"created": AT, "created_nanos": NANOS}
    rows = [times | {"items": [item_row], "d": span}, times | {"items": [], "d": None}]
    assert topic.scan() == topic.table() == topic.table("slow", *SLOW) == rows
    assert topic.file_rows("jsonl")[0] == {"at": FINE, "items": [item], "d": span}
    assert next(fastavro.reader(io.BytesIO(topic.files("avro")[0])))["items"] == [item_row]  # type: ignore[call-overload,index]


@pytest.mark.parametrize("format_", ["protobuf", "json"])
def test_nanoseconds_after_the_sample(
    topic: Topic, format_: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("ottla.sql.decoded.SAMPLE_RECORDS", 1)
    topic.add(TIMES[format_], *[{"at": "2026-01-02T03:04:05.123456Z"}] * 101, {"at": FINE}, {"at": FINE})
    assert [row["at_nanos"] for row in topic.scan()] == [None] * 101 + [NANOS] * 2
    monkeypatch.setattr("ottla.sql.decoded.HELD_BYTES_MAX", 0)  # as if the rows before it had been delivered
    late = scan_topic(topic.name, servers=topic.broker.bootstrap_servers, registry=topic.url)
    assert _own(late.reader().read_all().to_pylist()) == [{"at": AT}] * 103
    assert caplog.text.count("the field 'at' has nanoseconds") == 1
    assert [row["at_nanos"] for row in topic.table()] == [None] * 101 + [NANOS] * 2
    columns = pa.schema({"at": pa.timestamp("ns", "UTC")})
    exact = scan_topic(topic.name, schema=columns, servers=topic.broker.bootstrap_servers, registry=topic.url)
    assert exact.to_arrow()["at"][-1].value % 10**9 == NANOS


def test_nanoseconds_are_not_written_into_microseconds(topic: Topic) -> None:
    with pytest.raises(ValueError, match="the field 'at' is"):
        topic.add(record("R", at={"type": "long", "logicalType": "timestamp-micros"}), {"at": FINE})


OPEN = {
    "type": "object",
    "properties": {
        "a": {"type": "integer"},
        "tags": {"type": "array", "items": {"type": "string"}},
        "inner": {"type": "object", "properties": {"b": {"type": "integer"}}},
    },
}


def test_undeclared_json_fields_are_kept(topic: Topic) -> None:
    values = [{"a": 1, "tags": [], "n": None}, {"a": 2, "n": 5, "inner": {"b": 1, "c": ["x"]}}, {"o": {"p": 0.5}}]
    topic.add(OPEN, *values)
    rows = [dict.fromkeys(("a", "tags", "inner", "n", "o")) | value for value in values]
    assert topic.scan() == topic.table() == topic.table("slow", *SLOW) == rows
    assert topic.sql('n, "inner".c, tags') == [(None, None, []), (5, ["x"], None), (None, None, None)]
    for format_ in ("jsonl", "parquet", "avro"):
        assert [dict.fromkeys(rows[0]) | row for row in topic.file_rows(format_)] == rows
    assert topic.cells()[1]["n"] == 5
    topic.add(OPEN, {"n": "five", "o": {"q": True}})
    assert [row["n"] for row in topic.scan()] == [None, "5", None, "five"]
    for table in (topic.table(), topic.table("slow", *SLOW)):
        assert [(row["n"], row["n__json"]) for row in table[1::2]] == [(5, None), (None, '"five"')]
    for found in (topic.scan(), topic.table(), topic.table("slow", *SLOW)):
        assert [row["o"] for row in found[2:]] == [{"p": 0.5, "q": None}, {"p": None, "q": True}]


def test_undeclared_fields_in_a_list_of_objects(topic: Topic) -> None:
    topic.add({"type": "array", "items": OPEN["properties"]["inner"]}, [{"b": 1, "c": 2}])  # type: ignore[index]
    assert topic.scan() == topic.file_rows("parquet") == [{"value": [{"b": 1, "c": 2}]}]


def test_an_undeclared_field_after_the_sample_is_not_dropped(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.sql.decoded.SAMPLE_RECORDS", 2)
    topic.add(
        {"type": "object", "properties": {"a": {"type": "integer"}, "removed": {"type": "string"}}}, {"removed": "x"}
    )
    topic.add(OPEN, {"a": 1})
    assert [row["a"] for row in topic.scan()] == [None, 1]
    topic.add(OPEN, {"a": 2, "inner": {"late": 1}})
    assert topic.scan()[-1]["inner"] == {"b": None, "late": 1}
    monkeypatch.setattr("ottla.sql.decoded.HELD_BYTES_MAX", 0)  # as if the rows before it had been delivered
    with pytest.raises(DecodeError, match=r"the field 'inner\.late' is not in the schema, nor in the sample"):
        scan_topic(topic.name, servers=topic.broker.bootstrap_servers, registry=topic.url).reader().read_all()
    assert topic.scan(schema=pa.schema({"a": pa.int64()})) == [{"a": None}, {"a": 1}, {"a": 2}]


def test_undeclared_names_that_are_data_do_not_add_up(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schema_converters, "INFERRED_MAX", 3)
    topic.add(OPEN, *({f"k{n}": n} for n in range(12)))
    found = [each.value for each in topic.records()]
    assert [row[f"k{n}"] for n, row in enumerate(found)] == list(range(12))
    assert max(map(len, found)) == 3 + 4


def generated(topic: Topic, fields: str) -> Any:
    """Return the serde of a class like those that `protoc` generates."""
    codec: Any = topic.schemas.codec(topic.register(message(fields)))
    return serializers.protobuf(
        topic.url, message_factory.GetMessageClass(codec.message_type((0,))), subject=topic.subject
    )


@dataclass
class M:
    id: int
    phone: str = ""


EMAIL, PHONE = "int64 id = 1; string email = 2;", "int64 id = 1; string phone = 2;"


@pytest.mark.parametrize(
    ("between", "last", "old_value"),
    [
        pytest.param("int64 id = 1;", PHONE, "", id="removed"),
        pytest.param(EMAIL, PHONE + ' reserved "email";', "", id="reserved", marks=pytest.mark.soak),
        pytest.param(EMAIL, PHONE, "a@b", id="renamed", marks=pytest.mark.soak),
    ],
)
def test_a_reused_protobuf_number_is_another_field(topic: Topic, between: str, last: str, old_value: str) -> None:
    (old,) = topic.add(message(EMAIL), {"id": 1, "email": "a@b"})
    topic.table()
    topic.register(message(between))
    topic.add(message(last), {"id": 2, "phone": "555"})
    for rows in (topic.scan(), topic.table(), topic.table("slow", *SLOW)):
        assert [row["phone"] for row in rows] == [old_value, "555"]
    assert topic.table()[0].get("email") == (None if old_value else "a@b")
    text = serializers.protobuf(topic.url, f'syntax = "proto3"; {message(last)}', subject=topic.subject)
    assert text.deserialize(old) == {"id": 1, "phone": old_value}
    assert generated(topic, last).deserialize(old).phone == old_value
    assert serializers.protobuf(topic.url, M, subject=topic.subject).deserialize(old) == M(1, old_value)


def test_subjects_that_disagree_about_a_number(topic: Topic) -> None:
    old, new = (f'syntax = "proto3"; message M {{ string {name} = 1; }}' for name in ("x", "y"))
    for subject, texts in (("renamed", [old, new]), ("reused", [old, 'syntax = "proto3"; message M {}', new])):
        data = [
            serializers.protobuf(topic.url, text, subject=subject).serialize({"x": "v"} if text is old else {})
            for text in texts
        ]
    with pytest.raises(ValueError, match="'x' was renamed to 'y' in one subject, and removed in another"):
        serializers.protobuf(topic.url, new).deserialize(data[0])
    assert serializers.protobuf(topic.url, new, subject="renamed").deserialize(data[0]) == {"y": "v"}


@pytest.mark.soak
def test_a_protobuf_number_with_another_name_and_type_is_another_field(topic: Topic) -> None:
    (old,) = topic.add(message("int32 age = 1;"), {"age": 7})
    topic.add(message("bool vip = 1;"), {"vip": True})
    assert topic.scan() == [{"vip": False}, {"vip": True}]
    assert topic.table() == [{"age": 7, "vip": False}, {"age": 0, "vip": True}]
    assert generated(topic, "bool vip = 1;").deserialize(old).vip is False


@pytest.mark.soak
def test_deleted_versions_do_not_move_a_column(topic: Topic) -> None:
    topic.add(message(EMAIL), {"id": 1, "email": "a@b"})
    topic.register(message("int64 id = 1;"))
    topic.add(message(PHONE), {"id": 2, "phone": "555"})
    topic.table()
    for query in ("", "?permanent=true"):
        httpx.delete(f"{topic.url}/subjects/{topic.subject}/versions/2{query}").raise_for_status()
    topic.add(message(PHONE), {"id": 3, "phone": "556"})
    assert [(row["email"], row["phone"]) for row in topic.table()] == [("a@b", ""), ("", "555"), ("", "556")]


def aliased(**fields: list[str]) -> dict[str, Any]:
    optional = {"type": ["null", "long"], "default": None}
    return record("R") | {"fields": [{"name": name, "aliases": names} | optional for name, names in fields.items()]}


@pytest.mark.parametrize(
    "last",
    [
        aliased(d=["c"], a=[]),
        *(
            pytest.param(last, marks=pytest.mark.soak)
            for last in (aliased(d=["c", "a"], a=[]), aliased(d=["c", "a"]), aliased(d=["c"]))
        ),
    ],
)
def test_avro_aliases_are_resolved_as_by_the_library(topic: Topic, last: dict[str, Any]) -> None:
    versions, names = [aliased(a=[]), aliased(c=["a"]), last], [field["name"] for field in last["fields"]]
    for n, version in enumerate(versions, 1):
        topic.add(version, {field["name"]: n for field in version["fields"]})
    pairs = zip(topic.values, versions, strict=True)
    rows = [fastavro.schemaless_reader(io.BytesIO(data[5:]), version, last) for data, version in pairs]
    for found in (topic.scan(), topic.table(), topic.table("slow", *SLOW)):
        assert [{name: row[name] for name in names} for row in found] == rows


@pytest.mark.soak
def test_a_table_that_has_followed_an_alias_rejects_a_new_field_of_that_name(topic: Topic) -> None:
    topic.add(aliased(a=[]), {"a": 1})
    topic.add(aliased(c=["a"]), {"c": 2})
    assert topic.table() == [{"c": 1}, {"c": 2}]
    topic.add(aliased(d=["c"], a=[]), {"d": 3, "a": 4})
    assert "the field 'a' is new, but" in (ran := topic.sync()).err
    assert ran.status == 1


def test_a_generated_class_rejects_a_widened_integer(topic: Topic) -> None:
    def fields(kind: str) -> str:
        return f"message I {{ repeated {kind} b = 1; }} {kind} a = 1; map<string, I> c = 2; map<{kind}, {kind}> d = 3;"

    narrow, big = generated(topic, fields("int32")), 5_000_000_000
    values = {"a": {"a": big}, "c.b": {"c": {"k": {"b": [1, big]}}}, "d": {"d": {"1": big}}}
    for name, data in zip(values, topic.add(message(fields("int64")), *values.values()), strict=True):
        with pytest.raises(ValueError, match=f"the field '{name}' is {big}"):
            narrow.deserialize(data)
    assert narrow.deserialize(*topic.add(message(fields("int64")), {"a": -5})).a == -5


def test_a_time_keeps_its_zone_or_is_rejected(topic: Topic) -> None:
    zoned, broker = time(12, tzinfo=timezone(timedelta(hours=2))), topic.broker
    for name, expected in (("ZonedTime", zoned), ("IsoTime", time(10))):
        data = written(broker, {"type": "string", "connect.name": f"io.debezium.time.{name}"}, "10:00:00Z")
        assert read(broker, time, data) == expected
    model: Any = pydantic.create_model("R", v=(time | None, None))
    makers: list[Any] = [serializers.avro, serializers.protobuf]
    for make in makers:
        with pytest.raises(ValueError, match=r"the field 'v' is .* without a zone"):
            make(topic.url, model, subject=broker.create_topic()).serialize(model(v=zoned))
    topic.add({"type": "object", "properties": {"v": {"type": "string", "format": "time"}}}, {"v": "12:00:00+02:00"})
    assert (topic.file_rows("jsonl"), topic.cells()[0]["v"]) == ([{"v": "10:00:00Z"}], "10:00:00")
    assert topic.file_rows("avro") == topic.scan() == [{"v": time(10)}]


def test_a_number_that_gains_a_logical_type(broker: EmbeddedBroker) -> None:
    serde = serializers.avro(broker.registry_url, record("R", v={"type": "long", "logicalType": "timestamp-millis"}))
    for kind in ("long", "int"):
        assert serde.deserialize(written(broker, kind, 1000)) == {"v": datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)}


def test_an_avro_file_has_the_precision_of_a_decimal(topic: Topic) -> None:
    kinds = {f"d{n}": {"type": "bytes", "logicalType": "decimal", "precision": n, "scale": 4} for n in (20, 38)}
    topic.add(record("R", **kinds), dict.fromkeys(kinds, 1.5))
    file: Any = fastavro.reader(io.BytesIO(topic.files("avro")[0]))
    assert [field["type"]["precision"] for field in file.writer_schema["fields"]] == [20, 38]
    assert list(file) == [dict.fromkeys(kinds, Decimal("1.5"))]


@pytest.mark.parametrize("make", [serializers.avro, serializers.protobuf, serializers.json_schema])
def test_a_json_field_is_read_back(broker: EmbeddedBroker, make: Callable[..., Any]) -> None:
    model: Any = pydantic.create_model("R", v=(pydantic.Json[list[int]], ...), n=(int, 0))
    serde, value = make(broker.registry_url, model, subject=broker.create_topic()), model(v="[1, 2]")
    assert serde.deserialize(serde.serialize(value)) == value
    assert serializers.pydantic(model).deserialize(serializers.pydantic(model).serialize(value)) == value


@pytest.mark.parametrize(
    ("make", "kind"),
    [(serializers.protobuf, tuple[int, str]), (serializers.avro, UUID | str), (serializers.avro, datetime | int)],
)
def test_a_field_that_cannot_be_read_back_is_rejected_at_once(make: Callable[..., Any], kind: Any) -> None:
    with pytest.raises(TypeError, match=r"R\.v: "):
        make("http://nowhere", pydantic.create_model("R", v=(kind, ...)))


def test_errors_name_the_cause_and_the_remedy(topic: Topic) -> None:
    converter = schema_converters.ProtobufConverter(schema_converters.RegistryConfig(schema_registry_url=(topic.url,)))
    schema = api.struct({"row": api.struct({"tags": api.array(api.optional(api.STRING))})})
    with pytest.raises(api.DataError, match=r"the field 'row\.tags' has a null element"):
        converter.to_bytes(topic.name, schema, {"row": {"tags": ["a", None]}})
    with pytest.raises(TypeError, match=r"M is not JSON serializable.*value_serde=serializers\.msgspec"):
        serdes.JSON.serialize([M(1)])


@pytest.mark.parametrize("format_", ["avro", "protobuf", "json"])
def test_a_schema_that_repeats_a_record_exponentially_stays_small(topic: Topic, format_: str) -> None:
    avro, definitions = record("L0", x="long"), {"L0": {"properties": {"x": {"type": "integer"}}}}
    for n in range(1, 15):
        avro = record(f"L{n}", a=["null", avro], b=["null", f"L{n - 1}"])
        definitions[f"L{n}"] = {"properties": dict.fromkeys("ab", {"$ref": f"#/definitions/L{n - 1}"})}  # type: ignore[dict-item]  # noqa: RUF024
    text = "".join(f"message L{n} {{ L{n - 1} a = 1; L{n - 1} b = 2; }}" for n in range(14, 0, -1))
    schemas = {"avro": avro, "protobuf": text + "message L0 { int64 x = 1; }"}
    schema = schemas.get(format_, definitions["L14"] | {"definitions": definitions})
    (data,) = topic.add(schema, {"b": {"a": {}}})
    assert width_of(topic.schemas.codec(split_id(data)[0]).type) < 40
    assert topic.scan() == topic.table()
    assert json.loads(topic.sql("b")[0][0])["a"] is not None


def test_an_unknown_id_is_requested_once_for_each_poll(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    converter, requests, run_operation = topic.converter(), list[Any](), schema_converters.run  # type: ignore[attr-defined]
    monkeypatch.setattr(schema_converters, "run", lambda *args: requests.append(args) or run_operation(*args))  # type: ignore[func-returns-value]
    data = with_id(topic.register(record("Before", **{topic.name.replace("-", "_"): "long"})) + 1, b"\2")
    converter.poll.begin()
    for _ in range(5):
        with pytest.raises(api.DataError, match="404"):
            converter.from_bytes(topic.name, data)
    assert len(requests) == 1
    topic.register(record("JustRegistered", n="long"))
    converter.poll.begin()
    assert converter.from_bytes(topic.name, data)[1] == {"n": 1}


@pytest.mark.soak
def test_a_file_sink_counts_expanded_records(topic: Topic) -> None:
    """Each record has 45 bytes, and expands to 20 MB. The runner passes four at a time."""
    symbols = {"type": "array", "items": {"type": "enum", "name": "E", "symbols": ["s" * 500_000]}}
    schema_id = topic.register(record("R", n="long", e=symbols))
    write(topic.broker, topic.name, [with_id(schema_id, bytes([2 * n, 80]) + bytes(41)) for n in range(9)])
    config = {"name": topic.name, "connector.class": "FilesSink", "topics": topic.name, "format": "jsonl"}
    config |= {"directory": str(directory := topic.directory / "files"), "max.bytes": "50000000"}
    config |= {"value.converter": "AutoConverter", "value.converter.schema.registry.url": topic.url}
    config |= {"transforms": "t", "transforms.t.type": "ReplaceField$Value", "transforms.t.exclude": "e"}
    (file := topic.directory / "sink.properties").write_text("".join(f"{k}={v}\n" for k, v in config.items()))
    with alone(topic.broker.bootstrap_servers, topic.directory, file):
        files = wait_until(lambda: len(found := sorted(directory.rglob("[!._]*.jsonl"))) == 3 and found)
    assert [json.loads(line)["n"] for each in files for line in each.read_text().splitlines()] == list(range(9))


def test_a_replay_converts_expanded_records_in_parts(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes, put = list[int](), FileStreamSinkTask.put
    monkeypatch.setattr(FileStreamSinkTask, "put", lambda task, some: sizes.append(len(some)) or put(task, some))  # type: ignore[func-returns-value]
    monkeypatch.setattr(replay, "EXPANDED_BYTES_MAX", 1500, raising=False)
    schema_id = topic.register(record("R", e={"type": "enum", "name": "E", "symbols": ["s" * 1000]}))
    with Producer(servers := topic.broker.bootstrap_servers) as producer:
        for _ in range(5):
            producer.send(topic.name, with_id(schema_id, b"\0"), headers=[("__connect.errors.topic", b"t")])
    config = {"name": topic.name, "connector.class": "FileStreamSink", "topics": "t"}
    config |= {"file": str(topic.directory / "out"), "errors.deadletterqueue.topic.name": topic.name}
    config |= {"value.converter": "AutoConverter", "value.converter.schema.registry.url": topic.url}
    parts, client = make_parts(config, Worker({}).converter_settings()), {"bootstrap.servers": servers}
    assert trio.run(lambda: replay.replay(parts, client, client, on_failure=print)) == (5, 0, 0)
    assert sizes == [2, 2, 1]


def test_a_table_converts_expanded_records_in_parts(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes, put = list[int](), IcebergTask.put
    monkeypatch.setattr(IcebergTask, "put", lambda task, records: sizes.append(len(records)) or put(task, records))  # type: ignore[func-returns-value]
    monkeypatch.setattr("ottla.connect.runtime.topic_sink.EXPANDED_BYTES_MAX", 1500)
    topic.add(
        record("R", n="long", e={"type": "enum", "name": "E", "symbols": ["a", "s" * 1000]}),
        *({"n": n, "e": "a"} for n in range(5)),
    )
    assert [row["n"] for row in topic.table("slow", *SLOW)] == list(range(5))
    assert max(sizes) == 2


def test_a_subject_with_more_versions_than_are_searched(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    # The real number takes minutes.
    most = Limits(monkeypatch, is_real=False).lower("_schemas.registry.core.VERSIONS_MAX", 3)
    (old,) = topic.add(message(EMAIL), {"id": 1, "email": "a@b"})
    for n in range(most - 1):
        topic.register(record(f"Filler{n}"))
    topic.register(message(PHONE))
    for reader in (topic.scan, lambda: serializers.protobuf(topic.url, M, subject=topic.subject).deserialize(old)):
        with pytest.raises(ValueError, match=f"has more than {most} versions"):
            reader()
    with pytest.raises(ServiceError, match="permanently delete"):
        topic.records()
    for query in ("", "?permanent=true"):
        httpx.delete(f"{topic.url}/subjects/{topic.subject}/versions/2{query}").raise_for_status()
    assert topic.scan()[0]["phone"] == "a@b"


def test_a_schema_in_more_subjects_than_are_searched(topic: Topic, limits: Limits) -> None:
    most, text = limits.lower("_schemas.registry.history.SUBJECTS_MAX", 2), "int64 id = 1; string mail = 2;"
    (old,) = topic.add(message(text), {"id": 1, "mail": "a@b"})
    for n in range(most):
        serializers.protobuf(topic.url, f'syntax = "proto3"; {message(text)}', subject=f"{n}-{topic.name}").serialize(
            {}
        )
    topic.register(message(PHONE))
    for schema in (M, f'syntax = "proto3"; {message(PHONE)}'):
        with pytest.raises(ValueError, match=f"more than {most} subjects: give the serde subject="):
            serializers.protobuf(topic.url, schema).deserialize(old)
    assert serializers.protobuf(topic.url, M, subject=topic.subject).deserialize(old) == M(1, "a@b")
    assert topic.scan() == [{"id": 1, "phone": "a@b"}]


def test_more_guids_than_a_table_ranks(limits: Limits) -> None:
    most, layout = limits.lower("connect.connectors.iceberg.layout.GUIDS_MAX", 2), Layout()
    writer = Type("record", fields=(Field("a", Type("long")),))
    for n in (*range(most), 0):
        layout = layout.with_writer(writer, f"guid-{n}", n)
    with pytest.raises(ValueError, match=f"more than {most} schemas by GUID"):
        layout.with_writer(writer, "another", 0)


def test_more_key_fields_than_are_checked(limits: Limits) -> None:
    most = limits.lower("connect.connectors.upserts._KEY_FIELDS_MAX", 2)
    KeyFields({}).check({f"f{n}": n for n in range(most)}, None)
    with pytest.raises(api.DataError, match=f"more than {most} fields, such as 'f{most}'"):
        KeyFields({}).check({f"f{n}": n for n in range(most + 1)}, None)
