"""What the writer of a class accepts, its readers accept."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal

import pydantic
import pytest

import ottla
from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.registry.framing import with_id
from ottla._schemas.registry.lookup import Schemas
from ottla.client import Topic, serializers
from ottla.client.sync import Producer
from ottla.testing.embedded import EmbeddedBroker

FORMATS = ["avro", "protobuf", "json_schema", "json"]


def serde_of(broker: EmbeddedBroker, kind: Any, format_: str) -> Any:
    if format_ == "json":
        return Topic("t", kind, format="json").value_serde
    return getattr(serializers, format_)(broker.registry_url, kind, subject=broker.create_topic())


def reread(broker: EmbeddedBroker, value: Any, format_: str, kind: Any = None) -> Any:
    serde = serde_of(broker, kind or type(value), format_)
    return serde.deserialize(serde.serialize(value))


class Line(pydantic.BaseModel, extra="forbid"):
    count: int
    at: datetime = datetime(2026, 1, 2, tzinfo=UTC)

    @pydantic.computed_field(alias="twice")
    def doubled(self) -> int:
        return 2 * self.count


class StrictLine(Line, strict=True):
    pass


class OpenLine(Line, extra="allow"):
    pass


class LineWithInit(Line):
    def __init__(self, **fields: Any) -> None:
        super().__init__(**fields)


class Cart(pydantic.BaseModel):
    lines: list[Line]
    first: Line
    secret: str = pydantic.Field("", exclude=True)


class Parsed(Line):
    raw: pydantic.Json[list[int]]


@pydantic.dataclasses.dataclass(config={"extra": "forbid"})
class Square:
    side: int

    @pydantic.computed_field
    def area(self) -> int:
        return self.side**2


COMPUTED = [
    *(kind(count=2) for kind in (Line, StrictLine, OpenLine, LineWithInit)),
    Cart(lines=[Line(count=1)], first=Line(count=3)),
    Parsed(count=1, raw="[1]"),
    Square(3),
]


@pytest.mark.parametrize("format_", FORMATS)
@pytest.mark.parametrize("value", COMPUTED, ids=lambda value: type(value).__name__)
def test_a_model_ignores_its_computed_fields(broker: EmbeddedBroker, value: Any, format_: str) -> None:
    assert reread(broker, value, format_) == value


def test_a_model_with_computed_fields_still_forbids_others() -> None:
    with pytest.raises(ValueError, match="thrice"):
        Topic("t", Line, format="json").value_serde.deserialize(b'{"count": 1, "twice": 2, "thrice": 3}')


class Login(pydantic.BaseModel):
    name: str
    password: str = pydantic.Field(exclude=True)


class Priced(pydantic.BaseModel):
    price: Annotated[int, pydantic.PlainSerializer(lambda cents: f"{cents} ct", return_type=str)]


@pytest.mark.parametrize("format_", FORMATS)
@pytest.mark.parametrize("value", [Login(name="a", password="b"), Priced(price=5)], ids=["excluded", "serializer"])
def test_a_model_that_cannot_read_itself_is_not_written(broker: EmbeddedBroker, value: Any, format_: str) -> None:
    with pytest.raises(ValueError, match=r"cannot read what it writes: the field '(password|price)'"):
        serde_of(broker, type(value), format_).serialize(value)


class Opened(pydantic.BaseModel):
    kind: Literal["opened"] = "opened"
    id: int


class Closed(pydantic.BaseModel):
    kind: Literal["closed"] = "closed"
    id: int


@dataclass
class Envelope:
    event: Closed


@pytest.mark.parametrize("format_", ["avro", "json_schema", "json"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        pytest.param(Opened | Closed, Closed(id=1), id="union"),
        pytest.param(Annotated[Opened | Closed, pydantic.Field(discriminator="kind")], Closed(id=1), id="tagged"),
        pytest.param(list[Closed], [Closed(id=1)], id="list"),
        pytest.param(Envelope, Envelope(Closed(id=1)), id="dataclass"),
    ],
)
def test_a_type_may_contain_models(broker: EmbeddedBroker, kind: Any, value: Any, format_: str) -> None:
    assert reread(broker, value, format_, kind) == value


class Price(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(max_digits=10)


@pytest.mark.parametrize("format_", FORMATS)
def test_max_digits_may_be_on_either_side_of_the_point(broker: EmbeddedBroker, format_: Any) -> None:
    amounts = [Decimal(text) for text in ("12.34", "9999999999", "0.0000000001")]
    topic = Topic(broker.create_topic(), Price, format=format_)
    with Producer(client_config=broker.client_config) as producer:
        producer.send_many([Price(amount=amount) for amount in amounts], topic=topic)
    assert ottla.scan(topic, client_config=broker.client_config).to_arrow()["amount"].to_pylist() == amounts
    assert reread(broker, Price(amount=amounts[1]), format_).amount == amounts[1]


@dataclass
class Sale:
    amount: Decimal = Decimal(0)
    at: datetime = datetime(2026, 1, 2, tzinfo=UTC)


@pytest.mark.parametrize("format_", ["avro", "protobuf"])
@pytest.mark.parametrize(
    "sale",
    [Sale(amount=Decimal(10) ** 30), Sale(at=datetime.max.replace(tzinfo=timezone(-timedelta(hours=5))))],
    ids=["more-digits-than-the-schema", "after-9999-in-utc"],
)
def test_a_value_that_a_reader_could_not_hold_is_not_written(broker: EmbeddedBroker, sale: Sale, format_: str) -> None:
    with pytest.raises(ValueError, match=r"the field '(amount|at)'"):
        serde_of(broker, Sale, format_).serialize(sale)


@dataclass
class Anniversary:
    year: int
    month: int
    day: int


@pytest.mark.parametrize("year", [0, 2026])
def test_a_class_reads_a_protobuf_date_as_its_fields(broker: EmbeddedBroker, year: int) -> None:
    @dataclass
    class Person:
        born: Anniversary

    text = 'syntax = "proto3"; import "google/type/date.proto"; message Person { google.type.Date born = 1; }'
    writer = serializers.protobuf(broker.registry_url, text, subject=broker.create_topic())
    data = writer.serialize({"born": {"year": year, "month": 3, "day": 14}})
    assert serde_of(broker, Person, "protobuf").deserialize(data) == Person(Anniversary(year, 3, 14))


def test_a_date_beyond_9999_fails_only_a_class_that_has_its_field(broker: EmbeddedBroker) -> None:
    text = """{"type": "record", "name": "R", "fields": [
        {"name": "id", "type": "long"}, {"name": "until", "type": {"type": "int", "logicalType": "date"}}]}"""
    schemas = Schemas(broker.registry_url)
    schema_id = schemas.run(schemas.registry().schema_id(broker.create_topic(), text, "AVRO", register=True))
    # pydantic would take this number of days for the seconds of 35 days.
    data = with_id(schema_id, AvroCodec({"": text}).write({"id": 1, "until": 35 * 86_400}))
    assert serde_of(broker, pydantic.create_model("R", id=(int, ...)), "avro").deserialize(data).id == 1
    with pytest.raises(ValueError, match="OutOfRange"):
        serde_of(broker, pydantic.create_model("R", until=(date, ...)), "avro").deserialize(data)
