"""Plays the cases of tests/golden/debezium, whose README describes them, with Ottla or with Debezium itself.

`python -m tests.systems.debezium_cases mysql` runs Debezium for the cases that have no `records` yet, and stores them.
"""

from __future__ import annotations

import json
import os
import queue
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any

from bson import DatetimeConversion, json_util

from ottla.connect.api import ConnectError
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.pipeline import Transforms
from tests.systems.databases import MongoDb, PostgreSql
from tests.systems.pipes import PATIENCE_S, Source, debezium_command, texts
from tests.systems.servers import MySql, wait_until

FOLDER = Path(os.environ.get("OTTLA_DEBEZIUM_GOLDEN") or Path(__file__).parents[1] / "golden" / "debezium")
DATABASES = ("mysql", "postgresql", "mongodb")
_DATES = json_util.JSONOptions(datetime_conversion=DatetimeConversion.DATETIME_AUTO)
_SOURCE_FIELDS = ("snapshot", "db", "schema", "table", "collection", "row")

Poll = Callable[[], list[Any]]
"""Returns `[topic, key, value, headers]` for each new record, as `JsonConverter` writes them with schemas."""
Engine = Callable[[dict[str, Any]], AbstractContextManager[Poll]]


def cases(database: str) -> list[dict[str, Any]]:
    file = FOLDER / f"{database}.jsonl"
    return [json.loads(line) for line in file.read_text().split("\n") if line] if file.exists() else []


def server_of(database: str, directory: Path) -> Any:
    if database == "mysql":
        return MySql(directory, "--binlog-row-metadata=FULL", "--default-time-zone=+00:00", "--sync-binlog=0")
    if database == "postgresql":
        return PostgreSql(directory, "--max_prepared_transactions=2", "--TimeZone=UTC", "--fsync=off", is_latest=True)
    return MongoDb(directory)


@contextmanager
def session(server: Any) -> Iterator[tuple[dict[str, Any], Callable[[str], Any]]]:
    """Create the database `shop` again. Yield the connector's settings and a function that runs a statement."""
    settings = {"topic.prefix": "db", "database.hostname": "127.0.0.1", "database.port": server.port}
    if isinstance(server, MongoDb):
        with server.connect() as client, client.start_session() as own:
            client.drop_database("shop")
            kind = "io.debezium.connector.mongodb.MongoDbConnector"
            url = f"{server.url}&replicaSet=rs"  # Debezium needs the name
            more = {"connector.class": kind, "mongodb.connection.string": url, "database.include.list": "shop"}

            def run(line: str) -> Any:
                if step := {"BEGIN": own.start_transaction, "COMMIT": own.commit_transaction}.get(line):
                    return step()
                database = client["admin" if "renameCollection" in line else "shop"]
                return database.command(json_util.loads(line, json_options=_DATES), session=own)

            yield settings | more, run
        return
    if isinstance(server, PostgreSql):
        wait_until(lambda: not server.execute("SELECT FROM pg_replication_slots WHERE active"), lambda: "slot in use")
        server.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        server.execute("DROP DATABASE IF EXISTS shop WITH (FORCE)")
        settings |= {"connector.class": "io.debezium.connector.postgresql.PostgresConnector", "plugin.name": "pgoutput"}
        settings |= {"database.user": "postgres", "database.dbname": "shop"}
    else:
        server.execute("DROP DATABASE IF EXISTS shop")
        settings |= {"connector.class": "io.debezium.connector.mysql.MySqlConnector", "database.user": "root"}
        settings |= {"database.include.list": "shop", "include.schema.changes": "false"}
    server.execute("CREATE DATABASE shop")
    with server.connect("shop") as connection:
        connection.cursor().execute("CREATE TABLE zz_end (id int primary key)")
        yield settings, connection.cursor().execute


@contextmanager
def ottla(settings: dict[str, Any]) -> Iterator[Poll]:
    converter, transforms = JsonConverter(JsonConfig(replace_null_with_default=False)), Transforms(texts(settings))

    def written(schema: Any, value: Any) -> Any:
        return json.loads(converter.to_bytes("", schema, value) or b"null")

    def poll() -> list[Any]:
        found, pending[:] = [], pending or source.poll()
        # Convert one record at a time, so that a conversion error does not discard the earlier records.
        while pending and not found:
            if record := transforms.apply(pending.pop(0)):
                headers = {header.key: written(header.schema, header.value) for header in record.headers}
                key, value = written(record.key_schema, record.key), written(record.value_schema, record.value)
                found.append([record.topic, key, value, headers])
        return found

    pending: list[Any] = []
    with Source(settings) as source:
        yield poll


@contextmanager
def debezium(settings: dict[str, Any], directory: Path | None = None) -> Iterator[Poll]:
    """Run Debezium. It leaves its offsets in `directory`."""
    more = {f"{part}.converter.replace.null.with.default": "false" for part in ("key", "value")}
    lines: queue.Queue[str] = queue.Queue()

    def poll() -> list[Any]:
        with suppress(queue.Empty):
            line = lines.get(timeout=0.5)
            return [json.loads(line)] if line.startswith('["') else []
        if process.poll() is not None:
            raise ConnectError("the connector stops")
        return []

    with tempfile.TemporaryDirectory() as temporary:
        command = debezium_command("Recorder", settings | more, directory or Path(temporary))
        command.insert(1, "-XX:TieredStopAtLevel=1")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            reader = threading.Thread(target=lambda: [lines.put(line) for line in process.stdout or ()])
            reader.start()
            try:
                yield poll
            finally:
                assert process.stdin is not None
                process.stdin.close()
                reader.join()


def play(server: Any, case: dict[str, Any], engine: Engine) -> dict[str, Any]:
    """Return a case's `records`, with their schemas in place of indexes, and its `error` if the connector stops."""
    seen: list[Any] = []
    result: dict[str, Any] = {}

    def mark(number: int) -> None:
        insert = json.dumps({"insert": "zz_end", "documents": [{"_id": number}]})
        run(insert if isinstance(server, MongoDb) else f"INSERT INTO zz_end VALUES ({number})")

    def read_until(is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE_S / 5
        while not is_done():
            assert time.monotonic() < deadline, seen[-3:]
            seen.extend(poll())

    def has_marks(count: int) -> bool:
        statuses = [(value["payload"] or {}).get("status") for topic, _, value, _ in seen if topic == "db.transaction"]
        is_complete = statuses.count("BEGIN") == statuses.count("END")
        return is_complete and sum("zz_end" in record[0] for record in seen) >= count

    with session(server) as (settings, run):
        mark(1)
        for line in case.get("setup", ()):
            run(line)
        settings |= case.get("config", {})
        first = int(settings.get("snapshot.mode") not in ("no_data", "never"))
        try:
            with engine(settings) as poll:
                read_until(lambda: has_marks(first))
                mark(2)
                read_until(lambda: has_marks(first + 1))
                for line in case.get("stream", ()):
                    if line.startswith("SLEEP "):
                        until = time.monotonic() + float(line.split()[1])
                        read_until(lambda until=until: time.monotonic() > until)  # type: ignore[misc]
                    else:
                        run(line)
                mark(3)
                read_until(lambda: has_marks(first + 2))
        except ConnectError as error:
            result["error"] = str(error)
        finally:
            for line in case.get("cleanup", ()):
                run(line)
    records = (_record(*record) for record in seen if "zz_end" not in record[0])
    return result | {"records": [record for record in records if record], "whole": seen}


def _record(topic: str, key: Any, value: Any, headers: dict[str, Any]) -> dict[str, Any] | None:
    """Remove times, positions and ids. Return None for a DDL record of the snapshot."""
    found = {"topic": topic, "key": key and _stable(key["payload"], topic), "value": None}
    if key and key["schema"]:
        found["key_schema"] = key["schema"]
    if value:
        payload, fields = value["payload"], {f["field"]: f for f in (value["schema"] or {}).get("fields", ())}
        if "ddl" in fields and payload["source"]["snapshot"] not in (None, "false"):
            return None
        found["value"] = _stable(payload, topic)
        if not {"before", "after", "source"} <= fields.keys():
            found["value_schema"] = value["schema"]
        elif fields["after"]["type"] == "struct":
            found["row_schema"] = {name: part for name, part in fields["after"].items() if name != "field"}
    if kept := {name: h and h["payload"] for name, h in headers.items() if not name.startswith("__debezium.context")}:
        found["headers"] = kept
    return found


def _stable(payload: Any, topic: str) -> Any:
    if not isinstance(payload, dict) or not (isinstance(payload.get("source"), dict) or topic == "db.transaction"):
        return payload
    found = {name: value for name, value in payload.items() if name not in ("ts_ms", "ts_us", "ts_ns")}
    if "source" not in found:
        return found | {"id": "TX"}
    found["source"] = {name: value for name, value in found["source"].items() if name in _SOURCE_FIELDS}
    return found | {"transaction": found["transaction"] | {"id": "TX"}} if found.get("transaction") else found


def expected(case: dict[str, Any]) -> list[dict[str, Any]]:
    """Return a copy of the recorded records, with their schemas in place of indexes."""
    found = [{k: case["schemas"][v] if k.endswith("_schema") else v for k, v in r.items()} for r in case["records"]]
    return list(json.loads(json.dumps(found)))


def record_missing(database: str) -> None:
    found = cases(database)
    with tempfile.TemporaryDirectory() as home, server_of(database, Path(home, "server")) as server:
        for case in (case for case in found if "records" not in case):
            result, schemas = play(server, case, debezium), []
            for record in result["records"]:
                for name in (name for name in record if name.endswith("_schema")):
                    schemas += [record[name]] * (record[name] not in schemas)
                    record[name] = schemas.index(record[name])
            case |= {name: result[name] for name in ("records", "error") if name in result} | {"schemas": schemas}
            lines = (json.dumps(each, ensure_ascii=False, separators=(",", ":")) + "\n" for each in found)
            (FOLDER / f"{database}.jsonl").write_text("".join(lines))


if __name__ == "__main__":
    record_missing(sys.argv[1])
