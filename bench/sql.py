"""Measure `ottla sql`: `python -m bench.sql [--records N] [--runs N]`.

Rows per CPU second in each format, as a share of the limit, which is one thread of DuckDB running the same query on the
same values in a file of JSON lines. The sides alternate, and medians are shown, without the start of a query.
"""

from __future__ import annotations

import argparse
import random
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import duckdb
import msgspec

from bench.servers import Ottla
from bench.tables import fill, order, schema_registry, serializer
from ottla._schemas.lookup import Schemas
from ottla.offline.decoded import BadRecords
from ottla.offline.sql import Session

FORMATS = ("json", "json_schema", "avro", "protobuf")
QUERIES = {
    "two columns": "select country, sum(amount) from {} group by 1 order by 1",
    "all columns": 'select max(id), max(customer), max(country), max(amount), max(paid), max("at"), max(note) from {}',
}


def limit_s(query: str, lines: Path) -> float:
    with duckdb.connect(config={"threads": 1}) as database:
        began_s = time.process_time()
        database.execute(query.format(f"'{lines}'")).fetchall()
        return time.process_time() - began_s


def query_s(query: str, topic: str, servers: str, registry: str) -> float:
    began_s = time.process_time()
    with (
        Session({"servers": servers}, Schemas(registry), BadRecords("raise", None, {})) as session,
        session.query(query.format(f'"{topic}"')) as result,
    ):
        assert result is not None
        list(result.rows())
    return time.process_time() - began_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=300_000)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    chance = random.Random(1)
    rows = [order(number, chance) for number in range(options.records)]
    with (
        tempfile.TemporaryDirectory() as directory,
        Ottla(Path(directory)) as broker,
        schema_registry(servers := broker.bootstrap) as registry,
    ):
        for suffix, some in (("", rows), ("-few", rows[:100])):
            Path(directory, f"orders{suffix}.jsonl").write_bytes(msgspec.json.Encoder().encode_lines(some))
            for name in FORMATS:
                fill(servers, name + suffix, list(map(serializer(name, registry, name + suffix), some)))
        del rows
        for title, query in QUERIES.items():
            found = defaultdict[str, list[float]](list)
            for _ in range(options.runs + 1):  # the first run loads the libraries
                few, many = (limit_s(query, Path(directory, f"orders{suffix}.jsonl")) for suffix in ("-few", ""))
                found["limit"].append(many - few)
                for name in FORMATS:
                    few, many = (query_s(query, name + suffix, servers, registry) for suffix in ("-few", ""))
                    found[name].append(many - few)
            for name, times in found.items():
                share = statistics.median(found["limit"][1:]) / (cpu_s := statistics.median(times[1:]))
                print(f"{title}, {name}: {options.records / cpu_s:,.0f} rows per CPU second, {share:.2f} of the limit")


if __name__ == "__main__":
    main()
