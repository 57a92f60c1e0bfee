"""Apache Kafka's tools for operators, against three processes."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ottla._config.properties import format_properties
from ottla.testing.cluster import LocalCluster
from tests.compat.tools import JavaTools
from tests.kit.operating import (
    PATIENT,
    controller_port,
    create,
    new_node,
    partition,
    wait_formed,
    wait_in_sync,
    wait_values,
    writing,
)
from tests.kit.waiting import wait_until

Run = Callable[..., str]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster(
        tmp_path_factory.mktemp("cluster"), settings=PATIENT | {"auto.leader.rebalance.enable": "false"}
    )
    for node in (cluster.nodes[2], cluster.nodes[3]):
        node.settings["log.dirs"] = f"{node.data_dir},{node.data_dir}b"
    with cluster:
        wait_formed(cluster)
        yield cluster


@pytest.fixture(scope="module")
def run(cluster: LocalCluster) -> Iterator[Run]:
    """Runs a tool's command line against node 1, as a broker or as a controller."""
    with JavaTools() as tools:

        def run(line: str, *, by: str | None = "server") -> str:
            (tool, *arguments), node = line.split(), cluster.nodes[1]
            where = [f"--bootstrap-{by}", f"127.0.0.1:{node.port if by == 'server' else controller_port(node)}"]
            return tools.run(tool, *(where if by else ()), *arguments)

        yield run


def test_metadata_quorum(run: Run, cluster: LocalCluster, tmp_path: Path) -> None:
    """kafka-metadata-quorum describes a quorum, and adds and removes a controller, also by --bootstrap-controller."""
    node = new_node(cluster, 4, "controller").start()
    directory_id = re.findall(r"directory.id=(\S+)", (node.data_dir / "meta.properties").read_text())[0]
    settings = node.settings | {"log.dirs": str(node.data_dir), "controller.listener.names": "CONTROLLER"}
    (tmp_path / "4.properties").write_text(format_properties(settings))
    for by in ("server", "controller"):

        def status(by: str = by) -> list[str]:
            return re.findall(
                rf"{directory_id}.*\s(\w+)\s*$", run("metadata-quorum describe --replication", by=by), re.M
            )

        wait_until(lambda: status() == ["Observer"], status)
        assert "Added controller 4" in run(
            f"metadata-quorum --command-config {tmp_path}/4.properties add-controller", by=by
        )
        voters = json.loads(re.findall(r"CurrentVoters:(.*)", run("metadata-quorum describe --status", by=by))[0])
        assert voters[3] == {"id": 4, "directoryId": directory_id, "endpoints": [node.settings["listeners"]]}
        assert "Removed" in run(f"metadata-quorum remove-controller -i 4 -d {directory_id}", by=by)
        assert "metadata.version" in run("features describe", by=by)
    node.kill()
    log = cluster.nodes[1].data_dir / "__cluster_metadata-0" / f"{0:020}.log"
    assert f'"voterDirectoryId":"{directory_id}"' in run(f"dump-log --cluster-metadata-decoder --files {log}", by=None)


def test_reassign_partitions(run: Run, cluster: LocalCluster, tmp_path: Path) -> None:
    """kafka-reassign-partitions moves replicas between brokers and log directories, with throttle and cancel."""
    one, two, three = (cluster.nodes[n] for n in (1, 2, 3))
    values = [bytes([n]) * 700_000 for n in range(4)]
    create(one, "moved", [1, 2], values)
    (tmp_path / "topics").write_text('{"version": 1, "topics": [{"topic": "moved"}]}')
    assert "Proposed" in run(
        f"reassign-partitions --generate --topics-to-move-json-file {tmp_path}/topics --broker-list 2,3"
    )
    plan = {"topic": "moved", "partition": 0, "replicas": [2, 3]}
    (tmp_path / "plan").write_text(json.dumps({"version": 1, "partitions": [plan]}))
    tool = f"reassign-partitions --reassignment-json-file {tmp_path}/plan"
    with writing(one.bootstrap_servers, "moved") as written:
        run(f"{tool} --execute --throttle 10")
        assert "adding: 3. removing: 1" in run("reassign-partitions --list")
        assert "still in progress" in run(f"{tool} --verify")
        assert "Successfully cancelled" in run(f"{tool} --cancel")
        for node in (one, two, three):
            wait_until(lambda node=node: set(partition(node, "moved").replica_nodes) == {1, 2})
        plan["log_dirs"] = [f"{two.data_dir}b", f"{three.data_dir}b"]
        (tmp_path / "plan").write_text(json.dumps({"version": 1, "partitions": [plan]}))
        run(f"{tool} --execute --throttle 5000000 --replica-alter-log-dirs-throttle 5000000 --timeout 60000")
        wait_until(lambda: "Clearing topic-level throttles" in run(f"{tool} --verify"), pause_s=0.5)
    wait_values(two, "moved", values + written)
    wait_values(three, "moved", values + written)
    brokers = json.loads(run("log-dirs --describe --topic-list moved --broker-list 2,3").splitlines()[-1])["brokers"]
    assert sorted(d["logDir"] for broker in brokers for d in broker["logDirs"] if d["partitions"]) == plan["log_dirs"]


@pytest.mark.soak
def test_listings_and_elections(run: Run, cluster: LocalCluster) -> None:
    """kafka-topics lists under-replicated and unavailable partitions; kafka-leader-election brings leaders back."""
    one, two, three = (cluster.nodes[n] for n in (1, 2, 3))
    create(one, "pair", [3, 1], [b"a"], min_insync_replicas="2")
    create(one, "single", [3])
    three.kill()
    for node in (one, two):
        wait_in_sync(node, "pair", [1])
    for listing in ("under-replicated", "under-min-isr"):
        assert re.search(r"Topic: pair.*Leader: 1.*Isr: 1\s+Elr: 3", run(f"topics --describe --{listing}-partitions"))
    assert re.findall(r"Topic: (\w+)", run("topics --describe --unavailable-partitions")) == ["single"]
    three.start()
    wait_until(lambda: not run("topics --describe --under-replicated-partitions").strip(), pause_s=0.5)
    assert "Successfully" in run("leader-election --election-type preferred --topic pair --partition 0")
    wait_until(lambda: partition(one, "pair").leader_id == 3)
