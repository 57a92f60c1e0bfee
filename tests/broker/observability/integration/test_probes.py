"""`/livez`, `/readyz` and `/metrics` through a cluster's cold start, a restart, and the loss of its quorum."""

from __future__ import annotations

import signal
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import pytest

from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import free_ports
from tests.kit.operating import create, partition
from tests.kit.waiting import wait_until


class Node(BrokerProcess):
    def __init__(self, directory: Path, node_id: int, roles: str, voters: dict[int, int]) -> None:
        port, self.http_port = free_ports(2)
        listeners = {"broker": f"PLAINTEXT://127.0.0.1:{port}", "controller": "CONTROLLER://127.0.0.1:{}"}
        settings = {
            "node.id": str(node_id),
            "process.roles": roles,
            "listeners": ",".join(listeners[role] for role in roles.split(",")).format(voters.get(node_id)),
            "controller.quorum.voters": ",".join(f"{voter}@127.0.0.1:{at}" for voter, at in voters.items()),
            "broker.session.timeout.ms": "30000",
            "ottla.http.listeners": f"HTTP://127.0.0.1:{self.http_port}",
        }
        super().__init__(directory / f"node-{node_id}", port=port, settings=settings)

    def get(self, path: str) -> tuple[int, str]:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.http_port}{path}", timeout=60) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)

    def wait_readiness(self, status: int, text: str = "") -> None:
        wait_until(
            lambda: (found := self.get("/readyz"))[0] == status and text in found[1], lambda: self.get("/readyz")
        )


def launch(stack: ExitStack, *nodes: Node) -> None:
    for node in nodes:
        node.launch()
        stack.callback(node.kill)


@pytest.mark.slow
def test_the_pages_are_served_while_a_node_waits_for_its_quorum(tmp_path: Path) -> None:
    voters = dict(enumerate(free_ports(3), 1))
    first, second = Node(tmp_path, 1, "broker,controller", voters), Node(tmp_path, 2, "controller", voters)
    for _ in ("unformatted", "formatted"):
        with ExitStack() as stack:
            launch(stack, first)
            first.wait_readiness(503, "waiting for the controller quorum")
            assert first.get("/livez") == (200, "ok\n")
            status, metrics = first.get("/metrics")
            assert status == 200
            assert {"ottla_ready 0", "ottla_active_controller 0"} <= set(metrics.splitlines())
            launch(stack, second)
            for node in (first, second):
                node.wait_readiness(200)
            assert "\nottla_partitions 0\n" in first.get("/metrics")[1]
            first.kill()
            second.wait_readiness(503, "no controller is active")


@pytest.mark.slow
def test_a_restarted_broker_is_ready_once_it_is_in_the_isr(tmp_path: Path) -> None:
    voters = {1: free_ports(1)[0]}
    nodes = [Node(tmp_path, 1, "broker,controller", voters), *(Node(tmp_path, n, "broker", voters) for n in (2, 3))]
    controller, leader, follower = nodes
    with ExitStack() as stack:
        launch(stack, *nodes)
        for node in nodes:
            node.wait_readiness(200)
        create(controller, "secret-name", [2, 3], [b"1"])
        assert follower.terminate() == 0
        wait_until(lambda: tuple(partition(controller, "secret-name").isr_nodes) == (2,))
        leader.send_signal(signal.SIGSTOP)
        follower.start()
        follower.wait_readiness(503, "not ready: replicas out of the ISR: 1\n")
        leader.send_signal(signal.SIGCONT)
        follower.wait_readiness(200)
        assert 3 in partition(controller, "secret-name").isr_nodes

        # The follower must not wait for the only eligible leader, which an orchestrator may start after it.
        assert follower.terminate() == 0
        leader.kill()
        wait_until(lambda: partition(controller, "secret-name").leader_id == -1)
        follower.start().wait_readiness(200)
