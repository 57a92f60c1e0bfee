"""Each sink with its real server, through `kill -9` of the worker, the broker and the server."""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
import trustme
from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Mailbox
from aiosmtpd.smtp import AuthResult

from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.connect.api import ConnectError, Header, SinkRecord, struct
from ottla.connect.connectors.changes.envelope import NEW_KEY, OLD_KEY
from ottla.connect.runtime.sink import Context
from tests.kit.sinks import KEY_CHANGES, LARGE, LARGE_SCHEMAS, OMITTED, PARTITION, delivery_of, records_of, rows_of
from tests.systems.pipes import Pipe, connector
from tests.systems.servers import OpenSearch, Server, free_port
from tests.systems.targets import Collector, Elasticsearch, Hdfs, MailServer, Minio, Prometheus

pytestmark = pytest.mark.systems

COMMON = {
    "topics": "events",
    "key.converter": "StringConverter",
    "value.converter": "JsonConverter",
    "value.converter.schemas.enable": "false",
    "errors.retry.delay.max.ms": 1000,
}


class Feed:
    """Writes numbered records into two partitions of `events`."""

    def __init__(self, pipe: Pipe) -> None:
        self.pipe, self.count, self.first_ms = pipe, 0, int(time.time() * 1000) - 600_000

    def add(self, name: str, settings: dict[str, Any], **more: Any) -> None:
        self.pipe.put(name, COMMON | settings | more)

    def write(self, count: int = 200, **changes: Any) -> None:
        with Producer(self.pipe.broker.bootstrap_servers) as producer:
            for n in range(self.count, self.count + count):
                value = {"n": n, "shop": ["Köln/Süd", "a b"][n % 2], "at": self.first_ms + n} | changes
                producer.send("events", json.dumps(value).encode(), key=b"%d" % n, partition=n % 2)
        self.count += count

    def arrives(self, read: Callable[[], Iterable[float]]) -> None:
        self.pipe.until(lambda: len(set(read())) >= self.count)
        assert sorted(read()) == list(range(self.count))

    def through_kills(self, server: Server, *readers: Callable[[], Iterable[float]]) -> None:
        """Kill right after each write. Then each reader must find each number once."""
        pipe = self.pipe
        self.write()
        for kill, start in (
            (pipe.kill_worker, pipe.start_worker),
            (pipe.broker.kill, pipe.broker.start),
            (server.kill, server.start),
        ):
            for read in readers:
                self.arrives(read)
            self.write()
            time.sleep(0.03)
            kill()
            if pipe.broker.is_running:
                self.write()
            start()
        for read in readers:
            self.arrives(read)

    def fails(self, name: str, words: str) -> None:
        def reasons() -> str:
            tasks = self.pipe.worker.rest.request("GET", f"/connectors/{name}/status")[2].get("tasks", ())
            return " ".join(task.get("trace", "").partition("\n")[0] for task in tasks)

        self.pipe.until(lambda: words in reasons())

    def rejects(self, settings: dict[str, Any], words: str) -> None:
        self.add("wrong", settings)
        self.fails("wrong", words)
        self.pipe.worker.rest.request("DELETE", "/connectors/wrong")


@pytest.fixture
def feed(tmp_path: Path) -> Iterator[Feed]:
    with Pipe(tmp_path, "unused") as pipe:
        with Admin(pipe.broker.bootstrap_servers) as admin:
            admin.topics.create([NewTopic(name="events", partitions=2)])
        yield Feed(pipe)


def lake(feed: Feed, server: Hdfs | Minio) -> list[Callable[[], list[int]]]:
    """Three formats, in partitions by a field, by Kafka's partition and by time. Returns their readers."""
    common = server.settings | {"flush.size": 60, "max.age.ms": 500}
    feed.add("parquet", common, format="parquet", topics_dir="parquet", path="{topic}/in={value.shop}", tasks_max=2)
    feed.add("avro", common, format_class="io.confluent.connect.hdfs.avro.AvroFormat", topics_dir="avro")
    daily = "io.confluent.connect.storage.partitioner.DailyPartitioner"
    feed.add("json", common, format="json", topics_dir="json", partitioner_class=daily)
    return [lambda name=name: [row["n"] for row in rows_of(server.files(name))] for name in ("parquet", "avro", "json")]


def test_hdfs(feed: Feed, tmp_path: Path) -> None:
    with Hdfs(tmp_path / "hdfs") as server:
        feed.through_kills(server, *(readers := lake(feed, server)))
        assert {path.split("/")[3] for path in server.files("parquet")} == {"in=Köln%2FSüd", "in=a%20b"}
        feed.rejects(server.settings | {"hdfs.user": "guest", "flush.size": 100}, "let hdfs.user write to topics.dir")
        quota = "/webhdfs/v1/json?op=SETQUOTA&user.name=hdfs&storagespacequota="
        server.request("PUT", quota + "1").raise_for_status()
        feed.write()
        feed.fails("json", "raise the quota of topics.dir")
        server.request("PUT", quota + "-1").raise_for_status()
        feed.arrives(readers[2])


def test_s3(feed: Feed, tmp_path: Path) -> None:
    with Minio(tmp_path / "minio") as server:
        feed.through_kills(server, *lake(feed, server))
        assert {path.split("/")[2] for path in server.files("parquet")} == {"in=Köln%2FSüd", "in=a%20b"}
        feed.rejects(server.settings | {"aws.secret.access.key": "wrong"}, "check aws.secret.access.key")
        feed.rejects(server.settings | {"s3.bucket.name": "missing"}, "check s3.bucket.name")


def test_prometheus(feed: Feed, tmp_path: Path) -> None:
    with Prometheus(tmp_path / "prometheus") as server:
        settings = server.settings | {"label.fields": "shop", "timestamp.field": "at", "batch.size": 7}
        feed.add("metrics", settings)
        feed.through_kills(server, lambda: server.values("events_n"))
        assert server.values('events_n{shop="Köln/Süd"}') == list(range(0, feed.count, 2))
        # Another connector sends all old samples again. Only a sample that is late and missing is an error.
        feed.pipe.worker.rest.request("DELETE", "/connectors/metrics")
        feed.add("again", settings, batch_size=500)
        feed.write()
        feed.arrives(lambda: server.values("events_n"))
        feed.write(1, at=feed.first_ms - 1)
        feed.fails(
            "again", f"events-0@{feed.count // 2}: 127.0.0.1:{server.port} responded with 400 out of order sample"
        )


def test_opentelemetry(feed: Feed, tmp_path: Path) -> None:
    with Collector(tmp_path / "collector") as server:

        def logs() -> set[int]:
            bodies = (record["body"] for scope in server.scopes("Logs") for record in scope["logRecords"])
            return {int(body["kvlistValue"]["values"][0]["value"]["intValue"]) for body in bodies}

        def gauges() -> set[float]:
            metrics = (metric for scope in server.scopes("Metrics") for metric in scope["metrics"])
            return {point["asDouble"] for metric in metrics for point in metric["gauge"]["dataPoints"]}

        feed.add("logs", server.settings, batch_size=7)
        feed.add("gauges", server.settings, signal="metrics", value_fields="n", label_fields="shop")
        feed.through_kills(server, logs, gauges)
        feed.rejects(server.settings | {"url": f"http://127.0.0.1:{server.port}/wrong"}, "check url")


@pytest.mark.light
def test_email_and_files(feed: Feed, tmp_path: Path) -> None:
    with MailServer(tmp_path / "mail") as server:

        def mailed() -> set[int]:
            by_id = {mail["Message-ID"]: mail for mail in server.mails()}  # as a mailbox that drops repeats
            return {int(line) for mail in by_id.values() for line in mail.get_payload(decode=True).split()}

        def filed() -> list[int]:
            return [row["n"] for row in rows_of({str(f): f.read_bytes() for f in tmp_path.glob("files/*.jsonl")})]

        feed.add("mails", server.settings, body="{value.n}", digest_interval_ms=100)
        feed.add("files", {"connector.class": "FilesSink"}, directory="files", flush_size=7, max_age_ms=300)
        feed.through_kills(server, mailed, filed)


@pytest.mark.parametrize("kind", [OpenSearch, Elasticsearch])
def test_search_engine_and_http(feed: Feed, tmp_path: Path, kind: type[OpenSearch]) -> None:
    """The search engine is also the HTTP sink's server: it keeps each POST as a document."""
    with kind(tmp_path / "search") as server:

        def numbers(index: str = "events") -> list[int]:
            return [document["n"] for document in server.documents(index).values()]

        def block(is_full: bool) -> None:
            httpx.put(
                f"{server.url}/events/_settings", json={"index.blocks.write": is_full}, timeout=60
            ).raise_for_status()

        feed.add("search", {"connector.class": f"{kind.__name__}Sink"}, connection_url=server.url, batch_size=20)
        feed.add("hook", {"connector.class": "HttpSink"}, url=f"{server.url}/posts/_doc")
        feed.through_kills(server, numbers, lambda: set(numbers("posts")))
        block(True)
        feed.write(10)
        feed.fails("search", "lift the block")
        block(False)
        feed.arrives(numbers)
        httpx.post(f"{server.url}/events/_close", timeout=60).raise_for_status()
        feed.write(10)
        feed.fails("search", "Create or open it")
        httpx.post(f"{server.url}/events/_open", timeout=60).raise_for_status()
        feed.arrives(numbers)
        feed.write(1, n="no number")
        feed.fails("search", "failed to parse field [n]")


def test_search_documents_survive_omitted_values_and_changed_keys(tmp_path: Path) -> None:
    def put(index: str, *records: SinkRecord, **more: Any) -> list[str]:
        """Write with a new task, as after a restart, and return the errors."""
        settings = {"connector.class": "OpenSearchSink", "topics": "t", "connection.url": server.url}
        made = connector(settings, index_name=index, **more)
        task = made.task_type(made.config, Context("search", 0))

        async def run() -> None:
            await task.start()
            await task.open([PARTITION])
            await task.put(records)
            await task.stop()

        trio.run(run)
        return [str(error) for _, error in task.context.reported]

    def record(key: Any, value: Any, *headers: Header) -> SinkRecord:
        (made,) = records_of([value], struct(LARGE_SCHEMAS))
        return made.derive(key=key, headers=headers, timestamp_ms=time.time_ns() // 10**6)

    with OpenSearch(tmp_path / "search") as server:
        large = LARGE | {"data": "/w==", "blobs": ["AA=="]}
        for method in ("insert", "upsert"):
            first = (record({"id": n}, row | {"n": n}) for n, row in ((1, LARGE), (2, LARGE), (2, OMITTED)))
            assert not put(method, *first, write_method=method, batch_size=3)
            move = (
                record({"id": 2}, None, Header(NEW_KEY, {"id": 3})),
                record({"id": 3}, OMITTED, Header(OLD_KEY, {"id": 2})),
            )
            assert not put(method, record({"id": 1}, OMITTED | {"n": 9}), *move, write_method=method, batch_size=1)
            assert server.documents(method) == {"1": large | {"n": 9}, "3": large | {"n": None}}
        for change, key_of in reversed(KEY_CHANGES.items()):
            errors = put("insert", record(key_of(1), LARGE | {"n": 10}), record(key_of(3), None))
            assert [change in error for error in errors] == [True, True] * bool(change)
        assert server.documents("insert") == {"1": large | {"n": 10}}


def test_email_logs_in_over_tls(tmp_path: Path) -> None:
    authority, tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    server = Controller(
        handler := Mailbox(tmp_path / "mails"),
        "127.0.0.1",
        free_port(),
        ready_timeout=60,
        tls_context=tls,
        auth_required=True,
        authenticator=lambda *requested: AuthResult(success=requested[-1].password == b"right", handled=False),
    )
    settings = {"connector.class": "EmailSink", "host": "127.0.0.1", "port": server.port, "from": "a@b", "to": "c@d"}

    def send(**more: Any) -> None:
        made = connector(settings, security="starttls", user="ann", subject="{value}", **more)
        task = made.task_type(made.config, Context("mails", 0))
        task.start()
        task.put(records_of(["two\nlines\ud800"]))
        task.put([])

    server.start()
    try:
        with pytest.raises(ConnectError, match=r"ssl\.ca"):
            send(password="right")
        with pytest.raises(ConnectError, match="rejected user and password"):
            send(password="wrong", ssl_ca=tmp_path / "ca.pem")
        send(password="right", ssl_ca=tmp_path / "ca.pem")
    finally:
        server.stop()
    assert [mail["Subject"] for mail in handler.mailbox] == ["two lines?"]


@pytest.mark.parametrize("version", [2, 3])
def test_prometheus_catches_up_on_several_partitions(feed: Feed, tmp_path: Path, version: int) -> None:
    """Each host has a partition and three hours of backlog, and Prometheus accepts only the last hour."""
    first_ms, count = int(time.time() * 1000) - 3 * 3_600_000, 5400
    with (
        Prometheus(tmp_path / "prometheus", version=version) as server,
        Producer(feed.pipe.broker.bootstrap_servers) as producer,
    ):
        for partition in (0, 1):
            for n in range(count):
                value = {"cpu": {"n": n}, "host": partition, "at": first_ms + n * 2000}
                producer.send("events", json.dumps(value).encode(), partition=partition)
            producer.flush()
        settings = server.settings | {"label.fields": "host", "timestamp.field": "at", "tasks.max": 2}
        feed.add("metrics", settings, consumer_override_max_partition_fetch_bytes=20_000)
        feed.pipe.until(lambda: len(server.values("events_cpu_n")) == 2 * count)
        producer.send_and_wait("events", json.dumps(value | {"cpu": {"n": -1}}).encode(), partition=1)
        feed.fails("metrics", "set timestamp.field")


@pytest.mark.parametrize("version", [2, 3])
def test_prometheus_rejects_only_the_samples_at_fault(tmp_path: Path, version: int) -> None:
    async def put(*values: Any) -> list[int]:
        await (task := made.task_type(made.config, context := Context("c", 0))).start()
        try:
            await delivery_of(task, records_of([{"n": n, "at": now_ms + ms, "host": h} for n, ms, h in values])).run()
        finally:
            await task.stop()
        return [record.offset for record, _ in context.reported]

    now_ms, day_ms = int(time.time() * 1000), 86_400_000
    with Prometheus(tmp_path / "prometheus", version=version) as server:
        made = connector(server.settings, label_fields="host", timestamp_field="at")
        good = [(1, -9, "a"), (2, -8, '"\n\\ü'), (3, -7, "a"), (4, -6, '"\n\\ü')]
        assert trio.run(put, good[0], (0, day_ms, "a"), *good[1:]) == [1]
        assert trio.run(put, *good, (0, -day_ms, "b"), (0, -7, "a"), (0, -8, "a"), (5, 0, "a")) == [4, 5, 6]
        assert sorted(server.values("t_n")) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("kind", [Minio, Hdfs])
def test_a_lake_with_dead_letters_and_a_recreated_topic(feed: Feed, tmp_path: Path, kind: type[Hdfs | Minio]) -> None:
    def numbers() -> list[int]:
        return [row["n"] for row in rows_of(server.files("topics/events"))]

    with kind(tmp_path / "lake") as server, Admin(feed.pipe.broker.bootstrap_servers) as admin:
        settings = server.settings | {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "events-dlq"}
        settings |= {
            "max.age.ms": 100,
            "path": "{topic}/{time:yyyy}",
            "consumer.override.allow.auto.create.topics": False,
        }
        feed.write(2, at="never")
        feed.write(4)
        feed.add("lake", settings, timestamp_field="at")
        feed.pipe.until(lambda: len(numbers()) == 4)
        feed.add("lake", settings)
        replayed = httpx.post(f"{feed.pipe.worker.rest.address}/connectors/lake/replay", timeout=120)
        assert replayed.json() == {"sent": 2, "failed": 0}
        feed.arrives(numbers)
        admin.topics.delete("events")
        admin.topics.create([NewTopic(name="events", partitions=2)])
        feed.write(16)
        feed.arrives(numbers)


@pytest.mark.parametrize("kind", [Minio, Hdfs])
def test_a_new_connector_keeps_the_files_of_a_deleted_topic(tmp_path: Path, kind: type[Hdfs | Minio]) -> None:
    with kind(tmp_path / "lake") as server:
        made = connector(server.settings)
        for name in "AB":
            task = made.task_type(made.config, context := Context(name, 0))
            context.known_ids["t"] = name
            task.start()
            task.open([PARTITION])
            task.put(records_of([name]))
            task.finish([PARTITION])
            task.flush()
            task.stop()
        assert sorted(rows_of(server.files("topics"))) == ["A", "B"]


def test_opentelemetry_splits_a_batch_that_is_too_large_for_the_collector(tmp_path: Path) -> None:
    async def put() -> None:
        await (task := made.task_type(made.config, context)).start()
        try:
            values = [*["x" * 900_000] * 25, float("nan"), 2**64, "\ud800", b"\xff", None]
            await delivery_of(task, records_of(values)).run()
        finally:
            await task.stop()

    with Collector(tmp_path) as server:
        made, context = connector(server.settings), Context("c", 0)
        trio.run(put)
        assert sum(len(scope["logRecords"]) for scope in server.scopes("Logs")) == 29
        assert [record.value for record, _ in context.reported] == ["\ud800"]
