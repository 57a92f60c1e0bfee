"""`ottla sql` and `ottla tables sync` on a topic of Avro events, against DuckDB and pyarrow on a file of JSON lines.

The peers have one thread, and neither fetch from a broker nor commit a table. Both sides run in this process, so that
the CPU time excludes the interpreter's startup.
"""

from __future__ import annotations

import random
import re
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from bench import records
from bench.clients import connect, ottla_broker
from bench.environments import REGISTRY
from bench.harness import Bench, Case, Figures, Metric, Sides, expect
from ottla.client import serializers
from ottla.client.sync import Producer

QUERY: Final = "select country, count(*), round(sum(amount)) from {} group by 1"
WORDS: Final = ("gift", "wrap", "leave", "at", "the", "door", "call", "before", "delivery", "fragile", "urgent")


class Order(msgspec.Struct):
    id: int
    customer: str
    country: str
    amount: float
    paid: bool
    at: str
    note: str


def start_registry(bench: Bench) -> str:
    """Start a schema registry on the broker of `ottla_broker`, and return its URL."""
    registry = bench.spawn(REGISTRY.ottla, "registry", "--port", 0, "-b", bench.servers[0][0].bootstrap)
    find_url = partial(re.search, r"http://[\w.]+:\d+")
    registry.wait_for(lambda: find_url(registry.log.read_text()), "the registry")
    return find_url(registry.log.read_text())[0]


def _orders(bench: Bench) -> tuple[int, str, str, str, Path]:
    """Write the same orders to a topic and a file. Return their count, the broker, the registry, and those two."""
    (servers, admin), registry, chance = connect(bench), start_registry(bench), random.Random(1)
    orders = [
        Order(
            id=number,
            customer=f"customer-{chance.randrange(100_000)}",
            country=chance.choice(("DE", "FR", "US", "JP", "BR")),
            amount=chance.randrange(100_000) / 100,
            paid=chance.random() < 0.9,
            at=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(1_796_083_200 + number)),
            note=" ".join(chance.choices(WORDS, k=10)),
        )
        for number in range(bench.scaled(300_000))
    ]
    topic, file = records.new_topic(admin, "orders", 4), bench.directory / "orders.jsonl"
    file.write_bytes(msgspec.json.Encoder().encode_lines(orders))
    with Producer(servers) as producer:
        producer.send_many(
            map(serializers.avro(registry, Order, subject=f"{topic}-value").serialize, orders), topic=topic
        )
    return len(orders), servers, registry, topic, file


def _timed(what: str, count: int, process: Callable[[], int]) -> Figures:
    began_s = time.process_time()
    expect(process(), count, "rows")
    return {Metric(what, "µs per row"): (time.process_time() - began_s) / count * 1e6}


def sql(bench: Bench) -> Sides:
    import duckdb

    from ottla._schemas.registry.lookup import Schemas
    from ottla.sql.decoded import BadRecords
    from ottla.sql.session import Session

    count, servers, registry, topic, file = _orders(bench)

    def ours() -> int:
        with (
            Session({"servers": servers}, Schemas(registry), BadRecords("raise", None, {})) as session,
            session.query(QUERY.format(f'"{topic}"')) as result,
        ):
            return sum(row[1] for row in result.rows())

    def theirs() -> int:
        with duckdb.connect(config={"threads": 1}) as database:
            return sum(row[1] for row in database.execute(QUERY.format(f"'{file}'")).fetchall())

    what = "SQL, a sum by group over an Avro topic (peer: a JSON file): CPU"
    return [partial(_timed, what, count, side) for side in (ours, theirs)]


def tables(bench: Bench) -> Sides:
    import pyarrow.json
    import pyarrow.parquet

    from ottla.cli.tables import app

    count, servers, registry, topic, file = _orders(bench)

    def rows(directory: Path) -> int:
        return sum(pyarrow.parquet.read_metadata(path).num_rows for path in directory.rglob("*.parquet"))

    def ours() -> int:
        options = ["--location", str(out := bench.directory / records.fresh("table")), "--until-end"]
        with redirect_stdout(None):
            app(["sync", topic, *options, "-b", servers, "--registry", registry], standalone_mode=False)
        return rows(out)

    def theirs() -> int:
        (out := bench.directory / records.fresh("table")).mkdir()
        table = pyarrow.json.read_json(file, pyarrow.json.ReadOptions(use_threads=False))
        pyarrow.parquet.write_table(table, out / "orders.parquet")
        return rows(out)

    what = "Tables, an Avro topic to Iceberg (peer: a JSON file to Parquet): CPU"
    return [partial(_timed, what, count, side) for side in (ours, theirs)]


CASES: Final = (Case(sql, "DuckDB", ottla_broker, extra="sql"), Case(tables, "pyarrow", ottla_broker, extra="iceberg"))
