"""Rigs for the SQL sinks. Each guarantee runs on PostgreSQL, and on MariaDB or MySQL."""

from __future__ import annotations

from pathlib import Path
from typing import Any, ClassVar

from ottla.connect.connectors.sql_sink import JdbcSink, SqlSink
from ottla.testing.sinks import Item
from tests.kit.rigs import Rig
from tests.systems import databases, servers

JDBC, DEBEZIUM = "io.confluent.connect.jdbc.JdbcSinkConnector", "io.debezium.connector.jdbc.JdbcSinkConnector"
OFFSETS = {"offsets.table": "offsets"}


class Sql(Rig):
    database: ClassVar[Any] = databases.PostgreSql
    more: ClassVar[dict[str, Any]] = {}
    write_marker = b"COMMIT"

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return cls.database(directory, *(["--fsync=off"] if cls.database is databases.PostgreSql else []))

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        url = f"postgresql://postgres@{address}/postgres?currentSchema=shop"
        if self.database is not databases.PostgreSql:
            url = f"mysql://root@{address}/shop?sslMode=disabled"  # the proxy must see the marker
        key = "id VARCHAR(9) PRIMARY KEY, " if self.has_tombstones else ""
        self.server.execute("CREATE SCHEMA IF NOT EXISTS shop")
        self.server.execute(f"CREATE TABLE shop.{topic} ({key}n INT CHECK (n >= 0), k TEXT, text TEXT)")
        return {"connector.class": self.connector, "connection.url": url} | self.more

    def rejected_value(self, item: Item) -> Any:
        return self.value(item) | {"n": -1}

    def read(self, topic: str) -> list[int]:
        return [number for (number,) in self.server.execute(f"SELECT n FROM shop.{topic}")]


class SqlUpserts(Sql):
    connector, has_tombstones = "SqlSink", True


class SqlUpsertsInMySql(SqlUpserts):
    database = servers.MySql


class SqlWithOffsets(Sql):
    connector, guarantee = "SqlSink", SqlSink.guarantees[1]
    more: ClassVar = OFFSETS | {"insert.mode": "insert", "pk.mode": "none"}


class JdbcInserts(Sql):
    connector = JDBC


class JdbcUpserts(Sql):
    connector, guarantee, has_tombstones, database = JDBC, JdbcSink.guarantees[1], True, servers.MariaDb
    more: ClassVar = {"insert.mode": "upsert", "pk.mode": "record_key", "delete.enabled": True}


class JdbcWithOffsets(Sql):
    connector, guarantee, database = JDBC, JdbcSink.guarantees[2], servers.MariaDb
    more: ClassVar = OFFSETS


class DebeziumInserts(Sql):
    connector, database = DEBEZIUM, servers.MariaDb


class DebeziumUpserts(Sql):
    connector, guarantee, has_tombstones = DEBEZIUM, JdbcSink.guarantees[1], True
    more: ClassVar = {"insert.mode": "upsert", "primary.key.mode": "record_key", "delete.enabled": True}


class DebeziumWithOffsets(Sql):
    connector, guarantee = DEBEZIUM, JdbcSink.guarantees[2]
    more: ClassVar = OFFSETS
