"""Values round-trip through Avro, JSON Schema and Protobuf, with an in-memory fake registry."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any
from unittest.mock import Mock

import pytest

from ottla._schemas import types
from ottla._schemas.registry.core import Request
from ottla._schemas.registry.framing import with_id
from ottla._schemas.types import ANY, Type
from ottla.connect.api import DataError
from ottla.connect.auto_converter import AutoConfig, AutoConverter
from ottla.connect.connectors.changes.types import Modes
from ottla.connect.convert.json_schemas import from_json, to_json
from ottla.connect.convert.json_values import write_json
from ottla.connect.convert.typed import to_schema, to_type, typed_values
from ottla.connect.pipeline import Converters
from ottla.connect.schema import (
    BOOLEAN,
    BYTES,
    DATE,
    DECIMAL,
    FLOAT64,
    INT16,
    INT32,
    INT64,
    STRING,
    TIME,
    TIMESTAMP,
    array,
    map_of,
    optional,
    struct,
)
from ottla.connect.schema_converters import (
    AvroConverter,
    JsonSchemaConfig,
    JsonSchemaConverter,
    ProtobufConverter,
    SchemaConverter,
)
from ottla.registry.formats.protobuf import ProtobufSchema

CONFIG = JsonSchemaConfig(schema_registry_url=("http://nowhere",), object_additional_properties=False)
ADDRESS = struct({"city": STRING, "zip": optional(STRING)}, name="shop.Address")
PERSON = struct(
    {
        "id": INT64,
        "size": INT16,
        "weight": FLOAT64,
        "nick": optional(STRING),
        "member": BOOLEAN,
        "photo": BYTES,
        "home": ADDRESS,
        "others": array(ADDRESS),
        "marks": map_of(STRING, INT64),
        "seen": TIMESTAMP,
    },
    name="shop.Person",
)
ANN: dict[str, Any] = {
    "id": 1 << 40,
    "size": -300,
    "weight": 1.5,
    "nick": None,
    "member": True,
    "photo": b"\x00\xff",
    "home": {"city": "Köln", "zip": None},
    "others": [{"city": "Ulm", "zip": "89073"}],
    "marks": {"maths": 1},
    "seen": datetime(2024, 5, 1, 12, 0, 0, 123000, tzinfo=UTC),
}


@pytest.fixture(autouse=True)
def registry(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    """The registered schemas. An id is a position in the list."""
    schemas: list[dict[str, Any]] = []

    def send(request: Request, context: None) -> tuple[int, bytes]:
        if request.url.endswith("/latest"):
            return (200, b'{"id": %d}' % (len(schemas) - 1)) if schemas else (404, b'{"error_code": 40401}')
        if request.body is None:
            return 200, json.dumps(schemas[int(request.url.rpartition("/")[2].partition("?")[0])]).encode()
        schemas.append(json.loads(request.body))
        return 200, json.dumps({"id": len(schemas) - 1}).encode()

    monkeypatch.setattr("ottla._schemas.registry.client._send", send)
    return schemas


@pytest.mark.parametrize("converter_type", [AvroConverter, JsonSchemaConverter, ProtobufConverter])
def test_values_round_trip(converter_type: type[SchemaConverter], registry: list[dict[str, Any]]) -> None:
    converter = converter_type(CONFIG)
    data = converter.to_bytes("people", PERSON, ANN)
    assert data is not None
    assert data[:5] == b"\0\0\0\0\0"
    schema, value = converter.from_bytes("people", data)
    assert value == ANN
    assert schema is not None
    assert [f.name for f in schema.fields] == list(ANN)
    assert schema.field_schemas["nick"].optional
    assert schema.field_schemas["seen"].name == TIMESTAMP.name
    converter.to_bytes("people", PERSON, ANN)
    assert len(registry) == 1


def test_avro_keeps_logical_types_and_names() -> None:
    schema = struct({"price": DECIMAL(2), "day": optional(DATE)}, name="shop.Order")
    converter = AvroConverter(CONFIG)
    value = {"price": Decimal("12.50"), "day": date(2024, 5, 1)}
    found, read = converter.from_bytes("orders", converter.to_bytes("orders", schema, value))
    assert read == value
    assert found is not None
    assert (found.name, found.field_schemas["price"].parameters) == ("shop.Order", {"scale": "2"})


def test_avro_keeps_the_default_of_a_decimal_and_a_null_in_its_place() -> None:
    schema, converter = struct({"price": optional(DECIMAL(2), default=Decimal("1.50"))}), AvroConverter(CONFIG)
    found, read = converter.from_bytes("t", converter.to_bytes("t", schema, {"price": None}))
    assert found is not None
    assert (found.field_schemas["price"].default, read) == (Decimal("1.50"), {"price": None})


def test_protobuf_keeps_logical_types_through_the_registry(registry: list[dict[str, Any]]) -> None:
    kinds = {
        "price": DECIMAL(2),
        "day": optional(DATE),
        "at": TIME,
        "all": array(TIMESTAMP),
        "by": map_of(STRING, DATE),
    }
    kinds["kind"] = replace(STRING, name="io.debezium.data.Enum", parameters={"allowed": "a,b,c"})
    value = {"price": Decimal("-12.50"), "day": None, "at": time(1, 2, 3, 4000), "kind": "c"}
    value |= {"all": [datetime(2024, 5, 1, tzinfo=UTC)], "by": {"a": date(2024, 5, 1)}}
    data = ProtobufConverter(CONFIG).to_bytes("orders", struct(kinds, name="shop.Order"), value)
    text = ProtobufSchema(registry[0]["schema"], {}).canonical
    assert "confluent.type.Decimal price" in text
    registry[0]["schema"] = ProtobufSchema(text, {}).serialized
    found, read = ProtobufConverter(CONFIG).from_bytes("orders", data)
    assert read == value
    assert found is not None
    for name in ("price", "day", "kind"):
        assert (found.field_schemas[name].name, found.field_schemas[name].parameters) == (
            kinds[name].name,
            kinds[name].parameters,
        )


def test_a_schema_mismatch_is_a_data_error() -> None:
    for converter_type in (AvroConverter, JsonSchemaConverter, ProtobufConverter):
        converter = converter_type(CONFIG)
        with pytest.raises(DataError):
            converter.to_bytes("people", PERSON, ANN | {"id": "one"})
        with pytest.raises(DataError, match="do not begin with the id"):
            converter.from_bytes("people", b"{}")


@pytest.mark.parametrize("converter_type", [AvroConverter, ProtobufConverter])
def test_names_that_the_format_does_not_allow(converter_type: Any, registry: list[dict[str, Any]]) -> None:
    line, converter = struct({"unit price": INT64}, name="db-1.shop.2024"), converter_type(CONFIG)
    schema = struct({"one": line, "none": optional(line), "all": array(line), "by": map_of(STRING, line)}, name="a-b.C")
    value = {"one": {"unit price": 1}, "none": None, "all": [{"unit price": 2}], "by": {"a b": {"unit price": 3}}}
    found, read = converter.from_bytes("t", converter.to_bytes("t", schema, value))
    assert read == {
        "one": {"unit_price": 1},
        "none": None,
        "all": [{"unit_price": 2}],
        "by": {"a b": {"unit_price": 3}},
    }
    assert found.name == "a_b.C"
    with pytest.raises(DataError, match="ReplaceField"):
        converter.to_bytes("t", struct({"a b": INT64, "a_b": INT64}), {"a b": 1, "a_b": 2})


def record(name: str, **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]}


def read_by_all(registry: list[dict[str, Any]], schema: Any, payload: bytes) -> tuple[Any, Any]:
    """Return what AvroConverter reads, after comparing it with AutoConverter."""
    registry.append({"schema": json.dumps(schema)})
    data, auto = with_id(len(registry) - 1, payload), AutoConverter(AutoConfig(schema_registry_url=("http://a",)))
    found = AvroConverter(CONFIG).from_bytes("t", data)
    assert found == auto.from_bytes("t", data)
    return found


def test_microseconds_stay_a_timestamp(registry: list[dict[str, Any]]) -> None:
    avro = record("Visit", at={"type": "long", "logicalType": "timestamp-micros"})
    schema, value = read_by_all(registry, avro, b"\x0a")
    assert value == {"at": datetime(1970, 1, 1, 0, 0, 0, 5, UTC)}
    assert schema.field_schemas["at"].name == TIMESTAMP.name
    assert AvroConverter(CONFIG).round_trip(schema, value)[1] == value
    assert write_json(value) == b'{"at":0.005}'


LONG_SYMBOL = {"type": "enum", "name": "E", "symbols": ["s" * 100_000]}


@pytest.mark.parametrize(
    ("items", "element"),
    [
        (LONG_SYMBOL, b"\0"),
        (["int", "string", LONG_SYMBOL], b"\4\0"),
        (["null", record("Item", **{"n" * 100_000: "int"})], b"\2\0"),
        (record("Node", symbol=LONG_SYMBOL, next=["null", "Node"]), b"\0\2\0\0"),
    ],
    ids=["symbol", "branch", "name", "recursion"],
)
def test_an_avro_value_may_not_expand_beyond_the_limit(registry: list[Any], items: Any, element: bytes) -> None:
    registry.append({"schema": json.dumps(record("Row", parts={"type": "array", "items": items}))})
    converter = AvroConverter(CONFIG)
    assert len(converter.from_bytes("t", with_id(0, b"\4" + element * 2 + b"\0"))[1]["parts"]) == 2
    with pytest.raises(DataError, match=r"the field 'parts.*' expands to more than 67108864 bytes"):
        converter.from_bytes("t", with_id(0, b"\xd0\x0f" + element * 1000 + b"\0"))


def test_missing_fields_of_json_may_not_expand_beyond_the_limit(registry: list[dict[str, Any]]) -> None:
    item = {"type": "object", "properties": {f"field_{number:030}": {"type": "integer"} for number in range(200)}}
    schema = {"type": "object", "properties": {"parts": {"type": "array", "items": item}}}
    registry.append({"schemaType": "JSON", "schema": json.dumps(schema)})
    converter = JsonSchemaConverter(CONFIG)
    assert len(converter.from_bytes("t", with_id(0, b'{"parts":[{}]}'))[1]["parts"][0]) == 200
    with pytest.raises(DataError, match="the field 'parts' expands to more than"):
        converter.from_bytes("t", with_id(0, json.dumps({"parts": [{}] * 10_000}).encode()))


def test_a_union_keeps_its_branch(registry: list[dict[str, Any]]) -> None:
    union = [record("bank.Deposit", amount="int"), record("bank.Withdrawal", amount="int")]
    schema, value = read_by_all(registry, record("Entry", what=union), b"\x02\x0a")
    assert value == {"what": {"Deposit": None, "Withdrawal": {"amount": 5}}}
    for each in (schema, from_json(to_json(schema))):  # also without the type that it remembers
        convert: Any = typed_values(each)
        assert convert(value) == {"what": ("Withdrawal", {"amount": 5})}
    assert read_by_all(registry, union, b"\x02\x0a")[1] == {"amount": 5, "_type": "Withdrawal"}


def test_recursive_and_referenced_avro(registry: list[dict[str, Any]]) -> None:
    schema, value = read_by_all(registry, record("Node", n=["int", "string"], next=["null", "Node"]), b"\0\2\2\0\4\0")
    convert: Any = typed_values(schema)
    assert convert(value) == {"n": ("int", 1), "next": {"n": 2, "next": None}}
    reference = {"name": "Node", "subject": "node", "version": 0}
    registry.append({"schema": json.dumps(record("Tree", root="Node")), "references": [reference]})
    assert AvroConverter(CONFIG).from_bytes("t", with_id(1, b"\0\2\0"))[1]["root"]["n"] == {"int": 1, "string": None}


def test_avro_has_the_limits_of_its_codec(registry: list[dict[str, Any]]) -> None:
    with pytest.raises(DataError, match="follow"):
        read_by_all(registry, "int", b"\2\2")
    with pytest.raises(DataError, match="nested too deeply"):
        read_by_all(registry, record("Node", next=["null", "Node"]), b"\2" * 600 + b"\0")


def test_wide_numbers(registry: list[dict[str, Any]]) -> None:
    wide = replace(DECIMAL(30), parameters={"scale": "30", "connect.decimal.precision": "65"})
    value = {"n": Decimal("9" * 35 + "." + "9" * 30)}
    for kind in (AvroConverter, JsonSchemaConverter, ProtobufConverter):
        assert kind(CONFIG).round_trip(struct({"n": wide}), value)[1] == value
    text = ProtobufSchema('syntax = "proto3"; message M { uint64 n = 1; }', {}).serialized
    registry.append({"schema": text, "schemaType": "PROTOBUF"})
    assert ProtobufConverter(CONFIG).from_bytes("t", with_id(0, b"\0\x08" + b"\xff" * 9 + b"\1"))[1] == {"n": 2**64 - 1}


@pytest.mark.parametrize("name", ["AvroConverter", "AutoConverter"])
def test_a_schema_id_in_a_header(registry: list[dict[str, Any]], name: str) -> None:
    registry.append({"schema": json.dumps(record("Visit", n="int"))})
    settings = {"key.converter": "StringConverter", "value.converter.schema.registry.url": "http://a"}
    headers = [("__value_schema_id", with_id(0, b"")), ("a", b"b")]
    consumed = Mock(topic="t", key=None, value=b"\x0a", headers=headers)
    found = Converters(settings | {"value.converter": name}, {}).from_kafka(consumed)
    assert (found.value, [header.key for header in found.headers]) == ({"n": 5}, ["a"])


def test_protobuf_fields_keep_their_numbers(registry: list[dict[str, Any]]) -> None:
    for names in ("abc", "ac", "a", "ad"):
        row = struct({"row": struct(dict.fromkeys(names, INT64)), "by": map_of(STRING, ADDRESS)})
        ProtobufConverter(CONFIG).to_bytes("t", row, {"row": dict.fromkeys(names, 1), "by": {}})
        text = ProtobufSchema(registry[-1]["schema"], {}).canonical
        registry[-1]["schema"] = ProtobufSchema(text, {}).serialized
        assert all(f"{name} = {'_abcd'.index(name)};" in text for name in names)


def test_schemas_and_types_translate_without_loss() -> None:
    named = replace(INT32, name="io.debezium.time.Date", version=1, doc="A day", default=3)
    kinds = {"day": named, "price": optional(DECIMAL(2), default=Decimal("1.50")), "by": map_of(INT16, TIME)}
    kinds |= {"free": Modes().decimal_type(None, None)[0], "photo": optional(BYTES, default=b"\xff"), "person": PERSON}
    assert to_schema(to_type(struct(kinds, version=2))) == struct(kinds, version=2)
    symbol = Type("enum", symbols=("A",), numbers=(3,))
    type_ = Type("record", fields=(types.Field("a", symbol, aliases=("b",), number=7), types.Field("c", ANY)))
    schema: Any = to_schema(type_)
    assert to_type(schema) == type_
    assert to_type(replace(schema, fields=schema.fields[:1])).fields == type_.fields[:1]


def test_json_schemas_with_references_and_closed_objects(registry: list[dict[str, Any]]) -> None:
    schema = {"type": "object", "properties": {"a": {"$ref": "#/$defs/A"}}, "$defs": {"A": {"type": "integer"}}}
    registry.append({"schema": json.dumps(schema), "schemaType": "JSON"})
    converter = JsonSchemaConverter(CONFIG)
    assert converter.from_bytes("t", with_id(0, b'{"a": 1}')) == (struct({"a": optional(INT64)}), {"a": 1})
    converter.to_bytes("t", PERSON, ANN)
    assert json.loads(registry[1]["schema"])["properties"]["home"]["additionalProperties"] is False


@pytest.mark.parametrize("number", ["nan", "-inf"])
def test_a_number_that_its_json_schema_rejects_is_not_written(number: str) -> None:
    with pytest.raises(DataError, match=f"the field 'weight' is {number}"):
        JsonSchemaConverter(CONFIG).to_bytes("people", PERSON, ANN | {"weight": float(number)})
