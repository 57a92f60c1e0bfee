"""`Change[Row]` reads what each converter writes for a captured table."""

import itertools
import json
from collections.abc import Iterator
from dataclasses import dataclass, make_dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest

import ottla
from ottla._schemas.classes.captured import is_unavailable
from ottla._schemas.logical import UNAVAILABLE
from ottla._schemas.registry.lookup import Schemas
from ottla.client import Change, Topic
from ottla.client.lowlevel import Binder
from ottla.connect.api import BOOLEAN, BYTES, DECIMAL, FLOAT64, INT32, INT64, STRING, array, map_of
from ottla.connect.connectors.changes.envelope import named
from ottla.connect.connectors.changes.types import JSON, ZONED, unavailable, unavailable_json
from ottla.errors import InvalidClientConfig
from tests.kit.captured import CONVERTERS, Captured, variable_decimal

DAY, UID, MOMENT = named(INT32, "time.Date"), named(STRING, "data.Uuid"), named(INT64, "time.MicroTimestamp")
COLUMNS = {
    "amount": DECIMAL(2),
    "free": variable_decimal(),
    "at": ZONED[0],
    "local": MOMENT,
    "day": DAY,
    "token": UID,
    "extra": JSON,
    "data": BYTES,
    "rate": FLOAT64,
    "lasts": named(INT64, "time.MicroDuration"),
    "unread": STRING,
}
STORED = [
    1, Decimal("12345678901234567.80"), {"scale": 1, "value": b"\x0f"}, "2027-01-15T10:00:00.000001Z", 1_000_001, 20833,
    str(UUID(int=5)), '{"a": 1.5}', b"\xff", 0.1, 90_000_000, UNAVAILABLE,
]  # fmt: skip
VALUES: dict[str, Any] = {
    "id": 1, "amount": Decimal("12345678901234567.8"), "free": Decimal("1.5"),
    "at": datetime(2027, 1, 15, 10, 0, 0, 1, UTC),
    "local": datetime(1970, 1, 1, 0, 0, 1, 1), "day": date(2027, 1, 15), "token": UUID(int=5), "extra": {"a": 1.5},
    "data": b"\xff", "rate": 0.1, "lasts": timedelta(seconds=90),
}  # fmt: skip
TYPES = [(name, dict[str, Any] if name == "extra" else type(value)) for name, value in VALUES.items()]
names = (f"db.public.t{number}" for number in itertools.count())


@dataclass
class Note:
    id: int
    text: str


@dataclass(frozen=True)
class Key:
    id: int


class Table:
    def __init__(self, url: str, converter: str) -> None:
        self.url, self.converter, self.name = url, converter, next(names)

    def events(self, columns: Any, op: str, before: Any, after: Any, **options: Any) -> list[Any]:
        return Captured(self.name, columns, self.converter, self.url, **options).events(op, before, after)

    def read(self, topic: Any, events: list[Any]) -> list[Any]:
        bind = Binder(lambda: Schemas(self.url))
        keys, values = bind(topic.key_serde).deserialize, bind(topic.value_serde).deserialize
        return [(key and keys(key), value and values(value)) for key, value in events]


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with ottla.embedded(registry=True) as broker:
        yield broker.registry_url


@pytest.fixture(params=CONVERTERS)
def table(url: str, request: pytest.FixtureRequest) -> Table:
    return Table(url, request.param)


def test_columns_get_the_types_of_the_fields(table: Table) -> None:
    events = table.events(COLUMNS, "r", None, STORED)
    model = pydantic.create_model("Row", **{name: (kind, ...) for name, kind in TYPES})
    for kind in (make_dataclass("Row", TYPES), msgspec.defstruct("Row", TYPES), model):
        topic = Topic(table.name, Change[kind], key=int)
        ((key, change),) = table.read(topic, events)
        assert (key, change) == (1, Change(op="r", after=kind(**VALUES)))
        assert (change.ts_ms, change.source["table"], change.source["ts_ms"]) == (2000, "t", 1000)
        assert type(change.after.extra["a"]) is float
        stored = topic.key_serde.serialize(key), topic.value_serde.serialize(change)  # as in a store of Streams
        assert table.read(topic, [stored]) == [(key, change)]


def test_each_operation(table: Table) -> None:
    topic, columns = Topic(table.name, Change[Note], key=Key), {"text": STRING}
    steps = [("c", None, [1, "a"]), ("u", None, [1, "b"]), ("u", [1, "b"], [1, "c"]), ("d", [1, None], None)]
    events = [event for step in [*steps, ("d", [2, "x"], None)] for event in table.events(columns, *step)]
    assert table.read(topic, events) == [
        (Key(1), Change(op="c", after=Note(1, "a"))),
        (Key(1), Change(op="u", after=Note(1, "b"))),
        (Key(1), Change(op="u", before=Note(1, "b"), after=Note(1, "c"))),
        (Key(1), Change(op="d")),
        (Key(1), None),
        (Key(2), Change(op="d", before=Note(2, "x"))),
        (Key(2), None),
    ]
    assert [row for _, row in table.read(topic.rows(), events)] == [Note(1, text) for text in "abc"] + [None] * 4
    assert table.read(Topic(table.name, Change[dict], key=dict).rows(), events[:1]) == [({"id": 1}, vars(Note(1, "a")))]
    truncation = table.events(columns, "t", None, None)
    assert table.read(topic, truncation) == [(None, Change(op="t"))]
    with pytest.raises(ValueError, match="truncated"):
        table.read(topic.rows(), truncation)


def test_a_key_type_cannot_merge_rows(table: Table) -> None:
    events = table.events({"text": STRING}, "c", None, [1, "a"], key=("id", "text"))
    assert table.read(Topic(table.name, Change[Note], key=Note), events)[0][0] == Note(1, "a")
    for key, text in ((int, "the columns id, text"), (Key, "the column 'text'")):
        with pytest.raises(ValueError, match=text):
            table.read(Topic(table.name, Change[Note], key=key), events)


@pytest.mark.slow
def test_the_placeholder_for_a_large_value_never_passes(table: Table) -> None:
    scalars = [STRING, BYTES, JSON, DECIMAL(2), variable_decimal(), map_of(STRING, STRING)]
    arrays = map(array, [STRING, BYTES, INT32, FLOAT64, BOOLEAN, UID, DAY, DECIMAL(2), variable_decimal()])
    cases = [(schema, unavailable(schema, UNAVAILABLE)) for schema in (*scalars, *arrays)]
    aliased = pydantic.create_model("Row", body=(Any, pydantic.Field(None, validation_alias="text")))
    for schema, value in [*cases, (JSON, unavailable_json(UNAVAILABLE))]:
        table.name = next(names)
        events = table.events({"text": schema}, "u", None, [1, value])
        for row in (Note, dict, aliased):
            with pytest.raises(ValueError, match="'text' has the placeholder"):
                table.read(Topic(table.name, Change[row]), events)
        assert table.read(Topic(table.name, Change[Key]), events)[0][1].after == Key(1)


def test_the_search_for_a_placeholder_does_not_format_nested_lists() -> None:
    """At each level of a record, that would cost as much as all levels below it."""

    class Leaf:
        def __repr__(self) -> str:
            raise AssertionError

    assert not is_unavailable([[{"value": [Leaf()]}]])


@pytest.mark.slow
def test_a_changed_column_keeps_its_value_or_fails(table: Table) -> None:
    @dataclass
    class Row:
        count: int
        day: date
        note: str | None = None

    def read(**changed: Any) -> Any:
        table.name = next(names)
        columns = {name: pair for name, pair in ({"count": (INT32, 7), "day": (DAY, 1)} | changed).items() if pair}
        row = [1, *(value for _, value in columns.values())]
        events = table.events({name: schema for name, (schema, _) in columns.items()}, "c", None, row)
        return table.read(Topic(table.name, Change[Row]).rows(), events)[0][1]

    row = Row(7, date(1970, 1, 2))
    assert read() == read(added=(STRING, "x")) == row
    assert read(note=(STRING, "x")) == replace(row, note="x")
    assert read(count=(INT64, 2**40)) == replace(row, count=2**40)
    for changed in (
        {"count": None},
        {"count": (DECIMAL(2), Decimal("7.50"))},
        {"count": (INT32, None)},
        {"day": (MOMENT, 5)},
    ):
        with pytest.raises(ValueError, match=next(iter(changed))):
            read(**changed)


def test_debeziums_json_without_schemas_is_not_guessed() -> None:
    table = Table("http://unused", "json")
    events = table.events(COLUMNS, "r", None, STORED, connector="io.debezium.connector.postgresql.PostgresConnector")
    for name in ("amount", "free", "local", "day", "lasts"):
        row = pydantic.create_model("Row", **{name: (type(VALUES[name]), ...)})
        with pytest.raises(ValueError, match=f"'{name}' .*schema.*AvroConverter"):
            table.read(Topic("t", Change[row]), events)
    with pytest.raises(ValueError, match="no change event"):
        table.read(Topic("t", Change[Note]), [(None, json.dumps({"id": 1, "text": "flattened"}).encode())])


def test_a_missing_registry_is_not_the_records_fault() -> None:
    def none() -> Any:
        raise InvalidClientConfig("no schema registry is configured")

    with pytest.raises(ConnectionError, match="has a schema id, but no schema registry"):
        Binder(none)(Topic("t", Change[Note]).value_serde).deserialize(b"\0\0\0\0\1\0")
