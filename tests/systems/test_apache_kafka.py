"""Leaving Apache Kafka: its topics and groups by mirror connectors, its Connect workers, and the way back."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.servers import ApacheKafka
from ottla.client import ResourceType, TopicPartition, serializers
from ottla.client.sync import Admin, Consumer, Producer
from ottla.testing.broker import BrokerProcess
from tests.compat import test_kafka_connect as java
from tests.kit.connect_worker import ConnectWorker, alone, lines_of, running
from tests.kit.console import serving
from tests.kit.migration import fill, unread, write
from tests.kit.operating import OTTLA
from tests.systems.pipes import Pipe
from tests.systems.servers import JAVA, classpath, free_port, install, wait_until

pytestmark = pytest.mark.systems


@pytest.fixture
def kafka(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ApacheKafka]:
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1")
    settings = "log.flush.start.offset.checkpoint.interval.ms=200\nlog.initial.task.delay.ms=0"
    # Without these settings, deleted records reappear after a kill: findings/kafka-brings-deleted-records-back.sh.
    with ApacheKafka(tmp_path / "kafka", install("kafka") / "lib", settings=settings) as server:
        yield server


def test_the_way_back_to_apache_kafka(kafka: ApacheKafka, tmp_path: Path) -> None:
    """The file is the one in the guide."""
    guide = (Path(__file__).parents[2] / "docs/migrate.md").read_text().partition("## The way back")[2]
    with BrokerProcess(tmp_path / "broker") as broker, Admin(old := broker.bootstrap_servers) as admin:
        fill(old)
        admin.configs.alter(ResourceType.TOPIC, "orders", {"ottla.backup.enable": "false"})
        text = guide.split("```")[1].removeprefix("yaml").replace("localhost:9092", old)
        (file := tmp_path / "back.yaml").write_text(text + "    emit.checkpoints.interval.seconds: 1\n")
        with alone(new := kafka.bootstrap, tmp_path, file), Admin(new) as target:
            log = (tmp_path / "worker.log").read_text
            wait_until(lambda: target.offsets.committed("billing") and unread(new) == unread(old), log)
            wait_until(lambda: unread(new, "billing") == unread(old, "billing"), log)


def test_mirror_connectors_through_kills(kafka: ApacheKafka, tmp_path: Path) -> None:
    fill(old := kafka.bootstrap)
    common = {"source.cluster.alias": "old", "source.cluster.bootstrap.servers": old, "tasks.max": 2}
    common |= {"sync.group.offsets.enabled": True, "emit.checkpoints.interval.seconds": 1}
    kinds = "Source", "Checkpoint", "Heartbeat"
    named = {k: common | {"connector.class": f"org.apache.kafka.connect.mirror.Mirror{k}Connector"} for k in kinds}
    with Pipe(tmp_path, "unused", **named) as pipe, Admin(new := pipe.broker.bootstrap_servers) as admin:
        for kill, start in (
            (pipe.kill_worker, pipe.start_worker),
            (pipe.broker.kill, pipe.broker.start),
            (kafka.kill, kafka.start),
        ):
            pipe.until(lambda: unread(new, "billing", "old.orders") == unread(old, "billing"))
            write(old, range(3_000))
            kill()
            start()
        write(old, range(6))
        pipe.until(lambda: unread(new, None, "old.orders") == unread(old))
        ((_, at),) = admin.offsets.committed("billing", None).items()
        said = subprocess.check_output(
            [*JAVA, "-cp", classpath("kafka"), "Translate", new, "old", "billing"], text=True
        )
        assert said.splitlines()[-1] == f"old.orders-1 {at.offset}"


@pytest.mark.parametrize("exactly_once", ["disabled", "enabled"])
def test_tasks_move_from_java_workers_and_back(tmp_path: Path, exactly_once: str) -> None:
    """Both read one properties file. Connectors, their states and their offsets move, and each line arrives once."""
    source, target, port, lines = tmp_path / "in.txt", tmp_path / "out.txt", free_port(), list[str]()

    def flows(word: str = "línea") -> None:
        lines.extend(new := [f"{word} {len(lines) + n}" for n in range(100)])
        with source.open("a") as file:
            file.write("\r\n".join(new[:50]) + "\r" + "\n".join(new[50:]) + "\n")
        wait_until(lambda: len(lines_of(target)) >= len(lines), lambda: len(lines_of(target)))
        wait_until(lambda: worker.request("GET", "/connectors/idle/status")["connector"]["state"] == "PAUSED", str)

    with BrokerProcess(tmp_path / "broker") as broker:
        settings = java.COMMON | {"bootstrap.servers": broker.bootstrap_servers, "group.id": "connect"}
        settings |= {"listeners": f"http://127.0.0.1:{port}", "exactly.once.source.support": exactly_once}
        settings |= {f"{part}.converter": "org.apache.kafka.connect.json.JsonConverter" for part in ("key", "value")}
        settings["plugin.discovery"] = "service_load"
        settings["ottla.allowed.paths"] = str(tmp_path)
        for kind in ("config", "offset", "status"):
            settings |= {f"{kind}.storage.topic": kind, f"{kind}.storage.replication.factor": "1"}
        file = java.write_properties(tmp_path / "worker.properties", settings)
        worker = java.Worker(tmp_path, "ConnectDistributed", file, port=port)
        worker.command = [*JAVA, "-cp", classpath("kafka"), *worker.command[-2:]]
        with java.running(worker):
            worker.put("idle", java.sink(tmp_path / "idle.txt", "nothing"))
            worker.request("PUT", "/connectors/idle/pause")
            worker.put("in", java.source(source, "lines"))
            worker.put("out", java.sink(target, "lines"))
            flows("line")  # ASCII: see findings/kafka-file-source-counts-characters.sh
            worker.stop()
        with running(ConnectWorker(["worker", str(file)], tmp_path)):
            flows()
        with java.running(worker):
            flows()
        assert lines_of(target) == lines
        with Consumer(broker.bootstrap_servers, auto_offset_reset="earliest") as consumer:
            consumer.assign([TopicPartition("lines", 0)])
            for line, record in zip(lines, consumer, strict=False):  # the same bytes, whichever worker wrote them
                value = b'{"schema":{"type":"string","optional":false},"payload":"%b"}' % line.encode()
                assert (record.key, record.value, list(record.headers)) == (None, value, [])


def test_sql_reads_committed_records_through_a_registry(kafka: ApacheKafka) -> None:
    servers = kafka.bootstrap
    schema = {"type": "record", "name": "Order", "fields": [{"name": "amount", "type": "int"}]}
    with serving("registry", "-b", servers) as url:
        serde = serializers.avro(url, schema)
        with Producer(servers, transactional_id="shop", value_serializer=serde.serialize) as producer:
            for amount, end in [(1, producer.abort_transaction), (2, producer.commit_transaction)]:
                producer.begin_transaction()
                producer.send_and_wait("orders", {"amount": amount})
                end()
        query = "select sum(amount) as n from orders where _timestamp > now() - interval 1 day"
        command = [*OTTLA, "sql", query, "-b", servers, "--registry", url, "--json"]
        wait_until(lambda: subprocess.check_output(command, text=True) == '[{"n":2}]\n', lambda: query)
