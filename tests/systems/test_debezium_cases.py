"""Ottla writes the records that Debezium wrote for the cases in tests/golden/debezium, on one server per database."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from functools import cache
from typing import Any

import pytest

from tests.systems.debezium_cases import DATABASES, FOLDER, cases, expected, ottla, play, server_of
from tests.systems.debezium_faults import CORRECTIONS, REJECTED, TIMING

pytestmark = pytest.mark.systems

CASES = [pytest.param(name, case, id=f"{name}-{case['case']}") for name in DATABASES for case in cases(name)]


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    with ExitStack() as stack:
        yield cache(lambda name: stack.enter_context(server_of(name, tmp_path_factory.mktemp(name))))


def by_topic(database: str, records: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Sort by topic only, apart from MongoDB's snapshot, whose order is not fixed."""

    def place(record: dict[str, Any]) -> tuple[str, str]:
        is_read = database == "mongodb" and (record["value"] or {}).get("op") == "r"
        return record["topic"], json.dumps(record["key"]) if is_read else "~"

    return sorted(records, key=place)


def without_catalog(record: dict[str, Any]) -> dict[str, Any]:
    fields = [(f["field"], f["type"], f.get("parameters")) for f in record.get("row_schema", {}).get("fields", ())]
    return {"topic": record["topic"], "value": record["value"], "fields": fields}


@pytest.mark.parametrize(("database", "case"), CASES)
def test_case(servers: Any, database: str, case: dict[str, Any]) -> None:
    name, theirs = (database, case["case"]), expected(case)
    result = play(servers(database), case, ottla)
    if name in REJECTED:
        assert "the field 'a'" in result["error"]
        return
    if name in CORRECTIONS:
        CORRECTIONS[name](theirs)
    assert ("error" in result) == ("error" in case), result.get("error")
    ours, theirs = by_topic(database, result["records"]), by_topic(database, theirs)
    if name in TIMING:
        ours, theirs = list(map(without_catalog, ours)), list(map(without_catalog, theirs))
    assert ours == theirs


@pytest.mark.parametrize("database", DATABASES)
def test_the_whole_envelope(servers: Any, database: str) -> None:
    if not (file := FOLDER / "envelopes.json").exists():
        pytest.skip("the folder has no envelopes")
    setup = ["CREATE TABLE t (id INT PRIMARY KEY, v VARCHAR(20))", "INSERT INTO t VALUES (1, 'a')"]
    case = {"setup": ['{"insert": "t", "documents": [{}]}'] if database == "mongodb" else setup}
    value = next(value for topic, _, value, _ in play(servers(database), case, ottla)["whole"] if topic.endswith(".t"))
    assert value["schema"] == json.loads(file.read_text())[database]
