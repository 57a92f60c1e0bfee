"""Swapping a stopped Apache Kafka cluster for Ottla, on the same directories and `server.properties`."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from ottla._config.properties import format_properties
from ottla.broker.storage.data_dirs import kafka_uuid
from ottla.client import NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.testing.cluster import free_ports
from tests.kit.operating import OTTLA, ottla
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire
from tests.systems.servers import JAVA, classpath

pytestmark = pytest.mark.soak

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
BOTH = "broker,controller"
STARTUP_S = 400


class Site:
    """The files of a cluster whose nodes 1 to 3 are voters. Either program can run on them."""

    def __init__(self, directory: Path, roles: Sequence[str], *, is_dynamic: bool) -> None:
        self.directory = directory
        self.roles = dict(enumerate(roles, 1))
        self.ports = dict(zip(self.roles, free_ports(len(roles)), strict=True))
        self.voters = {n: f"127.0.0.1:{port}" for n, port in enumerate(free_ports(3), 1)}
        self.brokers = [n for n, role in self.roles.items() if "broker" in role]
        self.servers = ",".join(f"127.0.0.1:{self.ports[n]}" for n in self.brokers)
        self.is_dynamic = is_dynamic
        quorum = (
            {"controller.quorum.bootstrap.servers": ",".join(self.voters.values())}
            if is_dynamic
            else {"controller.quorum.voters": ",".join(f"{n}@{at}" for n, at in self.voters.items())}
        )
        for n, role in self.roles.items():
            listeners = [f"PLAINTEXT://127.0.0.1:{self.ports[n]}"] * ("broker" in role)
            listeners += [f"CONTROLLER://{self.voters[n]}"] if n in self.voters else []
            settings = quorum | {
                "node.id": str(n),
                "process.roles": role,
                "listeners": ",".join(listeners),
                "controller.listener.names": "CONTROLLER",
                "log.dirs": str(directory / f"node-{n}"),
                "min.insync.replicas": "2",
                "offsets.topic.num.partitions": "1",
                "broker.session.timeout.ms": "30000",
                # Make the nodes take snapshots at different offsets, as in a long-running cluster.
                "metadata.log.max.record.bytes.between.snapshots": str(700 * n),
            }
            self.properties(n).write_text(format_properties(settings))

    def properties(self, node_id: int) -> Path:
        return self.directory / f"{node_id}.properties"

    def format(self) -> None:
        initial = ",".join(f"{n}@{at}:{kafka_uuid(uuid.UUID(int=1000 + n))}" for n, at in self.voters.items())
        for n in self.roles:
            options = ["--initial-controllers", initial] if n in self.voters else ["--no-initial-controllers"]
            tool = ["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(self.properties(n))]
            command = [*JAVA, "-cp", classpath("kafka"), *tool, *options * self.is_dynamic]
            subprocess.run(command, check=True, stderr=subprocess.DEVNULL)

    @contextlib.contextmanager
    def running(self, name: str, command: Sequence[str]) -> Iterator[dict[int, subprocess.Popen[bytes]]]:
        with contextlib.ExitStack() as stack:
            nodes = {}
            for n in self.roles:
                output = stack.enter_context((self.directory / f"{name}-{n}.log").open("ab"))
                process = subprocess.Popen([*command, self.properties(n)], stdout=output, stderr=output)
                nodes[n] = stack.enter_context(process)
                stack.callback(process.kill)
            wait_until(self._is_formed, timeout_s=STARTUP_S)
            yield nodes

    def _is_formed(self) -> bool:
        with contextlib.suppress(Exception), Admin(self.servers) as admin:
            return len(admin.describe_cluster().brokers) == len(self.brokers)
        return False


def stop(*nodes: subprocess.Popen[bytes]) -> None:
    for node in nodes:
        node.send_signal(signal.SIGTERM)
    for node in nodes:
        node.wait(STARTUP_S)


def write(servers: str, values: Sequence[bytes]) -> None:
    with Producer(servers) as producer:
        for value in values:
            producer.send_and_wait("t", value)


def run_kafka(site: Site) -> None:
    site.format()
    with site.running("kafka", [*JAVA, "-Xmx400m", "-cp", classpath("kafka"), "kafka.Kafka"]) as nodes:
        with Admin(site.servers) as admin:
            admin.topics.create([NewTopic(name="t", assignments=[site.brokers[:3]], configs={"retention.ms": "-1"})])
            write(site.servers, [b"a", b"b"])
            admin.offsets.committed("g", None)  # waits for the coordinator
            admin.offsets.commit("g", {TopicPartition("t", 0): OffsetAndMetadata(1)})
        # One voter stops early, so that the logs end at different offsets.
        stop(*(nodes[n] for n in site.roles if n not in site.voters), nodes[1])
        stop(nodes[2], nodes[3])


def check_ottla(site: Site) -> None:
    alone = ottla("serve", "--data-dir", site.directory / "node-2", "--port", 0, status=1)
    assert (alone.count("\n"), "Apache Kafka cluster" in alone) == (1, True), alone
    values = [b"a", b"b"]
    for added in (b"c", b"d"):
        with site.running("ottla", [*OTTLA, "serve", "--config"]) as nodes:
            write(site.servers, [added])
            values.append(added)
            for n in site.brokers[:3]:
                with Wire(site.ports[n]) as wire:
                    wait_until(lambda: wire.fetch("t").high_watermark == len(values))
                    assert wire.values("t") == values
            with Admin(site.servers) as admin:
                assert admin.describe_cluster().cluster_id == CLUSTER_ID
                assert admin.offsets.committed("g", None)[TopicPartition("t", 0)].offset == 1
                admin.topics.create([NewTopic(name=added.decode(), partitions=1, replication_factor=3)])
            stop(*nodes.values())
            assert {node.returncode for node in nodes.values()} == {0}


@pytest.mark.parametrize(
    ("roles", "is_dynamic"),
    [((BOTH,) * 3, False), ((BOTH,) * 3, True), (("controller", BOTH, BOTH, "broker"), True)],
    ids=["static", "dynamic", "separate-roles"],
)
def test_a_stopped_cluster_is_swapped(tmp_path: Path, roles: Sequence[str], is_dynamic: bool) -> None:
    site = Site(tmp_path, roles, is_dynamic=is_dynamic)
    run_kafka(site)
    check_ottla(site)
