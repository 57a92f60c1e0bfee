"""What an exception handler may skip in a table, and what happens to the row afterwards."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from ottla.client import serializers
from ottla.streams import KTable, Materialized, StreamsBuilder, StreamsError, TopologyTestDriver, serdes

CONTINUE = {"processing.exception.handler": "log-and-continue", "errors.dead.letter.queue.topic.name": "dead"}
Build = Callable[[KTable[Any, Any], KTable[Any, Any]], KTable[Any, Any]]


@dataclass
class Row:
    name: str


def check(value: Any) -> Any:
    if value == "bad":
        raise ValueError("on purpose")
    return value


def counts(table: KTable[Any, Any]) -> KTable[Any, Any]:
    return table.group_by(lambda _, value: (value, 1)).count()


def run(build: Build, values: list[Any], config: dict[str, Any]) -> tuple[dict[str, Any], list[Any]]:
    """Update the row "1" with each value. Returns the rows of the result, without zeros, and the dead letters."""
    builder = StreamsBuilder()
    tables: list[KTable[Any, Any]] = [builder.table(name, Materialized(name=name)) for name in ("in", "other")]
    build(*tables).to_stream().to("out", value_serde=serdes.JSON)
    with TopologyTestDriver(builder.build(), config) as driver:
        driver.create_input_topic("other").pipe_key_value_list([(key, key.upper()) for key in "1abc"])
        driver.create_input_topic("in").pipe_key_value_list([("1", value) for value in values])
        rows = driver.create_output_topic("out").read_key_values_to_map()
        dead = driver.create_output_topic("dead").read_values_to_list()
    return {key: value for key, value in rows.items() if value}, dead


STEPS: dict[str, tuple[Build, dict[str, Any]]] = {
    "map_values": (lambda table, _: counts(table.map_values(check)), {"b": 1}),
    "filter": (lambda table, _: counts(table.filter(lambda _, value: bool(check(value)))), {"b": 1}),
    "group_by": (lambda table, _: table.group_by(lambda _, value: (check(value), 1)).count(), {"b": 1}),
    "joiner": (lambda table, other: counts(table.join(other, lambda value, _: check(value))), {"b": 1}),
    "shared input": (lambda table, _: counts(table.join(table, lambda value, _: check(value))), {"b": 1}),
    "foreign key": (lambda table, other: table.join(other, lambda _, found: found, foreign_key=check), {"1": "B"}),
}


@pytest.mark.parametrize("cache_bytes", [0, 1 << 20])
@pytest.mark.parametrize("step", STEPS)
def test_the_correction_of_a_skipped_row_is_not_skipped(step: str, cache_bytes: int) -> None:
    build, expected = STEPS[step]
    assert run(build, ["bad", "b"], CONTINUE | {"statestore.cache.max.bytes": cache_bytes}) == (expected, ["bad"])


def test_a_deletion_that_cannot_be_applied_is_a_dead_letter() -> None:
    assert run(STEPS["map_values"][0], ["a", "bad", None], CONTINUE) == ({"a": 1}, ["bad", None])


@pytest.mark.parametrize(("last", "expected"), [("b", {"b": 1}), (None, {})])
def test_a_step_with_a_store_replaces_the_value_before_a_skipped_one(last: Any, expected: dict[str, int]) -> None:
    def build(table: KTable[Any, Any], _: object) -> KTable[Any, Any]:
        return counts(table.map_values(check, Materialized(name="checked")))

    assert run(build, ["a", "bad", last], CONTINUE) == (expected, ["bad"])


def test_the_handler_decides_about_a_former_value_too() -> None:
    verdicts = ["fail", "continue"]
    with pytest.raises(StreamsError, match="on purpose"):
        run(STEPS["map_values"][0], ["bad", "b"], {"processing.exception.handler": lambda *_: verdicts.pop()})


class ToRow:
    def init(self, context: object) -> None: ...

    def close(self) -> None: ...

    def transform(self, key: str, value: Any) -> Row | None:
        return None if value is None else Row(value)


@pytest.mark.parametrize("step", ["map_values", "filter", "transform_values"])
def test_a_materialized_without_a_name_gives_its_serde_to_later_steps(step: str) -> None:
    def build(table: KTable[Any, Any], other: Any) -> KTable[Any, Any]:
        typed: Materialized[Any, Any] = Materialized(value_serde=serializers.msgspec(Row))
        if step == "filter":
            rows = other.map_values(Row).filter(lambda *_: True, typed)
        else:
            rows = getattr(other, step)(Row if step == "map_values" else ToRow, materialized=typed)
        return table.join(rows, lambda _, row: row.name, foreign_key=str)

    assert run(build, ["a"], {}) == ({"1": "A"}, [])


@pytest.mark.parametrize(
    "build",
    [
        lambda table, other: table.join(other.map_values(Row), lambda _, row: row.name, foreign_key=str),
        lambda table, _: table.map_values(Row, Materialized(name="rows")),
        lambda table, _: table.map_values(lambda value: [Row(value)]),
        lambda table, _: table.group_by(lambda key, value: (key, Row(value))).count(),
    ],
    ids=["foreign key", "store", "output", "repartition"],
)
def test_no_handler_skips_records_because_their_class_lacks_a_serde(build: Build) -> None:
    with pytest.raises(StreamsError, match="Row is not JSON serializable"):
        run(build, ["a"], CONTINUE | {"production.exception.handler": "log-and-continue"})
