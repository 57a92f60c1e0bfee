"""The judge of the type model, for the one reader that needs a server: the SQL sink."""

from __future__ import annotations

import os
from datetime import UTC
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest
from psycopg.types.json import set_json_loads

from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.schemas.judge.cases import Case
from tests.schemas.judge.test_readers import Pairs, Reader, Setup, cases_of, judge, loads, through_sink
from tests.systems.databases import PostgreSql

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


def test_the_sql_sink_gives_the_written_value(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    cases = cases_of(map(int, os.environ.get("JUDGE_SEEDS", "0").split(",")))
    (tmp_path / "server").mkdir()
    with PostgreSql(tmp_path / "server", "--fsync=off") as server:
        reader = Reader(partial(by_sql_sink, server), resolves=False, is_text=True, widens=True)
        judge(ottla, tmp_path, cases, {"sql-sink": reader})
