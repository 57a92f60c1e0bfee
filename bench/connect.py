"""Ottla Connect against Kafka Connect: a distributed worker of each on one Ottla broker, with lines of 100 bytes.

Both use `StringConverter`, because Apache Kafka has no Avro converter.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import httpx

from bench import records
from bench.clients import connect, ottla_broker
from bench.harness import JARS, PATIENCE_S, WARM_UP_S, Bench, Case, Figures, Metric, Program, Sides, expect
from bench.servers import JAVA, OTTLA, free_port
from ottla.client.sync import Producer

PACKAGE: Final = "org.apache.kafka.connect"
HEAP: Final = ("-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20")
"""The options of connect-distributed.sh."""
LINE_BYTES: Final = 100


def _start_worker(bench: Bench, servers: str, command: list[str], connectors: dict[str, dict[str, str]]) -> Program:
    name, url = records.fresh("worker"), f"http://127.0.0.1:{free_port()}"
    settings = {"bootstrap.servers": servers, "group.id": name, "listeners": url}
    settings |= dict.fromkeys(("key.converter", "value.converter"), f"{PACKAGE}.storage.StringConverter")
    is_ottla = command[0] == OTTLA
    settings |= {"ottla.allowed.paths": str(bench.directory)} if is_ottla else {"plugin.discovery": "service_load"}
    for kind in ("config", "offset", "status"):
        settings |= {f"{kind}.storage.topic": f"{name}-{kind}", f"{kind}.storage.replication.factor": "1"}
    (file := bench.directory / f"{name}.properties").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
    worker, pending = bench.spawn(*command, file), dict(connectors)
    client = bench.enter_context(httpx.Client(base_url=url, timeout=PATIENCE_S, trust_env=False))

    def are_created() -> bool:
        with suppress(httpx.TransportError):
            for connector, config in list(pending.items()):
                response = client.put(f"/connectors/{name}-{connector}/config", json=config)
                if response.status_code == 400:
                    raise RuntimeError(response.text)
                if response.is_success:
                    del pending[connector]
        return not pending

    worker.wait_for(are_created, "the connectors", interval_s=0.2)
    return worker


def _copy(worker: Program, what: str, feed: Callable[[], object], done: Callable[[], int], count: int) -> Figures:
    """Measure one connector while it copies `count` records."""
    first, before_s = done(), worker.cpu_seconds()
    feed()
    worker.wait_for(lambda: done() - first >= count, f"the {what}")
    expect(done() - first, count, f"records of the {what}")
    return {Metric(f"Connect, {what}: CPU", "µs per record"): (worker.cpu_seconds() - before_s) / count * 1e6}


def connect_files(bench: Bench) -> Sides:
    (servers, admin), count = connect(bench), bench.scaled(250_000)
    lines = [b"%099d" % number for number in range(count)]
    text = b"\n".join([*lines, b""])

    def side(*command: str) -> Callable[[], Figures]:
        written, read = records.new_topic(admin, "source"), records.new_topic(admin, "sink")
        source, sink = bench.directory / written, bench.directory / read
        source.touch()
        sink.touch()
        connectors = {
            "source": {"connector.class": "FileStreamSource", "file": str(source), "topic": written},
            "sink": {"connector.class": "FileStreamSink", "file": str(sink), "topics": read},
        }
        worker = _start_worker(bench, servers, list(command), connectors)

        def append() -> None:
            with source.open("ab") as file:
                file.write(text)

        def send() -> None:
            with Producer(servers) as producer:
                producer.send_many(lines, topic=read)

        def run() -> Figures:
            figures = _copy(worker, "file source", append, lambda: records.record_count(admin, written), count)
            figures |= _copy(worker, "file sink", send, lambda: sink.stat().st_size // LINE_BYTES, count)
            with sink.open("rb") as file:
                file.seek(-len(text), 2)
                expect(file.read() == text, True, "the sink wrote the lines")
            return figures | {Metric("Connect: memory of the worker and its tasks", "MiB"): worker.resident_mib()}

        return run

    return side(OTTLA, "connect", "worker"), side(*JAVA, *HEAP, "-cp", f"{JARS}/*", f"{PACKAGE}.cli.ConnectDistributed")


CASES: Final = (Case(connect_files, "Kafka Connect", ottla_broker, warm_up_s=WARM_UP_S, rounds=3, extra="connect"),)
