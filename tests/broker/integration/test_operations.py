"""The procedures of docs/operations.md, step by step on real processes, and the input that a cluster rejects."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import uuid
from pathlib import Path

import pytest

from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla._protocol.versions import ApiKey
from ottla.client import TopicPartition
from ottla.client.sync import Admin
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.broker import BrokerFailed, BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import (
    OTTLA,
    PATIENT,
    create,
    metrics,
    new_node,
    ottla,
    partition,
    wait_in_sync,
    wait_values,
    writing,
)
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Wire

VALUES = [b"a", b"b", b"c"]


def voters(node: BrokerProcess) -> set[int]:
    """Return the voters, once the log has their directory ids and all of them have caught up."""
    with Admin(node.bootstrap_servers) as admin:

        def settled() -> set[int] | None:
            found = admin.cluster.describe_quorum()
            if all(voter.directory_id and voter.log_end_offset == found.high_watermark for voter in found.voters):
                return {voter.node_id for voter in found.voters}
            return None

        return wait_until(settled, admin.cluster.describe_quorum)


def wipe(node: BrokerProcess) -> None:
    node.kill()
    shutil.rmtree(node.data_dir)


@pytest.mark.slow
def test_a_node_that_lost_its_disk_is_rejected_and_then_replaced(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, settings=PATIENT) as cluster:
        one, two, three = cluster.nodes.values()
        create(one, "t", [3, 1, 2], VALUES)
        assert voters(one) == {1, 2, 3}
        wipe(three)
        with pytest.raises(BrokerFailed, match="ottla cluster remove-controller 3"):
            three.start()
        assert not (three.data_dir / "meta.properties").exists()
        wait_in_sync(one, "t", [1, 2])
        assert "majority" in ottla("cluster", "remove-controller", 2, "-b", one.bootstrap_servers, status=1)
        ottla("cluster", "remove-controller", 3, "-b", one.bootstrap_servers)
        assert voters(one) == {1, 2}
        three.start()
        quorum = [*OTTLA, "cluster", "quorum", "-b", one.bootstrap_servers]  # may fail if a voter stalls, so retry
        wait_until(lambda: b"observer" in subprocess.run(quorum, capture_output=True, check=False).stdout)
        ottla("cluster", "add-controller", 3, "-b", one.bootstrap_servers)
        assert voters(one) == {1, 2, 3}
        wait_in_sync(one, "t", [1, 2, 3])
        one.kill()  # from here on, a majority needs the new voter
        wait_until(lambda: partition(two, "t").leader_id == 3)
        wait_values(three, "t", VALUES)


@pytest.mark.slow
def test_a_new_leader_does_not_know_the_log_end_of_a_stopped_voter(tmp_path: Path) -> None:
    """Kafka reports -1. With 0, tools would show the whole metadata log as the voter's lag."""
    with LocalCluster(tmp_path, settings=PATIENT) as cluster:
        with Admin(cluster.nodes[1].bootstrap_servers) as admin:
            stopped = admin.cluster.describe_quorum().leader_id
        cluster.nodes[stopped].kill()
        with Admin(cluster.nodes[stopped % 3 + 1].bootstrap_servers) as admin:
            found = admin.cluster.describe_quorum()
        assert {voter.node_id: voter.log_end_offset for voter in found.voters}[stopped] == -1
        rows = json.loads(ottla("cluster", "quorum", "--json", "-b", cluster.nodes[stopped % 3 + 1].bootstrap_servers))
        assert [row["id"] for row in rows if row["silent_s"] is None] == [stopped]


@pytest.mark.slow
def test_a_standalone_broker_grows_into_a_cluster_and_its_controller_is_replaced_under_load(tmp_path: Path) -> None:
    cluster = LocalCluster(
        tmp_path, brokers=1, settings=PATIENT | {"metadata.log.max.record.bytes.between.snapshots": "200"}
    )
    one = cluster.nodes[1]
    with BrokerProcess(one.data_dir) as lone:
        create(lone, "t", [1], VALUES)
        with Admin(lone.bootstrap_servers) as admin, pytest.raises(KafkaError, match="runs alone"):
            admin.cluster.remove_voter(1, uuid.uuid4())
    with cluster:
        broker, controller = new_node(cluster, 2, "broker").start(), new_node(cluster, 3, "controller").start()
        with Admin(broker.bootstrap_servers) as admin, writing(broker.bootstrap_servers, "t") as written:
            found = admin.cluster.describe_quorum()
            admin.cluster.add_voter(3, found.directory_id(3), found.listeners[3])
            admin.cluster.remove_voter(1, admin.cluster.describe_quorum().directory_id(1))
            assert voters(broker) == {3}
            assert admin.replicas.reassign({TopicPartition("t", 0): [2]}) == {}
            wait_in_sync(broker, "t", [2])
            assert one.terminate() == 0
        # The broker's configuration names only node 1, so the broker must learn the new controller from the metadata
        # log.
        ottla("cluster", "unregister", 1, "-b", broker.bootstrap_servers)
        wait_values(broker, "t", VALUES + written)
        assert {"active_controller": 1, "active_brokers": 1, "fenced_brokers": 0}.items() <= metrics(controller).items()
        with pytest.raises(BrokerFailed, match=r"cannot start: .* voters \[3\]"):
            BrokerProcess(one.data_dir).start()


def test_a_controller_applies_acls_to_admin_requests(tmp_path: Path) -> None:
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
    node = LocalCluster(tmp_path, brokers=1, settings=settings).nodes[1]
    node.settings |= {"process.roles": "controller", "listeners": node.settings["listeners"].split(",")[1]}

    def rejection() -> ErrorCode | None:
        # The node closes connections until it has loaded the ACLs.
        with Wire(node.port) as wire, contextlib.suppress(ClosedByBroker):
            return wire.request(ApiKey.UNREGISTER_BROKER, 0, UnregisterBrokerRequest(broker_id=9)).error_code
        return None

    with node:
        assert wait_until(rejection) is ErrorCode.CLUSTER_AUTHORIZATION_FAILED


@pytest.mark.soak
def test_one_survivor_of_three_is_recovered(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, settings=PATIENT | {"min.insync.replicas": "2"}) as cluster:
        one, *others = cluster.nodes.values()
        create(one, "t", [2, 3, 1], VALUES)
        assert voters(one) == {1, 2, 3}
        assert "locked" in ottla("cluster", "recover", one.data_dir, "--execute", status=2)
        cluster.stop()
        assert "voters 1, 2, 3" in ottla("cluster", "recover", one.data_dir)
        ottla("cluster", "recover", one.data_dir, "--execute")
        one.start()
        wait_until(lambda: metrics(one)["active_brokers"] == 1)
        with Admin(one.bootstrap_servers) as admin:
            assert admin.replicas.elect_leaders(unclean=True) == {}
        wait_until(lambda: partition(one, "t").leader_id == 1, lambda: partition(one, "t"))
        for node in others:
            wipe(node)
            node.start()
            ottla("cluster", "add-controller", node.settings["node.id"], "-b", one.bootstrap_servers)
            wait_values(node, "t", VALUES)
        assert voters(one) == {1, 2, 3}


@pytest.mark.soak
def test_a_used_id_and_another_nodes_directory_are_rejected(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, brokers=2, controllers=1) as cluster:
        one, two = cluster.nodes.values()
        create(one, "t", [2], VALUES)
        twin = new_node(cluster, 3, "broker")
        twin.settings["node.id"] = "2"
        with pytest.raises(BrokerFailed, match=r"cannot start: .*another node with id 2 is running: give each"):
            twin.start()
        assert not (twin.data_dir / "meta.properties").exists()
        twin.settings["node.id"] = "3"
        identity = Path(shutil.copy(two.data_dir / "meta.properties", twin.data_dir))
        with pytest.raises(BrokerFailed, match="belongs to node 2, the configuration says node 3: correct"):
            twin.start()
        identity.write_text(identity.read_text().replace("node.id=2", "node.id=3"))
        with pytest.raises(BrokerFailed, match="which belongs to broker 2"):
            twin.start()
        wait_values(two, "t", VALUES)
