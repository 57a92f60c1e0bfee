"""Variations of bug reports against other serializers and sinks, in which a value changed without an error."""

import json
import math
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Literal

import pydantic
import pytest
from pydantic import BaseModel

from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.formats.json_codec import JsonCodec
from ottla._schemas.values import to_json
from ottla.client import serializers
from ottla.connect import api
from ottla.connect.convert.avro import to_avro
from ottla.connect.convert.typed import connect_form
from ottla.connect.pipeline import Transforms
from ottla.connect.schema import UNIT
from ottla.connect.schema_converters import AvroConverter, JsonSchemaConfig
from ottla.testing.embedded import EmbeddedBroker

AT, AT_US = datetime(2023, 11, 14, 22, 13, 20, 123_456, tzinfo=UTC), 1_700_000_000_123_456
NANOS = {"type": "long", "logicalType": "timestamp-nanos"}


def record(name: str, **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


def written(broker: EmbeddedBroker, type_: Any, value: Any) -> bytes:
    serde = serializers.avro(broker.registry_url, record("R", v=type_), subject=broker.create_topic())
    return serde.serialize({"v": value})


def read(broker: EmbeddedBroker, kind: Any, data: bytes) -> Any:
    model: Any = pydantic.create_model("R", v=(kind, ...))
    return serializers.avro(broker.registry_url, model).deserialize(data).v


class Deposit(BaseModel):
    amount: int


class Withdrawal(BaseModel):
    amount: int


class Credit(BaseModel):
    kind: Literal["in"]


class Refund(BaseModel):
    kind: Literal["back"]


def test_an_unknown_branch_is_not_read_as_another_class(broker: EmbeddedBroker) -> None:
    union = [record(f"bank.{name}", amount="long") for name in ("Withdrawal", "Deposit", "Fee")]
    fee, withdrawal = (written(broker, union, (name, {"amount": 3})) for name in ("Fee", "Withdrawal"))
    assert read(broker, Deposit | Withdrawal, withdrawal) == Withdrawal(amount=3)
    alone = written(broker, union[2], {"amount": 3})
    for kind, data in ((Deposit | Withdrawal, fee), (Deposit, withdrawal), (Deposit | Withdrawal, alone)):
        with pytest.raises(ValueError, match=r"'v' is a bank\.\w+, and the class takes only Deposit"):
            read(broker, kind, data)
    assert read(broker, pydantic.create_model("Entry", amount=int), fee).amount == 3
    tagged = written(broker, [record(name, kind="string") for name in ("Credit", "Back")], ("Back", {"kind": "back"}))
    assert read(broker, Credit | Refund, tagged) == Refund(kind="back")


def test_nanoseconds_are_read_into_a_datetime(broker: EmbeddedBroker) -> None:
    assert read(broker, datetime, written(broker, NANOS, AT_US * 1000)) == AT
    assert read(broker, datetime, written(broker, NANOS, 1000)) == datetime(1970, 1, 1, 0, 0, 0, 1, tzinfo=UTC)


def test_a_widened_protobuf_integer_is_not_truncated(broker: EmbeddedBroker) -> None:
    def serde(kind: str) -> Any:
        text = f'syntax = "proto3"; message M {{ {kind} a = 1; repeated {kind} b = 2; map<string, {kind}> c = 3; }}'
        return serializers.protobuf(broker.registry_url, text, subject="widened")

    old, value = serde("int32"), {"a": 5_000_000_000, "b": [2**31], "c": {"k": -(2**40)}}
    old.serialize({"a": 1})
    assert old.deserialize(serde("int64").serialize(value)) == value


@dataclass
class Reading:
    value: float | None


class Readings(BaseModel):
    values: list[Reading]


@pytest.mark.parametrize("number", [math.nan, -math.inf])
def test_json_does_not_turn_a_number_into_null(broker: EmbeddedBroker, number: float) -> None:
    cases: list[tuple[Any, Any]] = [(Reading, Reading(number)), (Readings, Readings(values=[Reading(number)]))]
    cases.append(("{}", {"a": [number]}))
    for kind, value in cases:
        serde: Any = serializers.json_schema(broker.registry_url, kind, subject=broker.create_topic())
        with pytest.raises(ValueError, match="JSON has no NaN or infinity"):
            serde.serialize(value)
    assert serde.deserialize(serde.serialize({"a": None})) == {"a": None}


def test_printed_values_are_written_back(broker: EmbeddedBroker) -> None:
    value = {"a": [math.inf, -math.inf, math.nan], "b": {False: 1}}
    assert to_json(value) == b'{"a":["Infinity","-Infinity","NaN"],"b":{"false":1}}'
    assert to_json({True: 1}) == b'{"true":1}'
    text = 'syntax = "proto3"; message M { repeated double a = 1; map<bool, int32> b = 2; }'
    serde = serializers.protobuf(broker.registry_url, text, subject="printed")
    assert serde.serialize(json.loads(to_json(value))) == serde.serialize(value)


def json_form(**schema: Any) -> Any:
    return connect_form(JsonCodec({"": json.dumps(schema)}).type, is_json=True)[1]


def test_a_sink_does_not_round_a_json_number() -> None:
    convert = json_form(properties={"n": {"type": "number"}})
    assert convert({"n": 2**60}) == {"n": 2.0**60}
    with pytest.raises(ValueError, match="which a double would round"):
        convert({"n": 2**53 + 1})


def test_conditional_fields_next_to_all_of_have_columns() -> None:
    def when(kind: str, field: str) -> dict[str, Any]:
        then = {"properties": {"kind": {"const": kind}, field: {"type": "string"}}}
        return {"if": {"properties": {"kind": {"const": kind}}}, "then": then}

    base, row = {"properties": {"kind": {"type": "string"}}}, {"kind": "c", "zip": "1", "postcode": "2"}
    assert json_form(allOf=[when("a", "zip"), when("b", "postcode")], **base)(row) == row
    assert json_form(allOf=[base, when("a", "zip")], **when("b", "postcode"))(row) == row


def test_avro_files_hold_several_unions_and_nanoseconds(broker: EmbeddedBroker) -> None:
    inner = record("Inner", a=["int", "string"], b=["long", "bytes"], c=["int", "string"], at=NANOS)
    data = written(broker, inner, {"a": 1, "b": b"x", "c": "y", "at": 5})
    schema, value = AvroConverter(JsonSchemaConfig(schema_registry_url=(broker.registry_url,))).from_bytes("t", data)
    assert schema is not None
    write = AvroCodec({"": json.dumps(avro := to_avro(schema))}).write
    assert write(value) == b"\x02\x02\x00" + b"\x00\x02\x02x" + b"\x00\x02\x02y" + b"\x0a"
    assert avro["fields"][0]["type"]["fields"][3]["type"] == NANOS


def transformed(schema: api.Schema, value: Any, **settings: str) -> Any:
    chain = Transforms({"transforms": "t"} | {f"transforms.t.{k.replace('_', '.')}": v for k, v in settings.items()})
    made = chain.apply(api.SourceRecord(topic="t", value={"v": value}, value_schema=api.struct({"v": schema})))
    assert made is not None
    assert made.value_schema is not None
    return made.value_schema.field_schemas["v"], made.value["v"]


def test_timestamp_converter_takes_the_unit_from_the_schema() -> None:
    def converted(schema: api.Schema, value: Any, target: str, **more: str) -> Any:
        return transformed(schema, value, type="TimestampConverter$Value", field="v", target_type=target, **more)

    micros = replace(api.TIMESTAMP, parameters={UNIT: "us"})
    assert converted(micros, AT, "unix", unix_precision="microseconds")[1] == AT_US
    assert converted(micros, AT, "Timestamp") == (micros, AT)
    assert converted(replace(api.INT64, name="io.debezium.time.MicroTimestamp"), AT_US, "unix")[1] == AT_US // 1000
    day = replace(api.INT32, name="io.debezium.time.Date")
    assert converted(day, 20833, "string", format="yyyy-MM-dd")[1] == "2027-01-15"


def test_sql_transform_passes_nan_through() -> None:
    assert math.isnan(transformed(api.FLOAT64, math.nan, type="ottla.SqlTransform", sql="SELECT * FROM record")[1])
