"""Iceberg tables with real readers, stores, catalogs and sources."""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from datetime import UTC
from pathlib import Path
from typing import Any

import pytest

from bench.servers import ApacheKafka
from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.testing.broker import BrokerProcess
from tests.kit import tables
from tests.kit.commands import Ottla, Ran, ottla
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until
from tests.simulation.test_tables import MODES, READERS, compact_early
from tests.systems.pipes import Pipe
from tests.systems.servers import JAVA, MariaDb, classpath, free_port, install
from tests.systems.targets import HttpServer, Minio
from tests.systems.test_apache_kafka import kafka
from tests.systems.test_stream_processors import OPENS

__all__ = ["compact_early", "kafka", "ottla"]
pytestmark = pytest.mark.systems

DUCKDB = """
import glob, json, sys, duckdb
db = duckdb.connect(config={"threads": 1})
db.execute("set enable_progress_bar = false")
for name in ("avro", "iceberg"):
    db.execute("load '%s'" % glob.glob(f"{sys.argv[1]}/duckdb_extension_{name}/extensions/*/*.duckdb_extension")[0])
for line in sys.stdin:
    rows = db.execute(line).to_arrow_table().to_pylist()
    print(json.dumps(rows, default=lambda value: value.hex() if type(value) is bytes else str(value)), flush=True)
"""


@pytest.fixture(scope="module")
def by_duckdb() -> Iterator[tables.Reader]:
    """DuckDB in a separate process, because its Iceberg extension needs another version than the other tests use."""
    command, environment = [sys.executable, "-c", DUCKDB, install("duckdb")], {"PYTHONPATH": str(install("duckdb"))}
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=os.environ | environment
    ) as process:

        def query(text: str) -> Any:
            assert process.stdout is not None
            print(text, file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        def read(location: Path) -> tables.Rows:
            rows = query(f"select * from iceberg_scan('{location}')")
            assert query(f"select count(*) as n from iceberg_scan('{location}')") == [{"n": len(rows)}]
            return [row | {"_kafka_key": row["_kafka_key"] and bytes.fromhex(row["_kafka_key"])} for row in rows]

        yield read


@MODES
def test_a_kill_at_every_step(tmp_path: Path, by_duckdb: tables.Reader, upsert: bool) -> None:
    for topic, location in tables.kill_at_every_step(tmp_path, upsert=upsert):
        topic.check(location, [*READERS, by_duckdb], upsert=upsert, is_complete=False)


@MODES
def test_two_competing_writers(tmp_path: Path, by_duckdb: tables.Reader, upsert: bool) -> None:
    for topic in tables.compete(tmp_path, 100, upsert=upsert, steps=60):
        topic.check(tmp_path, [*READERS, by_duckdb], upsert=upsert, is_complete=False)


def spark(warehouse: Path, *statements: str) -> list[tables.Rows]:
    options = "-Xmx1g", *OPENS, "-cp", classpath("spark-iceberg")
    command = [*JAVA, *options, "Query", f"file://{warehouse}", *statements]
    done = subprocess.run(command, capture_output=True, text=True, cwd=warehouse, check=False, timeout=1800)
    assert done.returncode == 0, done.stderr[-3000:]
    return [json.loads(line) for line in done.stdout.splitlines()[-len(statements) :]]


@pytest.mark.soak
def test_spark_reads_and_maintains_the_tables(tmp_path: Path) -> None:
    """Spark reads, compacts and expires. The sink then continues, and Spark reads again."""
    modes = {"append": False, "upsert": True}
    topics = {name: [*tables.compete(tmp_path / "db" / name, 7, upsert=modes[name], steps=15)][-1] for name in modes}
    columns = "_kafka_partition, _kafka_offset, cast(_kafka_key as string) as key, n, s"
    maintenance = [
        f"call lake.system.{procedure}(table => 'db.{name}', {arguments})"
        for name in modes
        for procedure, arguments in (
            ("rewrite_data_files", "options => map('rewrite-all', 'true')"),
            ("expire_snapshots", "older_than => timestamp '2999-01-01 00:00:00'"),
        )
    ]
    for then in (maintenance, []):
        results = spark(tmp_path, *(f"select {columns} from lake.db.{name}" for name in modes), *then)
        for (name, upsert), found in zip(modes.items(), results, strict=False):
            location, rows = tmp_path / "db" / name, [row | {"_kafka_key": row["key"].encode()} for row in found]
            if not then:
                topics[name].check(location, [lambda _, rows=rows: rows, *READERS], upsert=upsert)
                continue
            topics[name].check(location, [lambda _, rows=rows: rows], upsert=upsert)
            for seed in range(5):
                topics[name].add_random(random.Random(seed), 4)
                tables.sync(topics[name], location, upsert=upsert, **tables.TIDY)


class SeaweedFs(HttpServer):
    """An S3 store with the table bucket `lake`, and a REST catalog for it."""

    health = "/healthz"

    def __init__(self, directory: Path) -> None:
        names = [
            "s3.port.iceberg",
            *(f"{s}.port{g}" for s in ("s3", "master", "volume", "filer") for g in ("", ".grpc")),
        ]
        ports: dict[str, int] = {}
        while len(set(ports.values())) < len(names):
            ports = {name: free_port() for name in names}
        self.catalog = f"http://127.0.0.1:{ports['s3.port.iceberg']}"
        options = ["-s3", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-volume.max=100"]
        options += ["-master.volumeSizeLimitMB=64", "-s3.config=s3.json"]
        options += [f"-{name}={port}" for name, port in ports.items()]
        super().__init__(directory, ports["s3.port"], [f"{install('seaweedfs')}/bin/weed", "server", *options])
        anonymous = {"name": "anonymous", "actions": ["Admin", "Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [anonymous]}))

    def create_table_bucket(self) -> None:
        headers = {"X-Amz-Target": "S3Tables.CreateTableBucket", "Content-Type": "application/x-amz-json-1.1"}
        self.request("POST", "/", content=b'{"name": "lake"}', headers=headers).raise_for_status()


def sync_through_kills(servers: str, options: list[str], environment: dict[str, str], offset: Any) -> dict[bytes, int]:
    """Run two commands on one table, and kill each in turn after a commit. Return the last value of each key."""
    command = [*OTTLA, "tables", "sync", "t", "--upsert", "-b", servers, "--set=commit.interval.ms=0", *options]
    chance, expected, written = random.Random(1), {}, 0
    with ExitStack() as stack, Admin(servers) as admin, Producer(servers) as producer:
        admin.topics.create([NewTopic(name="t", partitions=1)])

        def start() -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(command, env=os.environ | environment))
            stack.callback(process.kill)
            return process

        writers = [start(), start()]
        for number in range(24):
            for _ in range(10):
                key = b"%d" % chance.randrange(40)
                written += 1
                expected[key] = None if chance.random() < 0.2 else written
                producer.send("t", expected[key] and b'{"n": %d}' % written, key=key)
            producer.flush()
            if number in (9, 17):
                writers.pop(0).kill()
                writers.append(start())
            wait_until(
                lambda end=written: offset() >= end or any(w.poll() for w in writers), timeout_s=300, pause_s=0.3
            )
            assert not any(writer.poll() for writer in writers)
    subprocess.run([*command, "--until-end"], env=os.environ | environment, check=True, timeout=300)
    return {key: number for key, number in expected.items() if number}


@pytest.mark.parametrize("kind", ["minio", "rest-catalog"])
def test_competing_commands_on_an_object_store(tmp_path: Path, kind: str) -> None:
    from pyiceberg.catalog.rest import RestCatalog
    from pyiceberg.exceptions import NoSuchTableError
    from pyiceberg.table import StaticTable

    store = Minio(tmp_path / "store") if kind == "minio" else SeaweedFs(tmp_path / "store")
    login = {"AWS_ACCESS_KEY_ID": "minioadmin", "AWS_SECRET_ACCESS_KEY": "minioadmin"}
    properties = {"s3.endpoint": store.url, "s3.region": "us-east-1"}
    options = ["--location", "s3://lake/default/t", "--set", "snapshots.max=15"]
    if isinstance(store, SeaweedFs):
        options += ["--catalog", store.catalog, "--set", "catalog.prefix=lake"]
        login, properties = {"AWS_SKIP_SIGNATURE": "true"}, properties | {"s3.anonymous": "true"}
    else:
        properties |= {"s3.access-key-id": "minioadmin", "s3.secret-access-key": "minioadmin"}

    def table() -> Any:
        if isinstance(store, SeaweedFs):
            return RestCatalog("c", uri=store.catalog, prefix="lake", **properties).load_table("default.t")
        return StaticTable.from_metadata("s3://lake/default/t", properties)

    def offset() -> int:
        try:
            return int(json.loads(table().properties["ottla.offsets"])["t"]["offsets"]["0"])
        except (FileNotFoundError, NoSuchTableError, KeyError):
            return -1

    with store, BrokerProcess(tmp_path / "broker") as broker:
        if isinstance(store, SeaweedFs):
            store.create_table_bucket()
        expected = sync_through_kills(
            broker.bootstrap_servers, options, login | {"AWS_ENDPOINT_URL": store.url}, offset
        )
        rows = tables.by_pyiceberg(table())
        assert sorted((row["_kafka_key"], row["n"]) for row in rows) == sorted(expected.items())
        assert len(table().snapshots()) == 15
        assert len(table().scan().plan_files()) < 15


def test_a_topic_of_apache_kafka(tmp_path: Path, kafka: ApacheKafka, ottla: Ottla) -> None:
    def sync() -> Ran:
        return ottla("tables", "sync", "t", "--location", tmp_path / "t", "--until-end", "-b", kafka.bootstrap)

    with Admin(kafka.bootstrap) as admin, Producer(kafka.bootstrap, transactional_id="p") as producer:
        admin.topics.create([NewTopic(name="t", partitions=1)])
        for number in range(3):
            with suppress(ZeroDivisionError), producer.transaction():
                producer.send_and_wait("t", b'{"n": %d}' % number)
                if number == 1:
                    raise ZeroDivisionError
        wait_until(lambda: sync().status == 0 and tables.read(tmp_path / "t") == [{"n": 0}, {"n": 2}])
        with producer.transaction():
            producer.send_and_wait("t", b'{"n": 3}')
        admin.topics.delete_records({TopicPartition("t", 0): 7})
    assert "were deleted before they were read" in sync().err


def test_a_mariadb_table_arrives_through_change_capture(tmp_path: Path, by_duckdb: tables.Reader) -> None:
    chance, topic, location = random.Random(1), "db.shop.customers", tmp_path / "table"
    columns = "name VARCHAR(40), credit DECIMAL(8,2), born DATE, seen DATETIME(6), paid TIMESTAMP NULL, photo BLOB"
    alterations = ["MODIFY credit DECIMAL(12,3)", "MODIFY id BIGINT", "ADD score FLOAT"]

    def change() -> None:
        with mariadb.connect("shop") as connection, connection.cursor() as cursor:
            for _ in range(40):
                customer, number = chance.randrange(300), chance.randrange(10_000)
                match chance.randrange(4):
                    case 0:
                        cursor.execute("DELETE FROM customers WHERE id=%s", (customer,))
                    case 1:
                        cursor.execute("UPDATE IGNORE customers SET id=%s WHERE id=%s", (number % 300, customer))
                    case _:
                        cursor.execute(
                            "REPLACE INTO customers (id, name, credit, born, seen, paid, photo) "
                            "VALUES (%s, %s, %s / 7, '1960-02-29', NOW(6), NOW(), %s)",
                            (customer, f"ü {number}", number, chance.randbytes(4)),
                        )
            if alterations:
                cursor.execute(f"ALTER TABLE customers {alterations.pop()}")

    def source() -> list[tuple[Any, ...]]:
        with mariadb.connect("shop") as connection, connection.cursor() as cursor:
            cursor.execute("SET time_zone = '+00:00'")
            cursor.execute("SELECT * FROM customers ORDER BY id")
            return [(*row[:5], row[5] and row[5].replace(tzinfo=UTC), *row[6:]) for row in cursor.fetchall()]

    def has_arrived(reader: tables.Reader = tables.by_polars) -> bool:
        exists = (location / "metadata/version-hint.text").exists()
        return exists and sorted(tuple(row.values()) for row in tables.values(reader(location))) == source()

    with MariaDb(tmp_path / "mariadb", "--binlog-row-metadata=FULL") as mariadb:
        mariadb.execute("CREATE DATABASE shop")
        mariadb.execute(f"CREATE TABLE shop.customers (id INT PRIMARY KEY, {columns})")
        mariadb.execute("INSERT INTO shop.customers (id, name) SELECT seq, 'first' FROM shop.seq_1_to_200")
        login = {"database.hostname": "127.0.0.1", "database.port": mariadb.port, "database.user": "root"}
        shop = {"connector.class": "MySql", "topic.prefix": "db", **login}
        lake = {"connector.class": "IcebergSink", "topics": topic, "location": f"file://{location}", "upsert": "true"}
        with Pipe(tmp_path, topic, shop=shop, lake=lake | {"commit.interval.ms": 200}) as pipe:
            pipe.until(has_arrived)
            pipe.through_kills(change, has_arrived, mariadb)
            assert has_arrived(tables.by_pyiceberg)
            assert sorted((row["id"], row["name"]) for row in by_duckdb(location)) == [row[:2] for row in source()]
            # The command detects the same topic's format.
            location, servers = tmp_path / "second", pipe.broker.bootstrap_servers
            options = "--upsert", "--until-end", "--location", str(location), "-b", servers
            subprocess.run([*OTTLA, "tables", "sync", topic, *options], check=True, timeout=300)
            assert has_arrived()
