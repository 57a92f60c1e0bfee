"""The direct path from decoded rows to JSON against the converters."""

from __future__ import annotations

from decimal import Decimal
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from ottla.connect.api import INT8, STRING, Schema, SourceRecord, SourceTask, optional
from ottla.connect.connectors.changes.batch import ChangeBatch, Entries
from ottla.connect.connectors.changes.envelope import PlainColumn, Table, TableId, source_of, source_schema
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
    old, new = {NAME: value, "n": "1"}, {NAME: value, "n": "2"}
    changes: list[Any] = [("c", None, new), ("u", old, new), ("d", old, None), (None, old, None)]
    entries: Entries = [(table, operation, before, after, SOURCE, 6) for operation, before, after in changes]
    return ChangeBatch([*entries, SourceRecord(topic="other", value=1)], table.partition, {"pos": 1})


@pytest.mark.parametrize("schema", [*SCHEMAS, *map(optional, SCHEMAS), optional(STRING, default="x")])
def test_the_bytes_are_the_same(schema: Schema) -> None:
    for table in (table_of(schema, ()), table_of(schema, ("n", NAME), frozenset("n"))):
        for value in VALUES + TEXTS:
            assert_same_bytes(batch_of(table, value))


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
