"""The property test of the type model, with the SQL sink and a real PostgreSQL as the reader."""

from __future__ import annotations

import base64
from contextlib import suppress
from datetime import UTC, date, datetime, time
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.json import set_json_loads

from tests.columns.judge.cases import Case
from tests.columns.judge.test_readers import Pairs, Reader, Setup, cases_of, judge, loads, through_sink
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.systems.databases import PostgreSql

pytestmark = pytest.mark.systems


def as_text(name: str, value: Any) -> Any:
    """Give a column's value the form that it has inside a JSON column."""
    if name.startswith("timestamp_ms") and isinstance(value, datetime):  # as in the JDBC sinks, a TIMESTAMP in UTC
        value = value.replace(tzinfo=UTC)
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return value.isoformat() if isinstance(value, date | time) else value


def test_the_sql_sink_stores_each_value_as_it_was_written(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    def by_sql_sink(setup: Setup, case: Case) -> Pairs:
        def rows() -> list[Any]:
            with psycopg.connect(url, row_factory=dict_row) as connection, suppress(psycopg.errors.UndefinedTable):
                set_json_loads(loads, connection)
                found = connection.execute(f"SELECT * FROM {case.topic} ORDER BY __connect_offset")
                return [{name: as_text(name, value) for name, value in row.items()} for row in found]
            return []

        config = {"connector.class": "JdbcSink", "connection.url": url, "pk.mode": "kafka"}
        pairs = through_sink(setup, case, "sql", config | {"auto.create": "true", "auto.evolve": "true"}, rows)
        # A column of bytes that became text is converted, so its earlier rows are text too.
        ordered = sorted((row for _, row in pairs), key=lambda row: (row["id"], row["__connect_offset"]))
        for row, written in zip(ordered, sorted(case.rows, key=lambda each: each.key["id"]), strict=True):
            last = {column.name: column.shape.kind for column in case.versions[-1].columns}
            for name, value in written.value.items():
                if isinstance(value, bytes) and last.get(name) == "string":
                    row[name] = as_text(name, row[name].encode())
        return pairs

    (tmp_path / "server").mkdir()
    with PostgreSql(tmp_path / "server") as server:
        url = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        judge(ottla, tmp_path, cases_of([0]), {"postgresql": Reader(by_sql_sink, resolves=False, is_text=True)})
