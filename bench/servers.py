"""The servers under test as processes, and the CPU time and memory of a process."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import psutil

START_SECONDS_MAX = 300.0
OTTLA = str(Path(sys.executable).with_name("ottla"))
JAVA = ("java", "-XX:-UseDynamicNumberOfCompilerThreads", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
"""A JVM whose JIT threads never exit, so that `cpu_seconds` can subtract their time."""
BOTH = {"group.initial.rebalance.delay.ms": 0, "group.consumer.assignment.interval.ms": 0}
"""Settings for both brokers, which remove artificial delays from rebalances."""


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def _family(pid: int) -> list[psutil.Process]:
    return [parent := psutil.Process(pid), *parent.children(recursive=True)]


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of a process and its live descendants, without a JVM's JIT compilers."""
    total_s = 0.0
    for process in _family(pid):
        with suppress(OSError):  # it has just exited
            total_s += time.clock_gettime(~process.pid << 3 | 2)  # Linux: the id of a process's CPU clock
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):
            if "CompilerThre" in (thread / "comm").read_text():
                total_s -= int((thread / "schedstat").read_text().split()[0]) / 1e9
    return total_s


def resident_mib(pid: int) -> float:
    """Return the resident memory of a process and its descendants."""
    return sum(process.memory_info().rss for process in _family(pid)) / 2**20


def wait_for_port(port: int, process: subprocess.Popen[bytes]) -> None:
    """Return once something listens. Raises RuntimeError when the process ends or the time is up."""
    deadline = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < deadline:
        if process.poll() is not None:
            raise RuntimeError(f"the broker ended with status {process.returncode} before it listened")
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.005)
    raise RuntimeError(f"nothing listens on port {port}")


class Server(ABC):
    """One server on loopback. Use as a context manager. `start` after `kill` keeps the data."""

    name: str
    settings = ""
    """Further lines of server.properties."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = free_port()
        self.tls_config: dict[str, str] = {}
        """Client settings for the TLS listener, if `settings` adds one."""
        self._process: subprocess.Popen[bytes] | None = None
        self.started_s = 0.0
        """When the process was last started, by the monotonic clock."""

    @property
    def bootstrap(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def process(self) -> subprocess.Popen[bytes]:
        assert self._process is not None, "the broker is not running"
        return self._process

    @abstractmethod
    def command(self) -> list[str]:
        """Return the command that starts the broker in the foreground."""

    def start(self) -> float:
        """Start and wait until the port listens; returns the seconds that took."""
        self.directory.mkdir(parents=True, exist_ok=True)
        began = self.started_s = time.monotonic()
        log = (self.directory / "broker.log").open("ab")
        self._process = subprocess.Popen(self.command(), stdout=log, stderr=subprocess.STDOUT, start_new_session=True)
        log.close()
        wait_for_port(self.port, self._process)
        return time.monotonic() - began

    def kill(self, how: signal.Signals = signal.SIGKILL) -> None:
        if self._process is not None:
            if self._process.poll() is None:
                os.killpg(self._process.pid, how)
            self._process.wait(timeout=60)
            self._process = None

    def __enter__(self) -> Server:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.process.pid)

    def resident_mib(self) -> float:
        return resident_mib(self.process.pid)


class Ottla(Server):
    """Without syncs, as Apache Kafka is by default."""

    name = "Ottla"
    is_synced = False

    def command(self) -> list[str]:
        data = str(self.directory / "data")
        command = [OTTLA, "serve", "--host", "127.0.0.1", "--port", str(self.port), "--data-dir", data]
        command += [f"--set={line}" for line in self.settings.splitlines()]
        command += [f"--set=ottla.sync.enable={str(self.is_synced).lower()}"]
        return command + [f"--set={key}={value}" for key, value in BOTH.items()]


class SyncedOttla(Ottla):
    """With Ottla's default: an acknowledged record survives a power failure."""

    is_synced = True


class Redis(Server):
    """Syncs its append-only file before it responds, so that it survives a power failure as `SyncedOttla` does."""

    name = "Redis"

    def command(self) -> list[str]:
        place = ["--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(self.directory)]
        return ["redis-server", *place, "--appendonly", "yes", "--appendfsync", "always", "--save", ""]


class ApacheKafka(Server):
    """Kafka's jars with the settings of its own start script: 1 GiB of heap and G1."""

    name = "Apache Kafka"

    def __init__(self, directory: Path, jars: Path, *, settings: str = "", format_options: Sequence[str] = ()) -> None:
        """Configure the broker. `settings` adds lines to server.properties; later lines override earlier ones."""
        super().__init__(directory)
        self.jars = jars
        self.settings, self.format_options = settings, format_options
        self.controller_port = free_port()

    def _java(self) -> list[str]:
        return [*JAVA, "-cp", f"{self.jars}/*"]

    def start(self) -> float:
        self.directory.mkdir(parents=True, exist_ok=True)
        properties = self.directory / "server.properties"
        properties.write_text(
            "process.roles=broker,controller\nnode.id=1\n"
            f"controller.quorum.voters=1@127.0.0.1:{self.controller_port}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{self.port},CONTROLLER://127.0.0.1:{self.controller_port}\n"
            f"advertised.listeners=PLAINTEXT://127.0.0.1:{self.port}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={self.directory / 'data'}\n"
            "offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\n"
            "transaction.state.log.min.isr=1\nshare.coordinator.state.topic.replication.factor=1\n"
            "share.coordinator.state.topic.min.isr=1\n"
            + "".join(f"{key}={value}\n" for key, value in BOTH.items())
            + self.settings
        )
        if not (self.directory / "data" / "meta.properties").exists():
            tool = [
                "org.apache.kafka.tools.StorageTool",
                "format",
                "-t",
                "MkU3OEVBNTcwNTJENDM2Qg",
                "-c",
                str(properties),
                *self.format_options,
            ]
            done = subprocess.run([*self._java(), *tool], check=False, capture_output=True)
            if done.returncode:
                tool[0] = "kafka.tools.StorageTool"
                subprocess.run([*self._java(), *tool], check=True, capture_output=True)
        return super().start()

    def command(self) -> list[str]:
        heap = ["-Xmx1G", "-Xms1G", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"]
        heap += ["-XX:InitiatingHeapOccupancyPercent=35"]
        java, *rest = self._java()
        return [java, *heap, *rest, "kafka.Kafka", str(self.directory / "server.properties")]
