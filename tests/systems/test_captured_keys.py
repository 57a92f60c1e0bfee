"""Streams finds the partition of a captured key from the instance that it was read into, whatever its type."""
# ruff: noqa: F811

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import StrEnum
from ipaddress import IPv4Address
from typing import Any
from uuid import UUID, uuid4

import pydantic
import pytest

from ottla import embedded
from ottla.client import serializers
from ottla.client.lowlevel import partition_for
from ottla.connect.pipeline import Converters, own_defaults
from ottla.streams.key_partitions import WritersPlacement
from tests.systems.databases import PostgreSql
from tests.systems.pipes import Source, texts
from tests.systems.servers import MySql
from tests.systems.test_changes import Shop, only, servers, shop  # noqa: F401

pytestmark = pytest.mark.systems

Size = StrEnum("Size", ["small"])
SERDES = {"Avro": serializers.avro, "Protobuf": serializers.protobuf, "JsonSchema": serializers.json_schema}
MOMENTS = ["'2027-01-15 10:00:00'", "'2027-01-15 10:00:00.5'"]
SHARED: list[tuple[str, Any, list[str]]] = [
    ("BIGINT", int, ["0", "-5000000000"]),
    ("CHAR(3)", str, ["'a'"]),
    ("DECIMAL(10,2)", Decimal, ["0", "12.5", "-128"]),
    ("FLOAT8", float, ["0.1"]),
    ("DATE", date, ["'2027-01-15'"]),
    ("TIME(3)", time, ["'10:00:00'", "'10:00:00.5'"]),
    ("TIME(6)", timedelta, ["'10:00:00.5'"]),
    *((f"TIMESTAMP({digits})", datetime, MOMENTS) for digits in (0, 3, 6)),
]
POSTGRESQL: list[tuple[str, Any, list[str]]] = [
    *((f"TIMESTAMPTZ{digits}", datetime, MOMENTS) for digits in ("", "(0)", "(3)")),
    ("TIMETZ", time, ["'10:00+02'", "'10:00:00.5+02'"]),
    ("INTERVAL", timedelta, ["'400 days 1.5 s'"]),
    ("NUMERIC", Decimal, ["1.50", "100", "0"]),
    ("BOOL", bool, ["true", "false"]),
    ("FLOAT4", float, ["0.1"]),
    ("BYTEA", bytes, ["'\\x007f'"]),
    ("INET", IPv4Address, ["'127.0.0.1'"]),
    ("TEXT", Size, ["'small'"]),
    ("UUID", UUID, [f"'{UUID(int=7)}'"]),
    ("UUID[]", list[UUID], [f"'{{{UUID(int=7)}}}'"]),
]
MYSQL: list[tuple[str, Any, list[str]]] = [("DATETIME(6)", datetime, MOMENTS), ("ENUM('small')", Size, ["'small'"])]


@pytest.fixture(scope="module")
def registry() -> Iterator[str]:
    with embedded(registry=True) as broker:
        yield broker.registry_url


@only(PostgreSql, MySql)
@pytest.mark.parametrize(
    ("format", "more"),
    [
        *((name, {}) for name in SERDES),
        ("Avro", {"time.precision.mode": "isostring", "decimal.handling.mode": "string"}),
        ("Avro", {"time.precision.mode": "connect", "decimal.handling.mode": "double"}),
    ],
)
def test_keys_of_each_type(shop: Shop, registry: str, format: str, more: dict[str, str]) -> None:
    is_postgresql = isinstance(shop.server, PostgreSql)
    types = SHARED + (POSTGRESQL if is_postgresql else MYSQL)
    types = [each for each in types if not (more and each[:2] == ("TIME(6)", timedelta))]
    for at, (kind, _, values) in enumerate(types):
        shop.run(f"CREATE TABLE k{at} (id {kind} PRIMARY KEY); INSERT INTO k{at} VALUES ({'), ('.join(values)})")
    settings = texts(shop.settings) | more | {"connector.class": "Postgres" if is_postgresql else "MySql"}
    settings |= {"topic.prefix": f"db{uuid4().hex}", "snapshot.mode": "initial_only"}
    converters = {"key.converter": f"{format}Converter", "key.converter.schema.registry.url": registry}
    write = Converters(settings, converters | {"value.converter": "JsonConverter"}).key.to_bytes
    with Source(own_defaults(settings) | settings) as source:
        records = source.records(sum(len(values) for _, _, values in types))
    misplaced = []
    for record in records:
        kind, annotation, _ = types[int(record.topic.rpartition("k")[2])]
        serde = SERDES[format](registry, pydantic.create_model("Key", id=(annotation, ...)))
        data = write(record.topic, record.key_schema, record.key)
        placement = WritersPlacement(record.topic, serde, f"{record.topic}-placement", is_known=True)
        if placement.partition(key := serde.deserialize(data), 2**30) != partition_for(data, 2**30):
            misplaced.append(f"{kind}: {key!r}, from {data[5:]!r}")
    assert not misplaced, "\n".join(misplaced)
