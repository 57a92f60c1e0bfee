"""Typed topics and captured tables in topologies: in the test driver, and on three partitions."""

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import ottla
from ottla.client import Change, Topic, sync
from ottla.connect.api import DECIMAL, INT32, STRING
from ottla.errors import InvalidClientConfig
from ottla.streams import (
    KeyQuery,
    Materialized,
    Streams,
    StreamsBuilder,
    StreamsError,
    TimeWindows,
    TopologyError,
    TopologyTestDriver,
)
from ottla.testing.broker import EmbeddedBroker
from tests.kit.captured import Captured
from tests.streams.lab import Lab, contents, until


@dataclass(frozen=True)
class Country:
    code: str


@dataclass
class OrderRow:
    id: int
    customer: int
    amount: Decimal


@dataclass
class CustomerRow:
    country: str


@dataclass
class Sale:
    country: str
    amount: Decimal


ORDER_COLUMNS, CUSTOMER_COLUMNS = {"customer": INT32, "amount": DECIMAL(2)}, {"country": STRING}


def sale(order: OrderRow, customer: CustomerRow) -> Sale:
    return Sale(customer.country, order.amount)


def revenue(orders: Any, customers: Any, totals: Any) -> StreamsBuilder:
    builder, sales = StreamsBuilder(), Topic("sales", Sale)
    joined = builder.table(orders.rows()).join(
        builder.table(customers.rows()),
        sale,
        Materialized(value_serde=sales.value_serde),
        foreign_key=lambda order: order.customer,
    )
    joined.group_by(
        lambda _, one: (one.country, one.amount), key_serde=totals.key_serde, value_serde=totals.value_serde
    ).reduce(Decimal.__add__, Decimal.__sub__, Materialized(name="totals")).to_stream().to(totals)
    return builder


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(registry=True) as started:
        yield started


@pytest.fixture
def lab(broker: EmbeddedBroker, tmp_path: Path) -> Lab:
    return Lab(broker.bootstrap_servers, tmp_path)


def write(lab: Lab, table: Captured, *changes: tuple[str, Any, Any]) -> None:
    with sync.Producer(lab.servers) as producer:
        producer.send_many([event for change in changes for event in table.events(*change)], topic=table.topic)


def test_the_driver_needs_no_registry() -> None:
    orders, customers = Topic("o", Change[OrderRow], key=int), Topic("c", Change[CustomerRow], key=int)
    totals = Topic("totals", Decimal, key=str)
    topology = revenue(orders, customers, totals).build()
    for _ in range(2):
        with TopologyTestDriver(topology) as driver:
            driver.create_input_topic(customers.rows()).pipe_input(7, CustomerRow("DE"))
            changes, out = driver.create_input_topic(orders), driver.create_output_topic(totals)
            changes.pipe_input(1, Change(op="c", after=OrderRow(1, 7, Decimal("0.10"))))
            changes.pipe_input(2, Change(op="c", after=OrderRow(2, 7, Decimal("0.20"))))
            changes.pipe_input(1, Change(op="d"))
            assert out.read_values_to_list() == [Decimal("0.1"), Decimal("0.3"), Decimal("0.2")]
            with pytest.raises(StreamsError, match="truncated"):
                changes.pipe_input(None, Change(op="t"))


def test_serdes_follow_through_repartitions_windows_and_global_tables() -> None:
    sales, names = Topic("sales", Sale, key=Country), Topic("names", str, key=Country)
    numbers, labelled = Topic("numbers", int, key=int), Topic("labelled", str, key=Country)
    builder = StreamsBuilder()
    stream = builder.stream(sales).repartition()
    stream.join(builder.global_table(names), lambda one, name: f"{name} {one.amount:.1f}", selector=lambda k, _: k).to(
        labelled
    )
    windows = stream.group_by_key().windowed_by(TimeWindows(1000)).count().to_stream()
    windows.to("windows")
    windows.map(lambda key, count: (key.window.end, count)).repartition(name=numbers).repartition().to(numbers)
    with TopologyTestDriver(builder.build()) as driver:
        driver.create_input_topic(names).pipe_input(Country("DE"), "Germany")
        driver.create_input_topic(sales).pipe_input(Country("DE"), Sale("DE", Decimal(2)), 5)
        assert driver.create_output_topic(labelled).read_key_value() == (Country("DE"), "Germany 2.0")
        assert driver.create_output_topic(numbers).read_key_value() == (1000, 1)
        assert {"windows", "streams-app-numbers-repartition"} <= driver.produced_topic_names()


def test_wrong_types_stop_the_topology() -> None:
    sales, names = Topic("sales", Sale), Topic("names", str)
    with pytest.raises(TopologyError, match="different types"):
        StreamsBuilder().stream(sales, names)
    for target, text in ((sales, "Sale expected, got str"), (lambda *_: sales, "use split")):
        builder = StreamsBuilder()
        builder.stream(names).to(target)
        with TopologyTestDriver(builder.build()) as driver, pytest.raises(StreamsError, match=text):
            driver.create_input_topic(names).pipe_input(None, "x")


@pytest.mark.slow
@pytest.mark.parametrize("converter", ["avro", "json-with-schemas"])
def test_the_revenue_of_captured_tables(broker: EmbeddedBroker, lab: Lab, converter: str) -> None:
    orders = Topic(lab.topic("orders", 3), Change[OrderRow], key=int)
    customers = Topic(lab.topic("customers", 3), Change[CustomerRow], key=int)
    totals = Topic(lab.topic("totals", 3), Decimal, key=str)
    of_orders = Captured(orders.name, ORDER_COLUMNS, converter, broker.registry_url)
    of_customers = Captured(customers.name, CUSTOMER_COLUMNS, converter, broker.registry_url)
    write(lab, of_customers, *[("r", None, [n, "DE"]) for n in range(10)], ("u", None, [3, "FR"]))
    write(lab, of_orders, *[("c", None, [n, n % 10, Decimal("0.10")]) for n in range(30)], ("d", [0, None, None], None))
    expected = {"DE": Decimal("2.6"), "FR": Decimal("0.3")}
    with Streams(revenue(orders, customers, totals).build(), lab.config()) as streams:
        until(lambda: contents(streams, "totals") == expected)
        until(lambda: {one.key: one.value for one in broker.records(totals, read_committed=True)} == expected)


@pytest.mark.slow
@pytest.mark.parametrize("converter", ["avro", "protobuf", "json", "json-with-schemas"])
def test_a_stream_finds_captured_rows_or_stops(broker: EmbeddedBroker, lab: Lab, converter: str) -> None:
    orders = Topic(lab.topic("orders", 3), OrderRow, key=str)
    customers = Topic(lab.topic("customers", 3), Change[CustomerRow], key=int)
    sales, builder = Topic(lab.topic("sales", 3), Sale, key=int), StreamsBuilder()
    table = builder.table(customers.rows(), Materialized(name="customers"))
    builder.stream(orders).select_key(lambda _, order: order.customer).join(table, sale).to(sales)
    outcome = (
        pytest.raises(StreamsError, match="repartition each") if converter == "json-with-schemas" else nullcontext()
    )
    with outcome, Streams(builder.build(), lab.config()) as streams:  # before the connector has registered its schemas
        of_customers = Captured(customers.name, CUSTOMER_COLUMNS, converter, broker.registry_url)
        write(lab, of_customers, *[("r", None, [n, f"c{n}"]) for n in range(20)])
        if converter == "json-with-schemas":  # the bytes of its keys cannot be predicted
            until(lambda: streams.error)
            return
        until(lambda: len(contents(streams, "customers")) == 20)
        with sync.Producer(lab.servers) as producer:
            producer.send_many([(f"o{n}", OrderRow(n, n, Decimal(n))) for n in range(20)], topic=orders)
        broker.assert_records(sales, [(n, Sale(f"c{n}", Decimal(n))) for n in range(20)], timeout_s=60)
        assert [row[1].value for row in streams.query("customers", KeyQuery(key=7))] == [CustomerRow("c7")]


def test_one_topology_uses_the_registry_of_each_cluster(broker: EmbeddedBroker, tmp_path: Path) -> None:
    source, target, builder = Topic("source", Sale, key=str), Topic("target", Country, key=str), StreamsBuilder()
    builder.stream(source).map_values(lambda one: Country(one.country)).to(target)
    with ottla.embedded(registry=True) as other:
        with sync.Producer(other.bootstrap_servers) as producer:  # so that the registries' ids differ
            producer.send(target, Country("first"))
        for each, before in ((broker, []), (other, [Country("first")])):
            each.create_topic(source), before or each.create_topic(target)
            with sync.Producer(each.bootstrap_servers) as producer:
                producer.send(source, Sale("DE", Decimal(1)))
            with Streams(builder.build(), Lab(each.bootstrap_servers, tmp_path).config()):
                each.assert_records(target, [*before, Country("DE")], timeout_s=60)
    with pytest.raises(InvalidClientConfig, match="needs a schema registry"):
        Streams(builder.build(), Lab("127.0.0.1:1", tmp_path).config()).start()
