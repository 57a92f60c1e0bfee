"""Nodes on simulated hosts, each with a network namespace and a small disk. Call `isolated` first."""

from __future__ import annotations

import errno
import itertools
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

OTTLA: Final = Path(sys.executable).with_name("ottla")


def isolated() -> None:
    """Continue in private namespaces: no packet leaves them, and all processes and mounts end with this process."""
    if os.getpid() != 1:
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*unshare, sys.executable, *sys.orig_argv[1:]])


def sh(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def address(node_id: int) -> str:
    return f"10.77.0.{node_id}"


class Host:
    """One node, started by the command that docs/operations.md gives."""

    def __init__(self, node_id: int, directory: Path, *, voters: int, program: Path) -> None:
        self.node_id = node_id
        self.program = program
        self.disk = directory / f"disk-{node_id}"
        self.log = directory / f"node-{node_id}.log"
        self.disk.mkdir()
        sh(f"""
            mount -t tmpfs -o size=256m disk {self.disk}
            ip netns add n{node_id}
            ip link add v{node_id} up master switch type veth peer eth0 netns n{node_id}
            ip -n n{node_id} address add {address(node_id)}/24 dev eth0
            ip -n n{node_id} link set eth0 up
            ip -n n{node_id} link set lo up
        """)
        quorum = ",".join(f"{i}@{address(i)}:9093" for i in range(1, voters + 1))
        self._arguments = f"""
            serve --node-id {node_id}
            --host {address(node_id)} --port 9092 --quorum-voters {quorum} --data-dir {self.disk}/data
            {"--controller-port 9093" if node_id <= voters else "--roles broker"}
            --set min.insync.replicas=2 --set leader.imbalance.check.interval.seconds=5
        """.split()
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            command = ["ip", "netns", "exec", f"n{self.node_id}", self.program, *self._arguments]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    @contextmanager
    def unplugged(self) -> Iterator[None]:
        """The switch passes nothing to or from this host. Its peers get no error."""
        sh(f"ip link set v{self.node_id} nomaster")
        yield
        sh(f"ip link set v{self.node_id} master switch")

    @contextmanager
    def full_disk(self) -> Iterator[None]:
        """Fill the disk. If the node exits as a result, restart it, as a supervisor would."""
        filler = self.disk / "filler"
        with filler.open("wb") as file:
            size, step = 0, 1 << 28
            while step >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), size, step)
                    size += step
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step //= 2
        yield
        filler.unlink()
        try:
            self.process.wait(timeout=3)
        except subprocess.TimeoutExpired:
            return
        self.start()


def start_hosts(directory: Path, *, brokers: int, voters: int, program: Path) -> list[Host]:
    """Connect hosts through a switch that clients in this process's namespace can also reach."""
    sh(f"""
        mount -t tmpfs run /run
        ip link set lo up
        ip link add switch up address 02:00:00:00:00:01 type bridge
        ip address add {address(100)}/24 dev switch
    """)
    return [Host(node_id, directory, voters=voters, program=program) for node_id in range(1, brokers + 1)]


@contextmanager
def cut(senders: Sequence[Host], receivers: Sequence[Host]) -> Iterator[None]:
    """Silently drop packets in one direction by sending them to an unused MAC address."""
    links = [(f"ip -n n{a.node_id} neigh", address(b.node_id)) for a, b in itertools.product(senders, receivers)]
    sh("\n".join(f"{neigh} replace {to} lladdr 02:00:00:00:00:02 dev eth0" for neigh, to in links))
    yield
    sh("\n".join(f"{neigh} del {to} dev eth0" for neigh, to in links))
