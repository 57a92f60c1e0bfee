"""`ottla sql` and `ottla tables sync` on a topic of orders, against DuckDB and pyarrow on a file of JSON lines.

The peers have one thread, and neither fetch from a broker nor commit a table. Both sides run in this process, so that
the CPU time excludes the interpreter's startup.
"""

from __future__ import annotations

import random
import re
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from datetime import datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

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


class TypedOrder(Order):
    amount: Decimal
    at: datetime


class Form(NamedTuple):
    """How the orders are written: the topic in words, the serde unless they are plain JSON, and their class."""

    topic: str
    serde: Callable[..., Any] | None
    kind: Any = Order


class Written(NamedTuple):
    rows: int
    servers: str
    registry: str
    topic: str
    file: Path


AVRO: Final = Form("an Avro topic", serializers.avro)
PROTOBUF: Final = Form("a Protobuf topic", serializers.protobuf)
TYPED_PROTOBUF: Final = Form("a Protobuf topic with a time and a decimal", serializers.protobuf, TypedOrder)
JSON: Final = Form("a JSON topic", None)


def start_registry(bench: Bench) -> str:
    """Start a schema registry on the broker of `ottla_broker`, and return its URL."""
    registry = bench.spawn(REGISTRY.ottla, "registry", "--port", 0, "-b", bench.servers[0][0].bootstrap)
    find_url = partial(re.search, r"http://[\w.]+:\d+")
    registry.wait_for(lambda: find_url(registry.log.read_text()), "the registry")
    return find_url(registry.log.read_text())[0]


def _orders(count: int) -> list[Order]:
    chance = random.Random(1)
    return [
        Order(
            id=number,
            customer=f"customer-{chance.randrange(100_000)}",
            country=chance.choice(("DE", "FR", "US", "JP", "BR")),
            amount=chance.randrange(100_000) / 100,
            paid=chance.random() < 0.9,
            at=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(1_796_083_200 + number)),
            note=" ".join(chance.choices(WORDS, k=10)),
        )
        for number in range(count)
    ]


def _write(bench: Bench, form: Form) -> Written:
    """Write the same orders to a topic and a file."""
    (servers, admin), registry = connect(bench), start_registry(bench)
    orders = _orders(bench.scaled(300_000))
    topic, file = records.new_topic(admin, "orders", 4), bench.directory / "orders.jsonl"
    file.write_bytes(msgspec.json.Encoder().encode_lines(orders))
    serialize = msgspec.json.encode
    if form.serde is not None:
        serialize = form.serde(registry, form.kind, subject=f"{topic}-value").serialize
    with Producer(servers) as producer:
        producer.send_many(map(serialize, msgspec.convert(orders, list[form.kind], from_attributes=True)), topic=topic)
    return Written(len(orders), servers, registry, topic, file)


def _timed(what: str, count: int, process: Callable[[], int]) -> Figures:
    began_s = time.process_time()
    expect(process(), count, "rows")
    return {Metric(what, "µs per row"): (time.process_time() - began_s) / count * 1e6}


def _sql(bench: Bench, form: Form) -> Sides:
    import duckdb

    from ottla._schemas.registry.lookup import Schemas
    from ottla.sql.decoded import BadRecords
    from ottla.sql.session import Session

    count, servers, registry, topic, file = _write(bench, form)

    def ours() -> int:
        with (
            Session({"servers": servers}, Schemas(registry), BadRecords("raise", None, {})) as session,
            session.query(QUERY.format(f'"{topic}"')) as result,
        ):
            return sum(row[1] for row in result.rows())

    def theirs() -> int:
        with duckdb.connect(config={"threads": 1}) as database:
            return sum(row[1] for row in database.execute(QUERY.format(f"'{file}'")).fetchall())

    what = f"SQL, a sum by group over {form.topic} (peer: a JSON file): CPU"
    return [partial(_timed, what, count, side) for side in (ours, theirs)]


def _tables(bench: Bench, form: Form) -> Sides:
    import pyarrow.json
    import pyarrow.parquet

    from ottla.cli.tables import app

    count, servers, registry, topic, file = _write(bench, form)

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

    what = f"Tables, {form.topic} to Iceberg (peer: a JSON file to Parquet): CPU"
    return [partial(_timed, what, count, side) for side in (ours, theirs)]


def sql(bench: Bench) -> Sides:
    return _sql(bench, AVRO)


def sql_protobuf(bench: Bench) -> Sides:
    return _sql(bench, PROTOBUF)


def sql_protobuf_typed(bench: Bench) -> Sides:
    return _sql(bench, TYPED_PROTOBUF)


def sql_json(bench: Bench) -> Sides:
    return _sql(bench, JSON)


def tables(bench: Bench) -> Sides:
    return _tables(bench, AVRO)


def tables_protobuf(bench: Bench) -> Sides:
    return _tables(bench, PROTOBUF)


def tables_protobuf_typed(bench: Bench) -> Sides:
    return _tables(bench, TYPED_PROTOBUF)


def tables_json(bench: Bench) -> Sides:
    return _tables(bench, JSON)


CASES: Final = (
    *(Case(case, "DuckDB", ottla_broker, extra="sql") for case in (sql, sql_protobuf, sql_protobuf_typed, sql_json)),
    *(
        Case(case, "pyarrow", ottla_broker, extra="iceberg")
        for case in (tables, tables_protobuf, tables_protobuf_typed, tables_json)
    ),
)
