"""Every reader gives the value that the format's own library resolves, for every writer.

`JUDGE_SEEDS=3,4` draws other cases. `JUDGE_READERS=sql,table` and `JUDGE_FORMATS=AVRO` select some.
"""

from __future__ import annotations

import json
import os
import random
import threading
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.kit.packages import import_where_declared

# ruff: noqa: E402
import_where_declared("confluent_kafka")  # before `writers`, which imports it

from pyarrow import parquet

from ottla import embedded, scan
from ottla.client import TopicPartition, serializers
from ottla.client.sync import Consumer, Producer
from ottla.streams import Materialized, StreamsBuilder, TopologyTestDriver
from ottla.testing.embedded import EmbeddedBroker
from tests.columns.judge import writers
from tests.columns.judge.cases import PARTITIONS, Case, Row, Shape, differences
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.connect_worker import ConnectWorker, distributed
from tests.kit.console import serving
from tests.kit.tables import by_polars
from tests.kit.waiting import wait_until

Pairs = list[tuple[Any, Any]]
"""Keys and values, in the order of each partition. A reader without keys gives None."""
RAW = serializers.Serde(bytes, bytes)


def loads(text: str | bytes) -> Any:
    return json.loads(text, parse_float=Decimal)


@dataclass
class Setup:
    broker: EmbeddedBroker
    run: Ottla
    directory: Path
    stack: ExitStack
    cases: list[Case] = field(default_factory=list)
    documents: dict[str, list[Any]] = field(default_factory=dict)

    @cached_property
    def console_url(self) -> str:
        servers = "-b", self.broker.bootstrap_servers, "--registry", self.broker.registry_url
        return self.stack.enter_context(serving("console", *servers))

    @cached_property
    def search_url(self) -> str:
        return self.stack.enter_context(search_server(self.documents))

    @cached_property
    def worker(self) -> ConnectWorker:
        converters = {f"{part}_converter": "AutoConverter" for part in ("key", "value")}
        converters |= {f"{setting}_schema_registry_url": self.broker.registry_url for setting in converters}
        return self.stack.enter_context(distributed(self.broker.bootstrap_servers, self.directory / "w", **converters))

    def command(self, *words: str | Path) -> bytes:
        ran = self.run(*words, "-b", self.broker.bootstrap_servers, "--registry", self.broker.registry_url)
        assert ran.status == 0, ran.err
        return ran.out

    def records(self, case: Case, **deserializers: Any) -> list[Any]:
        found: list[Any] = []
        with Consumer(self.broker.bootstrap_servers, auto_offset_reset="earliest", **deserializers) as consumer:
            consumer.assign([TopicPartition(case.topic, index) for index in range(PARTITIONS)])
            wait_until(lambda: bool(found.extend(consumer.poll(100))) or len(found) >= len(case.rows))
        return found

    def serdes(self, case: Case, schema_of: Callable[[Shape], Any]) -> list[Any]:
        make, shapes = writers.SERDES[case.format], (case.key_versions[-1], case.versions[-1])
        return [make(self.broker.registry_url, schema_of(shape)) for shape in shapes]


def write(broker: EmbeddedBroker, case: Case) -> None:
    broker.create_topic(case.topic, partitions=PARTITIONS)
    with Producer(broker.bootstrap_servers) as producer, ExitStack() as stack:
        for version, shapes in enumerate(zip(case.key_versions, case.versions, strict=True)):
            key, value = (writers.writer(case, s, broker.registry_url, stack, is_key=s is shapes[0]) for s in shapes)
            for row in (row for row in case.rows if row.version == version):
                headers: writers.Headers = []
                parts = {"key": key(row.key, headers), "value": value(row.value, headers)}
                producer.send(case.topic, **parts, headers=headers, partition=row.key["id"] % PARTITIONS)


def from_instances(case: Case, pairs: Pairs) -> Pairs:
    return [(key.model_dump(), writers.from_instance(case.versions[-1], value)) for key, value in pairs]


def by_class(setup: Setup, case: Case) -> Pairs | None:
    if case.has("rename") and case.format == "AVRO":  # a class has no Avro aliases
        return None
    key, value = setup.serdes(case, writers.python_class)
    records = setup.records(case, key_deserializer=key.deserialize, value_deserializer=value.deserialize)
    return from_instances(case, [(record.key, record.value) for record in records])


def by_schema(setup: Setup, case: Case) -> Pairs | None:
    if case.writer in ("class", "converter") or case.format == "JSON":
        return None
    key, value = setup.serdes(case, lambda shape: writers.native_schema(case.format, shape))
    records = setup.records(case, key_deserializer=key.deserialize, value_deserializer=value.deserialize)
    if case.format == "AVRO":
        return [(record.key, record.value) for record in records]
    key_shape, shape = case.key_versions[-1], case.versions[-1]
    return [(writers.from_message(key_shape, r.key), writers.from_message(shape, r.value)) for r in records]


def by_streams(setup: Setup, case: Case) -> Pairs | None:
    """Pass the values through a store. All applications have the same names for their classes and their stores."""
    if case.has("rename"):
        return None
    key, value = setup.serdes(case, writers.python_class)
    builder = StreamsBuilder()
    stream = builder.stream(case.topic, key_serde=key, value_serde=value)
    stream.to_table(Materialized(name="rows", key_serde=key, value_serde=value))
    with TopologyTestDriver(builder.build(), {"application.id": f"app-{case.topic}"}) as driver:
        source = driver.create_input_topic(case.topic, RAW, RAW)
        for record in setup.records(case):
            source.pipe_input(record.key, record.value, headers=record.headers)
        return from_instances(case, [(k, v.value) for k, v in driver.get_timestamped_key_value_store("rows").all()])


def by_consume(setup: Setup, case: Case) -> Pairs:
    out = setup.command("consume", case.topic, "--from-beginning", "--json", "-n", str(len(case.rows)))
    return [(line["key"], line["value"]) for line in map(loads, out.splitlines())]


def by_console(setup: Setup, case: Case) -> Pairs:
    url = f"{setup.console_url}/topics/{case.topic}/messages?from=earliest&download"

    def decoded() -> list[Any]:
        """A page that has waited too long for the registry has its records in Base64."""
        lines = list(map(loads, got.text.splitlines())) if (got := httpx.get(url, timeout=60)).is_success else []
        return lines if all(isinstance(line[part], str) for line in lines for part in ("key", "value")) else []

    return [(loads(line["key"]), loads(line["value"])) for line in wait_until(decoded, timeout_s=60)]


def by_scan(setup: Setup, case: Case) -> Pairs:
    table = scan(case.topic, servers=setup.broker.bootstrap_servers, registry=setup.broker.registry_url).to_arrow()
    return [(loads(row["_key"]), row) for row in table.to_pylist()]


def by_sql(setup: Setup, case: Case) -> Pairs:
    setup.command("sql", f"from {case.topic} order by _offset", "-o", file := setup.directory / "result.parquet")
    return [(loads(row["_key"]), row) for row in parquet.read_table(file).to_pylist()]


def by_table(setup: Setup, case: Case, *options: str) -> Pairs:
    location = setup.directory / "tables" / (case.topic + "".join(options))
    setup.command("tables", "sync", case.topic, "--location", location, "--until-end", *options)
    return [(None, row) for row in sorted(by_polars(location), key=lambda row: row["_kafka_offset"])]


@contextmanager
def search_server(documents: dict[str, list[Any]]) -> Iterator[str]:
    """Accept every request, and keep the documents of bulk requests by index."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            lines = self.rfile.read(int(self.headers.get("content-length", 0))).splitlines()
            lines = list(map(loads, lines)) if self.path == "/_bulk" else []
            for head, document in zip(lines[::2], lines[1::2], strict=True):
                documents.setdefault(head["index"]["_index"], []).append(document)
            items = {"errors": False, "items": [{"index": {"status": 201}}] * (len(lines) // 2)} if lines else {}
            self.send_response(200)
            self.send_header("content-length", str(len(body := json.dumps(items).encode())))
            self.end_headers()
            self.wfile.write(body * (self.command != "HEAD"))

        do_GET = do_HEAD = do_POST = do_PUT = respond

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def through_sink(setup: Setup, case: Case, name: str, config: dict[str, str], rows: Callable[[], list[Any]]) -> Pairs:
    """Return a case's rows from a sink. The first call starts the sink for all cases."""
    worker = setup.worker
    if worker.rest.request("GET", f"/connectors/{name}")[0] == 404:
        config = config | {"topics": ",".join(each.topic for each in setup.cases), "errors.tolerance": "all"}
        config |= {"errors.deadletterqueue.topic.name": name, "errors.deadletterqueue.context.headers.enable": "true"}
        setup.broker.create_topic(name)
        status, _, response = worker.rest.request("PUT", f"/connectors/{name}/config", config)
        assert status == 201, response

    def is_complete() -> bool:
        tasks = worker.rest.request("GET", f"/connectors/{name}/status")[2].get("tasks", ())
        assert not any(task["state"] == "FAILED" for task in tasks), tasks[0]["trace"][-600:]
        dead = scan(name, servers=setup.broker.bootstrap_servers).to_arrow()["headers"].to_pylist()
        for headers in ({header["key"]: header["value"] for header in each} for each in dead):
            is_own = headers["__connect.errors.topic"].decode() == case.topic
            assert not is_own, headers["__connect.errors.exception.message"].decode()
        return len(rows()) >= len(case.rows)

    wait_until(is_complete, timeout_s=120, pause_s=0.5)
    return [(None, row) for row in rows()]


def by_files(setup: Setup, case: Case, format_: str, read: Callable[[Path], Iterable[Any]]) -> Pairs:
    directory = setup.directory / format_
    config = {"connector.class": "FilesSink", "directory": str(directory), "format": format_}
    config |= {"path": "{topic}", "rotate.interval.ms": "300"}

    def rows() -> list[Any]:
        return [row for file in sorted(directory.glob(f"{case.topic}/[!._]*.{format_}")) for row in read(file)]

    return through_sink(setup, case, f"files-{format_}", config, rows)


def by_search(setup: Setup, case: Case) -> Pairs:
    config = {"connector.class": "OpenSearchSink", "connection.url": setup.search_url, "key.ignore": "true"}
    return through_sink(setup, case, "search", config, lambda: setup.documents.get(case.topic, []))


@dataclass(frozen=True)
class Reader:
    """`read` returns None if the reader cannot express a case."""

    read: Callable[[Setup, Case], Pairs | None]
    resolves: bool = True
    """It gives all records in the last version. Otherwise each is as it was written."""
    is_text: bool = False
    is_keyed: bool = False
    """It keeps only the last value of each key."""
    widens: bool = False
    """It resolves only this: a column of bytes becomes text once its field does."""


def _parquet_rows(file: Path) -> Any:
    return parquet.read_table(file).to_pylist()


def _json_rows(file: Path) -> Any:
    return map(loads, file.read_bytes().splitlines())


READERS = {
    "class": Reader(by_class),
    "schema": Reader(by_schema),
    "streams": Reader(by_streams, is_keyed=True),
    "consume": Reader(by_consume, resolves=False, is_text=True),
    "console": Reader(by_console, resolves=False, is_text=True),
    "scan": Reader(by_scan),
    "sql": Reader(by_sql),
    "table": Reader(by_table),
    "upserts": Reader(lambda setup, case: by_table(setup, case, "--upsert"), is_keyed=True),
    "parquet": Reader(lambda setup, case: by_files(setup, case, "parquet", _parquet_rows), resolves=False),
    "jsonl": Reader(lambda setup, case: by_files(setup, case, "jsonl", _json_rows), resolves=False, is_text=True),
    "search": Reader(by_search, resolves=False, is_text=True),
}


def faults_of(reader: Reader, case: Case, pairs: Pairs) -> Iterator[str]:
    rows: list[Row] = list({row.key["id"]: row for row in case.rows}.values()) if reader.is_keyed else case.rows
    rows, pairs = sorted(rows, key=lambda row: row.key["id"]), sorted(pairs, key=lambda pair: pair[1]["id"])
    if (ids := [value["id"] for _, value in pairs]) != [row.key["id"] for row in rows]:
        yield f"the ids are {ids}"
        return
    for row, (key, value) in zip(rows, pairs, strict=True):
        if key is not None:
            yield from differences(case.key_versions[row.version], row.key, key, is_text=True, path="key")
        version, expected = (-1, case.resolved(row)) if reader.resolves else (row.version, row.value)
        if reader.widens:
            texts = {column.number for column in case.versions[-1].columns if column.shape.kind == "string"}
            for c in case.versions[version].columns:
                if c.shape.kind == "bytes" and c.number in texts and value[c.name] is not None:
                    value[c.name] = b64encode(value[c.name].encode()).decode()
        yield from differences(case.versions[version], expected, value, is_text=reader.is_text)


def judge(run: Ottla, directory: Path, cases: list[Case], readers: dict[str, Reader]) -> None:
    faults: list[str] = []

    @contextmanager
    def noting(case: Case, name: str) -> Iterator[list[str]]:
        try:
            yield (found := [])
        except Exception as error:
            found.append(f"{type(error).__name__}: {error}")
        by_field = {fault.partition(":")[0]: fault for fault in found}
        faults.extend(f"{case.topic} {name}: {fault[:400]}" for fault in by_field.values())

    with embedded(registry=True) as broker, ExitStack() as stack:
        setup = Setup(broker, run, directory, stack)
        for case in cases:
            if case.format != "JSON" and case.writer not in ("class", "converter"):
                writers.check_resolution(case)
            with noting(case, "writer"):
                write(broker, case)
                setup.cases.append(case)
        for name, reader in readers.items():
            for case in setup.cases if name in os.environ.get("JUDGE_READERS", name).split(",") else ():
                with noting(case, name) as found:
                    if (pairs := reader.read(setup, case)) is not None:
                        found += faults_of(reader, case, pairs)
    histories = [f"{case.topic}: {', '.join(case.changes)}" for case in cases]
    if faults:
        pytest.fail("\n".join([f"{len(faults)} faults", *faults, *histories]), pytrace=False)


def cases_of(seeds: Iterable[int]) -> list[Case]:
    formats = os.environ.get("JUDGE_FORMATS", ",".join(writers.SERDES)).split(",")
    return [Case(format_, writer, seed) for seed in seeds for format_ in formats for writer in writers.WRITERS]


@pytest.mark.slow
def test_every_reader_gives_the_resolved_value(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    judge(ottla, tmp_path, cases_of(map(int, os.environ.get("JUDGE_SEEDS", "0").split(","))), READERS)


@pytest.mark.soak
def test_fresh_seeds(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    seeds = random.sample(range(10**6), 10)
    judge(ottla, tmp_path, cases_of(seeds), READERS)
