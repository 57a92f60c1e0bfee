"""Whatever `ottla.scan` or `Consumer.arrow` returns, `send_arrow` sends as equal records."""

import enum
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any, Literal
from uuid import UUID

import msgspec
import polars as pl
import pyarrow as pa
import pydantic
import pytest
from google.protobuf import type_pb2
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

import ottla
from ottla._schemas.values import Branch
from ottla.client import Topic, TopicPartition, serializers
from ottla.client.sync import Consumer, Producer
from ottla.testing.embedded import EmbeddedBroker


class Size(enum.Enum):
    SMALL = "SMALL"
    LARGE = "LARGE"


@dataclass
class Place:
    city: str
    visits: dict[str, int]


@dataclass
class Order:
    id: int
    price: float | None
    amount: Decimal
    at: datetime
    day: date
    opens: time
    token: UUID
    size: Size
    photo: bytes
    counts: dict[str, int]
    places: list[Place]
    by_name: dict[str, Place]


class Node(msgspec.Struct):
    photo: bytes
    children: list["Node"]


class Opened(pydantic.BaseModel):
    kind: Literal["opened"] = "opened"
    id: int
    detail: str


class Closed(pydantic.BaseModel):
    kind: Literal["closed"] = "closed"
    id: int
    detail: list[int]


class Mixed(pydantic.BaseModel):
    id: int | str
    event: Opened | Closed | None
    extra: dict[str, Any]


LONGS = st.integers(-(2**63), 2**63 - 1)
TEXTS = st.sampled_from(["", "5", "true", "null", '"a"', "[1]", "{", "é"]) | st.text(max_size=5)
KEYS = st.text("ab", max_size=2)
COUNTS = st.dictionaries(KEYS, LONGS, max_size=2)
PLACES = st.builds(Place, TEXTS, COUNTS)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.sampled_from([0.1, 1e300]) | TEXTS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(KEYS, inner, max_size=2),
    max_leaves=4,
)
ORDERS = st.builds(
    Order,
    id=LONGS,
    price=st.none() | st.floats(allow_nan=False, allow_infinity=False),
    amount=st.decimals(-(10**15), 10**15, places=9),
    at=st.datetimes(timezones=st.just(UTC)),
    photo=st.binary(max_size=4),
    counts=COUNTS,
    places=st.lists(PLACES, max_size=2),
    by_name=st.dictionaries(KEYS, PLACES, max_size=2),
)
NODES = st.recursive(
    st.builds(Node, st.binary(max_size=3), st.just([])),
    lambda inner: st.builds(Node, st.binary(max_size=3), st.lists(inner, max_size=2)),
    max_leaves=4,
)
EVENTS = st.builds(Opened, id=LONGS, detail=TEXTS) | st.builds(Closed, id=LONGS, detail=st.lists(LONGS, max_size=2))
MIXED = st.builds(Mixed, id=LONGS | TEXTS, event=st.none() | EVENTS, extra=st.dictionaries(KEYS, JSON, max_size=2))
MESSAGES = st.builds(type_pb2.EnumValue, name=TEXTS, number=st.integers(-5, 5))
WITH_UNIONS = ["avro", "json_schema", "json"]
CLASSES = [
    *(pytest.param(Order, ORDERS, name, id=f"scalars-and-maps-{name}") for name in (*WITH_UNIONS, "protobuf")),
    *(pytest.param(Node, NODES, name, id=f"recursive-{name}") for name in (*WITH_UNIONS, "protobuf")),
    *(pytest.param(Mixed, MIXED, name, id=f"union-fields-{name}") for name in WITH_UNIONS),
    *(pytest.param(Opened | Closed, EVENTS, name, id=f"union-{name}") for name in WITH_UNIONS),
    pytest.param(type_pb2.EnumValue, MESSAGES, "protobuf", id="protoc"),
]


class Copies:
    """Writes records, and reads them before and after a copy through columns."""

    def __init__(self, broker: EmbeddedBroker, producer: Producer[Any, Any], consumer: Consumer[Any, Any]) -> None:
        self.broker, self.producer, self.consumer = broker, producer, consumer
        self._ends: dict[str, int] = {}

    def _assign(self, topic: Any, offset: int) -> None:
        self.consumer.assign([at := TopicPartition(topic, 0)])
        self.consumer.seek(at, offset)

    def _appended(self, topic: Any, count: int) -> int:
        """Return the offset of the first of the last `count` records."""
        (self._ends[topic],) = self.consumer.end_offsets([TopicPartition(topic, 0)]).values()
        return self._ends[topic] - count

    def write(self, topic: Any, pairs: list[Any]) -> int:
        """Return the first offset."""
        return self._appended(topic, self.producer.send_many(pairs, topic=topic).wait())

    def scan(self, topic: Any, offset: int = 0, **options: Any) -> Any:
        return ottla.scan(topic, from_=offset, client_config=self.broker.client_config, **options).to_arrow()

    def arrow(self, topic: Any, offset: int, schema: Any) -> Any:
        self._assign(topic, offset)
        batches, found = self.consumer.arrow(schema), []
        while sum(map(len, found)) < self._ends[topic] - offset:
            found.append(next(batches))
        return pa.Table.from_batches(found)

    def read(self, topic: Any, offset: int = 0) -> list[Any]:
        self._assign(topic, offset)
        records = iter(self.consumer)
        return [(one.key, one.value) for one in (next(records) for _ in range(self._ends[topic] - offset))]

    def sent(self, table: Any, topic: Any) -> list[Any]:
        return self.read(topic, self._appended(topic, self.producer.send_arrow(table, topic=topic).wait()))

    def topics(self, kind: Any, **options: Any) -> list[Any]:
        return [Topic(self.broker.create_topic(), kind, **{"key": str} | options) for _ in range(2)]


@pytest.fixture(scope="module")
def copies(broker: EmbeddedBroker) -> Iterator[Copies]:
    config: Any = {"client_config": broker.client_config}
    with Producer(**config) as producer, Consumer(fetch_max_wait_ms=5, **config) as consumer:
        yield Copies(broker, producer, consumer)


@pytest.mark.parametrize("examples", [3, pytest.param(60, marks=pytest.mark.soak)])
@pytest.mark.parametrize(("kind", "values", "format_"), CLASSES)
def test_columns_are_sent_as_equal_instances(
    copies: Copies, kind: Any, values: Any, format_: str, examples: int
) -> None:
    source, target = copies.topics(kind, format=format_)

    @settings(max_examples=examples, deadline=None, suppress_health_check=list(HealthCheck), phases=[Phase.generate])
    @given(st.lists(values, min_size=3, max_size=6))
    def check(written: list[Any]) -> None:
        pairs = [(f"k{number}", value) for number, value in enumerate([*written, None])]
        offset = copies.write(source, pairs)
        assert copies.sent(copies.scan(source, offset), target) == pairs
        assert copies.sent(copies.arrow(source, offset, kind), target) == [(None, value) for _, value in pairs]
        assert copies.sent(copies.arrow(source, offset, None), target) == pairs

    check()


def record(name: str, **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": type_} for key, type_ in fields.items()]}


def logical(base: str, name: str, **more: Any) -> dict[str, Any]:
    return {"type": base, "logicalType": name} | more


def proto(text: str) -> Callable[[str], Any]:
    imports = 'import "google/protobuf/timestamp.proto"; import "google/protobuf/struct.proto";'
    return lambda url: serializers.protobuf(url, f'syntax = "proto3"; {imports} {text}')


def avro(schema: Any) -> Callable[[str], Any]:
    return lambda url: serializers.avro(url, json.dumps(schema))


def json_schema(schema: Any) -> Callable[[str], Any]:
    return lambda url: serializers.json_schema(url, schema)


def closed(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "additionalProperties": False}


TEXT, NUMBER = {"type": "string"}, {"type": "integer"}
ALIKE = [record("A", n="int"), record("B", n="int")]
DICTS = {
    "avro-branches": (
        avro(record("R", id="int", f=["null", "string", "bytes", "float", "double", *ALIKE])),
        [{"id": 1, "f": value} for value in (None, "a", b"a", 0.1, ("A", {"n": 1}), ("B", {"n": 1}))],
    ),
    "avro-root-union": (avro([record("A", n="int"), record("B", n="int", m="int")]), [{"n": 1}, {"n": 1, "m": 2}]),
    "avro-scalar": (avro({"type": "map", "values": "bytes"}), [{"a": b"\xff"}, {}]),
    "avro-times": (
        avro(record("R", day=logical("int", "date"), at=logical("long", "timestamp-nanos"))),
        [{"day": 2**31 - 1, "at": 1}, {"day": 0, "at": -1}],
    ),
    "avro-wide-decimal": (
        avro(record("R", n=logical("bytes", "decimal", precision=60, scale=20))),
        [{"n": Decimal("1" * 40 + ".5")}],
    ),
    "avro-captured": (
        avro(record("R", day={"type": "int", "connect.name": "io.debezium.time.Date"}, value="string")),
        [{"day": 20_000, "value": "v"}],
    ),
    "protobuf-fields": (
        proto("message M { uint64 n = 1; map<int32, bytes> m = 2; google.protobuf.Value v = 3; }"),
        [{"n": 2**64 - 1, "m": {-1: b"\xff"}, "v": value} for value in ({"a": [1.5]}, "5", 5.0, None)],
    ),
    "protobuf-nanoseconds": (
        proto("message M { google.protobuf.Timestamp at = 1; }"),
        [{"at": "2026-01-02T03:04:05.123456789Z"}],
    ),
    "protobuf-partial-dates": (
        proto('import "google/type/date.proto"; message M { google.type.Date day = 1; }'),
        [{"day": date(2026, 3, 14)}, {"day": {"year": 0, "month": 3, "day": 14}}],
    ),
    "protobuf-second-message": (
        proto("message A { int32 n = 1; } message B { string s = 1; A a = 2; }"),
        [Branch.of("B", {"s": "x", "a": {"n": 1}})],
    ),
    "protobuf-several-messages": (
        proto("message A { int32 n = 1; } message B { int32 n = 1; }"),
        [{"n": 1}, Branch.of("B", {"n": 2})],
    ),
    "json-optional": (json_schema(closed(a=TEXT, b=closed(c=NUMBER))), [{"a": "x"}, {"b": {}}, {"b": {"c": 1}}]),
    "json-mixed": (json_schema(closed(a={})), [{"a": value} for value in (5, "5", "text", [1], {"b": None})]),
    "json-wide-integer": (json_schema(closed(a=NUMBER)), [{"a": 2**64 + 1}, {"a": -1}]),
    "json-alternatives": (
        json_schema({"oneOf": [closed(k={"const": "a"}, v=TEXT), closed(k={"const": "b"}, v=NUMBER, w=TEXT)]}),
        [{"k": "a", "v": "5"}, {"k": "b", "v": 5, "w": "x"}],
    ),
}


@pytest.mark.parametrize(("serde", "values"), DICTS.values(), ids=DICTS)
def test_a_scan_is_sent_with_the_same_bytes(copies: Copies, serde: Callable[[str], Any], values: list[Any]) -> None:
    source, target = copies.topics(serde(copies.broker.registry_url))
    copies.write(source, [("k", value) for value in (*values, None)])
    copies.sent(copies.scan(source, registry=True), target)
    assert copies.scan(target.name)["value"].to_pylist() == copies.scan(source.name)["value"].to_pylist()


def test_a_consumer_takes_the_schema_of_a_scan(copies: Copies) -> None:
    serde, values = DICTS["avro-branches"]
    source, _ = copies.topics(serde(copies.broker.registry_url))
    copies.write(source, [("k", value) for value in values])
    table = copies.scan(source, registry=True)
    assert copies.arrow(source, 0, table.schema).to_pylist() == table.to_pylist()


def test_json_without_a_schema_is_sent_to_a_name_as_equal_json(copies: Copies) -> None:
    values = [{"n": 2**64, "mixed": value, "inner": {"mixed": value}} for value in (5, "5", [1], {"a": 0.1})]
    source, target = copies.topics(dict)
    copies.write(source, [("k", value) for value in values])
    sent = copies.sent(copies.scan(source.name, registry=True), target.name)
    assert [json.loads(value) for _, value in sent] == values


@pytest.mark.parametrize("format_", WITH_UNIONS)
def test_a_scan_is_sent_after_polars_has_dropped_its_metadata(copies: Copies, format_: str) -> None:
    @dataclass
    class Row:
        id: int | str
        counts: dict[str, int]

    pairs = [("k", Row(value, {"a": 1})) for value in (5, "5", "text")]
    source, target = copies.topics(Row, format=format_)
    copies.write(source, pairs)
    assert copies.sent(pl.DataFrame(copies.scan(source)), target) == pairs


@pytest.mark.parametrize("formats", [("avro", "json_schema"), ("json_schema", "avro"), ("json", "avro")], ids="-".join)
def test_a_scan_is_sent_in_another_format(copies: Copies, formats: tuple[str, str]) -> None:
    pairs = [("k", Mixed(id="5", event=Closed(id=1, detail=[2]), extra={"a": [1]}))]
    source, target = (copies.topics(Mixed, format=format_)[0] for format_ in formats)
    copies.write(source, pairs)
    assert copies.sent(copies.scan(source), target) == pairs


@pytest.mark.parametrize("format_", [*WITH_UNIONS, "protobuf"])
def test_a_key_with_a_schema_is_sent(copies: Copies, format_: str) -> None:
    pairs = [(Node(b"\xff", []), Place("Ulm", {}))]
    source, target = copies.topics(Place, key=Node, format=format_)
    copies.write(source, pairs)
    assert copies.sent(copies.scan(source), target) == pairs
