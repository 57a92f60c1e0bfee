"""Compare the CPU per streamed row of Ottla and embedded Debezium: `python -m bench.cdc_stream`.

Both read the same backlog of inserts into a table of six columns, in turn, and convert keys and envelopes to JSON
without schemas. The first half of the backlog is a warm-up. Ottla's CPU is that of its worker and task, which includes
the producer. Debezium's engine has no producer.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin
from ottla.testing.broker import BrokerProcess
from tests.kit.connect_worker import alone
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


def run_debezium(settings: dict[str, Any], directory: Path, rows: int) -> float:
    """Return the CPU seconds per row. Without `rows`, only take the snapshot and leave its offset in `directory`."""
    settings = settings | {
        "schema.history.internal": "io.debezium.storage.file.history.FileSchemaHistory",
        "schema.history.internal.file.filename": directory / "history",
    }
    if not rows:
        with debezium_cases.debezium(settings | {"offset.flush.interval.ms": 0}, directory) as poll:
            wait_until(lambda: bool(poll()), lambda: "Debezium has read no row", PATIENCE_S)
            wait_until((directory / "offsets").exists, lambda: "Debezium has stored no offset")
        return 0
    _, cpu_s, count = debezium(settings | {"warm.up.records": rows // 2}, directory, rows)[-1].split()
    return float(cpu_s) / int(count)


def run_ottla(settings: dict[str, Any], directory: Path, rows: int) -> float:
    """Like `run_debezium`."""
    (file := directory / "shop.json").write_text(json.dumps({"connectors": {"shop": settings}}))
    partition = TopicPartition(f"db.{'public' if 'slot.name' in settings else 'shop'}.orders", 0)

    def reached(count: int) -> tuple[float, int]:
        while (end := admin.offsets.list_offsets({partition: LATEST})[partition].offset) < count:
            time.sleep(0.02)
        own = psutil.Process(worker.process.pid)
        return sum(sum(process.cpu_times()[:2]) for process in (own, *own.children(recursive=True))), end

    with tempfile.TemporaryDirectory() as data, BrokerProcess(Path(data)) as broker:
        with Admin(broker.bootstrap_servers) as admin:
            admin.topics.create([NewTopic(name=partition.topic)])
            with alone(broker.bootstrap_servers, directory, file) as worker:
                (began_s, first), (ended_s, last) = reached(rows // 2), reached(rows or 1)
                worker.process.terminate()  # it commits its offsets
                worker.process.wait()
    return (ended_s - began_s) / (last - first) if rows else 0


def measure(name: str, home: Path, rows: int, runs: int, sides: list[Any]) -> list[float]:
    """Return the median CPU microseconds per row of each side."""
    kind, per_transaction = SCENARIOS[name]
    is_postgresql = kind is PostgreSql
    options = ["--binlog-row-metadata=FULL", "--sync-binlog=0", "--innodb-flush-log-at-trx-commit=0"]
    found: dict[Any, list[float]] = {side: [] for side in sides}
    with kind(home / "server", *["--fsync=off"] if is_postgresql else options) as server:
        with debezium_cases.session(server) as (settings, run):
            settings |= CONVERTERS | {"database.sslmode": "disable", "database.ssl.mode": "disabled"}
            create(server, run)
            for side in sides:
                (home / side.__name__).mkdir()
                side(settings | {"slot.name": side.__name__} if is_postgresql else settings, home / side.__name__, 0)
            fill(server, run, rows, per_transaction)
            for number in range(runs):
                for side in sides:
                    copy = f"{side.__name__}_{number}"
                    shutil.copytree(home / side.__name__, home / copy)
                    if is_postgresql:
                        run(f"SELECT pg_copy_logical_replication_slot('{side.__name__}', '{copy}')")
                    more = {"slot.name": copy} if is_postgresql else {}
                    found[side].append(side(settings | more, home / copy, rows) * 1e6)
    return [median(each) for each in found.values()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenarios", nargs="*", default=list(SCENARIOS), help=", ".join(SCENARIOS))
    parser.add_argument("--rows", type=int, default=400_000, help="a multiple of 100")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    print(f"{options.rows} rows, medians of {options.runs} runs, µs of CPU per row")
    for name in options.scenarios:
        with tempfile.TemporaryDirectory() as home:
            ours, theirs = measure(name, Path(home), options.rows, options.runs, [run_ottla, run_debezium])
        load = os.getloadavg()[0]
        print(
            f"{name:15} Ottla {ours:6.1f}  Debezium {theirs:6.1f}  ratio {theirs / ours:4.2f}  load {load:.1f}",
            flush=True,
        )


if __name__ == "__main__":
    main()
