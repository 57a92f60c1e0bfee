"""What `ottla consume` prints, `ottla produce` writes as the same value; also a date that Python cannot hold."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, message_factory

from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.formats.codec import Codec
from ottla._schemas.formats.json_codec import JsonCodec
from ottla._schemas.formats.protobuf import write_indexes
from ottla._schemas.formats.protobuf_codec import ProtobufCodec
from ottla._schemas.values import to_text
from tests.schemas.formats.test_protobuf import add, codec_of

DATE = {"type": "int", "logicalType": "date"}
TIMESTAMP = {"type": "long", "logicalType": "timestamp-micros"}
DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}


def piped(codec: Codec, payload: bytes) -> bytes:
    return codec.write_text(to_text(codec.read_shown(payload)))


def avro(type_: Any) -> AvroCodec:
    return AvroCodec({"": json.dumps({"type": "record", "name": "R", "fields": [{"name": "f", "type": type_}]})})


def shop() -> ProtobufCodec:
    imports = ["google/type/date.proto", "google/type/timeofday.proto", "google/protobuf/timestamp.proto"]
    file = descriptor_pb2.FileDescriptorProto(name="shop.proto", package="shop", syntax="proto3", dependency=imports)
    messages = {"Address": "city zip", "Order": "id note", "Placed": "id", "Paid": "id", "City": "city", "Ping": ""}
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for field in fields.split():
            add(message, field, "string")
    add(file.message_type[1].nested_type.add(name="Line"), "sku", "string")
    times = file.message_type.add(name="Times")
    add(times, "day", ".google.type.Date")
    add(times, "opens", ".google.type.TimeOfDay")
    add(times, "at", ".google.protobuf.Timestamp")
    return codec_of(file)


SHOP, TIMES = shop(), (6,)


def by_library(path: tuple[int, ...], **fields: Any) -> bytes:
    message = message_factory.GetMessageClass(SHOP.message_type(path))(**fields)
    return write_indexes(path) + bytes(message.SerializeToString())


@pytest.mark.parametrize(
    ("path", "fields", "printed"),
    [
        pytest.param((0,), {"city": "Ulm"}, {"city": "Ulm", "zip": ""}, id="first"),
        pytest.param((1,), {"id": "7"}, {"id": "7", "note": ""}, id="second"),
        pytest.param((1, 0), {"sku": "a"}, {"sku": "a"}, id="nested"),
        pytest.param((2,), {"id": "7"}, {"id": "7"}, id="some-fields-of-another"),
        pytest.param((3,), {"id": "7"}, {"shop.Paid": {"id": "7"}}, id="same-fields-as-another"),
        pytest.param((4,), {"city": "Ulm"}, {"shop.City": {"city": "Ulm"}}, id="some-fields-of-the-first"),
        pytest.param((5,), {}, {"shop.Ping": {}}, id="empty"),
    ],
)
def test_a_protobuf_message_keeps_its_type(path: tuple[int, ...], fields: Any, printed: Any) -> None:
    payload = by_library(path, **fields)
    assert json.loads(to_text(SHOP.read_shown(payload))) == printed
    assert piped(SHOP, payload) == payload


def test_a_line_may_have_only_some_fields_of_a_later_message() -> None:
    assert SHOP.write_text(b'{"note": "n"}') == by_library((1,), note="n")


def test_a_misspelled_field_is_named() -> None:
    with pytest.raises(ValueError, match="'ciyt' is not in the schema"):
        SHOP.write_text(b'{"ciyt": "Ulm"}')


@pytest.mark.parametrize(
    ("name", "fields"),
    [
        pytest.param("day", {"year": 0, "month": 2, "day": 29}, id="no-year"),
        pytest.param("day", {"year": 2026, "month": 3, "day": 0}, id="no-day"),
        pytest.param("day", {"year": 2026, "month": 0, "day": 0}, id="only-a-year"),
        pytest.param("day", {"year": 0, "month": 0, "day": 0}, id="empty"),
        pytest.param("opens", {"hours": 24, "minutes": 0, "seconds": 0, "nanos": 0}, id="end-of-day"),
        pytest.param("opens", {"hours": 23, "minutes": 59, "seconds": 60, "nanos": 5}, id="leap-second"),
        pytest.param("at", {"seconds": 2**62, "nanos": 1}, id="after-9999"),
    ],
)
def test_a_protobuf_time_that_python_lacks_is_its_fields(name: str, fields: dict[str, int]) -> None:
    payload = by_library(TIMES, **{name: fields})
    assert SHOP.read(payload)[name] == fields
    assert SHOP.dict_writer(TIMES)(SHOP.read(payload)) == payload
    assert piped(SHOP, payload) == payload


def test_the_other_times_of_such_a_message_are_converted() -> None:
    payload = by_library(TIMES, day={"month": 3}, opens={"hours": 9}, at={"seconds": 1})
    value = SHOP.read(payload)
    assert (value["opens"], value["at"]) == (time(9), datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC))


@pytest.mark.parametrize(
    ("type_", "stored"),
    [
        pytest.param(DATE, 2**31 - 1, id="date"),
        pytest.param(TIMESTAMP, -(2**63), id="timestamp"),
        pytest.param({"type": "int", "logicalType": "time-millis"}, 86_400_000, id="time"),
    ],
)
def test_an_avro_time_that_python_lacks_is_its_number(type_: Any, stored: int) -> None:
    codec = avro(type_)
    payload = codec.write({"f": stored})
    assert codec.read(payload) == {"f": stored}
    assert piped(codec, payload) == payload


@pytest.mark.parametrize(
    ("branches", "value", "printed"),
    [
        pytest.param(["string", "bytes"], b"\1\2", {"bytes": "AQI="}, id="bytes-or-text"),
        pytest.param(["string", "bytes"], "AQI=", "AQI=", id="text-or-bytes"),
        pytest.param(["string", DATE], date(2026, 1, 2), {"int": "2026-01-02"}, id="date-or-text"),
        pytest.param([DATE, TIMESTAMP], datetime(2026, 1, 2, 3, tzinfo=UTC), "2026-01-02T03:00:00Z", id="two-times"),
        pytest.param(["float", "double"], 0.1, 0.1, id="double-or-float"),
        pytest.param(["long", "double"], 1.0, 1.0, id="whole-double"),
        pytest.param(["string", "double"], float("inf"), {"double": "Infinity"}, id="infinity"),
        pytest.param(["double", DECIMAL], Decimal("0.25"), {"bytes": 0.25}, id="decimal-or-double"),
    ],
)
def test_an_avro_value_keeps_its_branch(branches: list[Any], value: Any, printed: Any) -> None:
    codec = avro(branches)
    payload = codec.write({"f": value})
    assert json.loads(to_text(codec.read_shown(payload))) == {"f": printed}
    assert piped(codec, payload) == payload


@pytest.mark.parametrize("value", ["5", "text", 5])
def test_an_avro_union_as_the_whole_value_keeps_its_branch(value: Any) -> None:
    codec = AvroCodec({"": '["string", "long"]'})
    assert piped(codec, codec.write(value)) == codec.write(value)


@pytest.mark.parametrize(
    ("schema", "payload"),
    [
        pytest.param({"type": "object"}, b'{"n":0.12345678901234567890123,"m":1.10}', id="digits"),
        pytest.param({"type": "string", "format": "date"}, b'"2026-01-02"', id="date"),
        pytest.param({"type": "string", "format": "decimal"}, b'"1.5"', id="decimal"),
        pytest.param({}, b'"5"', id="untyped-string"),
    ],
)
def test_json_keeps_its_text(schema: Any, payload: bytes) -> None:
    assert piped(JsonCodec({"": json.dumps(schema)}), payload) == payload
