"""Values round-trip through Avro, JSON Schema and Protobuf, with an in-memory fake registry."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest

from ottla._schemas.core import Request
from ottla._schemas.framing import with_id
from ottla.connect.api import DataError
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.schema import (
    BOOLEAN,
    BYTES,
    DATE,
    DECIMAL,
    FLOAT64,
    INT16,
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
        if request.body is None:
            return 200, json.dumps(schemas[int(request.url.rpartition("/")[2].partition("?")[0])]).encode()
        schemas.append(json.loads(request.body))
        return 200, json.dumps({"id": len(schemas) - 1}).encode()

    monkeypatch.setattr("ottla._schemas.client._send", send)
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
    for name in ("price", "day", "at", "kind"):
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


def test_avro_of_other_producers(registry: list[dict[str, Any]]) -> None:
    def record(name: str, **fields: Any) -> str:
        return json.dumps({"type": "record", "name": name, "fields": [{"name": k} | v for k, v in fields.items()]})

    at, day = {"type": "long", "logicalType": "timestamp-micros"}, {"type": "int", "logicalType": "date"}
    reference = {"name": "shop.Moment", "subject": "moment", "version": 0}
    registry.append({"schema": record("shop.Moment", at={"type": at}, day={"type": day, "default": 1})})
    registry.append({"schema": record("shop.Order", made={"type": "Moment"}), "references": [reference]})
    registry.append({"schema": record("Node", value={"type": ["int", "string"]}, next={"type": ["null", "Node"]})})
    registry.append({"schema": '["string", "shop.Moment"]', "references": [reference]})
    converter = AvroConverter(CONFIG)
    assert converter.from_bytes("t", with_id(3, b"\x02\x0a\x00")) == (None, {"at": 5, "day": date(1970, 1, 1)})
    order = converter.from_bytes("t", with_id(1, b"\x0a\x04"))
    assert JsonConverter(JsonConfig(schemas_enable=False)).to_bytes("t", *order) == b'{"made":{"at":5,"day":2}}'
    assert converter.from_bytes("t", with_id(2, b"\x02\x02a\x00")) == (None, {"value": "a", "next": None})


def test_json_schemas_with_references_and_closed_objects(registry: list[dict[str, Any]]) -> None:
    registry.append({"schema": json.dumps({"type": "object", "properties": {"a": {"$ref": "#/$defs/A"}}})})
    converter = JsonSchemaConverter(CONFIG)
    assert converter.from_bytes("t", with_id(0, b'{"a": [1]}')) == (None, {"a": [1]})
    converter.to_bytes("t", PERSON, ANN)
    assert json.loads(registry[1]["schema"])["properties"]["home"]["additionalProperties"] is False
