"""The live view and the shutdown of `ottla cluster up`."""

import subprocess
from pathlib import Path

import pytest
import trio

from ottla.cli import cluster_up
from ottla.cli.cluster_view import ClusterState, fetch_state
from ottla.client import Admin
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
