"""Operator actions and checks on a cluster of real processes."""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster, free_ports
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

OTTLA = [sys.executable, "-c", "from ottla.cli.entry import main; main()"]
PATIENT = {"broker.session.timeout.ms": "30000", "ottla.http.listeners": "http://127.0.0.1:0"}
"""A long session timeout, so that a busy host fences no broker. Closed connections reveal a killed broker."""


def ottla(*arguments: object, status: int = 0) -> str:
    """Run a command and return all that it printed."""
    command = [str(Path(sys.executable).with_name("ottla")), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def new_node(cluster: LocalCluster, node_id: int, roles: str) -> BrokerProcess:
    """Create another node with the first node's settings, without starting it."""
    first, (port, controller_port) = cluster.nodes[1], free_ports(2)
    listeners = {"broker": f"PLAINTEXT://127.0.0.1:{port}", "controller": f"CONTROLLER://127.0.0.1:{controller_port}"}
    own = {
        "node.id": str(node_id),
        "process.roles": roles,
        "listeners": ",".join(listeners[r] for r in roles.split(",")),
    }
    cluster.nodes[node_id] = BrokerProcess(
        first.data_dir.with_name(f"node-{node_id}"), port=port, settings=first.settings | own
    )
    return cluster.nodes[node_id]


def controller_port(node: BrokerProcess) -> int:
    return int(node.settings["listeners"].rpartition(":")[2])


def wait_formed(cluster: LocalCluster) -> None:
    """Wait until every broker knows all brokers."""
    for node in cluster.nodes.values():
        with Wire(node.port) as wire:
            wait_until(
                lambda: len(wire.request(ApiKey.METADATA, 9, MetadataRequest(topics=())).brokers) == len(cluster.nodes)
            )


def partition(node: BrokerProcess, topic: str) -> Any:
    """Partition 0 in one broker's Metadata, once that broker knows the topic."""
    return _partition(node.port, topic)


def _partition(port: int, topic: str) -> Any:
    request = MetadataRequest(topics=(MetadataRequestTopic(name=topic),), allow_auto_topic_creation=False)
    with Wire(port) as wire:
        return wait_until(lambda: wire.request(ApiKey.METADATA, 9, request).topics[0].partitions)[0]


def wait_in_sync(node: BrokerProcess, topic: str, replicas: Sequence[int]) -> None:
    wait_until(lambda: set(partition(node, topic).isr_nodes) == set(replicas), lambda: partition(node, topic))


@contextlib.contextmanager
def may_be_repeated() -> Iterator[None]:
    """A broker repeats CreateTopics to a newly elected controller, which may have the topic already."""
    try:
        yield
    except KafkaError as error:
        if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
            raise


def create_topic(servers: str, topic: NewTopic) -> None:
    """Create a topic, and wait until every live broker knows it."""
    with Admin(servers) as admin:
        with may_be_repeated():
            admin.topics.create([topic])
        for broker in admin.describe_cluster().brokers:
            _partition(broker.port, topic.name)


def create(
    node: BrokerProcess, topic: str, replicas: Sequence[int], values: Sequence[bytes] = (), **configs: str
) -> None:
    """Create a topic with one partition, and write each value in a separate batch."""
    dotted = {key.replace("_", "."): value for key, value in configs.items()}
    create_topic(node.bootstrap_servers, NewTopic(name=topic, assignments=[replicas], configs=dotted))
    with Producer(node.bootstrap_servers) as producer:
        for value in values:
            producer.send_and_wait(topic, value)


def wait_values(node: BrokerProcess, topic: str, values: Sequence[bytes]) -> None:
    """Wait until this broker's own replica serves exactly these values."""
    with Wire(node.port) as wire:
        wait_until(
            lambda: (data := wire.fetch(topic)).error_code is ErrorCode.NONE and data.high_watermark >= len(values)
        )
        assert wire.values(topic) == list(values)


@contextlib.contextmanager
def writing(servers: str, topic: str) -> Iterator[list[bytes]]:
    """Write in the background, idempotently. Yields the acknowledged values; any failure is raised at the end."""
    written, stopping = list[bytes](), threading.Event()

    def write() -> None:
        with Producer(servers) as producer:
            while not stopping.wait(0.01):
                producer.send_and_wait(topic, value := b"%d" % len(written))
                written.append(value)

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            wait_until(lambda: written or writer.done())
            yield written
            count = len(written)
            wait_until(lambda: len(written) > count + 1 or writer.done())
        finally:
            stopping.set()
        writer.result()


def metrics_page(node: BrokerProcess) -> str:
    port = wait_until(lambda: re.findall(r"http_opened .*port=(\d+)", node.output_path.read_text()))[-1]
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as page:
        return str(page.read().decode())


def metrics(node: BrokerProcess) -> dict[str, float]:
    """Return the unlabelled metrics by name, without the `ottla_` prefix."""
    return {name: float(value) for name, value in re.findall(r"^ottla_(\w+) (\S+)$", metrics_page(node), re.M)}


def active_controller(cluster: LocalCluster) -> int:
    """Return the node that logged the highest active controller epoch."""
    claims = {
        int(epoch): node_id
        for node_id, node in cluster.nodes.items()
        for epoch in re.findall(r"controller_active epoch=(\d+)", node.output_path.read_text())
    }
    return claims[max(claims)]
