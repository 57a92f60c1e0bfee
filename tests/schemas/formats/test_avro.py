"""The native Avro codec, compared with fastavro."""

from __future__ import annotations

import io
import json
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from itertools import count
from typing import Any
from uuid import UUID

import fastavro
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.values import to_json


def avro(schema: Any, reader: Any = None, **options: Any) -> AvroCodec:
    return AvroCodec({"": json.dumps(schema)}, reader and json.dumps(reader), **options)


def record(name: str, **fields: Any) -> dict[str, Any]:
    described = [(key, kind if isinstance(kind, tuple) else (kind, {})) for key, kind in fields.items()]
    return {"type": "record", "name": name, "fields": [{"name": key, "type": t} | more for key, (t, more) in described]}


def logical(base: str, name: str, **more: Any) -> dict[str, Any]:
    return {"type": base, "logicalType": name} | more


def decimals(precision: int, scale: int) -> st.SearchStrategy[Decimal]:
    return st.integers(1 - 10**precision, 10**precision - 1).map(lambda number: Decimal(f"{number}E-{scale}"))


def in_millis(moment: Any) -> Any:
    return moment.replace(microsecond=moment.microsecond // 1000 * 1000)


MOMENTS = st.datetimes(timezones=st.just(UTC))
SCALARS: list[tuple[Any, st.SearchStrategy[Any]]] = [
    ("null", st.none()),
    ("boolean", st.booleans()),
    ("int", st.integers(-(2**31), 2**31 - 1)),
    ("long", st.integers(-(2**63), 2**63 - 1)),
    ("float", st.floats(width=32, allow_nan=False)),
    ("double", st.floats(allow_nan=False)),
    ("bytes", st.binary()),
    ("string", st.text()),
    ({"type": "fixed", "size": 3}, st.binary(min_size=3, max_size=3)),
    ({"type": "enum", "symbols": ["A", "B", "C"]}, st.sampled_from("ABC")),
    (logical("int", "date"), st.dates()),
    (logical("int", "time-millis"), st.times().map(in_millis)),
    (logical("long", "time-micros"), st.times()),
    (logical("long", "timestamp-millis"), MOMENTS.map(in_millis)),
    (logical("long", "timestamp-micros"), MOMENTS),
    (logical("long", "local-timestamp-millis"), st.datetimes().map(in_millis)),
    (logical("long", "local-timestamp-micros"), st.datetimes()),
    (logical("string", "uuid"), st.uuids()),
    (logical("bytes", "decimal", precision=10, scale=2), decimals(10, 2)),
    (logical("bytes", "decimal", precision=65, scale=30), decimals(65, 30)),
    (logical("fixed", "decimal", size=20, precision=45, scale=0), decimals(45, 0)),
]
WIDER = {"int": ["long", "double"], "long": ["double"], "float": ["double"], "string": ["bytes"]}


@st.composite
def cases(draw: st.DrawFn) -> tuple[Any, Any, Any]:
    """Draw a schema, a later version of it, and a value."""
    numbers = count()

    def one(depth: int) -> tuple[Any, Any, st.SearchStrategy[Any]]:
        name = f"T{next(numbers)}"
        match draw(st.sampled_from(["record", "array", "map", "optional", "union", "scalar"][5 * (depth > 2) :])):
            case "record":
                parts = {f"f{at}": one(depth + 1) for at in range(draw(st.integers(0, 5)))}
                later: dict[str, Any] = {"added": ("long", {"default": 7})}
                for key in draw(st.permutations(list(parts)))[draw(st.integers(0, 1)) :]:
                    later |= (
                        {key + "r": (parts[key][1], {"aliases": [key]})}
                        if draw(st.booleans())
                        else {key: parts[key][1]}
                    )
                values = st.fixed_dictionaries({key: part[2] for key, part in parts.items()})
                return record(name, **{key: part[0] for key, part in parts.items()}), record(name, **later), values
            case "array":
                old, new, values = one(depth + 1)
                return {"type": "array", "items": old}, {"type": "array", "items": new}, st.lists(values, max_size=3)
            case "map":
                old, new, values = one(depth + 1)
                entries = st.dictionaries(st.text(), values, max_size=3)
                return {"type": "map", "values": old}, {"type": "map", "values": new}, entries
            case "optional":
                old, new, values = one(depth + 1)
                if old == "null" or isinstance(old, list):
                    return old, new, values
                return ["null", old], [new, "null"], st.none() | values
            case "union":
                branches = ["string", "long", record(name, a="int"), "null", "boolean"]
                values = st.text() | st.integers(-9, 9) | st.none() | st.booleans() | st.just({"a": 1})
                return branches, draw(st.permutations(branches)), values
        schema, values = draw(st.sampled_from(SCALARS))
        if isinstance(schema, str):
            return schema, draw(st.sampled_from([schema, *WIDER.get(schema, ())])), values
        schema = schema | ({"name": name} if schema["type"] in ("fixed", "enum") else {})
        return schema, schema, values

    old, new, values = one(0)
    return old, new, draw(values)


def library_read(data: bytes, writer: Any, reader: Any = None) -> Any:
    return fastavro.schemaless_reader(io.BytesIO(data), writer, reader)


@settings(max_examples=300, deadline=None)
@given(cases())
def test_values_and_resolution_are_those_of_fastavro(case: tuple[Any, Any, Any]) -> None:
    old, new, value = case
    fastavro.schemaless_writer(out := io.BytesIO(), old, value)
    ours = avro(old).write(value)
    assert ours == out.getvalue() or "decimal" in str(old)  # fastavro pads -2^(8n-1) with a byte
    assert library_read(ours, old) == value
    assert repr(avro(old).read(out.getvalue())) == repr(library_read(out.getvalue(), old))
    assert avro(old, new).read(ours) == library_read(ours, old, new)


@settings(max_examples=100, deadline=None)
@given(cases(), st.binary(max_size=40))
def test_any_bytes_give_a_value_or_an_error(case: tuple[Any, Any, Any], data: bytes) -> None:
    try:
        value = avro(case[0]).read(data)
    except ValueError as error:
        assert str(error).startswith("the bytes do not match their Avro schema: the ")  # noqa: PT017
    else:
        assert repr(value) == repr(library_read(data, case[0]))


def test_a_union_keeps_its_branch() -> None:
    schema = record(
        "Event", what=["null", record("bank.Deposit", amount="long"), record("bank.Withdrawal", amount="long")]
    )
    codec = avro(schema)
    data = codec.write({"what": ("bank.Withdrawal", {"amount": 5})})
    assert data == b"\4\x0a" == codec.write({"what": ("Withdrawal", {"amount": 5})})
    assert avro(schema, branches=True).read(data) == {"what": ("bank.Withdrawal", {"amount": 5})}
    assert (value := codec.read(data)) == {"what": {"amount": 5}}
    assert to_json(value) == b'{"what":{"bank.Withdrawal":{"amount":5}}}'
    assert codec.write(value) == codec.write_text(to_json(value)) == data


@pytest.mark.parametrize(
    ("branches", "value"),
    [
        (["float", "double"], 0.1),
        (["double", "long"], 2**60 + 1),
        (["int", "long"], 2**40),
        (["long", "boolean"], True),
        (["double", logical("bytes", "decimal", precision=65, scale=1)], Decimal(10**60 + 1)),
        ([logical("int", "date"), "long"], 5),
        ([logical("int", "date"), logical("long", "timestamp-micros")], datetime(2026, 1, 2, 3, tzinfo=UTC)),
        ([record("A", x="int"), record("B", x="int", y="int")], {"x": 1, "y": 2}),
        ([record("B", x="int", y=("int", {"default": 0})), record("A", x="int")], {"x": 1}),
        ([record("A", x="double"), record("B", x="long", y="null")], {"x": 2**60 + 1, "y": None}),
    ],
)
def test_a_value_goes_into_the_branch_that_holds_it(branches: list[Any], value: Any) -> None:
    found = avro(branches).read(avro(branches).write(value))
    assert (found, type(found)) == (value, type(value))


def test_defaults_have_their_types_and_are_not_shared() -> None:
    money = logical("bytes", "decimal", precision=4, scale=2)
    added = {
        "price": (money, "\x04\xe2"),
        "day": (logical("int", "date"), 1),
        "tags": ({"type": "array", "items": "bytes"}, ["\xff"]),
    }
    later = record(
        "R", note=(["string", "null"], {"default": "x"}), **{k: (t, {"default": d}) for k, (t, d) in added.items()}
    )
    expected, codec = (
        {"note": "x", "price": Decimal("12.50"), "day": date(1970, 1, 2), "tags": [b"\xff"]},
        avro(record("R"), later),
    )
    codec.read(b"")["tags"].clear()
    assert codec.read(b"") == expected == avro(later).read(avro(later).write({}))
    assert avro(later).read(avro(later).write({"note": None}))["note"] is None


def test_what_cannot_be_resolved_fails_only_in_the_records_that_have_it() -> None:
    def version(symbols: str, kinds: Any, **more: Any) -> Any:
        return record(
            "R", inner=record("I", size={"type": "enum", "name": "E", "symbols": list(symbols)} | more, n=kinds)
        )

    old = version("SML", ["int", "string"])
    assert avro(old, version("SM", "long")).read(b"\2\0\2") == {"inner": {"size": "M", "n": 1}}
    assert avro(old, version("SM", "long", default="S")).read(b"\4\0\2")["inner"]["size"] == "S"
    for data, problem in [
        (b"\4\0\2", r"'inner\.size' is the symbol L"),
        (b"\2\2\0", r"'inner\.n' was written as string"),
    ]:
        with pytest.raises(ValueError, match=problem):
            avro(old, version("SM", "long")).read(data)
    with pytest.raises(ValueError, match="'a' is missing, and has no default"):
        avro(record("R"), record("R", a="int")).read(b"")
    assert avro(record("Old", a="int"), record("New", a="int") | {"aliases": ["Old"]}).read(b"\2") == {"a": 1}


def test_logical_types_are_written_from_either_form() -> None:
    schema = record(
        "R", day=logical("int", "date"), id=logical("string", "uuid"), at=logical("long", "timestamp-millis")
    )
    stored = {"day": 20833, "id": str(UUID(int=7)), "at": -1}
    at = datetime(1970, 1, 1, 0, 59, 59, 999_500, timezone(timedelta(hours=1)))
    data = avro(schema).write({"day": date(2027, 1, 15), "id": UUID(int=7), "at": at})
    assert data == avro(schema).write(stored)
    assert avro(schema).read(data) == {"day": date(2027, 1, 15), "id": UUID(int=7), "at": in_millis(at)}


@pytest.mark.parametrize(
    ("schema", "value", "problem"),
    [
        ("boolean", "no", "is 'no', which is not of type boolean"),
        ("long", True, "is True"),
        ("long", 2**63, "is 9223372036854775808"),
        ("long", None, "is null"),
        ("float", 1e39, "is 1e\\+39"),
        ("bytes", "abcd", "is 'abcd'"),
        ("string", "\ud800", "is '.ud800'"),
        ({"type": "array", "items": "string"}, "ab", "is 'ab'"),
        ({"type": "fixed", "name": "F", "size": 2}, b"a", "is b'a', which is not of 2 bytes"),
        (["null", "long", "boolean"], "x", "is 'x', which is not of type null or long or boolean"),
        (logical("int", "date"), datetime(2026, 1, 2, 3), "is datetime"),
        (logical("long", "time-micros"), 1.5, "is 1.5"),
        (logical("bytes", "decimal", precision=4, scale=2), Decimal("0.125"), "is .* at most 2 places"),
        (logical("bytes", "decimal", precision=4, scale=2), Decimal(100), "is .* and 4 digits"),
        (logical("bytes", "decimal", precision=4, scale=2), Decimal("NaN"), "is Decimal"),
    ],
)
def test_a_value_that_does_not_fit_names_its_field(schema: Any, value: Any, problem: str) -> None:
    with pytest.raises(ValueError, match=rf"the field 'outer\.inner' {problem}"):
        avro(record("R", outer=["null", record("I", inner=schema)])).write({"outer": {"inner": value}})


def test_depth_and_counts_have_limits() -> None:
    chain = avro(record("Link", next=["null", "Link"]))
    assert chain.write(chain.read(data := b"\2" * 250 + b"\0")) == data
    with pytest.raises(ValueError, match="nested too deeply"):
        chain.read(b"\2" * 400 + b"\0")
    cycle: dict[str, Any] = {}
    cycle["next"] = cycle
    with pytest.raises(ValueError, match="nested too deeply"):
        chain.write(cycle)
    nulls = avro({"type": "array", "items": "null"})
    assert nulls.read(nulls.write([None] * 9000)) == [None] * 9000
    with pytest.raises(ValueError, match="too many values"):
        nulls.read(nulls.write([None] * 11_000))
