"""Throttles, racks, preferred leaders, metrics and the admin APIs of a cluster of three processes."""

from __future__ import annotations

import shutil
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._protocol.messages import add_raft_voter, describe_quorum, elect_leaders, update_features
from ottla._protocol.messages import alter_partition_reassignments as altering
from ottla._protocol.messages.describe_cluster import DescribeClusterRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.list_partition_reassignments import ListPartitionReassignmentsRequest
from ottla._protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.client import TopicPartition
from ottla.client._admin.configs import ResourceType
from ottla.client.sync import Admin, Producer
from ottla.errors import ErrorCode
from ottla.testing.cluster import LocalCluster
from tests.kit.broken_disk import break_disk, repair_disk
from tests.kit.operating import (
    PATIENT,
    controller_port,
    create,
    metrics,
    partition,
    wait_formed,
    wait_in_sync,
    wait_values,
)
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

BATCH_BYTES = 20_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    settings = {
        "replica.fetch.max.bytes": str(BATCH_BYTES),
        "leader.imbalance.check.interval.seconds": "1",
        "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    }
    cluster = LocalCluster(tmp_path_factory.mktemp("cluster"), settings=PATIENT | settings)
    for node_id, node in cluster.nodes.items():
        node.settings["broker.rack"] = f"rack-{node_id}"
    with cluster:
        wait_formed(cluster)
        yield cluster


@pytest.mark.parametrize("side", ["leader", "follower"])
def test_a_throttle_holds_back_only_the_replica_that_is_out_of_sync(cluster: LocalCluster, side: str) -> None:
    one, _, three = cluster.nodes.values()
    values, at = [bytes([n]) * BATCH_BYTES for n in range(20)], TopicPartition(side, 0)
    with Admin(one.bootstrap_servers) as admin:

        def limit(rate: str | None) -> None:
            for node_id in cluster.nodes:
                admin.configs.alter(ResourceType.BROKER, str(node_id), {f"{side}.replication.throttled.rate": rate})

        limit("10")
        create(one, side, [1, 2], values, **{f"{side}.replication.throttled.replicas": "0:1,0:2,0:3"})
        partition(three, side)  # wait until this broker's metadata includes the throttled topic
        assert admin.replicas.reassign({at: [3, 2]}) == {}
        copy = three.data_dir / f"{side}-0"
        wait_until(copy.exists)
        time.sleep(1)  # an unthrottled copy takes milliseconds
        assert sum(file.stat().st_size for file in copy.glob("*.log")) < 2 * BATCH_BYTES
        assert admin.replicas.reassignments()[at].adding == (3,)
        assert set(partition(one, side).isr_nodes) == {1, 2}
        limit("1000000")
        wait_in_sync(one, side, [2, 3])
        limit(None)
    wait_values(three, side, values)
    with Wire(one.port) as wire:
        assert wire.produce(side, b"late").error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_a_consumer_is_sent_to_the_replica_in_its_rack(cluster: LocalCluster) -> None:
    create(cluster.nodes[1], "near", [1, 2], [b"a"])
    topics = (FetchTopic(topic="near", partitions=(FetchPartition(partition_max_bytes=1000),)),)
    with Wire(cluster.nodes[1].port) as wire:
        responses = [
            wire.request(ApiKey.FETCH, 12, FetchRequest(topics=topics, rack_id=f"rack-{n}")) for n in (1, 2, 3)
        ]
    assert [response.responses[0].partitions[0].preferred_read_replica for response in responses] == [-1, 2, -1]
    wait_values(cluster.nodes[2], "near", [b"a"])


def test_every_listener_serves_the_admin_apis_in_every_version(cluster: LocalCluster) -> None:
    create(cluster.nodes[1], "asked", [1, 2])
    log = describe_quorum.DescribeQuorumRequestTopicData(
        topic_name="__cluster_metadata", partitions=(describe_quorum.DescribeQuorumRequestPartitionData(),)
    )
    voter = {"voter_id": 1, "voter_directory_id": uuid.uuid4()}
    listeners = (add_raft_voter.Listener(name="CONTROLLER", host="127.0.0.1", port=1),)
    cancel = altering.ReassignableTopic(name="asked", partitions=(altering.ReassignablePartition(replicas=None),))
    too_new = update_features.FeatureUpdateKey(feature="metadata.version", max_version_level=999)
    elect = elect_leaders.TopicPartitions(topic="asked", partitions=(0,))
    cases = [
        (ApiKey.DESCRIBE_QUORUM, describe_quorum.DescribeQuorumRequest(topics=(log,)), "replica_id=3"),
        (
            ApiKey.ADD_RAFT_VOTER,
            add_raft_voter.AddRaftVoterRequest(**voter, listeners=listeners, timeout_ms=9000),
            "DUPLICATE_VOTER",
        ),
        (ApiKey.ADD_RAFT_VOTER, add_raft_voter.AddRaftVoterRequest(cluster_id="other"), "INCONSISTENT_CLUSTER_ID"),
        (ApiKey.REMOVE_RAFT_VOTER, RemoveRaftVoterRequest(**voter), "VOTER_NOT_FOUND"),
        (ApiKey.ELECT_LEADERS, elect_leaders.ElectLeadersRequest(topic_partitions=(elect,)), "ELECTION_NOT_NEEDED"),
        (
            ApiKey.ALTER_PARTITION_REASSIGNMENTS,
            altering.AlterPartitionReassignmentsRequest(topics=(cancel,)),
            "NO_REASSIGNMENT",
        ),
        (ApiKey.LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest(topics=None), "NONE"),
        (
            ApiKey.UPDATE_FEATURES,
            update_features.UpdateFeaturesRequest(feature_updates=(too_new,)),
            "INVALID_UPDATE_VERSION",
        ),
        (ApiKey.UNREGISTER_BROKER, UnregisterBrokerRequest(broker_id=9), "BROKER_ID_NOT_REGISTERED"),
    ]
    for node in cluster.nodes.values():
        partition(node, "asked")
        for endpoint_type, port in enumerate((node.port, controller_port(node)), 1):
            with Wire(port) as wire:
                for api, request, expected in cases:
                    for version in range(API_VERSIONS[api][0], API_VERSIONS[api][1] + 1):
                        assert expected in repr(wire.request(api, version, request)), (api, version)
                for version in range(endpoint_type - 1, 3):
                    found = wire.request(
                        ApiKey.DESCRIBE_CLUSTER, version, DescribeClusterRequest(endpoint_type=endpoint_type)
                    )
                    assert port in {broker.port for broker in found.brokers}


def test_a_leader_whose_log_fails_transfers_leadership_and_returns(cluster: LocalCluster) -> None:
    one, two, _ = cluster.nodes.values()
    values = [b"a" * 600_000, b"b" * 600_000]
    create(one, "failing", [1, 2], values[:1], segment_bytes="1048576")
    break_disk(one.data_dir / "failing-0")
    with Producer(cluster.bootstrap_servers) as producer:
        producer.send_and_wait("failing", values[1])  # this record needs a new segment file
    wait_in_sync(two, "failing", [2])
    repair_disk(one.data_dir / "failing-0")
    wait_values(one, "failing", values)
    wait_until(lambda: partition(one, "failing").leader_id == 1)


@pytest.mark.slow
def test_every_broker_shows_a_sole_replica_on_a_lost_disk_as_offline(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, brokers=2, controllers=1, settings=PATIENT) as pair:
        wait_formed(pair)
        one, two = pair.nodes.values()
        create(one, "single", [2], [b"a"])
        two.kill()
        shutil.rmtree(two.data_dir)
        two.settings["min.insync.replicas"] = "2"
        two.start()
        assert (partition(one, "single").leader_id, metrics(one)["offline_partitions"]) == (-1, 1)
        wait_until(lambda: "configuration_overridden key=min.insync.replicas" in two.output_path.read_text())


@pytest.mark.slow
def test_metrics_follow_a_failure_and_the_preferred_leader_returns(cluster: LocalCluster) -> None:
    one, two, three = cluster.nodes.values()
    create(one, "strict", [3, 1], [b"a"], min_insync_replicas="2")
    create(one, "single", [3])
    create(one, "leaving", [2, 3], [b"a"])
    before = metrics(one)
    three.kill()
    wait_in_sync(one, "strict", [1])
    during = metrics(one)
    for name in (
        "under_replicated_partitions",
        "under_min_isr_partitions",
        "offline_partitions",
        "fenced_brokers",
        "isr_shrinks_total",
        "leader_elections_total",
    ):
        assert during[name] == before[name] + 1, name
    wait_until(lambda: metrics(one)["active_controller"] + metrics(two)["active_controller"] == 1)
    with Admin(one.bootstrap_servers) as admin:
        assert admin.replicas.reassign({TopicPartition("leaving", 0): [2]}) == {}
    three.start()
    assert not (three.data_dir / "leaving-0").exists()
    wait_until(lambda: partition(one, "strict").leader_id == 3)
    after = metrics(one)
    assert (after["under_replicated_partitions"], after["offline_partitions"]) == (0, 0)
