"""The judge of the type model, for the one reader that needs a server: the SQL sink."""

from __future__ import annotations

import os
from dataclasses import replace
from datetime import UTC
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest
from psycopg.types.json import set_json_loads

from ottla.connect import api
from ottla.connect.runtime.sink import Context
from tests.columns.judge.cases import Case
from tests.columns.judge.test_readers import Pairs, Reader, Setup, cases_of, judge, loads, through_sink
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.sinks import PARTITION, records_of
from tests.systems.databases import PostgreSql
from tests.systems.pipes import connector

pytestmark = pytest.mark.systems
as_json = msgspec.json.Encoder(decimal_format="number").encode


def by_sql_sink(server: PostgreSql, setup: Setup, case: Case) -> Pairs:
    config = {"connector.class": "SqlSink", "connection.url": f"postgresql://127.0.0.1:{server.port}/postgres"}
    config |= {"connection.user": "postgres", "insert.mode": "insert", "pk.mode": "kafka", "delete.enabled": "false"}

    def zoned(name: str, value: Any) -> Any:
        """Connect's own timestamp is stored in UTC without a zone, as by the JDBC sinks."""
        is_connects = case.writer == "converter" and name.startswith("timestamp_ms")
        return value.replace(tzinfo=value.tzinfo or UTC) if is_connects and value else value

    def rows() -> list[Any]:
        with server.connect("postgres") as connection:
            set_json_loads(loads, connection)
            try:
                cursor = connection.execute(f"SELECT * FROM {case.topic} ORDER BY __connect_offset")
            except psycopg.errors.UndefinedTable:
                return []
            names = [column.name for column in cursor.description]
            return [loads(as_json(dict(zip(names, map(zoned, names, row), strict=True)))) for row in cursor]

    return through_sink(setup, case, "sql-sink", config, rows)


def test_nanoseconds_get_a_column_that_a_later_value_resets(tmp_path: Path) -> None:
    schema = api.struct({"at": replace(api.STRING, name="io.debezium.time.ZonedTimestamp")})
    with PostgreSql(tmp_path, "--fsync=off") as server:
        url = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        made, found = connector({"connector.class": "SqlSink", "connection.url": url, "topics": "t"}), []
        for fraction in ("123456", "123456789", "123456"):
            task = made.task_type(made.config, Context("c", 0))
            task.start()
            task.open([PARTITION])
            (record,) = records_of([{"at": f"2026-01-02T03:04:05.{fraction}Z"}], schema)
            task.put([record.derive(key="k")])
            task.stop()
            found += [(at.microsecond, *nanos) for _, at, *nanos in server.execute("SELECT * FROM t")]
    assert found == [(123_456,), (123_456, 123_456_789), (123_456, None)]


def test_the_sql_sink_gives_the_written_value(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    cases = cases_of(map(int, os.environ.get("JUDGE_SEEDS", "0").split(",")))
    (tmp_path / "server").mkdir()
    with PostgreSql(tmp_path / "server", "--fsync=off") as server:
        reader = Reader(partial(by_sql_sink, server), resolves=False, is_text=True, widens=True)
        judge(ottla, tmp_path, cases, {"sql-sink": reader})
