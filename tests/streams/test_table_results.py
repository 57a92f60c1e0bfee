"""Joins and regroupings of tables in cases where Kafka Streams 4.3.1 keeps a wrong result."""

from __future__ import annotations

from typing import Any

import pytest

from ottla.streams import (
    CountWindows,
    Materialized,
    Streams,
    StreamsBuilder,
    StreamsConfig,
    StreamsError,
    Suppressed,
    TimeWindows,
    TopologyTestDriver,
    serdes,
)
from ottla.streams.core.task import Task
from ottla.streams.core.window_expiry import LAG_MS_MAX
from ottla.streams.records import InputRecord
from tests.streams.lab import Lab, contents, until

JSON: dict[str, Any] = {"key_serde": serdes.STRING, "value_serde": serdes.JSON}


class Run:
    """A task that commits, and reads its internal topics, only when the test says so."""

    def __init__(self, builder: StreamsBuilder, **settings: Any) -> None:
        config = StreamsConfig.parse({name.replace("_", "."): value for name, value in settings.items()})
        self.task = Task(builder.build(), config, now_ms=0)
        self.held: list[Any] = []
        self.output: list[tuple[str, Any]] = []

    def write(self, topic: str, key: str, value: Any, timestamp: int = 0) -> None:
        content = None if value is None else serdes.JSON.serialize(value)
        self.task.inputs.add_records(topic, [InputRecord(0, timestamp, key.encode(), content)])
        self.task.process_many(1)

    def commit(self) -> None:
        self.task.commit()
        for record in self.task.collector.take_records():
            if record.topic == "out":
                self.output.append(
                    ((record.key or b"").decode(), record.value and serdes.JSON.deserialize(record.value))
                )
            elif record.topic in self.task.inputs.queues:
                self.held.append(record)

    def finish(self) -> dict[str, Any]:
        self.commit()
        while self.held:
            record = self.held.pop(0)
            self.task.inputs.add_records(record.topic, [InputRecord(0, record.timestamp, record.key, record.value)])
            self.task.process_many(1)
            self.commit()
        return {key: value for key, value in dict(self.output).items() if value is not None}


def total(table: Any, materialized: Materialized[Any, Any] | None = None) -> Any:
    grouped = table.group_by(lambda _, value: ("all", value), **JSON)
    return grouped.reduce(lambda one, two: one + two, lambda one, two: one - two, materialized)


def test_orders_and_payments_are_summed_once_with_default_settings(lab: Lab) -> None:
    orders, payments = lab.topic("orders", 3), lab.topic("payments", 3)
    for topic in (orders, payments):
        lab.write(topic, *[(f"order-{number}", "10") for number in range(100)])
    builder = StreamsBuilder()
    total(builder.table(orders).join(builder.table(payments), lambda _, paid: paid), Materialized(name="total"))
    config = lab.config()
    del config["processing.guarantee"]
    with Streams(builder.build(), config) as streams:
        assert streams.settings.exactly_once
        until(lambda: contents(streams, "total").get("all", 0) >= 1000)
        assert contents(streams, "total") == {"all": 1000}


def test_the_default_guarantee_depends_on_state(lab: Lab) -> None:
    def settings(builder: StreamsBuilder, **given: Any) -> tuple[bool, int, int]:
        config = {"application.id": "a", "bootstrap.servers": "localhost:1", "state.dir": str(lab.directory)}
        found = Streams(builder.build(), config | {key.replace("_", "."): each for key, each in given.items()}).settings
        return found.exactly_once, found.commit_interval_ms, found.transaction_timeout_ms

    builder = StreamsBuilder()
    (stream := builder.stream("in")).to("out")
    assert settings(builder) == (False, 30_000, 10_000)
    stream.group_by_key().count()
    assert settings(builder) == (True, 100, 10_000)
    assert settings(builder, processing_guarantee="at_least_once") == (False, 30_000, 10_000)
    assert settings(builder, commit_interval_ms=30_000) == (True, 30_000, 60_000)
    assert settings(builder, commit_interval_ms=3_600_000) == (True, 450_000, 900_000)
    with pytest.raises(ValueError, match=r"must be less than transaction\.timeout\.ms"):
        settings(builder, commit_interval_ms=30_000, transaction_timeout_ms=10_000)


def test_two_changes_before_a_commit_have_one_result_and_two_deletes_remove_it() -> None:
    builder = StreamsBuilder()
    builder.table("a").left_join(builder.table("b"), lambda one, two: [one, two]).to_stream().to("out", **JSON)
    run = Run(builder)
    for values in ((1, 2), (None, None)):
        run.write("b", "k", values[1])
        run.write("a", "k", values[0])
        run.commit()
    assert run.output == [("k", [1, 2]), ("k", None)]


def test_a_row_that_a_cache_never_forwards_is_in_no_result() -> None:
    builder = StreamsBuilder()
    orders, customers = builder.table("orders"), builder.table("customers")
    orders.join(customers, lambda _, name: name, foreign_key=str).to_stream().to("out", **JSON)
    run = Run(builder)
    run.write("orders", "o", "c")
    run.commit()
    run.write("customers", "c", "Ann")
    subscription = run.held.pop()
    run.task.inputs.add_records(subscription.topic, [InputRecord(0, 0, subscription.key, subscription.value)])
    run.task.process_many(1)
    run.write("customers", "c", None)
    assert run.finish() == {}


@pytest.mark.parametrize("moves", [["gone", "gone"], [None, None], ["deleted", "gone"], [None, "deleted"]])
def test_an_order_that_changes_before_its_response_leaves_its_former_customer(moves: list[str | None]) -> None:
    builder = StreamsBuilder()
    orders, customers = builder.table("orders"), builder.table("customers")
    orders.join(customers, lambda _, name: name, foreign_key=lambda order: order[0]).to_stream().to("out", **JSON)
    run = Run(builder)
    run.write("customers", "c", "Ann")
    run.write("orders", "o", ["c", 0])
    assert run.finish() == {"o": "Ann"}
    for version, customer in enumerate(moves, 1):
        run.write("orders", "o", None if customer == "deleted" else [customer, version])
        run.commit()
    assert run.finish() == {}


def test_final_results_are_regrouped_as_they_were_emitted() -> None:
    builder = StreamsBuilder()
    counts = builder.stream("in").group_by_key().windowed_by(TimeWindows(size_ms=10)).count()
    total(counts.suppress(Suppressed.until_window_closes())).to_stream().to("out", **JSON)
    run = Run(builder)
    for timestamp in (1, 2, 3, 11, 12, 21):
        run.write("in", "k", "click", timestamp)
        run.commit()
    assert run.finish() == {"all": 5}


def test_equal_group_keys_with_different_bytes_are_different_groups() -> None:
    builder = StreamsBuilder()
    counts = builder.table("in").group_by(lambda _, value: (value, 1), key_serde=serdes.JSON).count()
    counts.to_stream().to("out", key_serde=serdes.JSON, value_serde=serdes.JSON)
    run = Run(builder)
    for value in (1, 1.0, 2):
        run.write("in", "k", value)
        run.commit()
    assert run.finish() == {"1": 0, "1.0": 0, "2": 1}


def test_a_lagging_input_finds_its_windows_for_a_day_and_is_late_after_that() -> None:
    builder, minute = StreamsBuilder(), TimeWindows(size_ms=60_000)
    views, clicks = (builder.stream(name).group_by_key().windowed_by(minute).count() for name in ("views", "clicks"))
    joined = views.outer_join(clicks, lambda one, two: [one, two])
    joined.to_stream(lambda key, _: str(key.window.start)).to("out", **JSON)
    run = Run(builder)
    for topic, timestamp in (("views", 0), ("views", LAG_MS_MAX), ("clicks", 1)):
        run.write(topic, "k", "v", timestamp)
        run.commit()
    assert run.finish()["0"] == [1, 1]
    run.write("views", "k", "v", 2 * LAG_MS_MAX)
    run.commit()
    run.write("clicks", "k", "v", 2)
    assert run.finish()["0"] == [1, 1]
    assert [reason for _, reason in run.task.context.dropped] == ["expired window"]
    assert len(list(next(iter(run.task.state.stores.values())).all())) == 2


def test_a_lagging_stream_of_a_cogroup_adds_to_its_windows_or_is_late() -> None:
    builder = StreamsBuilder()
    one, two = (builder.stream(name).group_by_key() for name in ("a", "b"))
    both: Any = one.cogroup(lambda _, value, total: total + value).cogroup(two, lambda _, value, total: total + value)
    sums = both.windowed_by(TimeWindows(size_ms=10)).aggregate(int)
    sums.to_stream(lambda key, _: str(key.window.start)).to("out", **JSON)
    run = Run(builder)
    for topic, value, timestamp in (
        ("a", 1, 0),
        ("a", 1, 5_000),
        ("b", 10, 1),
        ("a", 1, 2 * LAG_MS_MAX),
        ("b", 100, 2),
    ):
        run.write(topic, "k", value, timestamp)
        run.commit()
    assert run.finish()["0"] == 11
    assert [reason for _, reason in run.task.context.dropped] == ["expired window"]


def test_a_joiner_that_fails_after_waiting_reaches_the_handler_with_its_record() -> None:
    failed: list[Any] = []

    def handler(record: Any, error: Exception) -> str:
        failed.append((record.key, type(error)))
        return "continue"

    builder = StreamsBuilder()
    builder.table("a").join(builder.table("b"), lambda one, two: one + two).to_stream().to("out", **JSON)
    run = Run(builder, processing_exception_handler=handler)
    for key, value in (("bad", "text"), ("good", 2)):
        run.write("a", key, 1)
        run.write("b", key, value)
    assert run.finish() == {"good": 3}
    assert failed == [(b"bad", TypeError)]


def test_count_windows_cannot_be_joined_with_a_table() -> None:
    builder = StreamsBuilder()
    one, two = (builder.stream(name).group_by_key().windowed_by(CountWindows(2)).count() for name in ("a", "b"))
    one.join(two, max)
    with pytest.raises(StreamsError, match=r"to_stream\(\)\.to_table\(\)"):
        TopologyTestDriver(builder.build())


def test_the_store_of_a_filter_has_the_serdes_of_its_parent() -> None:
    builder = StreamsBuilder()
    table = builder.table("in", key_serde=serdes.LONG, value_serde=serdes.BYTES)
    table.filter(lambda _, value: True, Materialized(name="kept"))
    with TopologyTestDriver(builder.build()) as driver:
        driver.create_input_topic("in", serdes.LONG, serdes.BYTES).pipe_input(1, b"\xff")
        assert driver.get_state_store("kept").get(1).value == b"\xff"


def test_a_joiner_may_change_an_argument_in_place() -> None:
    def merge(order: dict[str, int], payment: dict[str, int]) -> dict[str, int]:
        order.update(payment)
        return order

    builder = StreamsBuilder()
    paid = builder.table("orders").join(builder.table("payments"), merge).map_values(lambda row: row["paid"])
    total(paid).to_stream().to("out", **JSON)
    run = Run(builder)
    for topic, value in (("orders", {"id": 1}), ("payments", {"paid": 5}), ("payments", {"paid": 7})):
        run.write(topic, "k", value)
        run.commit()
    assert run.finish() == {"all": 7}


def test_a_joined_window_has_one_final_result_with_all_records_that_were_not_late() -> None:
    builder, ten = StreamsBuilder(), TimeWindows(size_ms=10)
    views, clicks = (builder.stream(name).group_by_key().windowed_by(ten).count() for name in ("views", "clicks"))
    finals = views.outer_join(clicks, lambda one, two: [one, two]).suppress(Suppressed.until_window_closes())
    finals.to_stream(lambda key, _: str(key.window.start)).to("out", **JSON)
    run = Run(builder)
    for records in ([("views", 1)], [("views", 2), ("clicks", 3), ("views", 11)], [("clicks", 4), ("clicks", 21)]):
        for topic, timestamp in records:
            run.write(topic, "k", "v", timestamp)
        run.commit()
    assert run.output == [("0", [2, 1]), ("10", [1, None])]
    assert [reason for _, reason in run.task.context.dropped] == ["expired window"]
