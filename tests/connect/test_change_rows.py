"""The native readers of database rows, and the defaults that keep their values."""

from __future__ import annotations

import json
import random
from contextlib import suppress
from dataclasses import asdict, fields
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest

from ottla._native import MySqlRows, RowConverter, pgoutput_row
from ottla.connect.api import SinkRecord, SourceRecord
from ottla.connect.connectors.changes.envelope import TableId, source_of
from ottla.connect.connectors.mysql.numbers import decimal_decoder, time_decoder
from ottla.connect.connectors.postgresql.columns import SOURCE, SqlType, column
from ottla.connect.connectors.postgresql.config import PostgresConfig
from ottla.connect.connectors.postgresql.pgoutput import Unavailable
from ottla.connect.pipeline import own_defaults
from ottla.connect.runtime.parts import Parts, make_parts

DEBEZIUM = "io.debezium.connector.postgresql.PostgresConnector"
TIMESTAMPS = [
    *(str(datetime.min + step * timedelta(days=731, seconds=3727, microseconds=10_007)) for step in range(4995)),
    *(f"{day} 00:00:00.5" for day in ("1900-02-28", "1900-03-01", "2000-02-29", "9999-12-31", "0000-01-01")),
    *("2023-02-29 00:00:00", "2024-01-01 24:00:00", "2024-01-01 00:00:60", "2024-01-01 00:00:00.", "2024-01-01"),
]


def numeric(precision: int, scale: int) -> SqlType:
    return SqlType("numeric", (precision << 16 | scale & 0x7FF) + 4)


@pytest.mark.parametrize(
    ("kind", "texts"),
    [
        (SqlType("int8", -1), ["-9223372036854775808", "9223372036854775808", "0", "", None]),
        (numeric(10, 2), ["-1.28", "0.00", Unavailable("large")]),
        (SqlType("timestamp", 3), ["1969-12-31 23:59:59.999", "infinity", "20240-01-01 00:00:00"]),
        (SqlType("timestamp", -1), ["2024-02-29 01:02:03.000004", "0001-01-01 00:00:00 BC"]),
        *((SqlType("timestamp", digits), TIMESTAMPS) for digits in (3, 6)),
        (SqlType("text", -1), ["a", None, Unavailable("large")]),
    ],
)
def test_a_shortcut_gives_the_value_of_the_conversion(kind: SqlType, texts: list[Any]) -> None:
    config = PostgresConfig(topic_prefix="db", database_dbname="shop", database_user="reader")
    found = column("c", kind, config, is_required=True, default=None, has_nulls=False)
    convert = RowConverter([("c", found.convert, found.shortcut)]).convert
    assert found.convert
    assert [convert([text])["c"] for text in texts] == list(map(found.convert, texts))


@pytest.mark.parametrize(
    ("decoder", "stored", "expected"),
    [
        (decimal_decoder(14, 4), "810dfb38d204d2", Decimal("1234567890.1234")),  # the examples in MySQL's decimal.cc
        (decimal_decoder(14, 4), "7ef204c72dfb2d", Decimal("-1234567890.1234")),
        (decimal_decoder(2, 2), "85", Decimal("0.05")),
        (decimal_decoder(9, 0), "80000007", Decimal(7)),
        (time_decoder("datetime", 3), "99b2ba10831388", datetime(2024, 2, 29, 1, 2, 3, 500_000)),
        (time_decoder("datetime", 0), "8000000000", "0000-00-00 00:00:00.000000"),
        ((3, "signed", None), "feffff", -2),
        ((8, "unsigned", None), "ff" * 8, 2**64 - 1),
    ],
)
def test_mysqls_stored_values(decoder: Any, stored: str, expected: Any) -> None:
    (value,), end = MySqlRows([decoder]).image(bytes.fromhex("00" + stored), 0)
    assert (repr(value), end) == (repr(expected), 1 + len(stored) // 2)


def test_a_result_is_read_up_to_its_first_packet_that_is_no_whole_row() -> None:
    row = b"\x0218\xfb\xfc\x2c\x01" + b"x" * 300
    packet = len(row).to_bytes(4, "little") + row
    decode = MySqlRows([(0, "integer-text", None), (0, "bytes", None), (0, "text", str.upper)]).result_rows
    for rest in (b"", packet[:-1], b"\5\0\0\0\xfe\0\0\2\0", b"\3\0\0\0\xff\1\1"):
        assert decode(2 * packet + rest) == ([(18, None, "X" * 300)] * 2, 2 * len(packet))


def test_any_bytes_give_a_row_or_an_error() -> None:
    chance = random.Random(0)
    decoders = [decimal_decoder(30, 11), time_decoder("datetime", 6), (-1, "text", None), (-4, "skip", None)]
    decoders += [(8, "signed", None), (-1, "integer-text", None), (-1, "signed", None)]
    for _ in range(5000):
        rows = MySqlRows(chance.sample(decoders, 2))
        data = bytes(chance.choices(b"\0\0\0\1\2\3\x09\x80\xfb\xfc\xfd\xfe\xffnut", k=chance.randrange(40)))
        with suppress(ValueError, ArithmeticError):
            assert rows.image(data, chance.randrange(3))[1] <= len(data)
        with suppress(ValueError, ArithmeticError):
            assert rows.result_rows(data)[1] <= len(data)
        with suppress(ValueError):
            assert pgoutput_row(data, chance.randrange(3), "")[1] <= len(data)


def written(name: str, **more: str) -> tuple[Parts, SourceRecord]:
    """Return a connector as on the PostgreSQL page, and its transformed record for a row."""
    texts = {"name": "shop", "connector.class": name, "database.dbname": "shop", "database.user": "reader"}
    texts |= {"topic.prefix": "db", "key.converter": "JsonConverter"}
    texts |= {key.replace("_", "."): text for key, text in more.items()}
    parts = make_parts(texts, {"value.converter": "JsonConverter", "value.converter.schemas.enable": "false"})
    columns = {
        "id": (SqlType("int4", -1), "1"),
        "total": (numeric(10, 2), "12.50"),
        "wide": (numeric(30, 10), "12345678901234567890.0123456789"),
        "free": (SqlType("numeric", -1), "0.125"),
        "due": (SqlType("date", -1), "2027-01-15"),
        "stock": (SqlType("int4", -1), None),
        "term": (SqlType("interval", -1), "400 days 00:00:00.000001"),
    }
    layout = [
        column(c, kind, parts.config, is_required=c == "id", default="10" if c == "stock" else None, has_nulls=False)
        for c, (kind, _) in columns.items()
    ]
    table, place = parts.config.table(TableId("public", "t"), layout, ("id",), SOURCE), {"schema": "s", "table": "t"}
    source, row = source_of("postgresql", "db", "shop", 5, **place), [text for _, text in columns.values()]
    record = parts.transforms.apply(table.records("c", None, row, source, 6, tombstones=False)[0])
    return parts, record


def text_of(name: str, **more: str) -> bytes:
    parts, record = written(name, **more)
    return parts.converters.to_kafka(record, 0)[3] or b""


@pytest.mark.parametrize("transform", ["", "ExtractNewRecordState", "io.debezium.transforms.ExtractNewRecordState"])
def test_our_own_names_keep_values(transform: str) -> None:
    row = b'{"id":1,"total":12.50,"wide":"12345678901234567890.0123456789","free":"0.125","due":"2027-01-15",'
    assert row + b'"stock":null,"term":"P400DT0.000001S"}' in text_of(
        "Postgres", transforms="a" * bool(transform), transforms_a_type=transform
    )


def test_debeziums_name_keeps_its_bytes() -> None:
    after = json.loads(text_of(DEBEZIUM))["after"]
    assert (after["total"], after["due"], after["stock"], after["term"]) == ("BOI=", 20833, 10, 34560000000001)


def test_an_outbox_is_not_read_again_after_a_migration() -> None:
    plain = {"connector.class": "Postgres"}
    outbox = plain | {"transforms": "a", "transforms.a.type": "io.debezium.transforms.outbox.EventRouter"}
    assert [own_defaults(each)["snapshot.on.column.change"] for each in (plain, outbox)] == ["true", "false"]


def test_a_chosen_format_wins_over_our_defaults() -> None:
    assert b'"due":20833' in text_of("Postgres", time_precision_mode="adaptive")
    assert b'"term":34560000000001' in text_of("Postgres", interval_handling_mode="numeric")
    chosen = {"value_converter": "JsonConverter", "value_converter_decimal_format": "BASE64"}
    assert b'"total":"BOI="' in text_of("Postgres", value_converter_schemas_enable="false", **chosen)


def test_a_number_with_a_schema_is_read_exactly() -> None:
    parts, record = written("Postgres", value_converter="JsonConverter")
    for _ in range(2):  # the second has the schema of its predecessor
        after = parts.converters.as_read(record, parts.converters).value["after"]
        assert repr(after) == repr(record.value["after"])


@pytest.mark.parametrize("kind", [SourceRecord, SinkRecord])
def test_a_derived_record_has_every_field(kind: Any) -> None:
    values = {field.name: number for number, field in enumerate(fields(kind))}
    assert asdict(kind(**values).derive(topic="t")) == values | {"topic": "t"}
