"""A cluster on this machine, for tests and for looking at one: each node a process of its own, which may be killed."""

from __future__ import annotations

import contextlib
import signal
import socket
import time
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType

from ottla.testing.broker import BrokerProcess
from ottla.testing.embedded_broker import START_TIMEOUT_S, STOP_TIMEOUT_S


def free_ports(count: int) -> list[int]:
    """Free ports of loopback, for servers that set SO_REUSEADDR.

    Each is left with a connection in TIME_WAIT, so for a minute the kernel gives it to no other socket by itself.
    """
    with contextlib.ExitStack() as held:
        sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        for each in sockets:
            with socket.create_connection(each.getsockname()):
                each.accept()[0].close()
        return [int(each.getsockname()[1]) for each in sockets]


class LocalCluster:
    """Nodes 1 to `controllers` are broker and controller, those behind them brokers only.

    ```
    with LocalCluster(tmp_path, brokers=3) as cluster:
        cluster.nodes[2].kill()
    ```
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        brokers: int = 3,
        controllers: int | None = None,
        port: int = 0,
        settings: Mapping[str, str] | None = None,
    ) -> None:
        """
        Args:
            controllers: All brokers, but no more than 5 and an odd number, if nothing is said.
            port: Of the first broker, the others follow; 0 picks free ones.
        """
        controllers = min(brokers - 1 | 1, 5) if controllers is None else controllers
        ports = free_ports(brokers + controllers)
        if port:
            ports[:brokers] = range(port, port + brokers)
        of_controllers = ports[brokers:]
        voters = ",".join(f"{i}@127.0.0.1:{port}" for i, port in enumerate(of_controllers, 1))
        self.nodes: dict[int, BrokerProcess] = {}
        for node_id in range(1, brokers + 1):
            listeners = f"PLAINTEXT://127.0.0.1:{ports[node_id - 1]}"
            if node_id <= controllers:
                listeners += f",CONTROLLER://127.0.0.1:{of_controllers[node_id - 1]}"
            self.nodes[node_id] = BrokerProcess(
                data_dir / f"node-{node_id}",
                port=ports[node_id - 1],
                settings={
                    "node.id": str(node_id),
                    "process.roles": "broker,controller" if node_id <= controllers else "broker",
                    "controller.quorum.voters": voters,
                    "listeners": listeners,
                    **(settings or {}),
                },
            )

    @property
    def bootstrap_servers(self) -> str:
        return ",".join(node.bootstrap_servers for node in self.nodes.values())

    def start(self) -> LocalCluster:
        """Start all nodes, and return when all serve. Raises: BrokerFailed."""
        for node in self.nodes.values():
            node.launch()
        for node in self.nodes.values():
            node.wait_started(timeout_s=START_TIMEOUT_S * len(self.nodes))  # they share the processors
        return self

    def end(self) -> None:
        """Stop all nodes in order, at once; whatever takes too long is killed."""
        running = [node for node in self.nodes.values() if node.is_running]
        for node in running:
            node.send_signal(signal.SIGTERM)
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        while any(node.is_running for node in running) and time.monotonic() < deadline_s:
            time.sleep(0.05)
        self.stop()

    def stop(self) -> None:
        """End whatever still runs, without waiting for anybody to take over."""
        for node in self.nodes.values():
            if node.is_running:
                node.kill()

    def __enter__(self) -> LocalCluster:
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
