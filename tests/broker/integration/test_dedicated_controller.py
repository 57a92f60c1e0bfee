"""Settings that the controller applies, but that are in the brokers' files."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicResult,
    CreateTopicsRequest,
)
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import PATIENT, new_node
from tests.kit.wire import Wire

pytestmark = pytest.mark.slow

OF_BROKERS = {
    "default.replication.factor": "2",
    "num.partitions": "5",
    "min.insync.replicas": "2",
    "delete.topic.enable": "false",
    "unclean.leader.election.enable": "false",
    "auto.leader.rebalance.enable": "false",
}
OF_CONTROLLER = {"num.partitions": "3", "unclean.leader.election.enable": "true"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Node 1 is the controller, and nodes 2 and 3 are the brokers."""
    local = LocalCluster(tmp_path_factory.mktemp("dedicated"), brokers=1, settings=PATIENT)
    for node_id in (2, 3):
        new_node(local, node_id, "broker").settings |= OF_BROKERS
    controller = local.nodes[1]
    listener = controller.settings["listeners"].partition(",")[2]
    controller.settings |= OF_CONTROLLER | {"process.roles": "controller", "listeners": listener}
    with local:
        yield local


@pytest.fixture
def wire(cluster: LocalCluster) -> Iterator[Wire]:
    with Wire(cluster.nodes[2].port) as connected:
        yield connected


def create(wire: Wire, topic: CreatableTopic) -> CreatableTopicResult:
    response = wire.request(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=(topic,), timeout_ms=10_000))
    result: CreatableTopicResult = response.topics[0]
    assert result.error_code is ErrorCode.NONE, result
    return result


def test_an_automatically_created_topic_has_the_defaults_of_the_broker(wire: Wire) -> None:
    request = MetadataRequest(topics=(MetadataRequestTopic(name="automatic"),))
    (topic,) = wire.request(ApiKey.METADATA, 9, request).topics
    assert [len(each.replica_nodes) for each in topic.partitions] == [2] * 5


@pytest.mark.parametrize(
    ("topic", "partitions", "replicas"),
    [
        (CreatableTopic(name="defaults", num_partitions=-1, replication_factor=-1), 3, 2),
        (CreatableTopic(name="counts", num_partitions=2, replication_factor=1), 2, 1),
        (
            CreatableTopic(
                name="assigned",
                num_partitions=-1,
                replication_factor=-1,
                assignments=(CreatableReplicaAssignment(broker_ids=(2,)),),
            ),
            1,
            1,
        ),
    ],
    ids=["defaults", "counts", "assigned"],
)
def test_create_topics_uses_the_brokers_default_where_the_controller_has_none(
    wire: Wire, topic: CreatableTopic, partitions: int, replicas: int
) -> None:
    created = create(wire, topic)
    assert (created.num_partitions, created.replication_factor) == (partitions, replicas)


def test_a_new_cluster_has_the_min_isr_of_its_brokers(wire: Wire) -> None:
    created = create(wire, CreatableTopic(name="durable", num_partitions=1, replication_factor=2))
    assert {config.name: config.value for config in created.configs or ()}["min.insync.replicas"] == "2"


def test_a_broker_that_disables_deletion_deletes_no_topic(wire: Wire) -> None:
    wire.create_with("kept")
    response = wire.request(ApiKey.DELETE_TOPICS, 5, DeleteTopicsRequest(topic_names=("kept",), timeout_ms=10_000))
    assert response.responses[0].error_code is ErrorCode.TOPIC_DELETION_DISABLED


def test_a_broker_names_the_settings_that_its_controller_does_not_share(cluster: LocalCluster) -> None:
    reported = re.findall(r"configuration_overridden key=(\S+)", cluster.nodes[2].output_path.read_text())
    assert set(reported) == {"auto.leader.rebalance.enable", "num.partitions", "unclean.leader.election.enable"}


def test_a_single_broker_names_the_replication_factor_that_it_cannot_meet(data_dir: Path) -> None:
    settings = {"offsets.topic.replication.factor": "3", "offsets.topic.num.partitions": "1"}
    with BrokerProcess(data_dir, settings=settings) as broker, Wire(broker.port) as wire:
        wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("a", "b")))
    assert broker.output_path.read_text().count("configuration_overridden key=offsets.topic.replication.factor") == 1
