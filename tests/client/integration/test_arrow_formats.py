"""`Consumer.arrow` with a schema decodes every format."""

from collections.abc import Iterator
from dataclasses import dataclass, make_dataclass
from datetime import date
from decimal import Decimal
from typing import Any

import pytest
import trio

import ottla
from ottla.client import Consumer as AsyncConsumer
from ottla.client import DecodeError, Topic, TopicPartition, serializers
from ottla.client.sync import Consumer, Producer
from ottla.testing.embedded import EmbeddedBroker


@dataclass
class Order:
    id: int
    day: date
    counts: dict[str, int]


ORDER = Order(7, date(2026, 1, 2), {"tea": 2})
ROW = {"id": 7, "day": ORDER.day, "counts": [("tea", 2)]}
FORMATS = [None, "protobuf", "json_schema", "json"]


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(registry=True) as running:
        yield running


def filled(broker: EmbeddedBroker, *values: Any, format: Any = None) -> Any:
    topic = Topic(broker.create_topic(), type(values[0]), key=str, format=format)
    with Producer(client_config=broker.client_config) as producer:
        producer.send_many([("k", value) for value in values], topic=topic)
    return topic


def rows(broker: EmbeddedBroker, topic: Any, schema: Any, count: int = 1, **settings: Any) -> list[Any]:
    settings = settings or {"client_config": broker.client_config}
    with Consumer(auto_offset_reset="earliest", **settings) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        batches, found = consumer.arrow(schema), []
        while len(found) < count:
            found += next(batches).to_pylist()
        return found


@pytest.mark.parametrize("format_", FORMATS)
def test_a_topic_s_class_gives_its_columns(broker: EmbeddedBroker, format_: Any) -> None:
    assert rows(broker, filled(broker, ORDER, None, format=format_), Order, 2) == [ROW, dict.fromkeys(ROW)]


@pytest.mark.parametrize("format_", FORMATS)
def test_the_async_consumer_decodes_a_topic_that_is_only_a_name(broker: EmbeddedBroker, format_: Any) -> None:
    async def first() -> Any:
        async with AsyncConsumer(client_config=broker.client_config, auto_offset_reset="earliest") as consumer:
            await consumer.assign([TopicPartition(topic.name, 0)])
            return await anext(consumer.arrow(Order))

    topic = filled(broker, ORDER, format=format_)
    assert trio.run(first).to_pylist() == [ROW]


@pytest.mark.parametrize("format_", FORMATS)
def test_a_schema_chooses_fields_and_parts_of_the_record(broker: EmbeddedBroker, format_: Any) -> None:
    topic, schema = filled(broker, ORDER, format=format_), {"day": date, "_key": str, "_offset": int}
    expected = [{"day": ORDER.day, "_key": "k", "_offset": 0}]
    assert rows(broker, topic, schema) == expected
    assert ottla.scan(topic, schema=schema, client_config=broker.client_config).to_arrow().to_pylist() == expected


@pytest.mark.parametrize("format_", FORMATS)
def test_another_class_may_have_only_some_fields(broker: EmbeddedBroker, format_: Any) -> None:
    day = make_dataclass("Day", [("day", date)])
    assert rows(broker, filled(broker, ORDER, format=format_), day) == [{"day": ORDER.day}]


def test_a_class_may_have_renamed_a_protobuf_field(broker: EmbeddedBroker) -> None:
    renamed = make_dataclass("Order", [("number", int), ("day", date), ("counts", dict[str, int])])
    assert rows(broker, filled(broker, ORDER, format="protobuf"), renamed)[0]["number"] == 7


def test_the_registry_may_be_that_of_the_deserializer(broker: EmbeddedBroker) -> None:
    settings = {"bootstrap_servers": broker.bootstrap_servers}
    settings["value_deserializer"] = serializers.registered(broker.registry_url).deserialize
    assert rows(broker, filled(broker, ORDER).name, Order, **settings) == [ROW]


@pytest.mark.parametrize("format_", ["json_schema", "json"])
def test_a_number_beyond_its_column_is_kept(broker: EmbeddedBroker, format_: str) -> None:
    share = make_dataclass("Share", [("part", Decimal), ("hash", int)])
    topic = filled(broker, share(Decimal(10) / 3, 2**64), format=format_)
    scanned = ottla.scan(topic, client_config=broker.client_config).to_arrow().to_pylist()
    for row in (*rows(broker, topic, share), *scanned):
        assert (Decimal(row["part"]), row["hash"]) == (Decimal(10) / 3, 2**64)


def test_a_number_after_the_sample_widens_the_scan_of_a_class(
    broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.sql.decoded.SAMPLE_RECORDS", 1)
    hashed = make_dataclass("Hashed", [("hash", int)])
    topic = filled(broker, hashed(1), hashed(2**64), format="json")
    assert ottla.scan(topic, client_config=broker.client_config).to_arrow()["hash"].to_pylist() == [1, 2**64]


@pytest.fixture(scope="module")
def with_unknown_id(broker: EmbeddedBroker) -> Any:
    topic = filled(broker, ORDER)
    with Producer(client_config=broker.client_config) as producer:
        producer.send(topic.name, b"\0\0\0\x27\x0f")
        producer.send(topic, ORDER)
    return topic


def test_an_unknown_schema_id_fails_at_its_record(broker: EmbeddedBroker, with_unknown_id: Any) -> None:
    with pytest.raises(DecodeError, match=r"at offset 1 .* 9999 is unknown"):
        rows(broker, with_unknown_id, Order, 2)


def test_an_unknown_schema_id_is_skipped_alone(broker: EmbeddedBroker, with_unknown_id: Any) -> None:
    settings = {"client_config": broker.client_config, "on_decode_error": "skip"}
    assert rows(broker, with_unknown_id, Order, 2, **settings) == [ROW, ROW]


def test_no_record_is_skipped_for_want_of_a_registry() -> None:
    with ottla.embedded() as plain, pytest.raises(ConnectionError, match="has a schema id"):  # noqa: PT012
        with Producer(client_config=plain.client_config) as producer:
            producer.send("orders", b"\0\0\0\0\1\2")
        rows(plain, "orders", Order, client_config=plain.client_config, on_decode_error="skip")
