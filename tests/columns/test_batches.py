"""The batch decoder gives what the codec gives for each record, resolved to the reader's type."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import cache
from typing import Any

import pyarrow as pa
import pytest

from ottla._columns.arrow import array_of
from ottla._columns.decode import decode
from ottla._columns.inference import inferred
from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.formats.json_codec import JsonCodec
from ottla._schemas.formats.json_types import type_of_envelope
from ottla._schemas.formats.protobuf_codec import ProtobufCodec
from ottla._schemas.logical import INFINITE
from ottla._schemas.resolution import merged
from ottla._schemas.types import Type
from ottla.registry.formats.protobuf import ProtobufSchema

MOMENT = datetime(1969, 12, 31, 23, 59, 59, 999_000, UTC)


def record(name: str, /, **fields: Any) -> dict[str, Any]:
    made = [{"name": key} | (kind[0] if type(kind) is tuple else {"type": kind}) for key, kind in fields.items()]
    return {"type": "record", "name": name, "fields": made}


def avro(schema: Any) -> AvroCodec:
    return AvroCodec({"": json.dumps(schema)})


@cache
def protobuf(text: str) -> ProtobufCodec:
    return ProtobufCodec({"": ProtobufSchema(f'syntax = "proto3"; {text}', {}).serialized})


def rows(codec: Any, payloads: list[bytes | None], reader: Type | None = None) -> list[dict[str, Any]]:
    found = decode(codec, pa.array(payloads, pa.binary()), reader or codec.type)
    found.validate(full=True)
    return list(found.to_pylist())


def resolve(old: Any, value: Any, new: Any) -> dict[str, Any]:
    return rows(old, [old.write(value)], new.type)[0]


def debezium(base: str, name: str) -> dict[str, str]:
    return {"type": base, "connect.name": f"io.debezium.time.{name}"}


def avro_case() -> tuple[Any, list[bytes]]:
    inner = record("Inner", n="int", day=debezium("int", "Date"), kind=["string", "long", record("Deep", x="double")])
    schema = record(
        "R",
        flag="boolean",
        ratio="float",
        photo=["bytes", "null"],
        price={"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2},
        wide={"type": "bytes", "logicalType": "decimal", "precision": 65, "scale": 30},
        at={"type": "long", "logicalType": "timestamp-millis"},
        nanos={"type": "long", "logicalType": "timestamp-nanos"},
        clock={"type": "int", "logicalType": "time-millis"},
        zoned=debezium("string", "ZonedTimestamp"),
        color={"type": "enum", "name": "Color", "symbols": ["RED", "BLUE"]},
        inner=["null", inner],
        items={"type": "array", "items": ["null", "Inner"]},
        by_name=["null", {"type": "map", "values": ["long", "null", "string"]}],
    )
    first = {"flag": True, "ratio": 0.5, "photo": b"\xff", "price": Decimal("-1.50"), "wide": Decimal(10**34)}
    first |= {"at": MOMENT, "clock": time(1, 2), "zoned": "2026-01-02T03:04:05.5Z", "color": "BLUE"}
    first |= {"inner": None, "nanos": 1000, "items": [], "by_name": None}
    parts = [{"n": -1, "day": 20833, "kind": kind} for kind in ("1", 1, {"x": 0.5})]
    second = {"photo": None, "inner": parts[2], "items": [None, *parts], "by_name": {"a": 1, "b": None, "c": "é"}}
    codec = avro(schema)
    return codec, [codec.write(first), codec.write(first | second)]


def protobuf_case() -> tuple[Any, list[bytes]]:
    codec = protobuf("""
        import "google/protobuf/timestamp.proto"; import "google/type/date.proto";
        import "google/type/timeofday.proto"; import "confluent/type/decimal.proto"; import "confluent/meta.proto";
        import "google/protobuf/wrappers.proto";
        message R {
          enum Color { RED = 0; BLUE = 5; }
          message Inner { sint32 n = 1; repeated Color colors = 2; }
          uint64 big = 1; bytes photo = 2; optional string note = 3; Color color = 4; Inner inner = 5;
          repeated Inner items = 6; map<int32, Inner> by_id = 7; oneof choice { float ratio = 8; bool flag = 9; }
          google.protobuf.Timestamp at = 10; google.type.Date day = 11; google.type.TimeOfDay clock = 12;
          confluent.type.Decimal free = 13; uint32 count = 15; google.protobuf.UInt32Value wrapped = 16;
          confluent.type.Decimal price = 14 [(confluent.field_meta) = {params: [{key: "scale", value: "2"}]}];
        }""")
    inner = {"n": -1, "colors": ["BLUE", "RED"]}
    full = {"big": 2**64 - 1, "photo": b"\xff", "note": "", "color": "BLUE", "inner": inner, "items": [inner, {}]}
    full |= {"by_id": {"1": inner}, "flag": False, "at": MOMENT, "day": date(1, 2, 3), "clock": time(1, 2, 3, 4)}
    full |= {"free": Decimal("1E-40"), "price": Decimal("-1.50"), "count": 2**32 - 1, "wrapped": 2**32 - 1}
    return codec, [codec.write(value) for value in ({}, full, {"ratio": 0.5, "inner": {}, "wrapped": 0})]


def json_case() -> tuple[Any, list[bytes]]:
    properties = {
        "n": {"type": "integer"},
        "ratio": {"type": ["number", "null"]},
        "at": {"type": "string", "format": "date-time"},
        "day": {"type": "integer", "title": "io.debezium.time.Date"},
        "price": {"type": "string", "format": "decimal", "precision": 10, "scale": 2},
        "items": {"type": "array", "items": {"properties": {"note": {"type": "string"}}}},
    }
    full = {"n": 2**53 + 1, "ratio": 0.5, "at": "2026-01-02T03:04:05+01:00", "day": 1, "price": "1.5"}
    full |= {"items": [{"note": "é"}]}
    codec = JsonCodec({"": json.dumps({"type": "object", "properties": properties})})
    return codec, [
        json.dumps(value, indent=indent).encode() for value, indent in [(full, 1), (full | {"ratio": None}, None)]
    ]


CASES = [avro_case, protobuf_case, json_case]


def test_wide_numbers_keep_their_values() -> None:
    (codec, payloads), (other, more) = protobuf_case(), avro_case()
    row = rows(codec, payloads[1:])[0]
    assert (row["big"], Decimal(row["free"]), row["price"]) == (2**64 - 1, Decimal("1E-40"), Decimal("-1.50"))
    assert rows(other, more[:1])[0]["wide"] == f"{10**34}.{'0' * 30}"


def test_a_union_keeps_its_branch() -> None:
    union = [record("bank.Deposit", amount="int"), record("bank.Withdrawal", amount="int")]
    nested = [row["event"] for row in rows(avro(record("R", event=union)), [b"\0\2", b"\2\2"])]
    assert nested == [{"Deposit": {"amount": 1}, "Withdrawal": None}, {"Deposit": None, "Withdrawal": {"amount": 1}}]
    assert rows(avro(union), [b"\2\2", b"\0\2"]) == [{"amount": 1, "_type": name} for name in ("Withdrawal", "Deposit")]


def test_avro_is_resolved_by_name_alias_promotion_and_default() -> None:
    def enum(*symbols: str) -> dict[str, Any]:
        return {"type": "enum", "name": "E", "symbols": symbols, "default": "A"}

    old = avro(record("R", text="bytes", n="int", e=enum("A", "B"), one="int", many=["int", "float"], at="long"))
    new = record(
        "R",
        text="string",
        count=({"type": "double", "aliases": ["n"]},),
        e=enum("A"),
        one=["string", "long"],
        many="double",
        at={"type": "long", "logicalType": "timestamp-millis"},
        added=({"type": {"type": "array", "items": "bytes"}, "default": ["\u00ff"]},),
    )
    value = {"text": b"hello", "n": 1, "e": "B", "one": 2, "many": 3, "at": -1}
    expected = {"text": "hello", "count": 1.0, "e": "A", "one": {"string": None, "long": 2}, "many": 3.0, "at": MOMENT}
    assert resolve(old, value, avro(new)) == expected | {"added": [b"\xff"]}
    with pytest.raises(ValueError, match="'text'"):
        resolve(old, value | {"text": b"\xff"}, avro(new))


@pytest.mark.parametrize(
    ("old", "new", "exact", "rounded"),
    [
        ("int", "float", 2**30, 2**24 + 1),
        ("long", "float", -(2**63), -(2**24) - 1),
        ("long", "double", 2**60, 2**53 + 1),
        ("long", "double", -(2**63), 2**63 - 1),
        ("double", "float", 1.5, 0.1),
    ],
)
def test_a_number_is_not_rounded_for_a_later_type(old: str, new: str, exact: float, rounded: float) -> None:
    writer, reader = avro(record("R", n=old)), avro(record("R", n=new))
    assert resolve(writer, {"n": exact}, reader) == {"n": exact}
    with pytest.raises(ValueError, match=f"'n' is {rounded}, which a {new} would round"):
        resolve(writer, {"n": rounded}, reader)


def test_protobuf_is_resolved_by_number() -> None:
    old = protobuf("enum E {A = 0; B = 1;} message R {int32 amount = 1; string total = 2; E e = 3; string tag = 5;}")
    new = protobuf("enum E {A = 0; C = 1;} message R {int64 total = 1; E e = 3; int32 n = 4; repeated string tag = 5;}")
    value = {"amount": 100, "total": "x", "e": "B", "tag": "t"}
    assert resolve(old, value, new) == {"total": 100, "e": "C", "n": 0, "tag": ["t"]}
    assert [field.name for field in merged(old.type, new.type).fields] == ["total", "total_2", "e", "tag", "n"]


def test_json_schema_has_the_columns_of_its_alternatives() -> None:
    branches = [{"properties": {name: {"type": "string"}}, "required": [name]} for name in ("iban", "card")]
    codec = JsonCodec({"": json.dumps({"type": "object", "properties": {"n": {"type": "integer"}}, "oneOf": branches})})
    assert rows(codec, [b'{"n": 1, "card": "c"}']) == [{"n": 1, "iban": None, "card": "c"}]
    with pytest.raises(ValueError, match="not valid under any"):
        rows(codec, [b'{"n": 1}'])


def test_json_numbers_are_never_rounded() -> None:
    values, payloads = [{"n": 2**53 + 1}, {"n": 0.5}], [b'{"n": 9007199254740993}', b'{"n": 0.5}']
    assert rows(None, [*payloads], inferred(values)) == [{"n": "9007199254740993"}, {"n": "0.5"}]
    with pytest.raises(ValueError, match="'n' is 9007199254740993, which a double would round"):
        rows(None, [*payloads], inferred(values[1:]))
    with pytest.raises(ValueError, match=r"'n' .* without rounding"):
        inferred(values[1:], inferred(values[:1]), strict=True)
    assert rows(None, [b'{"n": 18446744073709551615}'], inferred([{"n": 2**64 - 1}])) == [{"n": 2**64 - 1}]


def test_two_json_values_in_a_record_are_not_two_rows() -> None:
    with pytest.raises(ValueError, match="not JSON"):
        rows(None, [b'{"n": 1}{"n": 2}', b'{"n": 3, "m":', b"{}}"], inferred([{"n": 1}]))


def test_infinite_times_and_nanoseconds_are_kept() -> None:
    millis, nanos = (Type("long", connect_name=f"io.debezium.time.{name}") for name in ("Timestamp", "NanoTimestamp"))
    assert array_of([1, INFINITE["infinity"]], millis).cast("int64").to_pylist() == [1000, INFINITE["infinity"]]
    assert array_of([1], nanos) == pa.array([1], pa.timestamp("ns"))


def test_nulls_of_a_wide_record_count_towards_the_size_of_a_batch() -> None:
    wide = record("Wide", **{f"f{n}": "int" for n in range(1000)})
    codec = avro(record("R", all={"type": "array", "items": ["null", wide]}))
    with pytest.raises(ValueError, match="expands to more"):
        rows(codec, [codec.write({"all": [None] * 20_000})])


def test_text_is_not_read_as_base64_after_its_field_became_a_decimal() -> None:
    decimal = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}
    old, new = (
        type_of_envelope({"type": "struct", "fields": [one | {"field": "n"}]}) for one in ({"type": "string"}, decimal)
    )
    assert rows(old, [b'{"n": "1234"}'], new) == [{"n": Decimal(1234)}]
    assert rows(new, [b'{"n": "BOI="}', b'{"n": 12.50}'], new) == [{"n": Decimal("12.50")}] * 2
