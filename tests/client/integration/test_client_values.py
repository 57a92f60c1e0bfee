"""Serializers, and values that cannot be decoded."""

from __future__ import annotations

import dataclasses
import os
import pickle
import socket
from collections.abc import Iterator
from itertools import islice
from typing import Any

import pyarrow as pa
import pydantic
import pytest

from ottla.client import DecodeError, ProducerRecord, ResourceType, TopicPartition, serializers
from ottla.client.sync import Consumer, Producer, ShareConsumer
from ottla.testing.inspector import Inspector
from tests.kit.any_broker import any_broker
from tests.kit.console import serving
from tests.kit.waiting import wait_until


@dataclasses.dataclass
class Order:
    item: str
    count: int


class Model(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="orderId")


@pytest.fixture(scope="module")
def broker() -> Iterator[Inspector]:
    with any_broker() as found:
        yield found


def reading(broker: Inspector, topic: str, **how: Any) -> Consumer[Any, Any]:
    return Consumer(broker.bootstrap_servers, group_id=topic, auto_offset_reset="earliest", fetch_max_wait_ms=20, **how)


def topic_with(broker: Inspector, *values: bytes) -> str:
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_many(values, topic=topic)
    return topic


@pytest.mark.parametrize(
    ("serde", "value", "raw"),
    [
        (serializers.json(), {"tea": ["é"]}, '{"tea":["é"]}'.encode()),
        (serializers.msgspec(Order), Order("tea", 2), b'{"item":"tea","count":2}'),
        (serializers.msgspec(Order, format="msgpack"), Order("tea", 2), b"\x82\xa4item\xa3tea\xa5count\x02"),
        (serializers.pydantic(Model), Model(orderId=7), b'{"orderId":7}'),
    ],
)
def test_values_round_trip(broker: Inspector, serde: Any, value: Any, raw: bytes) -> None:
    topic, text = broker.create_topic(), serializers.string()
    with Producer(
        broker.bootstrap_servers, key_serializer=text.serialize, value_serializer=serde.serialize
    ) as producer:
        producer.send(topic, value, key="ann")
        producer.send_many([value, ("ben", None), ProducerRecord(value, key="cy")], topic=topic)
    with reading(broker, topic, key_deserializer=text.deserialize, value_deserializer=serde.deserialize) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        records = list(islice(consumer, 4))
    assert [(r.key, r.value) for r in records] == [("ann", value), (None, value), ("ben", None), ("cy", value)]
    assert (records[0].raw_key, records[0].raw_value) == (b"ann", raw)
    assert pickle.loads(pickle.dumps(records[0])).value == value


def test_a_bad_value_is_raised_in_its_place_until_the_application_seeks(broker: Inspector) -> None:
    topic = topic_with(broker, b"1", b"x", b"3")
    with reading(broker, topic, value_deserializer=int) as consumer:
        consumer.assign([at := TopicPartition(topic, 0)])
        assert [record.value for record in consumer.poll(60_000)] == [1]
        for _ in range(2):
            with pytest.raises(DecodeError, match=f"{topic}-0 at offset 1 cannot be decoded: ValueError") as caught:
                next(iter(consumer))
        assert (caught.value.record.value, consumer.positions()[at].offset) == (b"x", 1)
        consumer.seek(at, 2)
        assert [record.value for record in consumer.poll(60_000)] == [3]


def test_a_bad_value_above_the_default_size_limit_becomes_a_dead_letter(broker: Inspector) -> None:
    topic, dead = broker.create_topic(configs={"max.message.bytes": "2000000"}), broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_many([value := os.urandom(1_300_000), b"1"], topic=topic)
    with reading(broker, topic, value_deserializer=int, on_decode_error="dead_letter", dead_letter_topic=dead) as read:
        read.subscribe(topic)
        assert next(iter(read)).value == 1
    broker.assert_records(dead, [value])


@pytest.mark.parametrize("policy", ["skip", "dead_letter"])
@pytest.mark.parametrize("kind", ["consumer", "share"])
def test_bad_values_are_skipped(broker: Inspector, policy: str, kind: str) -> None:
    topic, dead = topic_with(broker, b"x", b"1", b"y", b"z", b"2"), broker.create_topic()
    how: Any = {
        "value_deserializer": int,
        "on_decode_error": policy,
        "dead_letter_topic": None if policy == "skip" else dead,
    }
    broker.admin.configs.alter(ResourceType.GROUP, topic, {"share.auto.offset.reset": "earliest"})
    wait_until(lambda: "earliest" in [one.value for one in broker.admin.configs.describe(ResourceType.GROUP, topic)])
    with (
        reading(broker, topic, **how)
        if kind == "consumer"
        else ShareConsumer(broker.bootstrap_servers, group_id=topic, **how) as consumer
    ):
        consumer.subscribe(topic)
        assert [record.value for record in islice(consumer, 2)] == [1, 2]
    letters = [(record.value, dict(record.headers)["__connect.errors.offset"]) for record in broker.records(dead)]
    assert letters == ([] if policy == "skip" else [(b"x", b"0"), (b"y", b"2"), (b"z", b"3")])


def test_a_bad_value_drops_no_other_record_from_an_arrow_batch(broker: Inspector) -> None:
    topic = topic_with(broker, b'{"n": 1}', b'{\n"n": 2}', b"", b'{"n": "text"}', b'{"n": 3}')
    with reading(broker, topic, on_decode_error="skip") as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        rows = (n for batch in consumer.arrow(pa.schema([("n", pa.int64())])) for n in batch["n"].to_pylist())
        assert list(islice(rows, 3)) == [1, 2, 3]


def test_avro_schemas_evolve_in_a_registry(broker: Inspector) -> None:
    first = {"type": "record", "name": "Order", "fields": [{"name": "item", "type": "string"}]}
    second = first | {"fields": [*first["fields"], {"name": "count", "type": "int", "default": 1}]}
    with serving("registry", "-b", broker.bootstrap_servers) as url:
        data = serializers.avro(url, first, subject="orders-value").serialize({"item": "tea"})
        assert data == b"\x00\x00\x00\x00\x01\x06tea"
        assert serializers.avro(url, subject="orders-value").serialize({"item": "tea"}) == data
        assert serializers.avro(url).deserialize(data) == {"item": "tea"}
        assert serializers.avro(url, second).deserialize(data) == {"item": "tea", "count": 1}
        with pytest.raises(ValueError, match="with 404"):
            serializers.avro(url, second, subject="orders-value", auto_register=False).serialize({"item": "tea"})
        with pytest.raises(ValueError, match="with 409"):
            serializers.avro(url, '"long"', subject="orders-value").serialize(1)


def test_an_unavailable_registry_does_not_mark_records_as_bad(broker: Inspector) -> None:
    topic = topic_with(broker, b"\x00\x00\x00\x00\x01\x06tea")
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        serde = serializers.avro(f"http://ann:secret@127.0.0.1:{unused.getsockname()[1]}")
        with reading(broker, topic, value_deserializer=serde.deserialize, on_decode_error="skip") as consumer:
            consumer.assign([at := TopicPartition(topic, 0)])
            with pytest.raises(ConnectionError, match=r"registry at http://127\.0\.0\.1"):
                consumer.poll(60_000)
            assert consumer.position(at) == 0
