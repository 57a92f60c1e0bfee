"""A local cluster for tests and experiments. Each node is a subprocess that can be killed."""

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

__all__ = ["LocalCluster", "free_ports"]

_INTERNAL_REPLICATION = [
    f"{topic}.replication.factor"
    for topic in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
]
"""With their default of 3, groups and transactions would never work on two brokers."""


def free_ports(count: int) -> list[int]:
    """Return free loopback ports for servers that set SO_REUSEADDR.

    Each port is left with a connection in TIME_WAIT, so the kernel does not assign it to another socket for a minute.
    """
    with contextlib.ExitStack() as held:
        sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        for each in sockets:
            with socket.create_connection(each.getsockname()):
                each.accept()[0].close()
        return [int(each.getsockname()[1]) for each in sockets]


class LocalCluster:
    """A cluster of broker processes on this host.

    Nodes 1 to `controllers` are both broker and controller. The remaining nodes are brokers only.

    ```
    with LocalCluster(tmp_path, brokers=3) as cluster:
        cluster.nodes[2].kill()
    ```

    Attributes:
        nodes: The `BrokerProcess` of each node, by node id.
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
        """Configure the nodes without starting them.

        Args:
            data_dir: The parent of the nodes' data directories, `node-<id>`.
            brokers: The number of nodes.
            controllers: The size of the quorum. The default is the largest odd number up to `brokers`, at most 5.
            port: The first of the brokers' consecutive client ports; 0 picks free ports.
            settings: Settings for every node, with the keys of `server.properties`.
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
                    **(dict.fromkeys(_INTERNAL_REPLICATION, "2") if brokers == 2 else {}),
                    **(settings or {}),
                },
            )

    @property
    def bootstrap_servers(self) -> str:
        """The comma-separated `host:port` addresses of all brokers."""
        return ",".join(node.bootstrap_servers for node in self.nodes.values())

    def start(self) -> LocalCluster:
        """Start all nodes, wait until they accept connections, and return this object.

        Raises:
            BrokerFailed: A node did not start.
            OSError: A node's log file cannot be opened, for example because `data_dir` does not exist.
        """
        for node in self.nodes.values():
            node.launch()
        for node in self.nodes.values():
            node.wait_started(timeout_s=START_TIMEOUT_S * len(self.nodes))  # the nodes compete for CPU
        return self

    def end(self) -> None:
        """Shut down all nodes gracefully and concurrently. Kill those that still run after 30 seconds."""
        running = [node for node in self.nodes.values() if node.is_running]
        for node in running:
            node.send_signal(signal.SIGTERM)
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        while any(node.is_running for node in running) and time.monotonic() < deadline_s:
            time.sleep(0.05)
        for node in running:
            node.kill()  # this also closes the pipe of one that has exited

    def stop(self) -> None:
        """Kill all running nodes, without a controlled shutdown."""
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
