"""A voter whose metadata log is corrupt copies the log from the quorum, and votes again."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from ottla._common.topics import METADATA_PARTITION
from ottla.testing.broker import BrokerFailed
from ottla.testing.cluster import LocalCluster
from tests.kit.corruption import Corruption, corrupt
from tests.kit.operating import PATIENT, create, wait_formed, wait_in_sync, wait_values
from tests.kit.waiting import wait_until

VALUES = [b"a", b"b", b"c"]
SEGMENT = f"{0:020}.log"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path, brokers=3, settings=PATIENT) as cluster:
        wait_formed(cluster)
        create(cluster.nodes[1], "t", (1, 2, 3), VALUES)
        yield cluster


def halve_segment(log: Path) -> None:
    corrupt(log / SEGMENT, Corruption.HALVE, Random(0))


def remove_votes(log: Path) -> None:
    (log / "quorum-state").unlink()


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(halve_segment, marks=pytest.mark.slow),
        pytest.param(remove_votes, marks=pytest.mark.soak),
        pytest.param(shutil.rmtree, marks=pytest.mark.soak),
    ],
)
def test_the_voter_is_repaired_and_keeps_the_quorum_alive(cluster: LocalCluster, fault: Callable[[Path], None]) -> None:
    repaired, other = cluster.nodes[3], cluster.nodes[2]
    repaired.terminate()
    fault(Path(repaired.data_dir, METADATA_PARTITION))

    repaired.start()
    wait_until(lambda: "metadata_log_repaired" in repaired.output_path.read_text(), repaired.output_path.read_text)
    wait_in_sync(other, "t", (1, 2, 3))
    wait_values(repaired, "t", VALUES)

    cluster.nodes[1].kill()
    wait_in_sync(other, "t", (2, 3))  # only a quorum can change the ISR


@pytest.mark.soak
def test_without_a_quorum_the_node_exits_and_keeps_its_files(cluster: LocalCluster) -> None:
    cluster.end()
    node = cluster.nodes[3]
    log = Path(node.data_dir, METADATA_PARTITION)
    halve_segment(log)
    content = (log / SEGMENT).read_bytes()

    with pytest.raises(BrokerFailed):
        node.start()

    assert f"{SEGMENT} is corrupt" in node.output_path.read_text()
    assert (log / SEGMENT).read_bytes() == content
