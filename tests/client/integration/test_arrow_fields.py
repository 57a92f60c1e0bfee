"""`send_arrow` tells the fields of a value from those of its record, and takes what `ottla.scan` returns."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pyarrow as pa
import pydantic
import pytest
import trio

import ottla
from ottla.client import Producer as AsyncProducer
from ottla.client import Topic, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.testing.embedded import EmbeddedBroker

YESTERDAY = datetime.now(UTC).replace(microsecond=0) - timedelta(days=1)
YESTERDAY_MS = int(YESTERDAY.timestamp()) * 1000
ROW = {"timestamp": YESTERDAY, "value": 1.5, "topic": "news", "key": "k", "partition": 7, "offset": 8, "headers": "h"}
TYPES = [(name, type(value)) for name, value in ROW.items()]
STRICT: Any = {"__config__": pydantic.ConfigDict(extra="forbid")}
CLASSES: dict[str, Any] = {
    "dataclass": make_dataclass("Event", TYPES),
    "msgspec": msgspec.defstruct("Event", TYPES, forbid_unknown_fields=True),
    "pydantic": pydantic.create_model("Event", **STRICT, **{name: (kind, ...) for name, kind in TYPES}),
}


@dataclass
class Reading:
    sensor: str
    timestamp: datetime = field(default_factory=lambda: datetime.now(UTC))


@dataclass(frozen=True)
class Account:
    number: int


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(registry=True) as running:
        yield running


def send(broker: EmbeddedBroker, data: Any, topic: Any) -> None:
    with Producer(client_config=broker.client_config) as producer:
        producer.send_arrow(data, topic=topic).wait()


def only_record(broker: EmbeddedBroker, topic: Any) -> Any:
    with Consumer(client_config=broker.client_config, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        return next(iter(consumer))


def test_a_timestamp_field_does_not_get_its_default(broker: EmbeddedBroker) -> None:
    topic = Topic(broker.create_topic(), Reading)
    send(broker, pa.table({"sensor": ["a"], "timestamp": [YESTERDAY]}), topic)
    assert only_record(broker, topic).value == Reading("a", YESTERDAY)


def test_the_async_producer_keeps_a_timestamp_field(broker: EmbeddedBroker) -> None:
    async def send_async() -> None:
        async with AsyncProducer(client_config=broker.client_config) as producer:
            await producer.send_arrow(pa.table({"sensor": ["a"], "timestamp": [YESTERDAY]}), topic=topic)

    topic = Topic(broker.create_topic(), Reading)
    trio.run(send_async)
    assert only_record(broker, topic).value == Reading("a", YESTERDAY)


@pytest.mark.parametrize("kind", CLASSES.values(), ids=CLASSES)
def test_fields_with_the_names_of_a_record_s_fields_stay_in_the_value(broker: EmbeddedBroker, kind: Any) -> None:
    topic = Topic(broker.create_topic(), kind)
    send(broker, pa.Table.from_pylist([ROW]), topic)
    record = only_record(broker, topic)
    assert (record.value, record.key, list(record.headers)) == (kind(**ROW), None, [])
    assert record.timestamp_ms > YESTERDAY_MS


def test_an_alias_names_a_field(broker: EmbeddedBroker) -> None:
    class Aliased(pydantic.BaseModel, extra="allow"):
        at: datetime = pydantic.Field(alias="timestamp", default_factory=datetime.now)

    topic = Topic(broker.create_topic(), Aliased, key=str, format="json")
    send(broker, pa.table({"timestamp": [YESTERDAY], "key": ["k"]}), topic)
    record = only_record(broker, topic)
    assert (record.key, record.value.at, record.value.model_extra) == ("k", YESTERDAY, {})


def test_an_attribute_names_a_field_if_the_model_allows_it(broker: EmbeddedBroker) -> None:
    class Aliased(pydantic.BaseModel, populate_by_name=True):
        timestamp: int = pydantic.Field(0, alias="ts")

    topic = Topic(broker.create_topic(), Aliased, format="json")
    send(broker, pa.table({"timestamp": [5]}), topic)
    assert only_record(broker, topic).value.timestamp == 5


def test_a_union_has_the_fields_of_its_classes(broker: EmbeddedBroker) -> None:
    class Start(msgspec.Struct, tag=True):
        timestamp: int = 0

    class Stop(msgspec.Struct, tag=True):
        code: int

    topic: Any = Topic(broker.create_topic(), Start | Stop, format="json")
    send(broker, pa.table({"type": ["Start"], "timestamp": [5]}), topic)
    assert only_record(broker, topic).value == Start(5)


def test_underscores_name_the_record_s_fields(broker: EmbeddedBroker) -> None:
    topic = Topic(broker.create_topic(), CLASSES["pydantic"], key=str)
    own = {"_key": "own", "_timestamp": YESTERDAY_MS + 1, "_headers": [{"key": "n", "value": b"1"}]}
    send(broker, pa.Table.from_pylist([ROW | own]), topic)
    record = only_record(broker, topic)
    assert (record.key, record.timestamp_ms, list(record.headers)) == ("own", YESTERDAY_MS + 1, [("n", b"1")])
    assert dict(record.value) == ROW


@pytest.mark.parametrize(
    "row",
    [{"sensor": "a", "value": 1.5}, {"timestamp": 5, "_timestamp": YESTERDAY_MS}, {"topic": "news", "_offset": 3}],
    ids=["value-with-other-columns", "underscore", "decoded-scan"],
)
def test_columns_without_a_class_form_an_object(broker: EmbeddedBroker, row: dict[str, Any]) -> None:
    send(broker, pa.Table.from_pylist([row]), topic := broker.create_topic())
    fields = {name: value for name, value in row.items() if not name.startswith("_")}
    assert json.loads(only_record(broker, topic).value) == fields


def test_a_text_key_is_not_read_as_base64(broker: EmbeddedBroker) -> None:
    topic = Topic(broker.create_topic(), Account)
    send(broker, pa.table({"key": ["user"], "number": [1]}), topic)
    assert only_record(broker, topic).key == b"user"


def test_a_record_s_timestamp_may_have_nanoseconds(broker: EmbeddedBroker) -> None:
    times = pa.array([YESTERDAY_MS * 10**6 + 999_999], pa.timestamp("ns", "Asia/Seoul"))
    send(broker, pa.table({"value": ["v"], "timestamp": times}), topic := broker.create_topic())
    assert only_record(broker, topic).timestamp_ms == YESTERDAY_MS


def test_a_record_s_timestamp_of_another_type_is_named(broker: EmbeddedBroker) -> None:
    with pytest.raises(TypeError, match=r"'timestamp' .* string"):
        send(broker, pa.table({"n": [1], "timestamp": ["noon"]}), broker.create_topic())


def copied(broker: EmbeddedBroker, value: Any, key: Any, **declared: Any) -> Any:
    """Write a record, send a scan of its topic to another one, and return the record from there."""
    source, target = (Topic(broker.create_topic(), type(value), key=type(key), **declared) for _ in range(2))
    with Producer(client_config=broker.client_config) as producer:
        producer.send(source, value, key=key, timestamp_ms=YESTERDAY_MS + 1)
    send(broker, ottla.scan(source, client_config=broker.client_config), target)
    return only_record(broker, target)


@pytest.mark.parametrize("format_", ["avro", "protobuf", "json_schema", "json"])
def test_a_scan_is_sent_with_its_values(broker: EmbeddedBroker, format_: str) -> None:
    value = CLASSES["pydantic"](**ROW)
    assert copied(broker, value, "own", format=format_).value == value


@pytest.mark.parametrize("key", ["é\\xff", b"\xff\0", 200, -0.5, Account(3)], ids=lambda key: type(key).__name__)
def test_a_scan_is_sent_with_its_keys_and_timestamps(broker: EmbeddedBroker, key: Any) -> None:
    record = copied(broker, Reading("a", YESTERDAY), key)
    assert (record.key, record.timestamp_ms) == (key, YESTERDAY_MS + 1)


@pytest.mark.parametrize("value", ["text", 5, {"timestamp": 1}], ids=lambda value: type(value).__name__)
def test_a_scan_of_undecoded_records_is_sent_unchanged(broker: EmbeddedBroker, value: Any) -> None:
    record = copied(broker, value, 200)
    assert (record.key, record.value) == (200, value)


@pytest.mark.parametrize("format_", ["avro", "json"])
def test_a_field_that_a_scan_renames_is_sent_under_its_name(broker: EmbeddedBroker, format_: str) -> None:
    value = make_dataclass("Moved", [("_offset", int), ("_key", str)])(5, "field")
    assert copied(broker, value, "own", format=format_).value == value


def test_a_column_without_a_field_is_reported(broker: EmbeddedBroker, caplog: pytest.LogCaptureFixture) -> None:
    table = pa.table({"sensor": ["roof"], "Timestamp": [YESTERDAY], "key": [b"k"]})
    send(broker, table, Topic("misspelled", Reading))
    assert "has no field for the columns ['Timestamp']" in caplog.text


def test_a_row_of_nulls_in_a_program_s_own_table_deletes_no_key(broker: EmbeddedBroker) -> None:
    table = pa.table({"key": ["k"], "number": pa.array([None], pa.int64())})
    with pytest.raises(ValueError, match="number"):
        send(broker, table, Topic(broker.create_topic(), Account))
