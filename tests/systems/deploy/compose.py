"""Runs the image with what Docker Compose makes of the compose files, and as the recipe for testcontainers does.

`python -m tests.systems.deploy.compose IMAGE DIRECTORY`
"""

from __future__ import annotations

import ast
import json
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from ottla.client.sync import Admin, Producer
from tests.kit.faults.hosts import isolated
from tests.kit.operating import ottla, writing
from tests.kit.waiting import wait_until
from tests.systems.deploy.containers import Container, Image, Network, new_volume
from tests.systems.deploy.image import ROOT
from tests.systems.servers import TOOLS

PATIENT = {"OTTLA_BROKER_SESSION_TIMEOUT_MS": "20000"}


@contextmanager
def published(port: int, target: tuple[str, int]) -> Iterator[None]:
    """Forward a loopback port to a container."""

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError), source:
            while data := source.recv(1 << 16):
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def accept() -> None:
        with suppress(OSError):
            while outside := listener.accept()[0]:
                try:
                    inside = socket.create_connection(target)
                except OSError:
                    outside.close()
                    continue
                for pair in ((outside, inside), (inside, outside)):
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    with socket.create_server(("127.0.0.1", port)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield
        listener.shutdown(socket.SHUT_RDWR)


class Engine:
    def __init__(self, image: Image, directory: Path) -> None:
        self.image, self.directory, self.network = image, directory, Network(directory)

    @contextmanager
    def up(self, project: str, services: Mapping[str, Any], *, wait: bool = True) -> Iterator[dict[str, Container]]:
        """Start the services, wait until they are healthy, and check at the end that SIGTERM stops them cleanly."""
        config, folder = self.image.config, self.directory / project
        places = {name: self.network.attach() for name in services}
        self.network.publish((ip, name) for name, (_, ip) in places.items())
        containers = {}
        with ExitStack() as ports:
            for name, service in services.items():
                mounts = {path: new_volume(folder / name / path[1:]) for path in ("/tmp", *config["Volumes"])}
                for volume in service.get("volumes", ()):
                    mounts[volume["target"]] = new_volume(folder / volume["source"])
                    if volume["target"].startswith("/tmp/"):
                        (mounts["/tmp"] / Path(volume["target"]).name).mkdir(exist_ok=True)
                containers[name] = Container(
                    self.image,
                    self.network,
                    places[name][0],
                    hostname=service.get("hostname", name),
                    command=[*config["Entrypoint"], *(service.get("command") or config["Cmd"])],
                    environment=PATIENT | service.get("environment", {}),
                    mounts=mounts,
                    log=folder / f"{name}.log",
                )
                for port in service.get("ports", ()):
                    ports.enter_context(published(int(port["published"]), (places[name][1], port["target"])))
            for name, container in containers.items() if wait else ():
                kind, *check = services[name].get("healthcheck", {}).get("test") or config["Healthcheck"]["Test"]
                run = partial(container.run, *(["sh", "-c", *check] if kind == "CMD-SHELL" else check))
                wait_until(lambda run=run: run().returncode == 0, run, timeout_s=300, pause_s=2)
            yield containers
            for name, container in containers.items():
                assert container.stop() == 0, name
        print(f"{project}: passed", flush=True)


def services_of(path: Path) -> dict[str, Any]:
    command = [TOOLS / "compose/bin/docker-compose", "--file", path, "config", "--format", "json"]
    return dict(json.loads(subprocess.check_output(command))["services"])


def round_trip(servers: str) -> None:
    with Producer(servers) as producer:
        producer.send_and_wait("greetings", b"hello")
    assert ottla("consume", "greetings", "--from-beginning", "-n", 1, "-b", servers).endswith("hello\n")


def without_variables(engine: Engine) -> None:
    with engine.up("plain", {"ottla": {"ports": [{"published": 9092, "target": 9092}]}}) as containers:
        round_trip("localhost:9092")
        assert {process.uids().effective for process in containers["ottla"].init.children(recursive=True)} == {1000}
    assert (engine.directory / "plain/ottla/var/lib/kafka/data/.kafka_cleanshutdown").exists()


def written_for_apache_kafka(engine: Engine) -> None:
    services = services_of(Path(__file__).with_name("apache.yaml"))
    create = "kafka-topics.sh --bootstrap-server broker:29092 --create --if-not-exists --topic orders --partitions 3"
    with engine.up("apache", services) as containers:
        assert (done := containers["broker"].run(*create.split())).returncode == 0, done
        assert 'unused_variables names="KAFKA_HEAP_OPTS, KAFKA_JMX_PORT"' in containers["broker"].log.read_text()
        round_trip("localhost:9092")
    with engine.up("apache", services), Admin("localhost:9092") as admin:
        assert admin.describe_cluster().cluster_id == "MkU3OEVBNTcwNTJENDM2Qk"
        assert {t.name: len(t.partitions) for t in admin.topics.list_topics()} == {"greetings": 1, "orders": 3}
    assert (engine.directory / "apache/data/meta.properties").exists()


def development_stack(engine: Engine) -> None:
    with engine.up("dev", services_of(ROOT / "deploy/compose/dev.yaml")) as containers:
        log = containers["ottla"].log
        wait_until(lambda: "Ctrl-C" in log.read_text(), log.read_text, timeout_s=300, pause_s=1)
        for servers in ("localhost:9092", "ottla:19092"):
            round_trip(servers)
        apis = [f"{host}:{page}" for host in ("localhost", "ottla") for page in ("8081/subjects", "8083/connectors")]
        for url in ("localhost:8080", *apis):
            assert httpx.get(f"http://{url}", timeout=60).status_code == 200, url
        extras(containers["ottla"])


def extras(container: Container) -> None:
    """Use `sql` and `iceberg`. The sort exceeds DuckDB's memory, and the working directory is read-only."""
    spilled = "SELECT count(DISTINCT md5(range::VARCHAR)) AS n FROM range(1500000)"
    for query, expected in (
        ("SELECT * FROM greetings", "hello"),
        (f"SET memory_limit = '48MB'; SET threads = 1; {spilled}", "1500000"),
        ("SELECT current_setting('home_directory') AS extensions", "/tmp/ottla-sql-"),
    ):
        done = container.run("ottla", "sql", query, "-b", "localhost:9092")
        assert expected in done.stdout, done
    done = container.run("python", "-c", "import ottla.connect.connectors.iceberg.task")
    assert done.returncode == 0, done


def three_brokers(engine: Engine) -> None:
    with engine.up("cluster", services_of(ROOT / "deploy/compose/cluster.yaml")) as containers:
        round_trip("ottla-2:19092")
        with writing("localhost:9092,localhost:9192,localhost:9292", "greetings"):
            assert containers["ottla-1"].stop() == 0


def for_testcontainers(engine: Engine) -> None:
    """Run the recipe's command. Its class needs a container engine."""
    tree = ast.parse((ROOT / "deploy/testcontainers/ottla_container.py").read_text())
    recipe: dict[str, Any] = {}
    exec(compile(ast.Module([n for n in tree.body if isinstance(n, ast.Assign)], []), "recipe", "exec"), recipe)
    service = {
        "command": ["sh", "-c", recipe["COMMAND"]],
        "environment": {"KAFKA_LISTENERS": "PLAINTEXT://0.0.0.0:9092"},
        "ports": [{"published": 32768, "target": recipe["PORT"]}],
    }
    with engine.up("testcontainers", {"ottla": service}, wait=False) as containers:
        containers["ottla"].run("sh", "-c", f"echo localhost:32768 > {recipe['ADDRESS_FILE']}")
        wait_until(lambda: "listening on" in containers["ottla"].log.read_text())
        round_trip("localhost:32768")


if __name__ == "__main__":
    isolated()
    started = Engine(Image(Path(sys.argv[1])), new_volume(Path(sys.argv[2])))
    for scenario in (without_variables, written_for_apache_kafka, for_testcontainers, development_stack, three_brokers):
        scenario(started)
