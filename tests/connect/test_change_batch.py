"""The direct path from decoded rows to JSON against the converters."""

from __future__ import annotations

import random
from decimal import Decimal
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from ottla.connect.api import INT8, STRING, Json, Schema, SourceRecord, SourceTask, optional
from ottla.connect.connectors.changes.batch import ChangeBatch, Entries
from ottla.connect.connectors.changes.envelope import PlainColumn, Table, TableId, source_of, source_schema
from ottla.connect.connectors.changes.types import Modes
from ottla.connect.connectors.mysql.columns import Column
from ottla.connect.connectors.postgresql.columns import SqlType, column
from ottla.connect.connectors.postgresql.config import PostgresConfig
from ottla.connect.connectors.postgresql.pgoutput import Unavailable
from ottla.connect.pipeline import Converters, Transforms
from ottla.connect.runtime.source import SourceRunner, last_offsets
from tests.connect.test_json_writer import NAME, SCHEMAS, VALUES
from tests.kit.changes import assert_same_bytes, json_converters

SOURCE = source_of("test", "db", "shop", 5, table='"t"')
TEXTS = ["".join(map(chr, range(300))) + "\u2028😀", "\ud800", "\x001\x00", Decimal("NaN"), Decimal("-1.28"), 1e16]


def table_of(schema: Schema, key: tuple[str, ...], hidden: frozenset[str] = frozenset()) -> Table[PlainColumn]:
    columns = PlainColumn(NAME, schema, None), PlainColumn("n", INT8, int)
    return Table(TableId("shop", "t"), columns, key, "db", source_schema("test", table=STRING), hidden=hidden)


def batch_of(table: Table[Any], value: Any) -> ChangeBatch:
    old, new = (value, "1"), (value, "2")
    changes: list[Any] = [("c", None, new), ("u", old, new), ("d", old, None), (None, old, None)]
    entries: Entries = [(table, *change, SOURCE, at, 6) for change in changes for at in range(3)]
    entries += [(table, "r", None, new, source, None, 6) for source in [{**SOURCE, "snapshot": "true"}] * 2]
    return ChangeBatch([*entries, SourceRecord(topic="other", value=1)], advanced, table.partition, {"pos": 1})


def advanced(source: Json, position: int) -> Json:
    return {**source, "ts_ms": position, "sequence": f'"{position}"'}


@pytest.mark.parametrize("schema", [*SCHEMAS, *map(optional, SCHEMAS), optional(STRING, default="x")])
def test_the_bytes_are_the_same(schema: Schema) -> None:
    for table in (table_of(schema, ()), table_of(schema, ("n", NAME), frozenset("n"))):
        for value in VALUES + TEXTS:
            assert_same_bytes(batch_of(table, value))


MODES = [Modes(), Modes("string", "microseconds"), Modes("double", "connect")]


def assert_shortcut(described: Any, value: Any) -> None:
    table = Table(TableId("shop", "t"), (described,), ("c",), "db", source_schema("test", table=STRING))
    assert_same_bytes(ChangeBatch([(table, "c", None, [value], SOURCE, None, 6)], advanced, {}, {}))


@pytest.mark.parametrize("modes", MODES)
@pytest.mark.parametrize("digits", [0, 1, 3, 6])
def test_mysqls_stored_values(modes: Modes, digits: int) -> None:
    chance = random.Random(digits)
    moment = Column("c", "datetime", f"datetime({digits})", bool(digits % 2), modes=modes, is_stored=True)
    number = Column("c", "decimal", f"decimal({9 * digits + 2},{4 * digits})", True, modes=modes, is_stored=True)
    assert moment.stored
    assert number.stored
    for year, month, day in ((0, 0, 0), (1, 1, 1), (1969, 12, 31), (2023, 2, 29), (2024, 2, 29), (9999, 12, 31)):
        clock = chance.randrange(24) << 12 | chance.randrange(60) << 6 | chance.randrange(60)
        size = moment.stored[0] - 5
        whole = (1 << 39 | (year * 13 + month) << 22 | day << 17 | clock).to_bytes(5)
        assert_shortcut(moment, whole + chance.randrange(100**size).to_bytes(size))
        assert_shortcut(number, chance.randbytes(number.stored[0]))


@pytest.mark.parametrize(
    ("name", "modifier", "texts"),
    [
        ("int8", -1, ["-9223372036854775808", "0", None]),
        ("numeric", (10 << 16 | 2) + 4, ["-1.28", "-0.01", "0.00", "1.28", "NaN", Unavailable("large")]),
        ("numeric", (10 << 16 | 2046) + 4, ["1200"]),
        ("timestamp", 3, ["1969-12-31 23:59:59.999", "infinity", "20240-01-01 00:00:00", "0001-01-01 00:00:00 BC"]),
        ("timestamp", -1, ["2024-02-29 01:02:03.000004"]),
        ("text", -1, ["a", None, Unavailable("large")]),
    ],
)
def test_postgresqls_texts(name: str, modifier: int, texts: list[Any]) -> None:
    config = PostgresConfig(topic_prefix="db", database_dbname="shop", database_user="reader")
    found = column("c", SqlType(name, modifier), config, is_required=True, default=None, has_nulls=False)
    for text in texts:
        assert_shortcut(found, text)


def test_the_offset_needs_no_records() -> None:
    batch = batch_of(table_of(INT8, ("n",)), 1)
    assert last_offsets(batch) == [({"server": "db"}, {"pos": 1})]
    assert "_records" not in vars(batch)
    assert {record.source_offset["pos"] for record in batch if record.source_offset} == {1}


@pytest.mark.parametrize("is_transformed", [False, True])
def test_transforms_and_other_converters_get_records(is_transformed: bool) -> None:
    route = {"transforms": "a", "transforms.a.type": "RegexRouter", "transforms.a.regex": ".*"}
    transforms = Transforms(route | {"transforms.a.replacement": "routed"} if is_transformed else {})
    other = Converters({"key.converter": "StringConverter", "value.converter": "JsonConverter"}, {})
    converters, producer = json_converters()[0] if is_transformed else other, AsyncMock()
    runner = SourceRunner(
        SourceTask(None, Mock()),
        Mock(),
        Mock(),
        producer,
        transforms=transforms,
        converters=converters,
        tolerance=Mock(tolerates_all=False),
        retries=Mock(),
        topics=AsyncMock(),
        flush_interval_ms=1,
        offsets_topics=(),
        transaction_interval_ms=0,
    )
    trio.run(runner._send, batch := batch_of(table_of(INT8, ("n",)), 1))
    (sent,) = producer.send_many.call_args.args
    expected = [converters.to_kafka(transforms.apply(record) or record, sent[0][4]) for record in batch]
    assert sent == expected
    assert (sent[0][0] == "routed", sent[0][2].startswith(b"Struct")) == (is_transformed, not is_transformed)
