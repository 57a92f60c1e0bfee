"""Compare the CPU per captured row of Ottla's formats and of embedded Debezium: `python -m bench.cdc_stream`.

All read the same table of six columns in turn: a backlog of inserts, or with `--snapshot` its rows. The first half is a
warm-up. Ottla's CPU is that of its worker and task, which includes the producer. Debezium's engine has no producer, and
writes JSON without schemas.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin
from ottla.testing.broker import BrokerProcess
from tests.kit.connect_worker import alone
from tests.kit.console import serving
from tests.systems import debezium_cases
from tests.systems.databases import PostgreSql
from tests.systems.pipes import PATIENCE_S, debezium
from tests.systems.servers import MySql, wait_until

LATEST = -1
SCENARIOS = {"mysql-1": (MySql, 1), "mysql-100": (MySql, 100), "postgresql-100": (PostgreSql, 100)}
"""The server, and the number of rows per transaction."""
CONVERTERS = {
    f"{part}.converter{name}": value
    for part in ("key", "value")
    for name, value in (("", "org.apache.kafka.connect.json.JsonConverter"), (".schemas.enable", "false"))
}
FLATTENED = {"transforms": "row", "transforms.row.type": "ExtractNewRecordState"}
AVRO = {"key.converter": "AvroConverter", "value.converter": "AvroConverter"}
LOADS: dict[str, dict[str, str]] = {
    "avro": AVRO,
    "flattened-avro": AVRO | FLATTENED,
    "documented": {"key.converter.schemas.enable": "true"},
    "schemas": {"key.converter.schemas.enable": "true", "value.converter.schemas.enable": "true"},
    "flattened": FLATTENED,
    "json": {},
    "debezium": {},
}
"""The settings of each load. `json` writes Debezium's bytes, and the others have Ottla's name of the connector."""
Run = tuple[float, float]
"""CPU microseconds per row, and how many MiB the memory grew in the second half."""


def create(server: Any, run: Any) -> None:
    moment = "DATETIME" if isinstance(server, MySql) else "TIMESTAMP"
    run(
        "CREATE TABLE orders (id BIGINT PRIMARY KEY, customer INT, email VARCHAR(60), note VARCHAR(200), "
        f"total DECIMAL(10,2), created {moment})"
    )
    run("INSERT INTO orders (id) VALUES (0)")
    run("DROP TABLE zz_end")  # the snapshot must be complete with the first record


def fill(server: Any, run: Any, rows: int, per_transaction: int) -> None:
    values = "n, n % 977, CONCAT('customer', n, '@example.org'), CONCAT(LPAD(CONCAT(n), 64, 'note ')), n / 100.0"
    if isinstance(server, PostgreSql):
        run(
            f"DO $$ BEGIN FOR low IN 1..{rows} BY {per_transaction} LOOP INSERT INTO orders SELECT {values}, "
            f"to_timestamp(1.7e9 + n) FROM generate_series(low, low + {per_transaction - 1}) n; "
            "COMMIT; END LOOP; END $$"
        )
        return
    numbers = " UNION ALL ".join(f"SELECT low + {n} AS n" for n in range(per_transaction))
    run(
        f"CREATE PROCEDURE fill() BEGIN DECLARE low INT DEFAULT 1; WHILE low <= {rows} DO INSERT orders SELECT "
        f"{values}, FROM_UNIXTIME(1.7e9 + n) FROM ({numbers}) s; SET low = low + {per_transaction}; END WHILE; END"
    )
    run("CALL fill()")


def run_debezium(settings: dict[str, Any], directory: Path, rows: int) -> Run:
    """Without `rows`, only take the snapshot and leave its offset in `directory`."""
    settings = settings | {
        "schema.history.internal": "io.debezium.storage.file.history.FileSchemaHistory",
        "schema.history.internal.file.filename": directory / "history",
    }
    if not rows:
        with debezium_cases.debezium(settings | {"offset.flush.interval.ms": 0}, directory) as poll:
            wait_until(lambda: bool(poll()), lambda: "Debezium has read no row", PATIENCE_S)
            wait_until((directory / "offsets").exists, lambda: "Debezium has stored no offset")
        return 0, 0
    _, cpu_s, count = debezium(settings | {"warm.up.records": rows // 2}, directory, rows)[-1].split()
    return float(cpu_s) / int(count) * 1e6, 0


def run_ottla(settings: dict[str, Any], directory: Path, rows: int) -> Run:
    """Like `run_debezium`."""
    partition = TopicPartition(f"db.{'public' if 'slot.name' in settings else 'shop'}.orders", 0)

    def reached(count: int) -> tuple[float, int, int]:
        while (end := admin.offsets.list_offsets({partition: LATEST})[partition].offset) < count:
            time.sleep(0.02)
        processes = (own := psutil.Process(worker.process.pid)), *own.children(recursive=True)
        return sum(sum(p.cpu_times()[:2]) for p in processes), end, sum(p.memory_info().rss for p in processes)

    with tempfile.TemporaryDirectory() as data, BrokerProcess(Path(data)) as broker, ExitStack() as stack:
        admin = stack.enter_context(Admin(broker.bootstrap_servers))
        admin.topics.create([NewTopic(name=partition.topic)])
        if settings.items() >= AVRO.items():
            url = stack.enter_context(serving("registry", "-b", broker.bootstrap_servers))
            settings = settings | {f"{name}.schema.registry.url": url for name in AVRO}
        (file := directory / "shop.json").write_text(json.dumps({"connectors": {"shop": settings}}))
        with alone(broker.bootstrap_servers, directory, file) as worker:
            (began_s, first, least), (ended_s, last, most) = reached(rows // 2), reached(rows or 1)
            worker.process.terminate()  # it commits its offsets
            worker.process.wait()
    return ((ended_s - began_s) / (last - first) * 1e6, (most - least) / 2**20) if rows else (0, 0)


def measure(name: str, home: Path, options: argparse.Namespace) -> dict[str, list[Run]]:
    """Return the runs of each load."""
    kind, per_transaction = SCENARIOS[name]
    is_postgresql = kind is PostgreSql
    flags = ["--binlog-row-metadata=FULL", "--sync-binlog=0", "--innodb-flush-log-at-trx-commit=0"]
    sides = {load: run_debezium if load == "debezium" else run_ottla for load in options.loads}
    found: dict[str, list[Run]] = {load: [] for load in sides}
    with kind(home / "server", *["--fsync=off"] if is_postgresql else flags) as server:
        with debezium_cases.session(server) as (settings, run):
            settings |= CONVERTERS | (
                {"database.sslmode": "disable"} if is_postgresql else {"database.ssl.mode": "disabled"}
            )
            create(server, run)
            for side in set(sides.values()):
                (home / side.__name__).mkdir()
                if not options.snapshot:
                    side(settings | ({"slot.name": side.__name__} if is_postgresql else {}), home / side.__name__, 0)
            fill(server, run, options.rows, per_transaction)
            for number, (load, side) in enumerate([*sides.items()] * options.runs):
                copy, own = f"run_{number}", {"connector.class": "Postgres" if is_postgresql else "MySql"}
                shutil.copytree(home / side.__name__, home / copy)
                if is_postgresql and not options.snapshot:
                    run(f"SELECT pg_copy_logical_replication_slot('{side.__name__}', '{copy}')")
                more = (LOADS[load] and LOADS[load] | own) | ({"slot.name": copy} if is_postgresql else {})
                found[load].append(side(settings | more, home / copy, options.rows))
                if is_postgresql:
                    wait_until(lambda: not server.execute("SELECT FROM pg_replication_slots WHERE active"), str)
                    run(f"SELECT pg_drop_replication_slot('{copy}')")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenarios", nargs="*", default=list(SCENARIOS), help=", ".join(SCENARIOS))
    parser.add_argument("--loads", nargs="+", default=list(LOADS), choices=list(LOADS))
    parser.add_argument("--snapshot", action="store_true", help="read the initial snapshot instead of the log")
    parser.add_argument("--rows", type=int, default=400_000, help="a multiple of 100")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    print(f"{options.rows} rows, medians of {options.runs} runs")
    for name in options.scenarios:
        with tempfile.TemporaryDirectory() as home:
            found = measure(name, Path(home), options)
        medians = {load: [median(column) for column in zip(*runs, strict=True)] for load, runs in found.items()}
        for load, (cpu_us, growth_mib) in medians.items():
            ratio = f"{cpu_us / medians['json'][0]:5.2f} of json" if "json" in medians else ""
            print(f"{name:15} {load:15} {cpu_us:6.1f} µs of CPU per row {ratio}  memory {growth_mib:+.0f} MiB")
        print(f"load {os.getloadavg()[0]:.1f}", flush=True)


if __name__ == "__main__":
    main()
