"""The registry serdes with classes, in the clients and in Streams."""

import asyncio
import enum
import json
import socket
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any, Optional
from uuid import UUID

import anyio
import httpx
import msgspec
import pydantic
import pytest

import ottla
from ottla.client import (
    Consumer,
    DecodeError,
    Producer,
    ProducerRecord,
    ShareConsumer,
    TopicPartition,
    serializers,
    sync,
)
from ottla.streams import StreamsBuilder, TopologyTestDriver
from ottla.streams.config import log_and_continue
from ottla.streams.errors import StreamsError
from ottla.streams.serdes import BYTES, STRING
from ottla.testing.embedded import EmbeddedBroker

FORMATS = [serializers.avro, serializers.protobuf, serializers.json_schema]


class Size(enum.Enum):
    SMALL = "small"
    LARGE = "large"


@dataclass
class Line:
    name: str
    next: Optional["Line"] = None


class Fields:
    id: UUID
    amount: Decimal
    at: datetime
    day: date
    opens: time
    photo: bytes
    lines: list[Line]
    counts: dict[int, float]
    paid: bool
    note: str | None = None
    size: Size = Size.LARGE
    since: datetime | None = datetime(2000, 1, 1, tzinfo=UTC)


def order_class(base: str) -> Any:
    namespace = {name: value for name, value in vars(Fields).items() if name not in ("__dict__", "__weakref__")}
    kind = type("Order", {"pydantic": (pydantic.BaseModel,), "msgspec": (msgspec.Struct,)}.get(base, ()), namespace)
    return dataclass(kind) if base == "dataclass" else kind


ORDER = {
    "id": UUID(int=7),
    "amount": Decimal("-12.50"),
    "at": datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
    "day": date(2026, 1, 2),
    "opens": time(9, 30),
    "photo": b"png",
    "lines": [Line("tea", Line("milk"))],
    "counts": {1: 0.5},
    "paid": False,
}


@pytest.mark.parametrize("base", ["pydantic", "dataclass", "msgspec"])
@pytest.mark.parametrize("serde_of", FORMATS)
def test_a_class_round_trips_and_becomes_columns(broker: EmbeddedBroker, serde_of: Any, base: str) -> None:
    kind, topic = order_class(base), broker.create_topic()
    serde, order = serde_of(broker.registry_url, kind), kind(**ORDER)
    with sync.Producer(broker.bootstrap_servers, value_serializer=serde.serialize) as producer:
        producer.send(topic, order)
        with pytest.raises(TypeError, match="Order expected, got dict"):
            producer.send(topic, ORDER)
    assert f"{topic}-value" in httpx.get(f"{broker.registry_url}/subjects").json()
    with sync.Consumer(
        broker.bootstrap_servers, auto_offset_reset="earliest", value_deserializer=serde.deserialize
    ) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        assert next(iter(consumer)).value == order
    (row,) = ottla.scan(topic, servers=broker.bootstrap_servers, registry=broker.registry_url).to_arrow().to_pylist()
    assert all(row[name] == ORDER[name] for name in ("amount", "at", "day", "opens", "paid"))
    assert (row["id"], row["size"], row["counts"], row["_offset"]) == (str(UUID(int=7)), "large", [("1", 0.5)], 0)
    assert json.loads(row["lines"][0]["next"]) == {"name": "milk", "next": None}


@pytest.mark.parametrize("serde_of", FORMATS)
def test_a_class_evolves(broker: EmbeddedBroker, serde_of: Any) -> None:
    def version(**fields: Any) -> tuple[Any, Any]:
        kind = pydantic.create_model("Click", **fields)
        return kind, serde_of(broker.registry_url, kind, subject=f"clicks-{serde_of.__name__}")

    (old, first), (new, second) = version(page=(str, ...)), version(page=(str, ...), count=(int, 1))
    assert second.deserialize(first.serialize(old(page="/"))) == new(page="/", count=1)
    assert first.deserialize(second.serialize(new(page="/", count=2))) == old(page="/")
    other, third = version(page=(float, ...))
    with pytest.raises(ValueError, match="with 409"):
        third.serialize(other(page=1))


@pytest.mark.parametrize("serde_of", FORMATS)
def test_a_strict_model_reads_what_it_writes(broker: EmbeddedBroker, serde_of: Any) -> None:
    by_config = pydantic.create_model("Box", size=(Size, ...), __config__={"strict": True})
    by_field = pydantic.create_model("Bag", size=(Size, pydantic.Field(strict=True)))
    outer = pydantic.create_model("Parcel", box=(by_config, ...))
    for value in (by_config(size=Size.SMALL), by_field(size=Size.SMALL), outer(box=by_config(size=Size.SMALL))):
        serde = serde_of(broker.registry_url, type(value), subject=broker.create_topic())
        assert serde.deserialize(serde.serialize(value)) == value


def test_a_field_that_the_format_lacks_is_named() -> None:
    @dataclass
    class Loose:
        extra: list[Any] = field(default_factory=list)

    with pytest.raises(TypeError, match=r"Loose\.extra.*json_schema"):
        serializers.avro("http://unused", Loose)
    with pytest.raises(TypeError, match=r"Moment\.at.*json_schema"):
        serializers.protobuf("http://unused", Moment)


@pytest.fixture
def silent() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_silent_registry_blocks_no_event_loop(broker: EmbeddedBroker, silent: str, backend: str) -> None:
    """A call that blocked would end with the registry's `ConnectionError` instead of the cancellation."""
    topic, serde, servers = broker.create_topic(), serializers.avro(silent, Line), broker.bootstrap_servers
    with sync.Producer(servers) as plain:
        plain.send(topic, data := b"\0\0\0\0\1rest")

    async def times_out(function: Any, *arguments: Any, **keywords: Any) -> None:
        with pytest.raises(TimeoutError):
            await within_limit(function(*arguments, **keywords))

    async def within_limit(call: Any) -> None:
        if backend == "asyncio":
            async with asyncio.timeout(0.2):
                await call
        else:
            with anyio.fail_after(0.2):
                await call

    async def main() -> None:
        async with Producer(servers, value_serializer=serde.serialize) as producer:
            await times_out(producer.send, topic, Line("tea"))
            await times_out(producer.send_many, [Line("tea")], topic=topic)
        await times_out(serde.deserialize_async, data)
        async with Consumer(
            servers, auto_offset_reset="earliest", value_deserializer=lambda data: [serde.deserialize(data)]
        ) as consumer:
            await consumer.assign([at := TopicPartition(topic, 0)])
            await times_out(consumer.poll, 60_000)
            while consumer.high_watermark(at) < 1:
                await times_out(consumer.poll, 60_000)
            await times_out(consumer.poll, 60_000)
            assert consumer.position(at) == 0

    anyio.run(main, backend=backend)


def test_records_keep_their_order_around_lookups(broker: EmbeddedBroker) -> None:
    first, second = broker.create_topic(), broker.create_topic()
    servers, lines = broker.bootstrap_servers, [Line(str(n)) for n in range(6)]
    broker.admin.configs.alter(ottla.client.ResourceType.GROUP, "sharers", {"share.auto.offset.reset": "earliest"})

    async def main() -> None:
        async with Producer(
            servers, value_serializer=serializers.avro(broker.registry_url, Line).serialize
        ) as producer:
            records = (ProducerRecord(line, topic=first if n < 2 else second) for n, line in enumerate(lines))
            assert len(await producer.send_many(records)) == 6
        read = serializers.avro(broker.registry_url, Line).deserialize
        async with ShareConsumer(servers, group_id="sharers", value_deserializer=read) as sharer:
            await sharer.subscribe(second)
            record = await anext(sharer)
            assert (record.value, sharer.delivery_count(record)) == (lines[2], 1)
            assert [(await anext(sharer)).value for _ in range(3)] == lines[3:]

    anyio.run(main)


def test_an_unknown_id_names_its_record(broker: EmbeddedBroker) -> None:
    topic, read = broker.create_topic(), serializers.registered(broker.registry_url).deserialize
    with sync.Producer(broker.bootstrap_servers) as producer:
        producer.send(topic, b"\0\0\0\x27\x0f")
    with sync.Consumer(broker.bootstrap_servers, auto_offset_reset="earliest", value_deserializer=read) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        with pytest.raises(DecodeError, match=f"{topic}-0 at offset 0 .* schema id 9999 is unknown"):
            consumer.poll(60_000)


def test_ids_are_looked_up_in_the_context_of_the_subject(broker: EmbeddedBroker) -> None:
    serializers.avro(broker.registry_url, '"long"', subject="default-context").serialize(1)
    serde = serializers.avro(broker.registry_url, '"string"', subject=":.eu:names-value")
    assert serde.deserialize(serde.serialize("ann")) == "ann"


def test_streams_uses_the_same_serdes_and_skips_nothing_in_an_outage(broker: EmbeddedBroker) -> None:
    def topology(serde: Any) -> Any:
        builder = StreamsBuilder()
        builder.table("lines", key_serde=STRING, value_serde=serde).to_stream().to("copies", value_serde=serde)
        return builder.build()

    serde, lenient = (
        serializers.avro(broker.registry_url, Line),
        {"deserialization.exception.handler": log_and_continue},
    )
    with TopologyTestDriver(topology(serde)) as driver:
        driver.create_input_topic("lines", STRING, serde).pipe_input("a", Line("tea"))
        assert driver.create_output_topic("copies", STRING, serde).read_values_to_list() == [Line("tea")]
    assert {"lines-value", "copies-value"} <= set(httpx.get(f"{broker.registry_url}/subjects").json())
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        down = serializers.avro(f"http://127.0.0.1:{unused.getsockname()[1]}", Line)
        with TopologyTestDriver(topology(down), lenient) as driver, pytest.raises(StreamsError, match="unavailable"):
            driver.create_input_topic("lines", STRING, BYTES).pipe_input("a", serde.serialize(Line("tea")))


def test_a_cluster_has_a_registry_too() -> None:
    with ottla.embedded(brokers=2, registry=True) as cluster:
        assert serializers.avro(cluster.registry_url, Line).serialize(Line("a")) == b"\0\0\0\0\1\2a\0"
    with pytest.raises(ValueError, match="no schema registry is running"):
        _ = cluster.registry_url


class Opened(msgspec.Struct, tag=True):
    id: int


class Closed(msgspec.Struct, tag=True):
    id: int


class Moment(pydantic.BaseModel):
    at: date | datetime
    number: float | int | None


class Log(pydantic.BaseModel):
    last: Moment | None


def test_a_value_is_written_in_its_own_branch_of_a_union(broker: EmbeddedBroker) -> None:
    event = msgspec.defstruct("Event", [("what", Opened | Closed)])
    events = serializers.avro(broker.registry_url, event)
    assert [events.serialize(event(kind(1)))[5] for kind in (Opened, Closed)] == [0, 2]  # the index, in zigzag
    logs = serializers.avro(broker.registry_url, Log)
    for at, number in [(datetime(2026, 1, 2, 3, tzinfo=UTC), 2**60 + 1), (date(2026, 1, 2), 1.0), (date.min, None)]:
        log = Log(last=Moment(at=at, number=number))
        assert repr(logs.deserialize(logs.serialize(log))) == repr(log)


def test_records_outlive_the_soft_deletion_of_a_referenced_schema(broker: EmbeddedBroker) -> None:
    def register(name: str, field_type: str, *references: dict[str, Any]) -> int:
        schema = {"type": "record", "name": name, "fields": [{"name": "a", "type": field_type}]}
        body = {"schema": json.dumps(schema), "references": references}
        return int(httpx.post(f"{broker.registry_url}/subjects/{name}/versions", json=body).json()["id"])

    register("Child", "int")
    schema_id = register("Parent", "Child", {"name": "Child", "subject": "Child", "version": 1})
    for subject in ("Parent", "Child"):
        assert httpx.delete(f"{broker.registry_url}/subjects/{subject}").json() == [1]
    data = b"\0" + schema_id.to_bytes(4) + b"\2"
    assert serializers.registered(broker.registry_url).deserialize(data) == {"a": {"a": 1}}
