"""The operator commands, and the diagnosis without a quorum, against three processes."""

from __future__ import annotations

import signal
import subprocess
import time
from pathlib import Path

import httpx
import pytest

from ottla.client import NewTopic
from ottla.testing.cluster import LocalCluster
from tests.kit import operating
from tests.kit.commands import Ottla, ottla
from tests.kit.console import serving
from tests.kit.operating import PATIENT, create_topic, wait_formed
from tests.kit.reassigning import tour
from tests.kit.waiting import wait_until

__all__ = ["ottla"]
DIAGNOSES = (
    "why cluster",
    "why topic spread",
    "top --once",
    "cluster quorum",
    "cluster describe",
    "topics describe spread",
)
CAUSE = "There is no active controller"


@pytest.mark.slow
def test_replicas_move_and_a_lost_quorum_is_diagnosed(ottla: Ottla, tmp_path: Path) -> None:
    with LocalCluster(tmp_path, settings=PATIENT) as cluster:
        wait_formed(cluster)
        tour(ottla, servers := cluster.nodes[1].bootstrap_servers)
        create_topic(servers, NewTopic(name="spread", assignments=[[1, 2, 3], [2, 3, 1], [3, 1, 2]]))
        wait_until(lambda: ottla("cluster", "ok-to-stop", "9", "-b", servers).status == 2)
        assert "broker 2 is running" in ottla("cluster", "unregister", "2", "-b", servers).err
        cluster.nodes[2].kill()
        wait_until(lambda: b"lose its majority" in ottla("cluster", "ok-to-stop", "3", "-b", servers).out)
        cluster.nodes[3].kill()
        wait_until(lambda: ottla("cluster", "quorum", "-b", servers).status)
        for command in DIAGNOSES:
            ran = ottla(*command.split(), "-b", servers)
            assert ran.status == 1, command
            assert CAUSE.encode() in ran.lines[command.startswith("top ")], ran
        assert b"offline: spread-" in ottla("why", "topic", "spread", "-b", servers).out
        creating = [*operating.OTTLA, "topics", "create", "later", "-b", servers]
        with subprocess.Popen(creating, stderr=subprocess.PIPE, text=True) as process:
            assert process.stderr is not None
            notice = next((line for line in process.stderr if "still waiting" in line), "")
            process.kill()
        assert CAUSE in notice
        with serving("console", "-b", servers) as url:
            wait_until(lambda: CAUSE in httpx.get(f"{url}/topics", timeout=60).text, pause_s=0.3)


@pytest.mark.soak
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
@pytest.mark.parametrize("survivor", ["leader", "follower"])
def test_a_lost_quorum_is_diagnosed_within_three_seconds(tmp_path: Path, fault: signal.Signals, survivor: str) -> None:
    with LocalCluster(tmp_path) as cluster:
        wait_formed(cluster)
        leader = operating.active_controller(cluster)
        node = cluster.nodes[leader if survivor == "leader" else leader % 3 + 1]
        create_topic(node.bootstrap_servers, NewTopic(name="spread", partitions=3, replication_factor=3))
        others = [other for other in cluster.nodes.values() if other is not node]
        for other in others:
            other.send_signal(fault)
        survivor_last = ",".join(one.bootstrap_servers for one in (*others, node))
        for command in DIAGNOSES:
            began_s = time.monotonic()
            said = operating.ottla(*command.split(), "-b", survivor_last, status=1)
            print(f"{command}: {time.monotonic() - began_s:.1f} s\n{said}")
            assert time.monotonic() - began_s < 3, command
            assert CAUSE in said.splitlines()[command.startswith("top ")]
