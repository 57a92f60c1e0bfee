"""Runs the built image as a container engine would: in separate namespaces, as its user, on a read-only root.

Call `isolated` and then create a `Network`.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shlex
import signal
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import psutil

from tests.kit.faults.hosts import address, sh
from tests.kit.waiting import wait_until

GATEWAY = address(254)
HOSTS_BYTES = 1 << 14


class Network:
    """A switch, and a hosts file in place of DNS, for the containers and for this process."""

    def __init__(self, directory: Path) -> None:
        self.hosts = directory / "hosts"
        self._numbers = itertools.count(1)
        self.hosts.touch()
        self.publish(())
        sh(f"""
            mount -t tmpfs run /run
            mount --bind {self.hosts} /etc/hosts
            ip link set lo up
            ip link add switch up address 02:00:00:00:00:01 type bridge
            ip address add {GATEWAY}/24 dev switch
        """)

    def publish(self, names: Iterable[tuple[str, str]]) -> None:
        """Replace all pairs of address and name. The file keeps its inode and its size, because others are reading."""
        text = "".join(f"{ip} {name}\n" for ip, name in (("127.0.0.1", "localhost"), *names))
        with self.hosts.open("r+") as file:
            file.write(text.ljust(HOSTS_BYTES, "\n"))

    def attach(self) -> tuple[str, str]:
        """Return a new network namespace and its address, which was never used before."""
        number = next(self._numbers)
        sh(f"""
            ip netns add n{number}
            ip link add n{number} up master switch type veth peer eth0 netns n{number}
            ip -n n{number} address add {address(number)}/24 dev eth0
            ip -n n{number} link set eth0 up
            ip -n n{number} link set lo up
        """)
        return f"n{number}", address(number)


class Image:
    """The output of `tests.systems.deploy.image`."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "root"
        self.config = json.loads((directory / "config.json").read_text())
        self.environment = dict(entry.split("=", 1) for entry in self.config["Env"])


def new_volume(path: Path) -> Path:
    """Create a directory that the image's user may write to, unless it exists."""
    path.mkdir(parents=True, exist_ok=True)
    os.chown(path, 1000, 1000)
    return path


class Container:
    """A running container. Its command is process 1. `mounts` has the host's directories by their path inside."""

    def __init__(
        self,
        image: Image,
        network: Network,
        namespace: str,
        *,
        hostname: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        mounts: Mapping[str, Path],
        log: Path,
    ) -> None:
        self.log, root = log, image.root
        variables = [f"{name}={value}" for name, value in {**image.environment, **environment}.items()]
        user, directory = image.config["User"], image.config["WorkingDir"]
        self._enter = ["chroot", f"--userspec={user}:{user}", str(root), "env", "-i", "-C", directory, *variables]
        script = [f"hostname {hostname}", *(f"mkdir -p {root}{inside}" for inside in mounts)]
        script += [f"touch {root}/etc/hosts", f"mount --bind -o ro {root} {root}", f"mount -t proc proc {root}/proc"]
        script += [f"mount --rbind /dev {root}/dev", f"mount --bind {network.hosts} {root}/etc/hosts"]
        script += [f"mount --bind {outside} {root}{inside}" for inside, outside in mounts.items()]
        script.append(f"exec {shlex.join([*self._enter, *command])}")
        unshare = ["unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child", "sh", "-ec", "\n".join(script)]
        with log.open("ab") as output:
            self.process = subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{namespace}", *unshare],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    @property
    def init(self) -> psutil.Process:
        """Process 1 of the container, once it runs the command."""

        def started() -> list[psutil.Process]:
            assert self.process.poll() is None, self.log.read_text()[-3000:]
            return [child for child in psutil.Process(self.process.pid).children() if child.uids().real]

        return wait_until(started)[0]

    def run(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command in the container, as `docker exec` does."""
        enter = ["nsenter", "--target", str(self.init.pid), "--net", "--mount", "--uts", "--pid", *self._enter]
        return subprocess.run([*enter, *command], input=stdin, capture_output=True, text=True, timeout=300, check=False)

    def stop(self, number: signal.Signals = signal.SIGTERM, timeout_s: float = 120) -> int:
        """Signal process 1, and return its exit status."""
        if self.process.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess):
                self.init.send_signal(number)
        return self.process.wait(timeout_s)
