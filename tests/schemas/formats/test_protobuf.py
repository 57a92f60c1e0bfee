"""The native Protobuf codec, compared with Google's library."""

from __future__ import annotations

import base64
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, json_format, message_factory
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla._schemas.formats.protobuf_codec import ProtobufCodec

FIELD = descriptor_pb2.FieldDescriptorProto
INT32, INT64 = st.integers(-(2**31), 2**31 - 1), st.integers(-(2**63), 2**63 - 1)
SCALARS: dict[str, st.SearchStrategy[Any]] = {
    "bool": st.booleans(),
    "bytes": st.binary(max_size=200),
    "double": st.floats(allow_nan=False),
    "float": st.floats(width=32, allow_nan=False),
    "string": st.text(),
    ".Size": st.sampled_from(["SMALL", "LARGE", "NEGATIVE"]),
    **dict.fromkeys(("int32", "sint32", "sfixed32"), INT32),
    **dict.fromkeys(("int64", "sint64", "sfixed64"), INT64),
    **dict.fromkeys(("uint32", "fixed32"), st.integers(0, 2**32 - 1)),
    **dict.fromkeys(("uint64", "fixed64"), st.integers(0, 2**64 - 1)),
}


def add(message: Any, name: str, kind: str, **more: Any) -> None:
    typed = {"type_name": kind} if "." in kind else {"type": FIELD.Type.Value(f"TYPE_{kind.upper()}")}
    message.field.add(**{"name": name, "number": len(message.field) + 1, "label": FIELD.LABEL_OPTIONAL} | typed | more)


def codec_of(file: Any) -> ProtobufCodec:
    return ProtobufCodec({"": base64.b64encode(file.SerializeToString()).decode()})


def everything(syntax: str) -> ProtobufCodec:
    file = descriptor_pb2.FileDescriptorProto(name="all.proto", syntax=syntax)
    symbols = {"SMALL": 0, "LARGE": 5, "NEGATIVE": -1}
    file.enum_type.add(name="Size", value=[{"name": name, "number": number} for name, number in symbols.items()])
    message = file.message_type.add(name="All", oneof_decl=[{"name": "choice"}])
    add(message, "next", ".All")
    add(message, "left", "int32", oneof_index=0)
    add(message, "right", ".All", oneof_index=0)
    entry = message.nested_type.add(name="TableEntry", options={"map_entry": True})
    add(entry, "key", "sint64")
    add(entry, "value", ".All")
    add(message, "table", ".All.TableEntry", label=FIELD.LABEL_REPEATED)
    for kind in SCALARS:
        add(message, f"one_{kind.strip('.')}", kind)
        add(message, f"many_{kind.strip('.')}", kind, label=FIELD.LABEL_REPEATED)
    if syntax == "proto2":
        add(message.nested_type.add(name="Old"), "n", "int32")
        add(message, "old", ".All.Old", type=FIELD.TYPE_GROUP)
    return codec_of(file)


CODECS = {syntax: everything(syntax) for syntax in ("proto2", "proto3")}
FIELDS = [st.tuples(st.just(f"one_{kind.strip('.')}"), values) for kind, values in SCALARS.items()]
FIELDS += [st.tuples(st.just(f"many_{kind.strip('.')}"), st.lists(one, max_size=3)) for kind, one in SCALARS.items()]
FLAT = st.lists(st.one_of(FIELDS), max_size=8).map(dict)
NESTED = st.fixed_dictionaries({}, optional={"next": FLAT, "table": st.dictionaries(INT64, FLAT, max_size=1)})
CHOICES = st.fixed_dictionaries({"left": INT32}) | st.fixed_dictionaries({"right": FLAT}) | st.just({})
VALUES = st.builds(lambda *parts: {key: one for part in parts for key, one in part.items()}, FLAT, NESTED, CHOICES)


def plain(message: Any) -> dict[str, Any]:
    def one(field: Any, value: Any) -> Any:
        if field.enum_type is not None:
            return known.name if (known := field.enum_type.values_by_number.get(value)) else str(value)
        return value if field.message_type is None else plain(value)

    def whole(field: Any, value: Any) -> Any:
        if field.name == "table":
            return {key: plain(part) for key, part in value.items()}
        if field.is_repeated:
            return [one(field, part) for part in value]
        return None if field.has_presence and not message.HasField(field.name) else one(field, value)

    return {field.name: whole(field, getattr(message, field.name)) for field in message.DESCRIPTOR.fields}


def library_class(codec: ProtobufCodec) -> Any:
    return message_factory.GetMessageClass(codec.message_type((0,)))


@pytest.mark.parametrize("syntax", CODECS)
@settings(max_examples=60, deadline=None)
@given(VALUES, VALUES)
def test_bytes_values_and_merging_are_those_of_the_library(syntax: str, first: Any, second: Any) -> None:
    codec, old = CODECS[syntax], {"old": {"n": 1}} if syntax == "proto2" else {}
    kind = library_class(codec)
    both = [kind(**value, **old).SerializeToString() for value in (first, second)]
    assert [codec.write(value | old)[1:] for value in (first, second)] == both
    for data in (both[0], b"".join(both)):
        assert codec.read(b"\0" + data) == plain(kind.FromString(data))
    unpacked_or_packed = library_class(CODECS["proto3" if old else "proto2"])(**first).SerializeToString()
    assert codec.read(b"\0" + unpacked_or_packed) == plain(kind.FromString(unpacked_or_packed))


@pytest.mark.parametrize("syntax", CODECS)
@pytest.mark.parametrize(
    "data",
    [
        b"\xf8\x07\x01",  # an unknown field
        b"\xfb\x07\x08\x01\xfc\x07",  # an unknown group
        b"\x15\x01\x00\x00\x00",  # another wire type
        b"\x78\x07\x82\x01\x02\x05\x07",  # unknown symbols
        b"\x22\x00",  # an entry without a key and a value
        b"\x0a\x05\x10",
        b"\x00\x01",
        b"\x0c",
    ],
)
def test_unusual_bytes_are_read_as_the_library_does(syntax: str, data: bytes) -> None:
    try:
        expected = plain(library_class(CODECS[syntax]).FromString(data))
    except DecodeError:
        with pytest.raises(ValueError, match="do not match their Protobuf schema"):
            CODECS[syntax].read(b"\0" + data)
    else:
        assert CODECS[syntax].read(b"\0" + data) == expected


def test_well_known_messages_are_plain_values() -> None:
    imports = ["protobuf/struct", "protobuf/timestamp", "protobuf/wrappers", "type/date", "type/timeofday"]
    dependency = [f"google/{name}.proto" for name in imports] + ["confluent/type/decimal.proto"]
    file = descriptor_pb2.FileDescriptorProto(name="known.proto", syntax="proto3", dependency=dependency)
    fields = {
        "extra": ("google.protobuf.Struct", {"a": 1.5, "b": ["x", None, {}], "c": {"d": False}}),
        "any": ("google.protobuf.Value", [0.0, ""]),
        "count": ("google.protobuf.UInt64Value", 2**64 - 1),
        "zero": ("google.protobuf.Int32Value", 0),
        "at": ("google.protobuf.Timestamp", datetime(1969, 12, 31, 23, 59, 59, 250_000, UTC)),
        "day": ("google.type.Date", date(2024, 2, 29)),
        "opens": ("google.type.TimeOfDay", time(9, 30, 0, 1)),
        "amount": ("confluent.type.Decimal", Decimal("-1.2800000000000000000000000000000000000000001")),
    }
    message = file.message_type.add(name="Known")
    for name, (kind, _) in fields.items():
        add(message, name, f".{kind}")
    codec, value = codec_of(file), {name: one for name, (_, one) in fields.items()}
    assert repr(codec.read(data := codec.write(value))) == repr(value)
    assert json_format.MessageToDict(library_class(codec).FromString(data[1:])) == {
        "extra": value["extra"],
        "any": [0.0, ""],
        "count": str(2**64 - 1),
        "zero": 0,
        "at": "1969-12-31T23:59:59.250Z",
        "day": {"year": 2024, "month": 2, "day": 29},
        "opens": {"hours": 9, "minutes": 30, "nanos": 1000},
        "amount": {
            "value": base64.b64encode((-(128 * 10**41) - 1).to_bytes(19, signed=True)).decode(),
            "precision": 44,
            "scale": 43,
        },
    }
    with pytest.raises(ValueError, match=r"'extra\.fields' .* would be rounded"):
        codec.write({"extra": {"n": 2**53 + 1}})
    no_date = {"year": 2026, "month": 2, "day": 29}
    assert codec.read(b"\0" + library_class(codec)(day=no_date).SerializeToString())["day"] == no_date


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ({"next": {"one_uint64": -1}}, r"'next\.one_uint64' is -1"),
        ({"one_uint32": 2**32}, "'one_uint32' is 4294967296"),
        ({"one_Size": "HUGE"}, "'one_Size' is 'HUGE', which is not one of"),
        ({"many_string": "ab"}, "'many_string' is not a list"),
        ({"lfet": 1}, "'lfet' is not in the schema"),
        ({"left": 1, "right": {}}, "only one of the fields 'left' and 'right'"),
    ],
)
def test_a_value_that_does_not_fit_names_its_field(value: Any, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        CODECS["proto3"].write(value)


def test_depth_and_counts_have_limits() -> None:
    codec, value = CODECS["proto3"], dict[str, Any]()
    for _ in range(100):
        value = {"next": value}
    data = codec.write(value)
    assert codec.write(codec.read(data)) == data
    with pytest.raises(ValueError, match="nested too deeply"):
        codec.write({"next": value})
    with pytest.raises(ValueError, match="nested too deeply"):
        codec.read(b"\0\x0a" + bytes([(len(data) - 1) % 128 + 128, (len(data) - 1) // 128]) + data[1:])
    with pytest.raises(ValueError, match="8 fields per byte"):
        codec.read(b"\0" + b"\x22\x00" * 10_000)


def test_more_message_types_than_readers_are_kept() -> None:
    file = descriptor_pb2.FileDescriptorProto(name="many.proto", syntax="proto3")
    for number in range(250):
        add(file.message_type.add(name=f"M{number}"), f"f{number}", "int32")
    codec = codec_of(file)
    for number in (*range(250), 0):
        assert codec.message_reader((number,))(b"\x08\7", 0) == {f"f{number}": 7}
