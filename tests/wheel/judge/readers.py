"""Writes the judge's topics, reads them with each reader and sink of an installed Ottla, and lists the faults."""

from __future__ import annotations

import io
import json
import pickle
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Final, NamedTuple

import fastavro
import polars as pl
import psycopg
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from confluent_kafka.schema_registry import SchemaRegistryClient
from psycopg.types.json import set_json_loads
from pyarrow import parquet
from pyiceberg.table import StaticTable

from tests.kit import confluent
from tests.kit.rigs.messages import Receiver
from tests.kit.waiting import wait_until
from tests.wheel.environment import TIMEOUT_S, Environment
from tests.wheel.judge.comparison import Comparison, defaults_of, loads
from tests.wheel.judge.topics import Topic

JOB: Final = Path(__file__).parents[1] / "jobs/read_topics.py"
READERS: Final = ("client", "consume", "scan", "sql", "arrow", "iceberg")
SINKS: Final = ("parquet", "avro", "jsonl", "http", "opensearch")
DATABASES: Final = ("postgresql", "mariadb")
_FORMATS: Final = {"avro": "AVRO", "json": "JSON", "plain": "JSON", "protobuf": "PROTOBUF"}
Rows = list[Any] | str
"""What a reader has returned for a topic, or its error."""


class Fault(NamedTuple):
    reader: str
    topic: str
    text: str


class Sink(NamedTuple):
    settings: Mapping[str, Any]
    read: Callable[[str], list[Any]]
    """Returns the rows that a topic has in the target so far, in order."""


class Documents(Receiver):
    """An HTTP server for the HTTP sink and the OpenSearch sink. It keeps their documents by sink and topic."""

    def __init__(self) -> None:
        super().__init__()
        self.RequestHandlerClass = _Handler
        self.documents: defaultdict[tuple[str, str], list[Any]] = defaultdict(list)


class _Handler(BaseHTTPRequestHandler):
    server: Documents

    def do_POST(self) -> None:
        body, response = self.rfile.read(int(self.headers.get("Content-Length", 0))), {}
        if self.path == "/http":
            topic = self.headers["Idempotency-Key"].partition("-")[0]
            self.server.documents["http", topic].append(loads(body))
        elif self.path == "/_bulk":
            lines = list(map(loads, body.splitlines()))
            for action, document in zip(lines[::2], lines[1::2], strict=True):
                self.server.documents["opensearch", action["index"]["_index"]].append(document)
            response = {"errors": False, "items": [{"index": {"status": 201}}] * (len(lines) // 2)}
        text = json.dumps(response).encode()
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n" % len(text))
        if self.command != "HEAD":
            self.wfile.write(text)

    do_GET = do_HEAD = do_PUT = do_POST


def _file_rows(file: Path) -> list[Any]:
    if file.suffix == ".parquet":
        return list(parquet.ParquetFile(file).read().to_pylist())
    if file.suffix == ".avro":
        return list(fastavro.reader(io.BytesIO(file.read_bytes())))
    return list(map(loads, file.read_bytes().splitlines()))


def _table_rows(database: Any, topic: str) -> list[Any]:
    if not database.execute("SELECT 1 FROM information_schema.tables WHERE table_name = %s", topic):
        return []
    with database.connect() as connection, connection.cursor() as cursor:
        if isinstance(cursor, psycopg.Cursor):
            set_json_loads(loads, cursor)
        cursor.execute(f"SELECT * FROM judge.{topic} ORDER BY __connect_offset")
        return [dict(zip((column[0] for column in cursor.description), row, strict=True)) for row in cursor.fetchall()]


@dataclass
class Trial:
    """A broker and a registry of the environment under test, with the topics."""

    installed: Environment
    topics: Sequence[Topic]
    servers: str
    registry_url: str

    def write(self) -> None:
        admin = confluent.admin(self.servers)
        names = [topic.name for topic in self.topics]
        confluent.done(admin.create_topics([NewTopic(name, 1, 1) for name in (*names, "rejected")]))
        producer = Producer({"bootstrap.servers": self.servers})
        with SchemaRegistryClient({"url": self.registry_url}) as registry:
            for topic in self.topics:
                for data in map(topic.serializer(registry), topic.values):
                    producer.produce(topic.name, data)
        assert producer.flush(TIMEOUT_S) == 0

    def judge_readers(self, readers: Collection[str]) -> Iterator[Fault]:
        directory = self.installed.directory
        self.installed.write("topics.json", json.dumps({topic.name: len(topic.values) for topic in self.topics}))
        self.installed.run(f"python {JOB} {self.servers} {self.registry_url} {' '.join(readers)}")
        results = pickle.loads((directory / "results.pickle").read_bytes())
        if results["has_numpy"]:
            yield Fault("all", "all", "NumPy is installed, which no documented extra has")
        for topic in self.topics:
            for reader in readers:
                rows, logged = results[reader, topic.name]
                if reader == "iceberg" and rows == []:
                    table = StaticTable.from_metadata(str(directory / "tables" / topic.name))
                    rows = pl.scan_iceberg(table).sort("_kafka_offset").collect().to_arrow().to_pylist()
                yield from _faults(reader, topic, rows)
                if reader not in ("client", "consume"):
                    yield from _decoder_faults(reader, topic, logged)

    def judge_sinks(self, names: Collection[str]) -> Iterator[Fault]:
        with ExitStack() as stack:
            documents = stack.enter_context(Documents().running())
            sinks = {name: self._sink(name, documents, stack) for name in names}
            for name, sink in sinks.items():
                self.installed.write(f"{name}.json", json.dumps(self._settings(name) | dict(sink.settings)))
            files = " ".join(f"{name}.json" for name in sinks)
            stack.enter_context(self.installed.serving(f"ottla connect run {files} --port 0 -b {self.servers}"))
            rejected = stack.enter_context(self._rejections())
            for name, sink in sinks.items():
                for topic in self.topics:
                    yield from _faults(name, topic, _complete(sink, topic, rejected, name))

    def _settings(self, name: str) -> dict[str, Any]:
        """Each sink has all topics. A record that it rejects is a fault, and must not hide those of later records."""
        return {
            "name": name,
            "topics": ",".join(topic.name for topic in self.topics),
            "value.converter": "AutoConverter",
            "value.converter.schema.registry.url": self.registry_url,
            "errors.tolerance": "all",
            "errors.deadletterqueue.topic.name": "rejected",
            "errors.deadletterqueue.context.headers.enable": True,
        }

    def _sink(self, name: str, documents: Any, stack: ExitStack) -> Sink:
        directory, url = self.installed.directory / name, f"http://127.0.0.1:{documents.port}"
        if name in DATABASES:
            return _database_sink(name, directory, stack)
        if name == "http":
            settings = {"connector.class": "HttpSink", "url": url + "/http", "batch.size": 1}
            return Sink(settings, lambda topic: documents.documents[name, topic])
        if name == "opensearch":
            settings = {"connector.class": "OpenSearchSink", "connection.url": url, "key.ignore": True}
            return Sink(settings, lambda topic: documents.documents[name, topic])
        return Sink(
            {"connector.class": "FilesSink", "directory": str(directory), "format": name, "max.age.ms": 300},
            lambda topic: [row for file in sorted(directory.glob(f"{topic}+*")) for row in _file_rows(file)],
        )

    @contextmanager
    def _rejections(self) -> Iterator[Callable[[str, str], str | None]]:
        """Yield a function that returns why a sink has rejected a record of a topic, if it has."""
        reasons: dict[tuple[str, str], str] = {}
        with confluent.consumer(self.servers, "judge", "rejected") as consumer:

            def reason(sink: str, topic: str) -> str | None:
                for message in consumer.consume(1000, 0):
                    headers: Any = dict(message.headers() or ())
                    origin = (
                        headers["__connect.errors.connector.name"].decode(),
                        headers["__connect.errors.topic"].decode(),
                    )
                    reasons.setdefault(origin, headers["__connect.errors.exception.message"].decode())
                return reasons.get((sink, topic))

            yield reason


def _database_sink(name: str, directory: Path, stack: ExitStack) -> Sink:
    from tests.systems.databases import PostgreSql
    from tests.systems.servers import MariaDb

    database: Any
    if name == "postgresql":
        database = stack.enter_context(PostgreSql(directory, "--fsync=off"))
        url = f"postgresql://postgres@127.0.0.1:{database.port}/postgres?currentSchema=judge"
    else:
        database = stack.enter_context(MariaDb(directory))
        url = f"mysql://root@127.0.0.1:{database.port}/judge"
    database.execute("CREATE SCHEMA judge")
    settings = {"connector.class": "SqlSink", "connection.url": url, "pk.mode": "kafka"}
    return Sink(settings, lambda topic: _table_rows(database, topic))


def _complete(sink: Sink, topic: Topic, rejected: Callable[[str, str], str | None], name: str) -> Rows:
    """Wait until a sink has written all records of a topic, or rejected one."""

    def outcome() -> Rows | None:
        rows = sink.read(topic.name)
        return rows if len(rows) >= len(topic.values) else rejected(name, topic.name)

    found: Rows = wait_until(outcome, f"{name} has neither written nor rejected {topic.name}", timeout_s=TIMEOUT_S)
    return found


def _comparison(reader: str, topic: Topic) -> Comparison:
    defaults: dict[str, list[Any]] = {}
    if topic.format == "json":
        for name, default in defaults_of([topic.schema, topic.references]):
            defaults.setdefault(name, []).append(default)
    return Comparison(
        defaults,
        has_unions=topic.format == "avro",
        has_singles=reader in DATABASES and topic.format in ("avro", "protobuf"),
        has_booleans=reader != "mariadb",
        has_json_text=reader not in ("client", "consume", "jsonl", "http"),
    )


def _faults(reader: str, topic: Topic, rows: Rows) -> Iterator[Fault]:
    if isinstance(rows, str):
        yield Fault(reader, topic.name, rows.strip()[-400:])
    elif len(rows) != len(topic.values):
        yield Fault(reader, topic.name, f"{len(rows)} rows for {len(topic.values)} records")
    else:
        comparison = _comparison(reader, topic)
        pairs = zip(topic.expected, rows, strict=True)
        texts = dict.fromkeys(text for expected, row in pairs for text in comparison.of_row(expected, row))
        yield from (Fault(reader, topic.name, text) for text in list(texts)[:3])


def _decoder_faults(reader: str, topic: Topic, logged: list[str]) -> Iterator[Fault]:
    """Avro and Protobuf must reach their columns through the native decoder, and JSON through no other."""
    others = [line for line in logged if not line.startswith(f"DEBUG native {_FORMATS[topic.format]} decoded")]
    if others:
        yield Fault(f"{reader} decoder", topic.name, others[0])
    elif not logged and _must_decode_natively(reader, topic):
        yield Fault(f"{reader} decoder", topic.name, "no decoder has logged a batch")


def _must_decode_natively(reader: str, topic: Topic) -> bool:
    """Iceberg converts untyped JSON one record at a time, and plain JSON without objects is a column of its text."""
    if topic.format == "json":
        return reader in ("scan", "sql")
    return topic.format in ("avro", "protobuf")


def judge(installed: Environment, topics: Sequence[Topic], readers: Collection[str]) -> list[Fault]:
    """Return the faults of the readers and sinks with these names."""
    with (
        installed.serving("ottla serve --port 0") as (broker, *_),
        installed.serving(f"ottla registry --port 0 -b {(servers := broker.rpartition('://')[2])}") as (registry, *_),
    ):
        trial = Trial(installed, topics, servers, registry.split()[-1])
        trial.write()
        faults = list(trial.judge_readers([name for name in readers if name in READERS]))
        if sinks := [name for name in readers if name not in READERS]:
            faults += trial.judge_sinks(sinks)
    return faults
