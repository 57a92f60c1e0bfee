"""Compare the CPU time of the file, search and SQL sinks on Avro and on JSON: `python -m bench.sinks [--database URL]`.

Each side converts the same rows and passes them to the sink's task, without a broker. The formats alternate, and
medians are shown. The search sink's requests get a canned response. The SQL sink runs only with `--database`, such as
`postgresql://localhost/scratch`, where it writes the tables `bench_json` and `bench_avro`.
"""

from __future__ import annotations

import argparse
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from decimal import Decimal
from functools import partial
from types import SimpleNamespace
from typing import Any

import httpx
import trio

from bench.tables import order
from ottla import embedded
from ottla.connect import api
from ottla.connect.connectors.files.local import LocalConfig, LocalTask
from ottla.connect.connectors.opensearch import OpenSearchTask
from ottla.connect.connectors.opensearch.config import OpenSearchConfig
from ottla.connect.connectors.sql_sink import SqlSinkTask
from ottla.connect.connectors.sql_sink.config import UpsertConfig
from ottla.connect.pipeline import configured
from ottla.connect.runtime.sink import Context

Records = Sequence[api.SinkRecord]
FIELDS = {"id": api.INT64, "customer": api.STRING, "country": api.STRING, "amount": api.DECIMAL(2), "paid": api.BOOLEAN}
SCHEMA = api.struct(FIELDS | {"at": api.TIMESTAMP, "note": api.STRING}, name="Order")


def to_files(suffix: str, records: Records) -> None:
    with tempfile.TemporaryDirectory() as directory:
        task = LocalTask(LocalConfig(directory=directory, format=suffix), Context("bench", 0))
        task.start()
        task.open([records[0].origin])
        task.put(records)
        task.finish([records[0].origin])
        task.flush()


async def to_search(records: Records) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        return httpx.Response(200, json={"items": [{"index": {}}] * (request.content.count(b"\n") // 2)})

    task = OpenSearchTask(OpenSearchConfig(connection_url=("http://search",)), Context("bench", 0))
    await task.start()
    task._cluster._client = httpx.AsyncClient(transport=httpx.MockTransport(respond))
    await task.put(records)
    await task.stop()


def to_database(url: str, records: Records) -> None:
    task = SqlSinkTask(UpsertConfig(connection_url=api.Secret(url)), Context("bench", 0))
    task.start()
    for start in range(0, len(records), 500):
        task.put(records[start : start + 500])
    task.stop()


def cost_us(sink: Callable[[Records], None], topic: str, converter: Any, values: Sequence[bytes]) -> float:
    began_s, records = time.process_time(), []
    place: dict[str, Any] = {"topic": topic, "original_topic": topic, "original_partition": 0, "timestamp_ms": 0}
    for at, data in enumerate(values):
        schema, value = converter.from_bytes(topic, data)
        raw = SimpleNamespace(value=data)
        records.append(api.SinkRecord(key=at, value=value, value_schema=schema, offset=at, consumed=raw, **place))
    sink(records)
    return (time.process_time() - began_s) / len(values) * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=50_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--database")
    options, chance = parser.parse_args(), random.Random(1)
    sinks: dict[str, Any] = {suffix: partial(to_files, suffix) for suffix in ("jsonl", "parquet", "avro")}
    sinks["search"] = partial(trio.run, to_search)
    if options.database:
        sinks["sql"] = partial(to_database, options.database)
    rows = [order(number, chance) for number in range(options.records)]
    typed = [row | {"amount": Decimal(f"{row['amount']:.2f}"), "at": datetime.fromisoformat(row["at"])} for row in rows]
    with embedded(registry=True) as broker:
        plain = configured("JsonConverter", "converter", {"schemas.enable": "false"})
        avro = configured("AvroConverter", "converter", {"schema.registry.url": broker.registry_url})
        sides = {
            "bench_json": (plain, [plain.to_bytes("t", None, row) for row in rows]),
            "bench_avro": (avro, [avro.to_bytes("t", SCHEMA, row) for row in typed]),
        }
        for name, sink in sinks.items():
            runs = [[cost_us(sink, topic, *side) for topic, side in sides.items()] for _ in range(options.runs)]
            json_us, avro_us = map(statistics.median, zip(*runs, strict=True))
            print(f"{name}: JSON {json_us:.1f} µs, Avro {avro_us:.1f} µs per record: {avro_us / json_us:.2f} times")


if __name__ == "__main__":
    main()
