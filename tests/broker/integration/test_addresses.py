"""Every broker reports the same address for a broker. librdkafka reconnects and resends when an address changes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ottla._protocol.messages.describe_cluster import DescribeClusterRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.metadata.endpoints import BrokerEndpoints
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import PATIENT, wait_formed
from tests.kit.wire import Wire

Addresses = dict[int, tuple[str, int]]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three brokers that get the name `localhost` in different ways. Clients connect to them by IP address."""
    local = LocalCluster(tmp_path_factory.mktemp("addresses"), settings=PATIENT | {"offsets.topic.num.partitions": "3"})
    for node in local.nodes.values():
        for key in ("listeners", "controller.quorum.voters"):
            node.settings[key] = node.settings[key].replace("127.0.0.1", "localhost")
    local.nodes[2].settings["advertised.listeners"] = "PLAINTEXT://:0"
    local.nodes[3].settings["advertised.listeners"] = "PLAINTEXT://[::]:0"
    with local:
        wait_formed(local)
        yield local


def in_metadata(wire: Wire) -> Addresses:
    response = wire.request(ApiKey.METADATA, 9, MetadataRequest(topics=()))
    return {broker.node_id: (broker.host, broker.port) for broker in response.brokers}


def in_describe_cluster(wire: Wire) -> Addresses:
    response = wire.request(ApiKey.DESCRIBE_CLUSTER, 2, DescribeClusterRequest())
    return {broker.broker_id: (broker.host, broker.port) for broker in response.brokers}


def in_find_coordinator(wire: Wire) -> Addresses:
    response = wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("a", "b", "c")))
    return {found.node_id: (found.host, found.port) for found in response.coordinators}


QUERIES = {"Metadata": in_metadata, "DescribeCluster": in_describe_cluster, "FindCoordinator": in_find_coordinator}


@pytest.mark.slow
@pytest.mark.parametrize("api", QUERIES)
def test_all_brokers_report_the_same_addresses(cluster: LocalCluster, api: str) -> None:
    expected = {node_id: ("localhost", node.port) for node_id, node in cluster.nodes.items()}
    for node in cluster.nodes.values():
        with Wire(node.port) as wire:
            assert QUERIES[api](wire) == expected


@pytest.mark.slow
def test_a_single_broker_reports_the_name_of_its_listener(data_dir: Path) -> None:
    with (
        BrokerProcess(data_dir, settings={"listeners": "PLAINTEXT://localhost:0"}) as broker,
        Wire(broker.port) as wire,
    ):
        assert in_metadata(wire) == {1: ("localhost", broker.port)}


@pytest.mark.parametrize(("is_alone", "host"), [(True, "10.0.0.7"), (False, "h1")], ids=["alone", "in a cluster"])
def test_a_wildcard_listener_reports_the_connected_address_only_when_alone(is_alone: bool, host: str) -> None:
    metadata: Any = SimpleNamespace(node_id=1)
    client: Any = SimpleNamespace(listener_name="A", local=("10.0.0.7", 9092))
    advertised = {"A": Endpoint(name="A", host="", port=9092)}
    endpoints = BrokerEndpoints(metadata, advertised, default_host="h1", is_alone=lambda: is_alone)
    assert endpoints.of(1, client) == (host, 9092)
