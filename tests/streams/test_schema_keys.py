"""Keys with a schema id, on three partitions: the right result, or a stop that names the cause."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import date, datetime
from pathlib import Path
from typing import Any
from uuid import UUID

import httpx
import pydantic
import pytest

from ottla._schemas.registry.subjects import topic_of
from ottla.client import serializers, sync
from ottla.client.lowlevel import partition_for
from ottla.streams import (
    KeyQuery,
    Materialized,
    Streams,
    StreamsBuilder,
    StreamsError,
    TimeWindows,
    Topology,
    TopologyTestDriver,
    serdes,
)
from ottla.streams.config import log_and_continue
from ottla.streams.key_partitions import WritersPlacement
from ottla.testing.embedded import EmbeddedBroker
from tests.streams.lab import Lab, contents, until

FORMATS = [serializers.avro, serializers.protobuf, serializers.json_schema]
JSON = serdes.JSON
REGION = {"name": "region", "type": ["null", "string"], "default": None}


class Key(pydantic.BaseModel, frozen=True):
    id: int


def key_class(**fields: Any) -> Any:
    return pydantic.create_model("Key", __config__={"frozen": True}, **fields)


@dataclass
class Setup:
    lab: Lab
    url: str

    def capture(self, topic: str, rows: dict[int, Any], *added: Any, at_ms: int = 1000, **fields: Any) -> None:
        """Write as change capture does: each table has a separate key schema."""
        own = [{"name": "id", "type": "int", "default": 0}, *added]
        schema = {"type": "record", "name": "Key", "namespace": topic.replace("-", "_"), "fields": own}
        keys = serializers.avro(self.url, schema)
        with sync.Producer(
            self.lab.servers, key_serializer=keys.serialize, value_serializer=JSON.serialize
        ) as producer:
            for number, row in rows.items():
                key = {"id": number} | {field["name"]: fields.get(field["name"]) for field in added}
                producer.send(topic, row, key=key, timestamp_ms=at_ms)

    def table(self, builder: StreamsBuilder, topic: str, kind: Any = Key, store: str | None = None) -> Any:
        keys = serializers.avro(self.url, kind)
        return builder.table(topic, Materialized(name=store), key_serde=keys, value_serde=JSON)

    def stream(self, builder: StreamsBuilder, topic: str) -> Any:
        return builder.stream(topic, key_serde=serializers.avro(self.url, Key), value_serde=JSON)

    def run(self, builder: StreamsBuilder, more: dict[str, str] | None = None) -> Streams:
        settings = {"processing.guarantee": "at_least_once", "commit.interval.ms": 50}
        lenient = {"deserialization.exception.handler": log_and_continue}
        return Streams(builder.build(), self.lab.config() | settings | lenient | (more or {}))

    def stops(self, builder: StreamsBuilder, text: str) -> None:
        streams = self.run(builder)
        streams.start()
        try:
            until(lambda: streams.error)
        finally:
            streams.close()
        assert text in str(streams.error)


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker(tmp_path_factory.mktemp("keys") / "d", registry=True) as started:
        yield started


@pytest.fixture
def setup(broker: EmbeddedBroker, tmp_path: Path) -> Setup:
    return Setup(Lab(broker.bootstrap_servers, tmp_path), broker.registry_url)


def rows(streams: Streams, store: str = "result") -> dict[int, Any]:
    return {key.id: value for key, value in contents(streams, store).items()}


def pair(one: Any, other: Any) -> list[Any]:
    return [one, other]


RESULT: Any = Materialized(name="result", value_serde=JSON)


def test_a_foreign_key_join_of_captured_tables_has_all_rows(setup: Setup) -> None:
    orders, customers = setup.lab.topic("orders", 3), setup.lab.topic("customers", 3)
    setup.capture(customers, {n: f"c{n}" for n in range(10)})
    setup.capture(orders, {n: n % 10 for n in range(30)})
    builder = StreamsBuilder()
    setup.table(builder, orders).join(setup.table(builder, customers), pair, RESULT, foreign_key=lambda n: Key(id=n))
    with setup.run(builder) as streams:
        until(lambda: rows(streams) == {n: [n % 10, f"c{n % 10}"] for n in range(30)})
        assert all(streams.query("result", KeyQuery(key=Key(id=n))) for n in range(30))
        setup.capture(customers, dict.fromkeys(range(9)) | {9: "new"}, REGION, at_ms=2000)
        until(lambda: rows(streams) == {n: [9, "new"] for n in (9, 19, 29)})
    subjects = httpx.get(f"{setup.url}/subjects").json()
    assert f"{setup.lab.name}-result-changelog-key" in subjects
    assert "Key" not in subjects


def test_tables_with_different_key_schemas_and_versions_are_joined(setup: Setup) -> None:
    one, other, everywhere = (setup.lab.topic(name, count) for name, count in (("a", 3), ("b", 2), ("c", 3)))
    for topic in (one, everywhere):
        setup.capture(topic, dict.fromkeys(range(40), "old"))
        setup.capture(topic, dict.fromkeys(range(20), "new") | dict.fromkeys(range(20, 30)), REGION, at_ms=2000)
        setup.capture(topic, dict.fromkeys(range(5), "newest"), at_ms=3000)
    setup.capture(other, {n: n for n in range(40)})
    expected = {n: "newest" if n < 5 else "new" if n < 20 else "old" for n in (*range(20), *range(30, 40))}
    builder = StreamsBuilder({"topology.optimization": "all"})
    setup.table(builder, one).join(setup.table(builder, other), pair, RESULT)
    builder.global_table(
        everywhere, Materialized(name="all"), key_serde=serializers.avro(setup.url, Key), value_serde=JSON
    )
    with setup.run(builder, {"group.protocol": "streams", "processing.guarantee": "exactly_once_v2"}) as streams:
        until(lambda: rows(streams) == {n: [value, n] for n, value in expected.items()})
        assert rows(streams, "all") == expected


@pytest.mark.slow
def test_a_rekeyed_stream_follows_the_writer_of_its_table(setup: Setup) -> None:
    clicks, customers, out = (setup.lab.topic(name, 3) for name in ("clicks", "customers", "out"))
    setup.capture(customers, {n: f"c{n}" for n in range(30)})
    setup.capture(clicks, {n + 100: n for n in range(30)}, at_ms=2000)
    builder, keys = StreamsBuilder(), serializers.avro(setup.url, Key)
    by_customer = setup.stream(builder, clicks).select_key(lambda _, n: Key(id=n))
    by_customer.join(setup.table(builder, customers), pair, key_serde=keys).to(out, value_serde=JSON)
    with setup.run(builder):
        found = setup.lab.read(out, lambda records: len(records) >= 30)
    assert sorted(json.loads(record.value or b"") for record in found) == [[n, f"c{n}"] for n in range(30)]
    setup.capture(customers, {0: "new"}, REGION)
    setup.stops(builder, f"keys of the latest version of {customers}-key have the schema id")
    setup.lab.name += "b"  # from the start, it meets the keys of the first version
    setup.stops(builder, "Its writer uses another schema id")
    setup.lab.name += "c"  # the remedy in the docs
    table = setup.table(builder := StreamsBuilder(), customers, store="input").to_stream().repartition()
    table = table.to_table(Materialized(name="result", key_serde=keys, value_serde=JSON))
    setup.stream(builder, clicks).repartition().join(table, pair)
    with setup.run(builder) as streams:
        until(lambda: rows(streams) == {n: f"c{n}" for n in range(30)} | {0: "new"})


@pytest.mark.parametrize(
    ("base", "name", "stored", "value"),
    [
        ("string", "data.Uuid", str(UUID(int=7)), UUID(int=7)),
        ("int", "time.Date", 3, date(1970, 1, 4)),
        ("string", "time.ZonedTimestamp", "2027-01-15T10:00:00.000000Z", datetime.fromisoformat("2027-01-15T11+01")),
        ("long", "time.MicroTimestamp", 5, datetime.fromisoformat("1970-01-01T00:00:00.000005Z")),
    ],
)
def test_a_typed_key_is_in_the_partition_of_its_captured_form(
    setup: Setup, base: str, name: str, stored: Any, value: Any
) -> None:
    topic, kind = f"{setup.lab.name}-rows", key_class(id=(type(value), ...))
    field = {"name": "id", "type": {"type": base, "connect.name": f"io.debezium.{name}"}}
    schema = {"type": "record", "name": "Key", "fields": [field]}
    data = serializers.avro(setup.url, schema, subject=f"{topic}-key").serialize({"id": stored})
    placement = WritersPlacement(topic, serializers.avro(setup.url, kind), f"{topic}-placement", is_known=True)
    assert placement.partition(kind(id=value), 2**30) == partition_for(data, 2**30)


def test_a_stream_and_a_table_with_different_ids_stop_until_they_are_repartitioned(setup: Setup) -> None:
    clicks, customers, out = (setup.lab.topic(name, 3) for name in ("clicks", "customers", "out"))
    setup.capture(customers, {n: f"c{n}" for n in range(30)})
    setup.capture(clicks, {n: n for n in range(30)}, at_ms=2000)

    def join(change: Callable[[Any], Any]) -> StreamsBuilder:
        builder = StreamsBuilder()
        table = setup.table(builder, customers, store="customers")
        change(setup.stream(builder, clicks)).join(table, pair).to(out, value_serde=JSON)
        return builder

    setup.stops(join(lambda stream: stream), "equal keys are in different partitions")
    setup.lab.name += "b"
    with setup.run(join(lambda stream: stream.repartition())):
        setup.lab.read(out, lambda records: len({record.value for record in records}) == 30)


def test_an_aggregation_finds_its_keys_and_stops_at_a_new_version_after_a_restart(setup: Setup) -> None:
    clicks = setup.lab.topic("clicks", 3)
    setup.capture(clicks, dict.fromkeys(range(20), 1))

    def count() -> StreamsBuilder:
        setup.stream(builder := StreamsBuilder(), clicks).group_by_key().count(Materialized(name="result"))
        return builder

    with setup.run(count()) as streams:
        until(lambda: len(rows(streams)) == 20)
        assert all(streams.query("result", KeyQuery(key=Key(id=n))) for n in range(20))
    setup.capture(clicks, dict.fromkeys(range(20), 1), REGION)
    setup.stops(count(), "equal keys are in different partitions")


def test_a_table_whose_keys_would_move_stops(setup: Setup) -> None:
    clicks, customers = setup.lab.topic("clicks", 3), setup.lab.topic("customers", 3)
    setup.capture(customers, {1: "c"})
    setup.table(builder := StreamsBuilder(), customers, store="result")
    with setup.run(builder) as streams:
        until(lambda: rows(streams))
    setup.stream(builder := StreamsBuilder(), clicks).join(setup.table(builder, customers, store="result"), pair)
    setup.stops(builder, "is no longer repartitioned")


def test_a_key_class_that_drops_a_field_stops(setup: Setup) -> None:
    customers = setup.lab.topic("customers", 1)
    setup.capture(customers, {1: "c"}, REGION, region="eu")
    setup.table(builder := StreamsBuilder(), customers, store="result")
    setup.stops(builder, "have the field 'region'")


def upgraded(setup: Setup, old: Topology, new: Topology, feed: Callable[[TopologyTestDriver], None]) -> Any:
    """Run one topology, and restore its changelogs into another."""
    config = {"application.id": setup.lab.name}
    with TopologyTestDriver(old, config) as before:
        feed(before)
        after = TopologyTestDriver(new, config)
        for name, store in after.get_all_state_stores().items():
            log = before.create_output_topic(f"{setup.lab.name}-{name}-changelog", serdes.BYTES, serdes.BYTES)
            for record in log.read_records_to_list():
                store.restore(*record)
    return after


@pytest.mark.parametrize("serde_of", FORMATS)
@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"id": (int, ...), "region": (str | None, None)}, None),
        ({"id": (int, ...), "region": (str, "eu")}, "'region' was added"),
        ({"number": (int, 0)}, "number|cannot be used"),
    ],
)
def test_a_new_version_of_a_stores_key(setup: Setup, serde_of: Any, fields: Any, problem: str | None) -> None:
    def count(kind: Any) -> Topology:
        builder, name = StreamsBuilder(), next(iter(kind.model_fields))
        numbers = builder.stream("in", key_serde=JSON, value_serde=JSON)
        groups = numbers.group_by(lambda rest, n: kind(**{name: n}, **rest), key_serde=serde_of(setup.url, kind))
        groups.count(Materialized(name="result"))
        return builder.build()

    def feed(driver: TopologyTestDriver, **rest: Any) -> None:
        driver.create_input_topic("in", JSON, JSON).pipe_input(rest, 1)

    with upgraded(setup, count(Key), count(kind := key_class(**fields)), feed) as driver:
        if problem is not None:
            with pytest.raises(StreamsError, match=problem + "|409"):
                feed(driver)
            return
        feed(driver)
        feed(driver, region="eu")
        found = {key: value.value for key, value in driver.get_state_store("result").all()}
        assert found == {kind(id=1): 2, kind(id=1, region="eu"): 1}


@pytest.mark.parametrize("serde_of", FORMATS)
def test_a_stored_key_with_a_uuid_is_found_after_a_new_version(setup: Setup, serde_of: Any) -> None:
    def count(kind: Any) -> Topology:
        builder, keys = StreamsBuilder(), serde_of(setup.url, kind)
        numbers = builder.stream("in", key_serde=JSON, value_serde=JSON)
        numbers.group_by(lambda _, n: kind(id=UUID(int=n)), key_serde=keys).count(Materialized(name="result"))
        return builder.build()

    def feed(driver: TopologyTestDriver) -> None:
        driver.create_input_topic("in", JSON, JSON).pipe_input("key", 1)

    old, new = key_class(id=(UUID, ...)), key_class(id=(UUID, ...), region=(str | None, None))
    with upgraded(setup, count(old), count(new), feed) as driver:
        feed(driver)
        assert [value.value for _, value in driver.get_state_store("result").all()] == [2]


def test_subscriptions_survive_a_new_field_of_the_left_value(setup: Setup) -> None:
    def join(**added: Any) -> tuple[Topology, Any]:
        kind, builder = pydantic.create_model("Order", customer=(str, ...), **added), StreamsBuilder()
        orders = builder.table("orders", key_serde=serdes.STRING, value_serde=serializers.avro(setup.url, kind))
        customers = builder.table("customers", key_serde=serdes.STRING, value_serde=JSON)
        orders.join(customers, lambda _, name: name, RESULT, foreign_key=lambda order: order.customer)
        return builder.build(), kind

    old, kind = join()

    def feed(driver: TopologyTestDriver) -> None:
        driver.create_input_topic("customers", serdes.STRING, JSON).pipe_input("c", "old")
        driver.create_input_topic("orders", serdes.STRING, serializers.avro(setup.url, kind)).pipe_input(
            "o", kind(customer="c")
        )

    with upgraded(setup, old, join(note=(str, ""))[0], feed) as driver:
        driver.create_input_topic("customers", serdes.STRING, JSON).pipe_input("c", "new")
        assert driver.get_state_store("result").get("o").value == "new"


@pytest.mark.parametrize("kind", [int, str])
def test_applications_with_classes_of_one_name_share_a_registry(setup: Setup, kind: Any) -> None:
    """Every subject belongs to a topic, and the two runs of this test use one registry."""
    key, total = key_class(id=(kind, ...)), pydantic.create_model("Total", amount=(kind, ...))
    keys, values, name = serializers.avro(setup.url, key), serializers.avro(setup.url, total), setup.lab.name
    builder, before = StreamsBuilder(), set(httpx.get(f"{setup.url}/subjects").json())
    stream = builder.stream(f"{name}-in", key_serde=keys, value_serde=values)
    windows = stream.group_by_key().windowed_by(TimeWindows(10)).reduce(lambda _, new: new)
    windows.to_stream().to(lambda *_: f"{name}-chosen")
    groups = stream.to_table().group_by(lambda key, value: (key, value), key_serde=keys, value_serde=values, name="g")
    groups.count()
    with TopologyTestDriver(builder.build(), {"application.id": name}) as driver:
        driver.create_input_topic(f"{name}-in", keys, values).pipe_input(key(id=kind(1)), total(amount=kind(2)))
        topics = driver.produced_topic_names() | {f"{name}-in"}
    added = set(httpx.get(f"{setup.url}/subjects").json()) - before
    assert {f"{name}-chosen-key", f"{name}-chosen-value", f"{name}-g-repartition-value"} <= added
    assert set(map(topic_of, added)) == topics


def test_schema_ids_in_headers_are_read_and_not_passed_on(setup: Setup) -> None:
    serde, builder = serializers.avro(setup.url, Key), StreamsBuilder()
    builder.table("in", Materialized(name="s"), key_serde=serde, value_serde=serde).to_stream().to("out")
    data = serde.serializer_for("in")(Key(id=0))
    with TopologyTestDriver(builder.build(), {"application.id": setup.lab.name}) as driver:
        headers = (("__key_schema_id", data[:5]), ("other", b"1"), ("__value_schema_id", data[:5]))
        driver.pipe_record("in", data[5:], data[5:], 7, headers)
        assert driver.create_output_topic("out", serde, serde).read_record() == (Key(id=0), Key(id=0), 7, headers[1:2])
