"""Rows of a real MariaDB become documents of a real OpenSearch, while every process in between is killed."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.systems.pipes import Pipe
from tests.systems.servers import MariaDb, OpenSearch

pytestmark = [pytest.mark.systems, pytest.mark.light]


@pytest.fixture
def mariadb(tmp_path: Path) -> Iterator[MariaDb]:
    with MariaDb(tmp_path / "mariadb") as server:
        yield server


@pytest.fixture
def opensearch(tmp_path: Path) -> Iterator[OpenSearch]:
    with OpenSearch(tmp_path / "opensearch") as server:
        yield server


def rows(mariadb: MariaDb) -> dict[str, Any]:
    found = mariadb.execute("SELECT id, name, credit FROM shop.customers")
    return {str(id_): {"id": id_, "name": name, "credit": float(credit)} for id_, name, credit in found}


def change(mariadb: MariaDb, chance: random.Random, times: int) -> None:
    connection = mariadb.connect("shop")
    with connection.cursor() as cursor:
        for _ in range(times):
            customer = chance.randrange(1200)
            match chance.randrange(3):
                case 0:
                    cursor.execute("DELETE FROM customers WHERE id=%s", (customer,))
                case _:
                    row = (customer, f"name {chance.random()}", chance.randrange(10_000) / 100)
                    cursor.execute("REPLACE INTO customers VALUES (%s, %s, %s)", row)
    connection.close()


def test_through_kills(tmp_path: Path, mariadb: MariaDb, opensearch: OpenSearch) -> None:
    mariadb.execute("CREATE DATABASE shop")
    mariadb.execute("CREATE TABLE shop.customers (id INT PRIMARY KEY, name VARCHAR(40), credit DECIMAL(8,2) NOT NULL)")
    with mariadb.connect("shop") as connection, connection.cursor() as cursor:
        cursor.executemany("INSERT INTO customers VALUES (%s, %s, %s)", [(i, f"ü {i}", "1.50") for i in range(1000)])
    chance = random.Random(1)
    topic = "db.shop.customers"
    shop = {
        "connector.class": "MySql",
        "database.hostname": "127.0.0.1",
        "database.port": mariadb.port,
        "database.user": "root",
        "topic.prefix": "db",
        "incremental.snapshot.chunk.size": 50,
    }
    search = {
        "connector.class": "OpenSearchSink",
        "connection.url": opensearch.url,
        "topics": topic,
        "index.name": "customers",
        "retry.backoff.ms": 200,
        "errors.retry.delay.max.ms": 1000,
        "consumer.override.isolation.level": "read_committed",
        "transforms": "row",
        "transforms.row.type": "io.debezium.transforms.ExtractNewRecordState",
    }
    with Pipe(tmp_path, topic, shop=shop, search=search) as pipe:
        pipe.until(lambda: opensearch.documents("customers"))
        pipe.through_kills(
            lambda: change(mariadb, chance, 50),
            lambda: opensearch.documents("customers") == rows(mariadb),
            mariadb,
            opensearch,
        )
    changes = [(value["op"], key["id"], value["source"]["gtid"]) for key, value in pipe.records if value]
    assert len(set(changes)) == len(changes)
