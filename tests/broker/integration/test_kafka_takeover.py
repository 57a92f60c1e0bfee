"""Starting on the directories of a three-node Apache Kafka, as `tests/systems/test_kafka_swap.py` leaves them."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.controller.kafka_takeover import Takeover, inspect_directories, remove_kafka_marker
from ottla.broker.foreground import explain
from ottla.broker.node import Server, unwrap_error
from ottla.broker.rpc import dialer
from ottla.broker.storage.data_dirs import InvalidDataDirectory
from ottla.client.sync import Producer
from ottla.testing.cluster import LocalCluster, free_ports
from tests.kit.operating import PATIENT, wait_in_sync, wait_values
from tests.kit.waiting import wait_until

GOLDEN = Path(__file__).parents[2] / "golden" / "kafka-4.3.1-cluster"
METADATA = "__cluster_metadata-0"


@pytest.mark.slow
def test_the_first_election_waits_for_all_voters_and_nothing_is_lost(tmp_path: Path) -> None:
    shutil.copytree(GOLDEN, tmp_path, dirs_exist_ok=True)
    cluster = LocalCluster(tmp_path, settings=PATIENT)
    try:
        for node_id in (1, 3):
            cluster.nodes[node_id].launch()
            wait_until(lambda: "metadata_log_opened" in cluster.nodes[node_id].output_path.read_text())  # noqa: B023
        cluster.nodes[3].kill()  # a restart before the first election
        cluster.nodes[3].launch()
        cluster.nodes[2].launch()
        for node in cluster.nodes.values():
            node.wait_started(timeout_s=120)
        wait_in_sync(cluster.nodes[1], "t", (1, 2, 3))
        with Producer(cluster.bootstrap_servers) as producer:
            producer.send_and_wait("t", b"c")
        for node in cluster.nodes.values():
            wait_values(node, "t", [b"a", b"b", b"c"])
        assert files(tmp_path / "node-1" / METADATA / "kafka-backup") == files(GOLDEN / "node-1" / METADATA)
    finally:
        cluster.stop()


def files(directory: Path) -> dict[Path, bytes]:
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def takeover_of(directory: Path) -> Takeover | None:
    config = BrokerConfig.load({"controller.quorum.voters": "1@a:9093,2@b:9093,3@c:9093"})
    return inspect_directories(config, [str(directory)], str(directory), 1).takeover


def test_a_member_of_an_ottla_cluster_is_not_taken_over_for_a_leftover_file_of_kafka(tmp_path: Path) -> None:
    directory = Path(shutil.copytree(GOLDEN / "node-1", tmp_path / "data"))
    (directory / METADATA / "recovery-point").touch()
    (directory / "last-registration").touch()
    assert takeover_of(directory) is None


@pytest.mark.parametrize("ran_alone_before", [False, True])
def test_a_restored_backup_is_taken_over_again(tmp_path: Path, ran_alone_before: bool) -> None:
    directory = Path(shutil.copytree(GOLDEN / "node-1", tmp_path / "data"))
    if ran_alone_before:
        (directory / METADATA / "recovery-point").touch()
    first = takeover_of(directory)
    assert first is not None
    first.run()
    remove_kafka_marker(str(directory))
    (directory / METADATA / "recovery-point").touch()  # as when the quorum opens the log
    assert takeover_of(directory) is None
    converted = (directory / METADATA).rename(tmp_path / "converted")
    (converted / "kafka-backup").rename(directory / METADATA)
    assert takeover_of(directory) == first


def truncate_metadata(directory: Path) -> None:
    segment = next((directory / METADATA).glob("*.log"))
    segment.write_bytes(segment.read_bytes()[:-5])


@pytest.mark.parametrize(
    ("voters", "spoil", "message"),
    [
        ((), None, "belongs to an Apache Kafka cluster with the nodes 1, 2, 3: start every node with --config"),
        ((1,), None, "controller.quorum.voters must list its voters, 1, 2, 3"),
        ((1, 2, 3), lambda path: (path / ".kafka_cleanshutdown").unlink(), "Kafka is running or has crashed"),
        ((1, 2, 3), truncate_metadata, "cannot be read"),
        ((1, 2, 3), None, "is a controller of Apache Kafka"),
    ],
    ids=["alone", "other voters", "crashed", "torn", "still running elsewhere"],
)
def test_everything_else_is_rejected_before_any_write(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    voters: tuple[int, ...],
    spoil: Callable[[Path], None] | None,
    message: str,
) -> None:
    async def kafka_responds(*_: object) -> str:
        return "it is a controller of Apache Kafka"

    monkeypatch.setattr(dialer, "explain_non_controller", kafka_responds)
    directory = Path(shutil.copytree(GOLDEN / "node-1", tmp_path / "data"))
    if spoil is not None:
        spoil(directory)
    before = files(directory)
    settings = {"log.dirs": str(directory), "listeners": "PLAINTEXT://127.0.0.1:0"}
    if voters:
        ports = free_ports(3)
        settings["controller.quorum.voters"] = ",".join(f"{n}@127.0.0.1:{ports[n - 1]}" for n in voters)
    with pytest.raises(BaseExceptionGroup) as raised:
        trio.run(Server(settings).run)
    assert isinstance(unwrap_error(raised.value), InvalidConfig | InvalidDataDirectory)
    assert message in (explain(raised.value) or "")
    assert files(directory) == before
