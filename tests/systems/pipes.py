"""Two ways to run a connector against a real server: `Pipe` with a broker and a worker, `Source` in this process."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

import psutil

from ottla._common.topic_partition import TopicPartition
from ottla.client import NewTopic
from ottla.client.sync import Admin, Consumer
from ottla.connect.api import SourceRecord
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.plugins import find
from ottla.connect.runtime.source import Context, last_offsets
from ottla.connect.settings import read_config
from ottla.testing.broker import BrokerProcess
from tests.kit.connect_worker import distributed
from tests.systems.servers import Server, classpath, free_port, install, wait_until

PATIENCE_S = 300
_WORKER = {
    "key.converter": "JsonConverter",
    "value.converter": "JsonConverter",
    "exactly.once.source.support": "enabled",
    "scheduled.rebalance.max.delay.ms": "0",
    "session.timeout.ms": "4000",
    "heartbeat.interval.ms": "500",
    "consumer.group.protocol": "classic",
    "consumer.session.timeout.ms": "4000",
    "consumer.heartbeat.interval.ms": "500",
    "ottla.task.restart.delay.ms": "300",
}
_BROKER = {
    "group.min.session.timeout.ms": "1000",
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}


def texts(settings: dict[str, Any]) -> dict[str, str]:
    """`topic_prefix=...` stands for `topic.prefix`."""
    return {name.replace("_", "."): str(value) for name, value in settings.items()}


def connector(settings: dict[str, Any], **more: Any) -> Any:
    config = texts(settings | more)
    kind = find(config["connector.class"], "source", "sink").load()
    return kind(read_config(kind.config_type, config))


def debezium_command(main: str, settings: dict[str, Any], directory: Path) -> list[str]:
    """The command that runs a class of the folder `debezium` with these settings."""
    more = {
        "name": "engine",
        "poll.interval.ms": 10,
        "connect.timeout.ms": PATIENCE_S * 1000,  # on a busy host, loading the driver takes longer than the defaults
        "connection.validation.timeout.ms": PATIENCE_S * 1000,
        "database.server.id": 77,
        "offset.storage.file.filename": directory / "offsets",
        "schema.history.internal": "io.debezium.relational.history.MemorySchemaHistory",
    }
    lines = "".join(f"{name}={value}\n" for name, value in (texts(more) | texts(settings)).items())
    (file := directory / "engine").write_text(lines.replace("\\", "\\\\"))
    path = classpath("debezium")
    if "mongodb.connection.string" in texts(settings):  # that connector has another version
        path = f"{install('debezium')}/classes:{classpath('debezium-mongodb')}"
    return ["java", "-Dfile.encoding=UTF-8", "-Duser.timezone=UTC", "-cp", path, main, str(file)]


def debezium(settings: dict[str, Any], directory: Path, *arguments: Any) -> list[str]:
    """The lines that debezium/Engine.java prints for the same settings."""
    command = [*debezium_command("Engine", settings, directory), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=400)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip().split("\n")


class Pipe:
    """A broker and an exactly-once worker with these connectors, and a reader of the committed records of `topic`."""

    def __init__(self, directory: Path, topic: str, **connectors: dict[str, Any]) -> None:
        self._directory, self._topic, self._connectors = directory, topic, connectors
        self.settings, self.partitions = dict(_WORKER), 1
        self.broker = BrokerProcess(directory / "broker", port=free_port(), settings=_BROKER)
        self.records: list[tuple[Any, Any]] = []
        """The payloads of keys and values so far."""
        self.consumed: list[Any] = []
        """The same records as the consumer returned them."""

    def __enter__(self) -> Self:
        with ExitStack() as self._stack:
            servers = self._stack.enter_context(self.broker).bootstrap_servers
            with Admin(servers) as admin:
                admin.topics.create([NewTopic(name=self._topic, partitions=self.partitions)])
            reader = Consumer(servers, auto_offset_reset="earliest", isolation_level="read_committed")
            self._consumer = self._stack.enter_context(reader)
            self._consumer.assign([TopicPartition(self._topic, index) for index in range(self.partitions)])
            self.start_worker()
            for name, settings in self._connectors.items():
                self.put(name, settings)
            self._stack = self._stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        with self._stack:
            self.kill_worker()

    def put(self, name: str, settings: dict[str, Any]) -> None:
        """Create or change a connector. A worker whose heartbeat is late responds with 409 for a while."""

        def is_taken() -> bool:
            status, _, response = self.worker.rest.request("PUT", f"/connectors/{name}/config", texts(settings))
            assert status in (200, 201, 409), response
            return bool(status != 409)

        wait_until(is_taken, lambda: "the worker is not in its group")

    def start_worker(self) -> None:
        self.worker = self._stack.enter_context(
            distributed(self.broker.bootstrap_servers, self._directory, **self.settings)
        )

    def kill_worker(self) -> None:
        """`kill -9` for the worker and its tasks."""
        tasks = (
            psutil.Process(self.worker.process.pid).children(recursive=True)
            if self.worker.process.poll() is None
            else []
        )
        self.worker.kill()
        for task in tasks:
            with suppress(psutil.NoSuchProcess):
                task.kill()

    @property
    def values(self) -> list[Any]:
        return [value for _, value in self.records if value is not None]

    def until(self, is_so: Callable[[], Any]) -> None:
        """Read the topic until the condition holds."""

        def read() -> bool:
            for record in self._consumer.poll(100, max_records=100_000):
                self.consumed.append(record)
                self.records.append((_payload(record.key), _payload(record.value)))
            return bool(is_so())

        log = self._directory / "worker.log"
        wait_until(read, lambda: f"{len(self.records)} records; {log.read_text()[-3000:]}", PATIENCE_S)

    def through_kills(self, write: Callable[[], Any], has_arrived: Callable[[], Any], *servers: Server) -> None:
        """Kill the worker, the broker and the servers in turn, each right after a `write`."""
        self.until(lambda: self.records)
        write()
        self.kill_worker()
        write()
        self.start_worker()
        self.until(has_arrived)
        write()
        self.broker.kill()
        write()
        self.broker.start()
        self.until(has_arrived)
        for server in servers:
            write()
            server.kill()
            server.start()
        write()
        self.until(has_arrived)


def _payload(data: bytes | None) -> Any:
    return None if data is None else json.loads(data)["payload"]


def folded(records: Iterable[tuple[Any, Any]], key: str = "id") -> dict[Any, Any]:
    """Return the table that results from applying Debezium change events."""
    rows = {found[key]: value and value["after"] for found, value in records}
    return {name: row for name, row in rows.items() if row is not None}


class Source:
    """A source task in this process. Each `with` is one run, which resumes from the previous run's offsets."""

    def __init__(self, settings: dict[str, Any], **more: Any) -> None:
        self.settings = settings | more
        self.context = Context("test", 0)
        self._converter = JsonConverter(JsonConfig(schemas_enable=False))

    def __enter__(self) -> Self:
        made = connector(self.settings)
        self.task = made.task_type(made.config, self.context)
        try:
            self.task.start()
        except BaseException:
            self.task.stop()
            raise
        self.context.on_offsets(self.context.beginnings)
        self.context.beginnings.clear()
        return self

    def __exit__(self, *_: object) -> None:
        self.task.stop()

    def poll(self) -> list[SourceRecord]:
        records = list(self.task.poll())
        offsets, self.context.advanced = last_offsets(records) or self.context.advanced, []
        if offsets:
            self.context.on_offsets(offsets)
            self.task.on_committed(offsets)
        return records

    def records(self, count: int) -> list[SourceRecord]:
        """Poll until there are at least `count`."""
        found: list[SourceRecord] = []
        deadline = time.monotonic() + PATIENCE_S / 3
        while len(found) < count:
            assert time.monotonic() < deadline, [record.value for record in found[-5:]]
            found += self.poll()
        return found

    def values(self, count: int) -> list[Any]:
        """Like `records`, but return the values as JSON, which validates them against their schemas."""
        written = (self._converter.to_bytes(r.topic, r.value_schema, r.value) for r in self.records(count))
        return [data and json.loads(data) for data in written]
