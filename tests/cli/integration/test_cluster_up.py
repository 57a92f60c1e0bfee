"""The live view and the shutdown of `ottla cluster up`."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from ottla.cli import cluster_up
from ottla.cli.cluster_view import ClusterState, fetch_state
from ottla.client import Admin, NewTopic, OffsetAndMetadata, PartitionView, ResourceType, TopicPartition, sync
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until


def test_the_view_keeps_its_connections_and_recovers_from_an_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    admins: list[Admin] = []

    async def recording(admin: Admin) -> ClusterState:
        state = await fetch_state(admin)
        admins.append(admin)
        return state

    async def watch(cluster: LocalCluster) -> None:
        send, receive = trio.open_memory_channel[ClusterState](1000)
        with trio.fail_after(120):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(cluster_up.watch, cluster, {"security_protocol": "PLAINTEXT"}, send.send_nowait)
                for _ in range(3):
                    assert list((await receive.receive()).brokers) == [1]
                assert all(admin is admins[0] for admin in admins)

                await trio.to_thread.run_sync(cluster.nodes[1].terminate)
                await trio.to_thread.run_sync(cluster.nodes[1].start)
                polls = len(admins)
                while len(admins) == polls:
                    await receive.receive()
                nursery.cancel_scope.cancel()

    monkeypatch.setattr(cluster_up, "fetch_state", recording)
    monkeypatch.setattr(cluster_up, "POLL_TIMEOUT_S", 30.0)
    with LocalCluster(tmp_path, brokers=1) as cluster:
        trio.run(watch, cluster)


@pytest.mark.slow
def test_nodes_start_one_by_one_after_the_loss_of_the_quorum(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, brokers=3) as cluster:
        prompt = cluster_up.Prompt(cluster, lambda: None)
        for line in "kill 1", "kill 2", "pause 3", "start 1":
            trio.run(prompt.execute, line)
        assert prompt.message == "node 1 waits for a majority of the controllers: start or resume another node"
        for line in "kill 3", "start 3":
            trio.run(prompt.execute, line)
        assert prompt.message == "started 3"
        assert [node.is_running for node in cluster.nodes.values()] == [True, False, True]


def test_sigterm_stops_the_cluster_quietly(tmp_path: Path) -> None:
    command = [*OTTLA, "cluster", "up", "--brokers", "1", "--port", "0", "--data-dir", str(tmp_path / "data")]
    output = tmp_path / "output"
    with (
        output.open("w") as sink,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sink, stderr=sink) as process,
    ):
        try:
            wait_until(lambda: "in sync" in output.read_text(), output.read_text, timeout_s=120)
        finally:
            process.terminate()
    assert process.returncode == 0
    assert "Warning" not in output.read_text()
    assert "Traceback" not in output.read_text()


def test_sigterm_during_startup_is_not_lost_where_exceptions_are(tmp_path: Path) -> None:
    script = """
import pathlib, signal
from ottla.cli import cluster_up
class Start:
    def __del__(self): signal.raise_signal(signal.SIGTERM)
cluster_up.LocalCluster.start = Start
cluster_up.run(brokers=1, port=0, data_dir=pathlib.Path("data"), secure=False, settings={})
"""
    command = [sys.executable, "-c", script]
    done = subprocess.run(command, cwd=tmp_path, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=120)
    assert (done.stdout.splitlines()[-1], done.stderr) == (b"stopping ...", b"")


@pytest.mark.slow
def test_the_nodes_get_the_settings_of_the_command(tmp_path: Path) -> None:
    command = [*OTTLA, "cluster", "up", "--brokers", "1", "--port", "0", "--data-dir", str(tmp_path / "data")]
    command += ["--secure", "--set", f"ottla.remote.storage.url=file://{tmp_path}/bucket"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until((tmp_path / "bucket/cluster.json").exists, timeout_s=120)
        finally:
            process.terminate()
    assert (tmp_path / "bucket").stat().st_mode & 0o777 == 0o700
    replaced = subprocess.run(
        [*command, "--set", "inter.broker.listener.name=X"], capture_output=True, check=False, timeout=120
    )
    assert b"sets inter.broker.listener.name itself" in replaced.stderr


@pytest.mark.slow
def test_a_killed_node_takes_no_partition_offline(tmp_path: Path) -> None:
    command = [*OTTLA, "cluster", "up", "--port", "0", "--data-dir", str(tmp_path / "data")]
    for topic in "offsets.topic", "transaction.state.log", "share.coordinator.state.topic":
        command += ["--set", f"{topic}.num.partitions=3"]
    output = tmp_path / "output"
    with (
        output.open("w") as sink,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=sink, stderr=sink) as process,
    ):
        assert process.stdin is not None
        try:
            started = wait_until(lambda: re.search(r"servers: (\S+)\n", output.read_text()), timeout_s=120)
            with sync.Admin(started[1]) as admin, sync.Producer(started[1], transactional_id="t") as producer:
                wait_until(lambda: len(admin.describe_cluster().brokers) == 3)
                admin.topics.create([NewTopic(name="created", partitions=3)])
                admin.queues.create("jobs")
                admin.groups.set_offsets("g", {TopicPartition("created", 0): OffsetAndMetadata(0)})
                with producer.transaction():
                    producer.send("auto-created", b"before")

                def partitions() -> list[PartitionView]:
                    return [p for topic in admin.topics.list_topics(internal=True) for p in topic.partitions.values()]

                assert {len(p.replicas) for p in partitions()} == {3}
                (minimum,) = admin.configs.describe(ResourceType.TOPIC, "created", keys=["min.insync.replicas"])
                assert minimum.value == "2"
                wait_until(lambda: all(len(p.isr) == 3 for p in partitions()), partitions)
                process.stdin.write(b"kill 2\n")
                process.stdin.flush()
                wait_until(lambda: all(p.leader_id in (1, 3) and 2 not in p.isr for p in partitions()), partitions)
                with producer.transaction():
                    for index in range(3):
                        producer.send("created", b"after", partition=index)
        finally:
            process.terminate()
