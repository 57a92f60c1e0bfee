"""Several kinds of event in one schema: each reader gives the values of every alternative."""

import json
from typing import Any, NamedTuple

import pytest

from ottla._schemas.registry.framing import with_id
from ottla._schemas.values import to_json
from tests.kit.commands import ottla  # noqa: F401
from tests.sql.integration.test_field_reports import record
from tests.sql.integration.test_kept_values import SLOW, Topic, topic  # noqa: F401
from tests.sql.integration.test_tables import run, scan, write

INTEGER, NUMBER, STRING = ({"type": name} for name in ("integer", "number", "string"))


def object_of(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties}


def event(kind: str, **properties: Any) -> dict[str, Any]:
    return object_of(kind={"const": kind}, **properties) | {"required": ["kind"]}


def when(kind: str, **properties: Any) -> dict[str, Any]:
    return {"if": event(kind), "then": object_of(**properties)}


class Case(NamedTuple):
    """`rows` has what a table holds, without nulls, if that differs from the values."""

    schema: Any
    values: list[Any]
    rows: list[Any] | None = None


PAID, SENT, LOST = event("paid", amount=INTEGER), event("sent", city=STRING), event("lost", days=INTEGER)
EVENTS = [{"kind": "paid", "amount": 5}, {"kind": "sent", "city": "Bonn"}]
WITH_ID = [value | {"id": 7} for value in EVENTS]
NESTED = [{"kind": "paid", "data": {"id": 1, "amount": 5}}, {"kind": "sent", "data": {"id": 2, "city": "Bonn"}}]
DEFINITIONS = {"definitions": {"paid": PAID, "sent": SENT, "event": {"oneOf": [PAID, SENT]}}}
REFERENCES = [{"$ref": "#/definitions/paid"}, {"$ref": "#/definitions/sent"}]
CLOSED = [branch | {"additionalProperties": False} for branch in (PAID, SENT)]


def shared(paid: Any, sent: Any, values: tuple[Any, Any], cells: tuple[Any, Any] | None = None) -> Case:
    """Return two events that both have the field `x`."""

    def events(parts: tuple[Any, Any]) -> list[Any]:
        return [{"kind": kind, "x": part} for kind, part in zip(("paid", "sent"), parts, strict=True)]

    return Case({"oneOf": [event("paid", x=paid), event("sent", x=sent)]}, events(values), events(cells or values))


JSON_CASES = {
    "oneOf": Case({"oneOf": [PAID, SENT]}, EVENTS),
    "anyOf": Case({"anyOf": [PAID, SENT]}, EVENTS),
    "closed": Case({"type": "object", "title": "Event", "oneOf": CLOSED}, EVENTS),
    "referenced-branches": Case({"oneOf": REFERENCES} | DEFINITIONS, EVENTS),
    "referenced-root": Case({"$ref": "#/definitions/event"} | DEFINITIONS, EVENTS),
    "allOf": Case({"allOf": [object_of(id=INTEGER), {"oneOf": [PAID, SENT]}]}, WITH_ID),
    "allOf-in-branches": Case({"oneOf": [{"allOf": [object_of(id=INTEGER), one]} for one in (PAID, SENT)]}, WITH_ID),
    "nested": Case({"oneOf": [{"anyOf": [PAID, SENT]}, LOST]}, [*EVENTS, {"kind": "lost", "days": 3}]),
    "root-properties": Case(object_of(id=INTEGER) | {"oneOf": [PAID, SENT]}, WITH_ID),
    "anyOf-and-oneOf": Case({"anyOf": [object_of(id=INTEGER), object_of(n=INTEGER)], "oneOf": [PAID, SENT]}, WITH_ID),
    "if-then-else": Case(object_of(kind=STRING) | when("paid", amount=INTEGER) | {"else": SENT}, EVENTS),
    "oneOf-and-if": Case({"oneOf": [PAID, SENT]} | when("paid", id=INTEGER), [WITH_ID[0], EVENTS[1]]),
    "null-branch": Case({"oneOf": [{"type": "null"}, PAID, SENT]}, EVENTS),
    "refined-field": Case(
        object_of(data=object_of(id=INTEGER))
        | {"oneOf": [event("paid", data=object_of(amount=INTEGER)), event("sent", data=object_of(city=STRING))]},
        NESTED,
    ),
    "field-in-two-parts": Case(
        {"allOf": [object_of(data=object_of(id=INTEGER)), event("paid", data=object_of(amount=INTEGER))]}, NESTED[:1]
    ),
    "integer-or-string": shared(INTEGER, STRING, (5, "five"), ("5", "five")),
    "integer-or-number": shared(INTEGER, NUMBER, (5, 0.5)),
    "object-or-list": shared(object_of(a=INTEGER), {"type": "array"}, ({"a": 1}, [2]), ('{"a":1}', "[2]")),
    "two-objects": shared(object_of(a=INTEGER | {"default": 9}), object_of(b=STRING), ({"a": 1}, {"b": "x"})),
}
UNDECLARED = {"undeclared-field": Case({"oneOf": [PAID, SENT]}, WITH_ID)}

PAID_RECORD, SENT_RECORD = record("Paid", id="long", amount="long"), record("Sent", id="long", city="string")
PAID_AND_SENT = [{"id": 1, "amount": 5}, {"id": 2, "city": "Bonn"}]


def avro_shared(paid: Any, sent: Any, values: tuple[Any, Any], cells: tuple[Any, Any] | None = None) -> Case:
    def events(parts: tuple[Any, Any]) -> list[Any]:
        return [{"a": 1, "x": parts[0]}, {"b": 2, "x": parts[1]}]

    schema = [record("Paid", a="long", x=paid), record("Sent", b="long", x=sent)]
    return Case(schema, events(values), events(cells or values))


OTHER_CASES = {
    "avro": Case([PAID_RECORD, SENT_RECORD], PAID_AND_SENT),
    "avro-null-branch": Case(["null", PAID_RECORD, SENT_RECORD], PAID_AND_SENT),
    "avro-empty-branch": Case([record("Ping"), PAID_RECORD], [PAID_AND_SENT[0], {}]),
    "avro-long-or-string": avro_shared("long", "string", (5, "five"), ("5", "five")),
    "avro-long-or-double": avro_shared("long", "double", (5, 0.5)),
    "avro-two-records": avro_shared(record("A", n="long"), record("B", s="string"), ({"n": 1}, {"s": "x"})),
    "avro-two-unions": avro_shared(
        ["long", "string"], ["boolean", "string"], (5, True), ({"long": 5}, {"boolean": True})
    ),
    "protobuf": Case(
        "message M { message P { int64 amount = 1; } oneof event { P paid = 1; string city = 2; int32 days = 3; } }",
        [{"paid": {"amount": 5}}, {"city": "Bonn"}, {"days": 0}, {"paid": {"amount": 0}}],
    ),
}
CASES = JSON_CASES | UNDECLARED | OTHER_CASES


def present(value: Any) -> Any:
    """Remove the nulls, and the columns that describe the record."""
    if isinstance(value, list):
        return list(map(present, value))
    if not isinstance(value, dict):
        return value
    return {name: present(part) for name, part in value.items() if part is not None and not name.startswith("_")}


@pytest.mark.parametrize("name", CASES)
def test_a_scan_and_parquet_files_have_the_values(topic: Topic, name: str) -> None:  # noqa: F811
    schema, values, rows = CASES[name]
    topic.add(schema, *values)
    assert present(topic.scan()) == (rows or values)
    assert present(topic.file_rows("parquet")) == (rows or values)


@pytest.mark.parametrize("name", JSON_CASES)
def test_declared_fields_have_columns_without_a_sample(topic: Topic, name: str, monkeypatch: Any) -> None:  # noqa: F811
    monkeypatch.setattr("ottla.sql.decoded.sample_of", lambda _: [])
    schema, values, rows = CASES[name]
    topic.add(schema, *values)
    assert present(topic.scan()) == (rows or values)


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), SLOW], ids=["batches", "records"])
@pytest.mark.parametrize("name", ["oneOf", "nested", "two-objects", "undeclared-field", "avro", "protobuf"])
def test_an_iceberg_table_has_the_values(topic: Topic, name: str, options: tuple[str, ...]) -> None:  # noqa: F811
    schema, values, rows = CASES[name]
    topic.add(schema, *values)
    assert present(topic.table("table", *options)) == (rows or values)


def test_a_long_is_not_rounded_for_the_double_of_another_branch(topic: Topic) -> None:  # noqa: F811
    schema, values, _ = avro_shared("long", "double", (2**53 + 1, 0.5))
    topic.add(schema, *values)
    assert [row["x"] for row in topic.scan()] == ["9007199254740993", "0.5"]


def test_sql_reads_one_column_of_the_alternatives(topic: Topic) -> None:  # noqa: F811
    topic.add({"oneOf": [PAID, SENT]}, *EVENTS)
    assert topic.sql("city") == [(None,), ("Bonn",)]
    assert run(topic.broker, f"""select sum(amount) from "{topic.name}" where kind = 'paid'""")[0] == [(5,)]


def test_the_other_readers_have_the_values(topic: Topic) -> None:  # noqa: F811
    topic.add({"oneOf": [PAID, SENT]}, *EVENTS)
    assert [json.loads(to_json(topic.schemas.shown(value))) for value in topic.values] == EVENTS
    assert present(topic.cells()) == present(topic.file_rows("jsonl")) == present(topic.file_rows("avro")) == EVENTS


def test_alternatives_of_all_versions_are_read_without_a_subject(topic: Topic) -> None:  # noqa: F811
    topic.add({"oneOf": [PAID, SENT]}, *EVENTS)
    topic.add({"oneOf": [PAID, LOST]}, lost := {"kind": "lost", "days": 3})
    write(topic.broker, other := topic.broker.create_topic(), topic.values)
    assert present(scan(topic.broker, other)) == [*EVENTS, lost]


def test_an_object_that_became_an_alternative_keeps_its_values(topic: Topic) -> None:  # noqa: F811
    topic.add(PAID, EVENTS[0])
    topic.add({"oneOf": [PAID, SENT]}, EVENTS[1])
    assert present(topic.scan()) == EVENTS


def test_alternatives_that_are_not_all_objects_are_json_text(topic: Topic) -> None:  # noqa: F811
    topic.add(PAID, WITH_ID[0])
    topic.add({"oneOf": [PAID, SENT, INTEGER]}, EVENTS[1], 3)
    assert [json.loads(row["value"]) for row in topic.scan()] == [WITH_ID[0], EVENTS[1], 3]
    assert [json.loads(row["value"]) for row in topic.file_rows("parquet")[1:]] == [EVENTS[1], 3]


def test_a_null_alternative_is_a_row_of_nulls(topic: Topic) -> None:  # noqa: F811
    schema_id = topic.register({"oneOf": [{"type": "null"}, PAID, SENT]})
    write(topic.broker, topic.name, [with_id(schema_id, json.dumps(one).encode()) for one in (None, EVENTS[0])])
    assert present(topic.scan()) == [{}, EVENTS[0]]


def test_alternatives_in_a_field_stay_json_text_with_an_undeclared_field(topic: Topic) -> None:  # noqa: F811
    topic.add(object_of(data={"oneOf": [PAID, SENT]}), {"data": EVENTS[0]}, {"data": WITH_ID[1], "more": 1})
    for rows in (topic.scan(), topic.file_rows("parquet")):
        assert [json.loads(row["data"]) for row in rows] == [EVENTS[0], WITH_ID[1]]
