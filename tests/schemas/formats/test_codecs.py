"""Schemas and records from outside cost bounded time and memory. No registry is involved."""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any

import pytest
from referencing.exceptions import Unresolvable

from ottla._columns.cells import Budget, Cells
from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.formats.json_codec import JsonCodec
from ottla._schemas.formats.protobuf import read_indexes, write_indexes
from ottla._schemas.types import DECIMAL_BYTES_MAX, NODES_MAX, Field, Type
from ottla._schemas.values import to_json, width_of


def avro(schema: Any) -> AvroCodec:
    return AvroCodec({"": json.dumps(schema)})


def json_schema(schema: Any, **references: Any) -> JsonCodec:
    return JsonCodec({name: json.dumps(one) for name, one in (references | {"": schema}).items()})


def record(name: str, **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


@pytest.mark.parametrize("path", [(0,), (1,), (0, 0), (200, 3)])
def test_message_indexes_round_trip(path: tuple[int, ...]) -> None:
    assert read_indexes(write_indexes(path) + b"rest") == (path, len(write_indexes(path)))


@pytest.mark.parametrize("data", [b"", b"\x02", b"\x02\x01", b"\x80" * 1000])
def test_malformed_message_indexes(data: bytes) -> None:
    with pytest.raises(ValueError, match="malformed"):
        read_indexes(data)


def test_avro_rejects_what_does_not_fit() -> None:
    codec = avro(record("R", paid="boolean", count="int"))
    for payload, problem in [(b"\x01", "end too early"), (b"\x01\x02\x03", "1 bytes follow")]:
        with pytest.raises(ValueError, match=problem):
            codec.read(payload)
    for text, problem in [
        (b'{"paid": "no", "count": 1}', "'paid' is 'no'"),
        (b'{"paid": true, "count": 3000000000}', "'count' is 3000000000"),
        (b'{"paid": true}', "'count' is missing"),
        (b'{"paid": true, "count": 1, "cuont": 1}', "'cuont' is not in the schema"),
    ]:
        with pytest.raises(ValueError, match=problem):
            codec.write_text(text)


def test_a_decimal_has_a_limited_number_of_digits() -> None:
    payload = avro("bytes").write(bytes(DECIMAL_BYTES_MAX + 1))
    with pytest.raises(ValueError, match="a decimal has"):
        avro({"type": "bytes", "logicalType": "decimal", "precision": 5}).read(payload)


def test_named_types_expand_to_a_limited_number_of_columns() -> None:
    schema = record("R0", n="int")
    for level in range(1, 16):
        schema = record(f"R{level}", a=schema, b=f"R{level - 1}")
    assert width_of(avro(schema).type) < NODES_MAX + 100


def test_names_and_defaults_count_towards_the_size_of_a_value() -> None:
    text = "x" * (1 << 20)
    with pytest.raises(ValueError, match="bytes as JSON"):
        to_json([{text: 1}] * 100)
    element = Type("record", fields=(Field("note", Type("string"), text),))
    with pytest.raises(ValueError, match="expands to more"):
        Cells(Type("array", parts=(element,)), Budget())([{}] * 100)


def test_json_schema_resolves_references_and_fetches_nothing() -> None:
    other = {"definitions": {"n": {"type": "integer", "minimum": 0}}}
    codec = json_schema({"properties": {"n": {"$ref": "other#/definitions/n"}, "next": {"$ref": "#"}}}, other=other)
    assert codec.read(b'{"next": {"n": 1}}') == {"next": {"n": 1}}
    assert codec.type.fields[0].type.kind == "long"
    with pytest.raises(ValueError, match=r"'next\.n'.*minimum"):
        codec.read(b'{"next": {"n": -1}}')
    with pytest.raises(Unresolvable):
        json_schema({"$ref": "file:///schema.json"})


def test_json_schema_limits_the_alternatives_that_it_tries() -> None:
    doubling = {f"d{n}": {"anyOf": [{"$ref": f"#/definitions/d{n + 1}"}] * 2} for n in range(14)} | {"d14": {}}
    with pytest.raises(ValueError, match="subschemas to one value"):
        json_schema({"$ref": "#/definitions/d0", "definitions": doubling})
    tree = json_schema({"anyOf": [{"items": {"$ref": "#"}}, {"items": {"$ref": "#"}}]})
    assert tree.read(b"[" + b"[[]]," * 50 + b"[]]")
    with pytest.raises(ValueError, match="nested more than"):
        tree.read(b"[" * 15 + b"]" * 15)


def test_a_small_decimal_has_no_exponent_in_json() -> None:
    zero, small = Decimal("0E-9"), Decimal("-1.2E-8")  # `Decimal` fields have nine places by default
    assert to_json(zero) == b"0.000000000"
    assert to_json({"sums": [zero, small, Decimal("1.50")]}) == b'{"sums":[0.000000000,-0.000000012,1.50]}'
    assert to_json([zero, Decimal("1E-1000")]) == b"[0.000000000,1E-1000]"  # the exponent must not set the size
