"""A table of a topic shows the records of an older schema as they were written."""

import json
from collections.abc import Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from math import inf
from typing import Any

import pyarrow as pa
import pytest

from ottla._columns.decode import decode
from ottla._columns.records import record_batch
from ottla._native import RecordSlice
from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.formats.codec import Codec
from ottla._schemas.registry.framing import with_id
from ottla.sql.decoded import BadRecords, Decoding
from tests.columns.test_batches import protobuf
from tests.columns.test_widening import avro, sample_size  # noqa: F401


class Versions:
    """A registry whose schema ids are the positions of its versions, from 1."""

    def __init__(self, *codecs: Codec) -> None:
        self._codecs = codecs

    def latest_id(self, subject: str) -> int:
        return len(self._codecs)

    def revised(self, schema_id: int, subject: str) -> Codec:
        return self._codecs[schema_id - 1]


def decoding_of(versions: Any, *values: bytes) -> Decoding:
    rows = [{"value": value, "offset": at, "partition": 0, "timestamp": 1} for at, value in enumerate(values)]

    def records() -> Iterator[Any]:
        yield pa.RecordBatch.from_pylist(rows, record_batch(RecordSlice([])).schema)

    return Decoding("topic", records, versions, None, lambda: BadRecords("skip", None, {}))


def cells(decoding: Decoding) -> list[Any]:
    return [cell for batch in decoding.read(inf)[1] for cell in batch["x"].to_pylist()]


def column(old: Codec, old_value: Any, new: Codec, new_value: Any) -> list[Any]:
    """Return the old and the new value. The old one is last in the topic, so a small sample lacks it."""
    values = with_id(2, new.write({"x": new_value})), with_id(1, old.write({"x": old_value}))
    return cells(decoding_of(Versions(old, new), *values))[::-1]


def decimal(precision: int, scale: int) -> dict[str, Any]:
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


def enum(*symbols: str) -> dict[str, Any]:
    return {"type": "enum", "name": "E", "symbols": [*symbols, "UNKNOWN"], "default": "UNKNOWN"}


def nested(type_: Any) -> dict[str, Any]:
    field = {"name": "y", "type": {"type": "map", "values": ["null", type_]}}
    return {"type": "array", "items": {"type": "record", "name": "Inner", "fields": [field]}}


DATE = {"type": "int", "logicalType": "date"}
TIMESTAMP = {"type": "long", "logicalType": "timestamp-millis"}
ODD = 2**53 + 1
AVRO = {
    "smaller-scale": (decimal(10, 4), Decimal("1.2345"), decimal(10, 2), Decimal("0.5"), None),
    "larger-scale": (decimal(38, 0), Decimal(10**38 - 1), decimal(38, 1), Decimal("0.5"), ["9" * 38, "0.5"]),
    "date-to-timestamp": (
        DATE,
        date(2020, 5, 5),
        TIMESTAMP,
        datetime(2021, 1, 1, tzinfo=UTC),
        ["2020-05-05", "2021-01-01T00:00:00Z"],
    ),
    "bytes-to-string": ("bytes", b"\xff\0", "string", "a", [b"\xff\0", b"a"]),
    "text-in-bytes": ("bytes", b"b", "string", "a", ["b", "a"]),
    "long-to-double": ("long", ODD, "double", 0.5, [str(ODD), "0.5"]),
    "small-long-to-double": ("long", 3, "double", 0.5, None),
    "int-to-float": ("int", 2**24 + 1, "float", 0.5, None),
    "double-to-float": ("double", 0.1, "float", 0.5, None),
    "dropped-symbol": (enum("A", "B"), "B", enum("A"), "A", None),
    "nested": (
        nested("long"),
        [{"y": {"k": ODD}}],
        nested("double"),
        [{"y": {"k": 0.5}}],
        [[{"y": [("k", str(ODD))]}], [{"y": [("k", "0.5")]}]],
    ),
    "promoted-branch": (
        "long",
        ODD,
        ["string", "double"],
        0.5,
        [{"string": None, "double": None, "long": ODD}, {"string": None, "double": 0.5, "long": None}],
    ),
    "dropped-union": (["string", "long"], "a", "long", 1, ['{"string":"a"}', "1"]),
    "branch-with-another-scale": (
        ["string", decimal(10, 4)],
        Decimal("1.2345"),
        ["string", decimal(10, 2)],
        Decimal("0.5"),
        [{"string": None, "decimal": Decimal("1.2345")}, {"string": None, "decimal": Decimal("0.5")}],
    ),
}


@pytest.mark.parametrize("case", AVRO)
def test_an_old_avro_value_is_kept(case: str) -> None:
    old, old_value, new, new_value, expected = AVRO[case]
    assert column(avro(old), old_value, avro(new), new_value) == (expected or [old_value, new_value])


@pytest.mark.parametrize(
    ("old", "old_value", "new", "new_value", "expected"),
    [
        ("uint32", 2**32 - 1, "int32", -5, [2**32 - 1, -5]),
        ("int64", -1, "uint64", 2**64 - 1, [-1, 2**64 - 1]),
        ("int32", 7, "bool", True, ["7", "true"]),
        ("int32", 7, "bool", False, ["7", "false"]),
        ("repeated int32", [1, 7], "repeated bool", [True], [["1", "7"], ["true"]]),
        ("int32", 7, "repeated bool", [True], ["7", "[true]"]),
        ("repeated string", ["a", "b"], "string", "c", ['["a","b"]', "c"]),
        ("repeated string", ["a"], "string", "c", ["a", "c"]),
        ("map<int64, bool>", {-1: True}, "map<uint64, bool>", {1: True}, ['{"-1":true}', '{"1":true}']),
    ],
)
def test_an_old_protobuf_value_is_kept(old: str, old_value: Any, new: str, new_value: Any, expected: list[Any]) -> None:
    before, after = (protobuf(f"message M {{ {type_} x = 1; }}") for type_ in (old, new))
    assert column(before, old_value, after, new_value) == expected


def test_a_dropped_symbol_is_kept_among_several_kinds_of_records() -> None:
    def union(type_: Any) -> Codec:
        fields = {"R": {"name": "x", "type": type_}, "Other": {"name": "y", "type": "int"}}
        return AvroCodec({"": json.dumps([{"type": "record", "name": n, "fields": [f]} for n, f in fields.items()])})

    assert column(union(enum("A", "B")), "B", union(enum("A")), "A") == ["B", "A"]


def test_an_invalid_record_does_not_hide_a_valid_one() -> None:
    old = avro("long")
    values = with_id(1, b"\xff"), with_id(1, old.write({"x": ODD}))
    assert cells(decoding_of(Versions(old, avro("double")), *values)) == [str(ODD)]


def test_other_versions_hold_back_output() -> None:
    assert decoding_of(Versions(avro("long"), avro("double")), with_id(1, b"\0"))._rows.may_change


def test_a_chosen_type_has_the_resolution_of_its_format() -> None:
    old = avro(enum("A", "B"))
    assert decode(old, pa.array([old.write({"x": "B"})]), avro(enum("A")).type).to_pylist() == [{"x": "UNKNOWN"}]
