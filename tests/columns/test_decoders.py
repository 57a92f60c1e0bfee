"""The native column builder, compared with fastavro, Google's Protobuf library, and the conversion of single values."""

from __future__ import annotations

import io
import json
import logging
import random
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import fastavro
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla._columns.arrow import array_of
from ottla._columns.decode import decode
from ottla._columns.sampling import sampled
from ottla._schemas.formats.protobuf_codec import ProtobufCodec
from ottla._schemas.types import ANY, Field, Type
from ottla._schemas.values import exact_json
from ottla.registry.formats.protobuf import ProtobufSchema
from tests.columns.test_batches import CASES, avro, avro_case, protobuf, protobuf_case, record, rows
from tests.schemas.formats import test_avro, test_protobuf

WITHOUT_NUMPY = """
import logging, sys

class Hider:
    def find_spec(self, name, *_):
        if name in ("numpy", "pandas", "pytz"):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Hider())
logging.basicConfig(level="DEBUG", format="%(message)s", stream=sys.stdout)
from tests.columns.test_batches import CASES, rows
for case in CASES:
    rows(*case())
"""
TIMESTAMPS = 'import "google/protobuf/timestamp.proto";'


def binary(payloads: list[bytes]) -> pa.BinaryArray:
    return pa.array(payloads, pa.binary())


def cells(array: pa.Array) -> Any:
    """Return the scalars as text, in which NaN equals itself and no time is out of range."""
    if pa.types.is_struct(array.type):
        return array.is_valid().to_pylist(), list(map(cells, array.flatten()))
    if pa.types.is_map(array.type):
        array = array.cast(pa.list_(pa.struct([array.type.key_field, array.type.item_field])))
    if pa.types.is_list(array.type):
        return array.value_lengths().to_pylist(), cells(array.flatten())
    if pa.types.is_temporal(array.type):
        array = array.view(pa.int32() if pa.types.is_date(array.type) else pa.int64())
    return repr(array.to_pylist())


def outcome(convert: Callable[[], pa.Array]) -> Any:
    """Return the type and the cells of a column, or None for an error."""
    try:
        found = convert()
    except ValueError:
        return None
    found.validate(full=True)
    return found.type, cells(found)


def row_of(**types: Type) -> Type:
    return Type("record", fields=tuple(Field(name, type_) for name, type_ in types.items()))


@pytest.mark.slow
def test_the_native_builder_runs_without_numpy() -> None:
    root = Path(__file__).parents[2]
    ran = subprocess.run([sys.executable, "-c", WITHOUT_NUMPY], cwd=root, capture_output=True, text=True, check=False)
    decoders = [line.partition(" decoded ")[0] for line in ran.stdout.splitlines()]
    assert decoders == ["native AVRO", "native PROTOBUF", "native JSON"], ran.stderr


@pytest.mark.parametrize("case", CASES)
def test_python_converts_no_value_of_a_common_type(case: Any, caplog: pytest.LogCaptureFixture) -> None:
    codec, payloads = case()
    names = [field.name for field in codec.type.fields if field.name not in ("wide", "free")]
    with caplog.at_level(logging.DEBUG, "ottla.client.decoders"):
        decode(codec, binary(payloads), codec.type, columns=names)
    (message,) = caplog.messages
    assert message.endswith(f"into {len(names)} columns, and Python converted 0 values")


@pytest.mark.parametrize("case", CASES)
def test_each_column_alone_is_as_among_all(case: Any) -> None:
    codec, payloads = case()
    column = binary([b"sliced off", *payloads, None, *payloads])[1:]
    whole = decode(codec, column, codec.type)
    for name in whole.schema.names:
        assert decode(codec, column, codec.type, columns=[name]) == whole.select([name])
    assert decode(codec, column, codec.type, columns=[]).num_rows == len(column)


@pytest.mark.parametrize(
    ("codec", "reader", "payload"),
    [
        (avro(record("R", text="string", n="int")), None, b"\2\xff\2"),
        (avro([record("A", text="string"), record("B", n="int", text="string")]), None, b"\2\2\2\xff"),
        (protobuf("message R {string text = 1; int32 n = 2;}"), None, b"\0\x0a\1\xff\x10\1"),
        (None, row_of(text=Type("string"), n=Type("long")), b'{"text": [], "n": 1}'),
    ],
    ids=["avro", "avro union", "protobuf", "json"],
)
def test_a_field_without_a_column_is_not_decoded(codec: Any, reader: Type | None, payload: bytes) -> None:
    reader = reader or codec.type
    assert decode(codec, binary([payload]), reader, columns=["n"]).to_pylist() == [{"n": 1}]
    with pytest.raises(ValueError, match="'text'"):
        decode(codec, binary([payload]), reader)


@pytest.mark.parametrize("case", CASES)
def test_a_corrupt_payload_is_read_as_the_codec_reads_it(case: Any) -> None:
    (codec, valid), chance = case(), random.Random(0)
    changed = [valid[1] + b"\0", valid[1][:-1], valid[1] + valid[-1][1:]]
    for _ in range(100):
        at = chance.randrange(1, len(valid[1]))
        changed.append(valid[1][:at] + bytes([valid[1][at] ^ 1 << chance.randrange(8)]) + valid[1][at + 1 :])

    def read(payload: bytes) -> Any:
        value = codec.read_branches(payload)
        return exact_json(payload) if codec.format == "JSON" else value

    for payload in changed:
        both = [valid[0], payload, valid[1]]
        found = outcome(lambda: decode(codec, binary(both), codec.type).to_struct_array())  # noqa: B023
        assert found == outcome(lambda: array_of(map(read, both), codec.type)), payload  # noqa: B023


def expected_cell(value: Any, kind: pa.DataType, found: Any) -> Any:
    """Return a value of a reference library in the form of its cell. `found` says only which branch has it."""
    if value is None:
        return None
    if pa.types.is_map(kind):
        by_key = dict(found)
        return sorted((key, expected_cell(part, kind.item_type, by_key[key])) for key, part in value.items())
    if pa.types.is_list(kind):
        return [expected_cell(part, kind.value_type, cell) for part, cell in zip(value, found, strict=True)]
    if pa.types.is_struct(kind):
        if not isinstance(value, dict) or list(value) != kind.names:
            branch = {str: "string", int: "long", bool: "boolean"}.get(type(value), kind.names[2])
            return dict.fromkeys(kind.names) | {branch: value}
        return {name: expected_cell(part, kind.field(name).type, found[name]) for name, part in value.items()}
    if kind != pa.string():
        return value
    if isinstance(value, Decimal):
        return f"{value:f}"
    return str(value) if isinstance(value, UUID) else "{}" if value == {} else value


def with_sorted_maps(cell: Any) -> Any:
    if isinstance(cell, dict):
        return {name: with_sorted_maps(part) for name, part in cell.items()}
    if isinstance(cell, list) and cell and isinstance(cell[0], tuple):
        return sorted((key, with_sorted_maps(part)) for key, part in cell)
    return list(map(with_sorted_maps, cell)) if isinstance(cell, list) else cell


@settings(max_examples=80, deadline=None)
@given(test_avro.cases())
def test_avro_cells_are_the_values_of_fastavro(case: tuple[Any, Any, Any]) -> None:
    schema, value = test_avro.record("Row", cell=case[0], last="int"), {"cell": case[2], "last": 7}
    fastavro.schemaless_writer(out := io.BytesIO(), schema, value)
    codec, payloads = avro(schema), binary([out.getvalue()] * 2)
    column = decode(codec, payloads, codec.type)["cell"]
    column.validate(full=True)
    read = test_avro.library_read(out.getvalue(), schema)["cell"]
    for found in column.to_pylist():
        assert with_sorted_maps(found) == expected_cell(read, column.type, found)
    assert decode(codec, payloads, codec.type, columns=["last"]).to_pylist() == [{"last": 7}] * 2


@pytest.mark.parametrize("syntax", test_protobuf.CODECS)
@settings(max_examples=30, deadline=None)
@given(test_protobuf.VALUES, test_protobuf.VALUES)
def test_protobuf_cells_are_the_values_of_the_library(syntax: str, first: Any, second: Any) -> None:
    codec, group = test_protobuf.CODECS[syntax], {"old": {"n": 1}} if syntax == "proto2" else {}
    kind = test_protobuf.library_class(codec)
    both = [kind(**value, **group).SerializeToString() for value in (first, second)]
    messages = [*both, b"".join(both)]  # the last one merges them
    found = decode(codec, binary([b"\0" + data for data in messages]), codec.type).to_struct_array()
    found.validate(full=True)
    for row, data in zip(found.to_pylist(), messages, strict=True):
        expected = test_protobuf.plain(kind.FromString(data))
        row["table"] = dict(row["table"])
        for name in ("next", "right"):  # the recursive fields are JSON text
            assert (row.pop(name) is None) == (expected.pop(name) is None)
        assert row.pop("table").keys() == expected.pop("table").keys()
        assert row == expected


def test_the_parts_of_a_nested_message_are_merged() -> None:
    codec = protobuf("""
        message R {Inner i = 1;}
        message Inner {int32 a = 1; repeated int32 b = 2; oneof choice {Deep x = 3; bool y = 4;}}
        message Deep {int32 n = 1;}""")
    parts = [{"a": 1, "b": [1], "x": {"n": 1}}, {"b": [2], "y": True}, {"x": {}}]
    payload = b"\0" + b"".join(codec.write({"i": part})[1:] for part in parts)
    assert rows(codec, [payload]) == [{"i": {"a": 1, "b": [1, 2], "x": {"n": 0}, "y": None}}]


def test_two_halves_of_a_character_are_not_text() -> None:
    with pytest.raises(ValueError, match="'text' is not UTF-8"):
        rows(avro(record("R", text="string")), [b"\2\xc3", b"\2\xa9"])


@pytest.mark.parametrize("year", [1, 2263, 9999])
def test_a_protobuf_timestamp_keeps_its_year(year: int) -> None:
    codec = protobuf(TIMESTAMPS + "message R {google.protobuf.Timestamp at = 1;}")
    moment = datetime(year, 12, 31, 23, 59, 59, 999_999, UTC)
    (message := test_protobuf.library_class(codec)()).at.FromDatetime(moment)
    assert rows(codec, [b"\0" + message.SerializeToString()]) == [{"at": moment}]


def test_a_proto2_group_has_its_values() -> None:
    text = (
        "message R { optional group One = 1 {optional int32 n = 2;} repeated group Many = 3 {optional string s = 4;} }"
    )
    codec = ProtobufCodec({"": ProtobufSchema(f'syntax = "proto2"; {text}', {}).serialized})
    value = {"one": {"n": 5}, "many": [{"s": "a"}, {"s": None}]}
    assert rows(codec, [b"\0" + test_protobuf.library_class(codec)(**value).SerializeToString()]) == [value]


def test_a_union_of_a_date_and_a_timestamp_keeps_the_time() -> None:
    branches = [test_avro.logical("int", "date"), test_avro.logical("long", "timestamp-millis")]
    codec, moment = avro(record("R", at=branches)), datetime(2026, 1, 2, 3, 4, 5, 6000, UTC)
    found = rows(codec, [codec.write({"at": moment}), codec.write({"at": moment.date()})])
    assert [row["at"] for row in found] == [
        {"date": None, "timestamp": moment},
        {"date": date(2026, 1, 2), "timestamp": None},
    ]


def test_nanoseconds_in_lists_and_maps_have_their_columns() -> None:
    fields = "T one = 1; repeated T many = 2; map<string, T> named = 3;".replace("T", "google.protobuf.Timestamp")
    codec, fine, whole = protobuf(f"{TIMESTAMPS} message R {{{fields}}}"), {"nanos": 1001}, {"nanos": 1000}
    values = [{"one": at, "many": [whole, at], "named": {"a": at}} for at in (fine, whole)]
    payloads = [b"\0" + test_protobuf.library_class(codec)(**value).SerializeToString() for value in values]
    found = rows(codec, [*payloads], *sampled(codec, binary(payloads)))
    assert [row["one"].microsecond for row in found] == [1, 1]
    assert [[row[f"{name}_nanos"] for name in values[0]] for row in found] == [
        [1001, [None, 1001], [("a", 1001)]],
        [None, None, None],
    ]


@pytest.mark.parametrize("count", [2, 40])
def test_wide_objects_and_large_maps(count: int) -> None:
    """Fields come in any order, and of two equal keys the last one counts."""
    entries = ",".join(f'"f{n}": {n}' for n in reversed(range(count)))
    wide = row_of(**{f"f{n}": Type("long") for n in range(count)})
    reader = row_of(wide=wide, map=Type("map", parts=(Type("long"),)))
    (row,) = rows(None, [f'{{"wide": {{{entries}}}, "map": {{{entries}, "f1": -1}}}}'.encode()], reader)
    expected = {f"f{n}": n for n in range(count)}
    assert (row["wide"], dict(row["map"]), len(row["map"])) == (expected, expected | {"f1": -1}, count)


JSON_TYPES = [
    *(Type(kind) for kind in ("boolean", "int", "long", "unsigned", "float", "double", "string", "bytes")),
    *(Type(kind, unit_ns=unit) for kind in ("date", "time", "timestamp", "local-timestamp") for unit in (1, 1000)),
    Type("decimal", scale=2),
    Type("decimal", precision=0),
    Type("long", connect_name="io.debezium.time.Timestamp"),
    Type("int", connect_name="io.debezium.time.Time"),
    Type("array", parts=(Type("long"),)),
    Type("map", parts=(Type("string"),)),
    Type("record", fields=(Field("a", Type("long"), default=7), Field("b", ANY, aliases=("c",)))),
    ANY,
]
JSON_TEXTS = r"""
    null true false nul 0 -0 -0.0 01 - 1. .5 1e 1.0 1.50 -1.505 1e2 1E-400 1e400 0.0000001 0.1234567890123456789 NaN
    16777217 2147483648 9007199254740993 -9223372036854775808 9223372036854775808 18446744073709551616 86400000 3.5e38
    999999999999999999999999999999999999.99 9999999999999999999999999999999999999 9223372036825200000
    "" "a" "5" "true" "1.5" "-0" "1." "YQ==" "é\n\"\\\/\b\f\r\t" "\u00e9\ud83d\ude00\u0000"
    "\ud83d" "\ude00\ud83d" "\x" "\u12"
    "2024-02-29" "2026-02-29" "0000-01-01" "2024-02-29Z" "23:59:59" "24:00:00" "23:59:60" "00:00:00.5+01:00" "12:00:00Z"
    "2026-01-02T03:04:05" "2026-01-02T03:04:05.123456-05:30" "2026-01-02T03:04:05.123456789Z" "2026-01-02t03:04:05z"
    "0001-01-01T00:00:00+01:00" "9999-12-31T23:59:59.999999Z" "1969-12-31T23:59:59.5Z" "2026-01-02T03:04:05.Z"
    "infinity"
    [] [1,null] [1,] [1,"a"] [[1]] {} {"a":null} {"a":1,"a":2} {"\u0061":1} {"c":1}
    {"a":"x","b":"y"} {"a":1,} {"a"} {a:1}
""".split()  # noqa: SIM905


@pytest.mark.parametrize("type_", JSON_TYPES, ids=lambda type_: type_.kind)
def test_json_cells_are_those_of_single_values(type_: Type) -> None:
    reader = row_of(first=Type("array", parts=(Type("string"),)), cell=type_)
    for text in JSON_TEXTS:
        payloads = [b"{}", f' {{"first": ["a"], "other": {text}, "cell" : {text} }}\n'.encode(), b'{"first": ["b"]}']
        found = outcome(lambda: decode(None, binary(payloads), reader).to_struct_array())  # noqa: B023
        assert found == outcome(lambda: array_of(map(exact_json, payloads), reader)), text  # noqa: B023


@settings(max_examples=50, deadline=None)
@given(st.lists(st.tuples(st.text(), st.floats(allow_nan=False, allow_infinity=False))), st.booleans())
def test_json_strings_and_doubles_are_those_of_python(pairs: list[tuple[str, float]], is_ascii: bool) -> None:
    values = [{"text": text, "number": number} for text, number in pairs]
    payloads: list[Any] = [json.dumps(value, ensure_ascii=is_ascii).encode() for value in values]
    assert rows(None, payloads, row_of(text=Type("string"), number=Type("double"))) == values


@pytest.mark.parametrize(
    ("schema", "payload", "problem"),
    [
        (record("R", all={"type": "array", "items": "null"}, n="int"), b"\xfe\xff\xff\xff\x0f\0\0", "too many|expands"),
        (record("R", next=["null", "R"], n="int"), b"\2" * 1000 + b"\0" * 1002, "nested too deeply"),
    ],
    ids=["values without bytes", "depth"],
)
@pytest.mark.parametrize("columns", [None, ["n"]], ids=["read", "skipped"])
def test_the_limits_of_the_avro_reader_hold(schema: Any, payload: bytes, problem: str, columns: Any) -> None:
    codec = avro(schema)
    with pytest.raises(ValueError, match=problem):
        decode(codec, binary([payload]), codec.type, columns=columns)


@pytest.mark.parametrize("case", [avro_case, protobuf_case])
def test_an_error_names_its_format(case: Any) -> None:
    codec, valid = case()
    with pytest.raises(ValueError, match=f"(?i)the bytes do not match their {codec.format} schema"):
        rows(codec, [valid[1][:-1]])
