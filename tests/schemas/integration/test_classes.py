"""What other writers wrote is read into classes, and a class reads what it wrote."""

import json
from dataclasses import dataclass, make_dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Optional
from uuid import UUID

import httpx
import msgspec
import pydantic
import pytest
from pydantic import BaseModel, Field

from ottla._schemas.registry.lookup import Schemas
from ottla._schemas.values import to_text
from ottla.client import DecodeError, TopicPartition, serializers, sync
from ottla.connect import api
from ottla.connect.schema_converters import AvroConverter, JsonSchemaConverter, ProtobufConverter
from ottla.testing.embedded import EmbeddedBroker

FORMATS = [serializers.avro, serializers.protobuf, serializers.json_schema]
CONVERTERS: dict[Any, Any] = dict(zip(FORMATS, [AvroConverter, ProtobufConverter, JsonSchemaConverter], strict=True))
AT = datetime(2027, 1, 15, 9, 30, 0, 250_000)
AT_MS, TIME_MS = 1_800_005_400_250, 34_200_250
WIDE = Decimal("678901234567890123456789012345.000000000000000000000000000001")


def named(schema: api.Schema, name: str) -> api.Schema:
    return replace(schema, name=f"io.debezium.{name}", version=1)


CAPTURED: dict[str, tuple[api.Schema, Any, Any]] = {
    "due": (named(api.INT32, "time.Date"), 20833, AT.date()),
    "day_number": (named(api.INT32, "time.Date"), 20833, 20833),
    "iso_day": (named(api.STRING, "time.IsoDate"), "2027-01-15Z", AT.date()),
    "millis": (named(api.INT32, "time.Time"), TIME_MS, AT.time()),
    "micros": (named(api.INT64, "time.MicroTime"), TIME_MS * 1000, AT.time()),
    "nanos": (named(api.INT64, "time.NanoTime"), TIME_MS * 10**6, AT.time()),
    "long_time": (named(api.INT64, "time.MicroTime"), 30 * 3600 * 10**6, timedelta(hours=30)),
    "interval": (named(api.INT64, "time.MicroDuration"), 1_500_000, timedelta(seconds=1.5)),
    "at_millis": (named(api.INT64, "time.Timestamp"), 1000, datetime(1970, 1, 1, 0, 0, 1)),
    "at_micros": (named(api.INT64, "time.MicroTimestamp"), AT_MS * 1000, AT),
    "at_nanos": (named(api.INT64, "time.NanoTimestamp"), AT_MS * 10**6, AT),
    "zoned": (named(api.STRING, "time.ZonedTimestamp"), "2027-01-15T09:30:00.250000Z", AT.replace(tzinfo=UTC)),
    "id": (named(api.STRING, "data.Uuid"), str(UUID(int=7)), UUID(int=7)),
    "document": (named(api.STRING, "data.Json"), '{"a": 1}', {"a": 1}),
    "document_text": (named(api.STRING, "data.Json"), '{"a": 1}', '{"a": 1}'),
    "any_scale": (
        named(api.struct({"scale": api.INT32, "value": api.BYTES}), "data.VariableScaleDecimal"),
        {"scale": 2, "value": b"\x04\xe2"},
        Decimal("12.50"),
    ),
    "day": (api.DATE, AT.date(), AT.date()),
    "opens": (api.TIME, AT.time(), AT.time()),
    "moment": (api.TIMESTAMP, AT.replace(tzinfo=UTC), AT.replace(tzinfo=UTC)),
    "price": (api.DECIMAL(2), Decimal("12.50"), Decimal("12.50")),
    "rounded": (api.DECIMAL(2), Decimal("12.50"), 12.5),
    "wide": (api.DECIMAL(30), WIDE, WIDE),
}


def class_of(base: str, name: str, fields: dict[str, Any]) -> Any:
    if base == "pydantic":
        return pydantic.create_model(name, **fields)
    return (make_dataclass if base == "dataclass" else msgspec.defstruct)(name, list(fields.items()))


@pytest.mark.parametrize("base", ["pydantic", "dataclass", "msgspec"])
@pytest.mark.parametrize("serde_of", FORMATS)
def test_a_captured_row_is_read_into_a_class(broker: EmbeddedBroker, serde_of: Any, base: str) -> None:
    kinds = {name: dict[str, int] if name == "document" else type(one[2]) | None for name, one in CAPTURED.items()}
    row = class_of(base, "Row", kinds)
    event = class_of(base, "Event", {"after": row | None, "days": list[date]})
    columns = api.struct({name: replace(one[0], optional=True) for name, one in CAPTURED.items()}, name="shop.Value")
    schema = api.struct(
        {"after": replace(columns, optional=True), "days": api.array(CAPTURED["due"][0])}, name="shop.E"
    )
    value = {"after": {name: one[1] for name, one in CAPTURED.items()}, "days": [20833]}
    converter = CONVERTERS[serde_of](
        CONVERTERS[serde_of].config_type(schema_registry_url=(broker.registry_url,)), is_key=False
    )
    data = converter.to_bytes(f"captured-{serde_of.__name__}", schema, value)
    found = serde_of(broker.registry_url, event).deserialize(data)
    assert {name: getattr(found.after, name) for name in CAPTURED} == {name: one[2] for name, one in CAPTURED.items()}
    assert found.days == [AT.date()]


@pytest.mark.parametrize("serde_of", FORMATS)
def test_the_tools_show_and_take_the_dates_and_decimals_of_a_captured_row(
    broker: EmbeddedBroker, serde_of: Any
) -> None:
    columns = api.struct({name: replace(one[0], optional=True) for name, one in CAPTURED.items()}, name="shop.Value")
    schema = api.struct({"after": columns, "days": api.array(CAPTURED["due"][0])}, name="shop.E")
    value = {"after": {name: one[1] for name, one in CAPTURED.items()}, "days": [20833, 2**31 - 1]}
    converter = CONVERTERS[serde_of](CONVERTERS[serde_of].config_type(schema_registry_url=(broker.registry_url,)))
    data, schemas = converter.to_bytes(f"shown-{serde_of.__name__}", schema, value), Schemas(broker.registry_url)
    text = to_text(schemas.shown(data))
    found = json.loads(text, parse_float=Decimal)
    expected = {"due": "2027-01-15", "nanos": "09:30:00.250000", "at_micros": "2027-01-15T09:30:00.250000"}
    expected |= {"any_scale": Decimal("12.50"), "price": Decimal("12.50"), "long_time": 30 * 3600 * 10**6}
    assert {name: found["after"][name] for name in expected} == expected
    assert found["days"] == ["2027-01-15", 2**31 - 1]  # PostgreSQL's infinity
    for given in (text, to_text(schemas.read(data))):
        assert schemas.read(schemas.write_text(int.from_bytes(data[1:5]), given)) == schemas.read(data)


@pytest.mark.parametrize("base", ["pydantic", "dataclass", "msgspec"])
def test_avro_holds_an_untyped_dict_as_json(broker: EmbeddedBroker, base: str) -> None:
    kinds = {"document": dict[str, Any] | None, "list": list[dict[str, Any]], "missing": dict[str, Any] | None}
    row = class_of(base, f"Untyped_{base}", kinds)
    value = row(document={"a": [1.5, None, {"b": 2**70}]}, list=[{"x": "[1]"}, {}], missing=None)
    serde = serializers.avro(broker.registry_url, row)
    assert serde.deserialize(serde.serialize(value)) == value
    with pytest.raises(ValueError, match="the field 'document'"):
        serde.serialize(row(document={"at": AT}, list=[], missing=None))
    columns = api.struct({"document": CAPTURED["document"][0]}, name="shop.Value")
    converter = AvroConverter(AvroConverter.config_type(schema_registry_url=(broker.registry_url,)))
    reader = serializers.avro(broker.registry_url, class_of(base, "Row", {"document": dict[str, Any]}))
    assert reader.deserialize(converter.to_bytes("jsonb", columns, {"document": '{"a": 1}'})).document == {"a": 1}


def test_an_untyped_field_keeps_its_default_and_is_never_read_as_text(broker: EmbeddedBroker) -> None:
    kind = class_of("pydantic", "Extra", {"extra": (dict[str, Any], {"a": 1})})
    serde = serializers.avro(broker.registry_url, kind)
    data = serde.serialize(kind())
    schema = httpx.get(f"{broker.registry_url}/schemas/ids/{int.from_bytes(data[1:5])}").json()["schema"]
    assert json.loads(json.loads(schema)["fields"][0]["default"]) == {"a": 1}
    with pytest.raises(TypeError, match=r"pydantic\.Json"):
        serializers.avro(broker.registry_url, class_of("pydantic", "Mixed", {"a": dict, "b": pydantic.Json[int]}))


@pytest.mark.parametrize("serde_of", [serializers.avro, serializers.protobuf])
def test_a_dataclass_sets_the_places_of_a_decimal(broker: EmbeddedBroker, serde_of: Any) -> None:
    rate, subject = Decimal("0.0123456789"), f"rates-{serde_of.__name__}"
    plain = class_of("dataclass", "Rate", {"rate": Decimal})
    with pytest.raises(ValueError, match=r"at most 9 places.*Round it, or declare more"):
        serde_of(broker.registry_url, plain, subject=subject).serialize(plain(rate))
    wide = class_of("dataclass", "Rate", {"rate": Annotated[Decimal, msgspec.Meta(extra_json_schema={"scale": 10})]})
    serde = serde_of(broker.registry_url, wide, subject=f"wide-{subject}")
    assert serde.deserialize(serde.serialize(wide(rate))) == wide(rate)


def test_a_record_that_does_not_fit_names_field_topic_partition_and_offset(broker: EmbeddedBroker) -> None:
    day = {"type": "int", "connect.name": "io.debezium.time.Date"}
    schema = {"type": "record", "name": "R", "fields": [{"name": "due", "type": day}, {"name": "n", "type": "long"}]}
    topic, kind = broker.create_topic(), pydantic.create_model("R", due=date, n=pydantic.PositiveInt)
    write = serializers.avro(broker.registry_url, schema).serializer_for(topic)
    read = serializers.avro(broker.registry_url, kind).deserialize
    records = [write({"due": 2**31 - 1, "n": 1}), write({"due": 1, "n": -1}), write({"due": 1, "n": 1})[:-1]]
    with sync.Producer(broker.bootstrap_servers) as producer:
        for data in records:
            producer.send(topic, data)
    with sync.Consumer(broker.bootstrap_servers, value_deserializer=read) as consumer:
        consumer.assign([at := TopicPartition(topic, 0)])
        for offset, field in enumerate(["field 'due'", "\nn\n", "field 'n'"]):
            consumer.seek(at, offset)
            with pytest.raises(DecodeError, match=f"{topic}-0 at offset {offset} .*{field}"):
                consumer.poll(60_000)


class Inner(BaseModel):
    count: int = Field(0, serialization_alias="n")


class Aliased(BaseModel):
    written: int = Field(0, serialization_alias="writtenAs")
    read: int = Field(0, validation_alias="readAs")
    both: int = Field(
        0, validation_alias=pydantic.AliasChoices("b", pydantic.AliasPath("c", 0)), serialization_alias="d"
    )
    first: int = Field(0, serialization_alias="second")
    second: int = Field(0, serialization_alias="first")
    inner: list[Inner] = []


@pytest.mark.parametrize("serde_of", [*FORMATS, lambda _, kind, **__: serializers.pydantic(kind)])
def test_a_field_with_different_aliases_keeps_its_value(broker: EmbeddedBroker, serde_of: Any) -> None:
    value = Aliased.model_validate(
        {"written": 7, "readAs": 7, "c": [7], "first": 1, "second": 2, "inner": [{"count": 7}]}
    )
    serde = serde_of(broker.registry_url, Aliased, subject=f"aliased-{serde_of.__name__}")
    assert serde.deserialize(serde.serialize(value)) == value
    assert serializers.pydantic(Aliased).deserialize(b'{"readAs": 7, "b": 8}').model_dump(exclude_defaults=True) == {
        "read": 7,
        "both": 8,
    }


class Deposit(BaseModel):
    amount: int


class Withdrawal(BaseModel):
    amount: int


class Account(BaseModel):
    entries: list[Deposit | Withdrawal | None]
    parent: Optional["Account"] = None


def test_classes_with_the_same_fields_stay_apart_or_are_rejected(broker: EmbeddedBroker) -> None:
    value = Account(
        entries=[Withdrawal(amount=1), Deposit(amount=2), None], parent=Account(entries=[Withdrawal(amount=3)])
    )
    serde, plain = (
        serializers.avro(broker.registry_url, Account),
        serializers.avro(broker.registry_url, subject="Account"),
    )
    assert serde.deserialize(data := serde.serialize(value)) == value
    assert plain.serialize(plain.deserialize(data)) == data
    with pytest.raises(TypeError, match=r"Account\.entries: two classes"):
        serializers.json_schema(broker.registry_url, Account)


def test_protobuf_fields_go_by_number_unless_the_class_selects_some(broker: EmbeddedBroker) -> None:
    def serde(**fields: Any) -> Any:
        return serializers.protobuf(broker.registry_url, pydantic.create_model("Sale", **fields), subject="sales")

    text = 'syntax = "proto3"; message Sale { int64 id = 1; int64 amount = 2; string country = 3; }'
    data = serializers.protobuf(broker.registry_url, text, subject="sales").serialize(
        {"id": 1, "amount": 100, "country": "DE"}
    )
    renamed = serde(id=int, total=(int, 0), country=str).deserialize(data)
    assert renamed.model_dump() == {"id": 1, "total": 100, "country": "DE"}
    assert serde(country=str, total=(int, 0)).deserialize(data).model_dump() == {"country": "DE", "total": 0}
    assert serde(id=int, amount=int).deserialize(data).model_dump() == {"id": 1, "amount": 100}
    with pytest.raises(ValueError, match=r"no field 'discount'.* at the number of 'amount'"):
        serde(id=int, discount=(int, 0)).deserialize(data)


def test_a_registered_protobuf_name_has_its_number(broker: EmbeddedBroker) -> None:
    def serde(fields: str) -> Any:
        text = f'syntax = "proto3"; message Gaps {{ {fields} }}'
        return serializers.protobuf(broker.registry_url, text, subject="gaps")

    data = serde("int64 id = 1; int64 gone = 2; int64 amount = 7;").serialize({"id": 1, "gone": 3, "amount": 100})
    (later := serde("int64 id = 1; int64 total = 7; string note = 8;")).serialize({})
    assert later.deserialize(data) == {"id": 1, "total": 100, "note": ""}
    guid = httpx.get(f"{broker.registry_url}/subjects/gaps/versions/1").json()["guid"]
    kind = pydantic.create_model("Gaps", id=int, total=(int, 0))
    for one in (data, b"\1" + UUID(guid).bytes + data[5:]):
        assert serializers.protobuf(broker.registry_url, kind).deserialize(one) == kind(id=1, total=100)


class Wide(BaseModel):
    count: Annotated[int, Field(ge=0, le=2**64 - 1)]
    amount: Annotated[Decimal, Field(max_digits=65, decimal_places=30)]
    extra: dict[str, Any] | None
    anything: list[Any]


def test_protobuf_classes_hold_unsigned_numbers_wide_decimals_and_json(broker: EmbeddedBroker) -> None:
    value = Wide(count=2**64 - 1, amount=WIDE, extra={"a": [1.5, None, {"b": "c"}]}, anything=[None, "x", {}])
    serde = serializers.protobuf(broker.registry_url, Wide)
    assert serde.deserialize(serde.serialize(value)) == value


class Level(Enum):
    LOW = 1


class Custom(BaseModel):
    secret: Annotated[str, pydantic.PlainSerializer(str.upper, return_type=str)]
    path: Path
    hidden: int = Field(0, exclude=True)


@dataclass
class Unusual:
    wait: timedelta
    level: Level
    tags: frozenset[str]
    pair: tuple[int, int]
    by_day: dict[date, float]
    opens: time


@pytest.mark.parametrize("serde_of", FORMATS)
def test_serializers_of_a_class_apply_and_instances_are_checked(broker: EmbeddedBroker, serde_of: Any) -> None:
    custom = serde_of(broker.registry_url, Custom, subject=f"custom-{serde_of.__name__}")
    data = custom.serialize(Custom(secret="a", path=Path("/b"), hidden=1))
    assert custom.deserialize(data) == Custom(secret="A", path=Path("/b"))
    value = Unusual(timedelta(seconds=90), Level.LOW, frozenset("ab"), (1, 2), {AT.date(): 1}, AT.time())
    for kind in (Unusual, pydantic.dataclasses.dataclass(Unusual)):
        unusual = serde_of(broker.registry_url, kind, subject=f"unusual-{serde_of.__name__}-{kind is Unusual}")
        assert vars(unusual.deserialize(unusual.serialize(kind(**vars(value))))) == vars(value)
        (wrong := kind(**vars(value))).pair = (1, "2")  # type: ignore[assignment]
        with pytest.raises(ValueError, match="pair"):
            unusual.serialize(wrong)


@pytest.mark.parametrize("serde_of", FORMATS)
def test_none_does_not_replace_a_value_with_a_default(broker: EmbeddedBroker, serde_of: Any) -> None:
    kind = make_dataclass("Counted", [("count", int, 1)])
    with pytest.raises(ValueError, match="'count'"):
        serde_of(broker.registry_url, kind, subject=f"counted-{serde_of.__name__}").serialize(kind(None))


def test_a_schema_id_in_a_header(broker: EmbeddedBroker) -> None:
    topic, serde = broker.create_topic(), serializers.json_schema(broker.registry_url, Deposit)
    payload = serde.serialize(Deposit(amount=5))[5:]
    guid = httpx.get(f"{broker.registry_url}/subjects/Deposit/versions/1").json()["guid"]
    headers = [(f"__{part}_schema_id", b"\1" + UUID(guid).bytes) for part in ("key", "value")]
    with sync.Producer(broker.bootstrap_servers) as producer:
        producer.send(topic, payload, key=payload, headers=headers)
    with sync.Producer(broker.bootstrap_servers, value_serializer=serde.serialize) as producer:
        producer.send(topic, Deposit(amount=5), key=payload, headers=headers)  # the value's header is stale
    with sync.Consumer(
        broker.bootstrap_servers,
        auto_offset_reset="earliest",
        key_deserializer=json.loads,
        value_deserializer=serde.deserialize,
    ) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        records = iter(consumer)
        first, second = next(records), next(records)
    assert [(one.key, one.value) for one in (first, second)] == [({"amount": 5}, Deposit(amount=5))] * 2
    assert list(second.headers) == headers[:1]
