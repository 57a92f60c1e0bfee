"""Three nodes lose power together, and their disks keep different parts of the unsynced logs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from ottla._common.platform import boot_id
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import PATIENT, create, ottla, partition, wait_formed, wait_in_sync, wait_values
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.slow

VALUES = [b"%04d" % number for number in range(40)]
"""Each is a batch of the same size."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path, brokers=3, settings=PATIENT) as cluster:
        wait_formed(cluster)
        yield cluster


def lose_power(cluster: LocalCluster, kept: Mapping[str, Mapping[int, int]]) -> None:
    """Kill all nodes, and make them see a reboot. `kept` has the number of records left, by topic and node."""
    cluster.stop()
    for node_id, node in cluster.nodes.items():
        for topic, counts in kept.items():
            segment = Path(node.data_dir, f"{topic}-0", f"{0:020}.log")
            content = segment.read_bytes()
            segment.write_bytes(content[: len(content) // len(VALUES) * counts[node_id]])
        reboot(node.data_dir)


def reboot(data_dir: Path) -> None:
    for name in (".boot-id", "last-registration"):
        path = Path(data_dir, name)
        path.write_text(path.read_text().replace(boot_id(), "an-earlier-boot"))


def create_unsynced(cluster: LocalCluster, topic: str) -> None:
    create(cluster.nodes[1], topic, (1, 2, 3), VALUES, min_insync_replicas="2", ottla_sync_enable="false")


def test_the_replica_with_all_records_leads(cluster: LocalCluster) -> None:
    # Which node counts as the last leader depends on the order in which they start, so each one is right only once.
    kept = {"a": {1: 40, 2: 20, 3: 10}, "b": {1: 10, 2: 40, 3: 20}, "c": {1: 20, 2: 10, 3: 40}}
    for topic in kept:
        create_unsynced(cluster, topic)
    lose_power(cluster, kept)
    cluster.start()
    for topic in kept:
        wait_in_sync(cluster.nodes[1], topic, (1, 2, 3))
        for node in cluster.nodes.values():
            wait_values(node, topic, VALUES)


def test_an_operator_can_end_the_wait_for_a_node_that_stays_down(cluster: LocalCluster) -> None:
    create_unsynced(cluster, "t")
    lose_power(cluster, {"t": {1: 10, 2: 30, 3: 40}})
    first, second = cluster.nodes[1], cluster.nodes[2]
    for node in (first, second):
        node.launch()
    for node in (first, second):
        node.wait_started()
    wait_until(lambda: partition(first, "t").leader_id == -1)

    assert "elect-leaders" in ottla("why", "cluster", "-b", first.bootstrap_servers, status=1)
    ottla("cluster", "elect-leaders", "--unclean", "--yes", "-b", first.bootstrap_servers)

    wait_in_sync(first, "t", (1, 2))
    wait_values(first, "t", VALUES[:30])


def test_a_reboot_after_a_clean_shutdown_needs_no_comparison_of_logs(cluster: LocalCluster) -> None:
    create_unsynced(cluster, "t")
    for node_id in (3, 2, 1):
        cluster.nodes[node_id].terminate()
        reboot(cluster.nodes[node_id].data_dir)
    first, second = cluster.nodes[1], cluster.nodes[2]
    for node in (first, second):
        node.launch()
    for node in (first, second):
        node.wait_started()

    wait_in_sync(first, "t", (1, 2))
    wait_values(first, "t", VALUES)
    assert partition(first, "t").leader_epoch < 100, "a loss point begins a new history, at epoch 100,000"
