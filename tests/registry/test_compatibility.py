"""Schema compatibility in Avro, JSON Schema and Protobuf."""

from __future__ import annotations

import json

import pytest

from ottla.registry.formats import FORMATS
from ottla.registry.formats.base import SchemaError
from ottla.registry.formats.json_schema import JsonSchema
from ottla.registry.formats.protobuf import ProtobufSchema


def reads(kind: str, new: object, old: object, references: dict[str, str] | None = None) -> bool:
    texts = [s if isinstance(s, str) else json.dumps(s) for s in (new, old)]
    reader, writer = (FORMATS[kind](text, references or {}) for text in texts)
    return not reader.cannot_read(writer)


def record(*fields: dict[str, object]) -> dict[str, object]:
    return {"type": "record", "name": "User", "fields": list(fields)}


A = {"name": "a", "type": "int"}
F = {"type": "fixed", "name": "F", "size": 1}


@pytest.mark.parametrize(
    ("new", "old", "expected"),
    [
        (record(A, {"name": "b", "type": "string", "default": ""}), record(A), True),
        (record(A, {"name": "b", "type": "string"}), record(A), False),
        (record({"name": "b", "type": "int", "aliases": ["a"]}), record(A), True),
        (record({"name": "a", "type": "long"}), record(A), True),
        (record(A), record({"name": "a", "type": "long"}), False),
        (record({"name": "a", "type": ["null", "int"]}), record(A), True),
        (record(A), record({"name": "a", "type": ["null", "int"]}), False),
        (record() | {"name": "n.New", "aliases": ["Old"]}, record() | {"name": "n.Old"}, True),
        (record() | {"name": "n.New", "aliases": ["Old"]}, record() | {"name": "Old"}, False),
        (record(A) | {"type": "error"}, record(A) | {"type": "error"}, True),
        # Avro for Java 1.12.1 raises an error: findings/avro-java-cannot-compare-a-schema-with-itself.sh.
        (record(A | {"aliases": ["a"]}), record(A), True),
        (record({"name": "a", "type": "F"}, {"name": "b", "type": F}), record({"name": "a", "type": F}), False),
        (record({"name": "a", "type": "F"}, {"name": "b", "type": F, "default": "x"}), record(A | {"type": F}), True),
    ],
)
def test_avro(new: object, old: object, expected: bool) -> None:
    assert reads("AVRO", new, old) is expected


def obj(more: dict[str, object] | None = None, **properties: object) -> dict[str, object]:
    return {"type": "object", "properties": properties} | (more or {})


TEXT, CLOSED = {"type": "string"}, {"additionalProperties": False}


@pytest.mark.parametrize(
    ("new", "old", "expected"),
    [
        (True, TEXT, True),
        (obj(CLOSED, a=TEXT, b=TEXT), obj(CLOSED, a=TEXT), True),
        (obj(a=TEXT, b=TEXT), obj(a=TEXT), False),  # old data may have any b
        (obj(a=TEXT), obj(a=TEXT, b=TEXT), True),
        (obj(CLOSED, a=TEXT), obj(CLOSED, a=TEXT, b=TEXT), False),
        (obj({"required": ["a"]}, a=TEXT), obj(a=TEXT), False),
        ({"type": "number"}, {"type": "integer"}, True),
        ({"type": "integer"}, {"type": "number"}, False),
        ({"type": "string", "maxLength": 5}, {"type": "string", "maxLength": 9}, False),
        ({"enum": ["a", "b"]}, {"enum": ["a"]}, True),
        ({"oneOf": [TEXT, {"type": "null"}]}, TEXT, True),
        (TEXT, {"oneOf": [TEXT, {"type": "null"}]}, False),
        ({"type": "array", "items": [TEXT]}, {"type": "array", "items": TEXT}, False),
        ({"type": "integer", "multipleOf": 2}, {"type": "integer", "multipleOf": 4}, True),
    ],
)
def test_json_schema(new: object, old: object, expected: bool) -> None:
    assert reads("JSON", new, old) is expected


def test_a_json_schema_that_refers_to_itself() -> None:
    tree = {"$ref": "#/definitions/t", "definitions": {"t": obj(value=TEXT, left={"$ref": "#/definitions/t"})}}
    other = json.loads(json.dumps(tree).replace('"string"', '"integer"'))
    assert reads("JSON", tree, tree)
    assert not reads("JSON", other, tree)


def message(body: str) -> str:
    return f'syntax = "proto3"; package shop; message M {{ {body} }}'


@pytest.mark.parametrize(
    ("new", "old", "expected"),
    [
        ("int32 a = 1; string b = 2;", "int32 a = 1;", True),
        ("", "int32 a = 1;", True),
        ("int32 /* ms */ timeout = 0x10;", "int32 timeout = 16;", True),
        ("int64 a = 1;", "int32 a = 1;", True),
        ("string a = 1;", "int32 a = 1;", False),
        ("repeated int32 a = 1;", "int32 a = 1;", False),
        ("oneof o { int32 a = 1; int32 b = 2; }", "int32 a = 1; int32 b = 2;", False),
        ("optional int32 a = 1;", "int32 a = 1;", True),
        ("map<string, string> a = 1;", "map<string, int32> a = 1;", False),
    ],
)
def test_protobuf(new: str, old: str, expected: bool) -> None:
    assert reads("PROTOBUF", message(new), message(old)) is expected


def test_a_protobuf_schema_is_the_same_as_text_and_as_descriptor() -> None:
    text = message("repeated N n = 1; message N { map<string, E> m = 3; } enum E { A = 0; } reserved 4 to 6;")
    schema = ProtobufSchema(text + "// remark", {})
    assert ProtobufSchema(schema.serialized, {}).normalized == schema.normalized
    assert "map<string, E> m = 3;" in schema.canonical
    assert "remark" not in schema.canonical


PROTO2 = r"""
package a.b;
import "google/protobuf/descriptor.proto";
option java_package = "x\"y";
extend google.protobuf.FieldOptions { repeated Note note = 50000; }
message Note { optional string text = 1; repeated int32 marks = 2; }
message M {
  message First { message Note { optional .a.b.Note outer = 1; } optional Note inner = 1; }
  map<string, First> firsts = 1;
  message Second {}
  optional bytes raw = 2 [default = "\001\"", (note) = { text: "é\n" marks: [1, 2] }, (note) = {}];
  oneof choice { string name = 4 [json_name = "N", default = "\\"];
    group Part = 3 { required double d = 1 [default = -inf]; } }
  extensions 100 to max;
  reserved 10 to 12, 20;
  reserved "old";
  enum E { option allow_alias = true; A = 0; B = 0 [deprecated = true]; C = -1; reserved 5 to max; }
}
service S { rpc M (stream .a.b.M) returns (Note) { option deprecated = true; } }
"""
EDITIONS = 'edition = "2023"; message M { int32 a = 1 [features.field_presence = IMPLICIT]; reserved b; }'
BUILT_IN = """
syntax = "proto3";
import "google/type/money.proto";
import "confluent/type/decimal.proto";
message M {
  optional google.type.Money price = 1;
  confluent.type.Decimal rate = 2 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
}
"""


@pytest.mark.parametrize("text", [PROTO2, EDITIONS, BUILT_IN], ids=["proto2", "editions", "built-in"])
def test_the_stored_protobuf_text_compiles_to_the_same_descriptor(text: str) -> None:
    schema = ProtobufSchema(text, {})
    assert ProtobufSchema(schema.canonical, {}).serialized == schema.serialized
    assert ProtobufSchema(schema.serialized, {}).canonical == schema.canonical


def test_a_protobuf_error_names_the_line() -> None:
    with pytest.raises(SchemaError, match=r"^3:1: Expected top-level statement"):
        ProtobufSchema('syntax = "proto3";\nmessage A {}\nmesage B {}', {})


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("AVRO", '{"type": "record", "name": "U"}'),
        ("AVRO", '{"type": "record", "name": "U", "fields": [{"name": "a", "type": "int", "default": "x"}]}'),
        ("AVRO", "nothing"),
        ("AVRO", "[" * 100_000),
        ("JSON", '{"not":' * 100_000),
        ("JSON", '{"maximum": 1e999}'),
        ("JSON", '{"title": "\\ud800"}'),
        ("JSON", '{"type": "strin"}'),
        ("JSON", '{"$ref": "missing.json"}'),
        ("AVRO", '{"type": "record", "name": "U", "fields": [{"name": "a-b", "type": "int"}]}'),
        ("AVRO", '{"type": "record", "name": "U", "fields": [{"name": "a", "type": "Missing"}]}'),
        ("AVRO", '[{"type": "fixed", "name": "F", "size": 1}, {"type": "fixed", "name": "F", "size": 2}]'),
        ("JSON", '{"properties": 7}'),
        ("PROTOBUF", "message {"),
        ("PROTOBUF", "// nothing"),
        ("PROTOBUF", 'syntax = "proto3"; message A {} mesage B { int32 b = 1; }'),
        ("PROTOBUF", 'syntax = "proto3"; import "../imports"; message M {}'),
        ("PROTOBUF", 'syntax = "proto3"; message M { Missing m = 1; }'),
        ("PROTOBUF", 'syntax = "proto3"; import "missing.proto"; message M {}'),
    ],
)
def test_an_invalid_schema_is_rejected(kind: str, text: str) -> None:
    with pytest.raises(SchemaError):
        FORMATS[kind](text, {}).validate()


def test_avro_text_is_written_as_java_writes_it() -> None:
    text = """{"fields": [{"type": {"type": "string", "name": "unused"}, "name": "a", "order": "ascending"},
        {"name": "b", "type": {"symbols": ["X"], "name": "E", "type": "enum"}},
        {"name": "c", "type": "n.E"}], "name": "n.R", "type": "record"}"""
    assert FORMATS["AVRO"](text, {}).canonical == (
        '{"type":"record","name":"R","namespace":"n","fields":[{"name":"a","type":"string"},'
        '{"name":"b","type":{"type":"enum","name":"E","symbols":["X"]}},{"name":"c","type":"E"}]}'
    )


def test_pattern_properties_are_matched_in_linear_time() -> None:
    old = JsonSchema(json.dumps({"type": "object", "patternProperties": {"^(a+)+$": {"type": "string"}}}), {})
    new = JsonSchema(json.dumps({**old.document, "properties": {"a" * 100 + "b": {"type": "string"}}}), {})
    assert new.cannot_read(old)
