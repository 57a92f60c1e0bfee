"""Compare MySQL snapshots by Ottla, plain PyMySQL and embedded Debezium: `python -m bench.mysql_snapshot`.

All read the same table of one MySQL server, in turn. Each is measured from its first batch to its last, to exclude
startup. Debezium and Ottla convert keys and envelopes to JSON, without schemas.
"""

from __future__ import annotations

import argparse
import json
import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

import psutil
import pymysql
from pymysql.cursors import SSCursor

from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin
from ottla.testing.broker import BrokerProcess
from tests.kit.connect_worker import alone
from tests.systems.pipes import debezium
from tests.systems.servers import MySql

Run = tuple[float, ...]
"""Seconds, CPU seconds, rows."""
LATEST = -1


def fill(server: MySql, rows: int) -> None:
    server.execute("CREATE DATABASE shop")
    server.execute("SET GLOBAL cte_max_recursion_depth = %s", rows)
    server.execute(
        "CREATE TABLE shop.orders (id BIGINT PRIMARY KEY, customer INT, email VARCHAR(60), note VARCHAR(200), "
        "total DECIMAL(10,2), created DATETIME)"
    )
    server.execute(
        "INSERT shop.orders WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < %s) SELECT n, "
        "n MOD 977, CONCAT('customer', n, '@example.org'), SHA2(n, 256), n / 100, FROM_UNIXTIME(1.7e9 + n) FROM s",
        rows,
    )


def settings(server: MySql) -> dict[str, Any]:
    found = {
        "connector.class": "io.debezium.connector.mysql.MySqlConnector",
        "database.hostname": "127.0.0.1",
        "database.port": server.port,
        "database.user": "root",
        "database.server.id": 77,
        "database.ssl.mode": "disabled",
        "topic.prefix": "db",
        "include.schema.changes": "false",
    }
    for part in ("key", "value"):
        found |= {
            f"{part}.converter": "org.apache.kafka.connect.json.JsonConverter",
            f"{part}.converter.schemas.enable": "false",
        }
    return found


def timed(step: Callable[[], int], rows: int, cpu_s: Callable[[], float] = time.process_time) -> Run:
    """`step` returns how many more rows are done."""
    while not (first := step()):
        pass
    began, cpu_began, done = time.perf_counter(), cpu_s(), first
    while done < rows:
        done += step()
    return time.perf_counter() - began, cpu_s() - cpu_began, done - first


def pymysql_alone(server: MySql, rows: int, _: Path) -> Run:
    with pymysql.connect(host="127.0.0.1", port=server.port, user="root", ssl_disabled=True) as connection:
        with connection.cursor(SSCursor) as cursor:
            cursor.execute("SELECT * FROM shop.orders")
            return timed(lambda: len(cursor.fetchmany(2048)), rows)


def debezium_to_json(server: MySql, rows: int, directory: Path) -> Run:
    return tuple(map(float, debezium(settings(server), directory, rows)[-1].split()))


def ottla_to_broker(server: MySql, rows: int, directory: Path) -> Run:
    """The CPU is that of the worker, its task and the broker."""
    (file := directory / "shop.json").write_text(json.dumps({"connectors": {"shop": settings(server)}}))
    partition, ends = TopicPartition("db.shop.orders", 0), [0]

    def step() -> int:
        time.sleep(0.03)
        ends.append(admin.offsets.list_offsets({partition: LATEST})[partition].offset)
        return ends[-1] - ends[-2]

    def cpu_s() -> float:
        own = psutil.Process(worker.process.pid)
        return sum(sum(p.cpu_times()[:2]) for p in (psutil.Process(broker.pid), own, *own.children(recursive=True)))

    with BrokerProcess(directory / "broker") as broker, Admin(broker.bootstrap_servers) as admin:
        admin.topics.create([NewTopic(name=partition.topic)])
        with alone(broker.bootstrap_servers, directory, file) as worker:
            return timed(step, rows, cpu_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=300_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--skip", nargs="*", default=[], help="sides to leave out, such as debezium_to_json")
    options = parser.parse_args()
    sides = pymysql_alone, debezium_to_json, ottla_to_broker
    runs: dict[Any, list[Run]] = {side: [] for side in sides if side.__name__ not in options.skip}
    with tempfile.TemporaryDirectory() as home, MySql(Path(home, "mysql")) as server:
        fill(server, options.rows)
        for _ in range(options.runs):
            for side, found in runs.items():
                found.append(side(server, options.rows, Path(tempfile.mkdtemp(dir=home))))
    print(f"{options.rows} rows, medians of {options.runs} runs, load {os.getloadavg()[0]:.1f}")
    for side, found in runs.items():
        cpu_us, rate = median(cpu / rows * 1e6 for _, cpu, rows in found), median(rows / s for s, _, rows in found)
        print(f"{side.__name__.replace('_', ' '):18} {cpu_us:6.1f} µs of CPU a row {rate:9.0f} rows/s")


if __name__ == "__main__":
    main()
