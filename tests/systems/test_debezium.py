"""Debezium's embedded engine and Ottla read the same row with the same configuration."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.convert.json import JsonConfig, JsonConverter
from tests.systems import test_mysql, test_postgresql
from tests.systems.databases import PostgreSql
from tests.systems.pipes import Source, debezium
from tests.systems.servers import MySql

pytestmark = pytest.mark.systems


def differences(settings: dict[str, Any], directory: Path, types: list[Any]) -> dict[str, Any]:
    """By SQL type: Debezium's and Ottla's value, Connect type and logical type, where they differ."""
    with Source(settings) as source:
        (record,) = source.records(1)
    ours = json.loads(JsonConverter(JsonConfig()).to_bytes("", record.value_schema, record.value))
    theirs = json.loads(
        debezium(settings | {"value.converter.replace.null.with.default": False}, directory, 1, "print")[-2]
    )
    assert list(ours["payload"]) == list(theirs["payload"])
    assert ours["payload"]["source"].keys() <= theirs["payload"]["source"].keys()
    assert ours["schema"]["name"] == theirs["schema"]["name"]
    columns = [
        [
            (side["payload"]["after"][f["field"]], f["type"], f.get("name"))
            for f in side["schema"]["fields"][1]["fields"][2:]
        ]
        for side in (theirs, ours)
    ]
    return {kind[0]: (a, b) for kind, a, b in zip(types, *columns, strict=True) if a != b}


def test_a_row_of_mysql(tmp_path: Path) -> None:
    with MySql(tmp_path / "mysql") as server:
        test_mysql.run(server, "CREATE DATABASE shop; CREATE TABLE shop.t (id INT PRIMARY KEY, n INT)", None)
        test_mysql.add_types(server, test_mysql.TYPES)
        more = {
            "connector_class": "io.debezium.connector.mysql.MySqlConnector",
            "bigint_unsigned_handling_mode": "precise",
        }
        found = differences(test_mysql.settings(server) | more, tmp_path, test_mysql.TYPES)
    # The only difference is the year 0000, which Debezium reports as 2000.
    assert {kind: (theirs[0], ours[0]) for kind, (theirs, ours) in found.items()} == {"YEAR": (2000, 0)}


def test_a_row_of_postgresql(tmp_path: Path) -> None:
    with PostgreSql(tmp_path / "postgresql") as server:
        server.execute("CREATE TABLE t (id int PRIMARY KEY, n int)")
        test_postgresql.add_types(server)
        more = {"plugin_name": "pgoutput", "snapshot_mode": "initial_only"}
        found = differences(test_postgresql.settings(server) | more, tmp_path, test_postgresql.TYPES)
    assert not found
