"""`ottla dev`: a local development stack that runs until Ctrl-C."""

from __future__ import annotations

import math
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib.util import find_spec
from itertools import cycle
from pathlib import Path
from typing import Annotated, Final

import typer

from ottla._common.platform import CAN_BIND_TWICE
from ottla.cli.http_options import Insecure

app = typer.Typer(add_completion=False)

TOPIC: Final = "clicks"
GROUP: Final = "sample-reader"
RECORDS_PER_SECOND: Final = 20
STOP_WITHIN_S: Final = 15
START_WITHIN_S: Final = 120
_CHILD: Final = """
import os, signal, threading
threading.Thread(target=lambda: (os.read(0, 1), os.kill(os.getpid(), signal.SIGTERM)), daemon=True).start()
from ottla.cli.entry import main
main()
"""
"""The code that a service's process runs. It stops at the end of its input, so even if `ottla dev` is killed."""
_OF_TERMINAL: Final = (signal.SIGINT, signal.SIGHUP)
_NEEDS: Final = {
    "console": ("httpx", "hypercorn", "jinja2", "starlette"),
    "schema registry": ("grpc_tools", "hypercorn", "jsonschema", "starlette"),
    "connect worker": ("fastavro", "httpx", "hypercorn", "starlette"),
}
"""The third-party modules that each service needs."""


def _reserve(host: str, wanted: Sequence[int]) -> list[socket.socket]:
    """Bind these ports, or free ones in place of those that are in use. Raise `OSError` if `host` is not this host.

    The sockets do not listen, so a service can bind the same port while the system does not reassign it.
    """
    reserved = [socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) for _ in wanted]
    for index, (held, port) in enumerate(zip(reserved, wanted, strict=True)):
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            held.bind((host, 0 if port in wanted[:index] else port))
        except OSError:
            try:
                held.bind((host, 0))
            except OSError as error:
                for each in reserved:
                    each.close()
                raise OSError(f"cannot listen on {host}: {error.strerror}. Choose another --host.") from error
    return reserved


def _check_exposure(host: str, *, insecure: bool) -> None:
    from ottla._http.listener import is_exposed

    if not is_exposed(host):
        return
    if not insecure:
        raise typer.BadParameter(
            f"the development stack has no login, and other hosts can reach {host}: pass --insecure to allow that"
        )
    print(f"ottla: everyone who reaches {host} can read and change all data, without a login", file=sys.stderr)


def _in_url(host: str) -> str:
    return f"[{host}]" if ":" in host else host


class _Services:
    """The child processes, in this process group. They block Ctrl-C, and `stop` terminates them, the broker last."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._started: dict[str, subprocess.Popen[bytes]] = {}
        self.missing = {name for name, modules in _NEEDS.items() if not all(map(find_spec, modules))}
        """The services that are not installed. The others run without them."""

    def start(self, name: str, *command: str) -> None:
        if name in self.missing:
            return
        before = signal.pthread_sigmask(signal.SIG_BLOCK, _OF_TERMINAL)  # the child inherits the mask
        try:
            with (self._directory / f"{name}.log").open("w") as log:
                words = [sys.executable, "-P", "-c", _CHILD, *command]
                self._started[name] = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=log, stderr=log)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def _output(self, name: str) -> str:
        return (self._directory / f"{name}.log").read_text(errors="replace")

    def announce(self, name: str, address: str) -> None:
        """Print the address once the service listens, or raise `OSError`."""
        if name in self.missing:
            print(f"{name:<16} is not installed: pip install 'ottla[dev]'", flush=True)
            return
        deadline_s = time.monotonic() + START_WITHIN_S
        while "listening on" not in self._output(name):
            self.check()
            if time.monotonic() > deadline_s:
                raise OSError(f"the {name} did not start within {START_WITHIN_S} s:\n{self._output(name)[-2000:]}")
            time.sleep(0.02)
        print(f"{name:<16} {address}", flush=True)

    def check(self) -> None:
        """Raise `OSError` with the last output of a service that has exited."""
        for name, process in self._started.items():
            if process.poll() is not None:
                raise OSError(f"the {name} ended with status {process.returncode}:\n{self._output(name)[-2000:]}")

    def stop(self) -> None:
        processes = list(self._started.values())
        for together in (processes[1:], processes[:1]):
            for process in together:
                process.terminate()
            for process in together:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(STOP_WITHIN_S)
                process.kill()
                process.communicate()


def _run_samples(servers: str, stop: threading.Event) -> None:
    """Produce sample clicks at a slowly varying rate, and consume them in a group."""
    from ottla.cli.sample_logs import click_lines
    from ottla.client import NewTopic
    from ottla.client.sync import Admin, Consumer, Producer
    from ottla.errors import KafkaError

    try:
        with Admin(servers) as admin:
            if all(topic.name != TOPIC for topic in admin.topics.list_topics()):
                admin.topics.create([NewTopic(name=TOPIC, partitions=3)])
        with (
            Producer(servers, client_id="ottla-dev") as producer,
            Consumer(servers, client_id="ottla-dev", group_id=GROUP, auto_offset_reset="earliest") as consumer,
        ):
            consumer.subscribe([TOPIC])
            clicks = cycle(click_lines())
            while not stop.wait(0.25):
                for _ in range(round(RECORDS_PER_SECOND / 4 * (1 + math.sin(time.monotonic() / 8) / 2))):
                    user, line = next(clicks)
                    producer.send(TOPIC, line.encode(), key=user.encode())
                consumer.poll(10)
    except KafkaError as error:
        if not stop.is_set():
            print(f"ottla: the sample data has stopped: {error}", file=sys.stderr)


def _bucket_options(data_dir: Path) -> list[str]:
    """Enable tiered and diskless topics. The bucket is in the data directory, unless the environment names one."""
    url = os.environ.get("OTTLA_REMOTE_STORAGE_URL") or f"file://{data_dir.absolute()}/.bucket"
    return ["--set", f"ottla.remote.storage.url={url}", "--set", "remote.log.storage.system.enable=true"]


def _worker_settings(servers: str, url: str, allowed: Sequence[Path], plugins: Sequence[Path]) -> str:
    topics = "".join(
        f"{name}.storage.topic=connect-{name}\n{name}.storage.replication.factor=1\n"
        for name in ("config", "offset", "status")
    )
    partitions = "offset.storage.partitions=1\nstatus.storage.partitions=1\n"
    folders = "".join(
        f"{name}=" + ",".join(str(path.absolute()).replace("\\", "\\\\") for path in paths) + "\n"
        for name, paths in (("ottla.allowed.paths", allowed), ("plugin.path", plugins))
    )
    return f"bootstrap.servers={servers}\ngroup.id=connect\nlisteners={url}\n{topics}{partitions}{folders}"


@app.command()
def dev(
    host: Annotated[
        str, typer.Option(help="The address that all services listen on. One that is not loopback needs --insecure.")
    ] = "127.0.0.1",
    port: Annotated[
        int, typer.Option("--port", "-p", min=0, max=65_535, help="The broker's port. 0 picks free ports for all.")
    ] = 9092,
    data_dir: Annotated[
        Path | None, typer.Option("--data-dir", "-d", help="The data directory. Default: a temporary one.")
    ] = None,
    no_samples: Annotated[bool, typer.Option("--no-samples", help=f"Write no sample data into {TOPIC}.")] = False,
    allow_path: Annotated[
        list[Path] | None, typer.Option(help="A folder in which connectors may read and write. May be repeated.")
    ] = None,
    plugin_path: Annotated[
        list[Path] | None, typer.Option(help="A folder with your own connectors and transforms. May be repeated.")
    ] = None,
    insecure: Insecure = False,
) -> None:
    """Start a broker, a schema registry, a Connect worker and the console, until Ctrl-C.

    A port that is in use is replaced by a free one. All services but the broker need the extra named dev.

    Example: ottla dev, then open the console's address
    """
    os.environ.pop("OTTLA_CLIENT_CONFIG", None)  # that file holds the credentials of another cluster
    host = host.strip("[]") or "0.0.0.0"
    _check_exposure(host, insecure=insecure)
    reserved = _reserve(host, [port, 8080, 8081, 8083] if port else [0] * 4)
    ports = [str(held.getsockname()[1]) for held in reserved]
    for held in () if CAN_BIND_TWICE else reserved:
        held.close()
    address = _in_url({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host))
    servers = f"{address}:{ports[0]}"
    console, registry, worker = (f"http://{address}:{at}" for at in ports[1:])
    exposure = ["--insecure"] if insecure else []
    endings = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # under nohup, SIGHUP stays ignored
        endings.append(signal.SIGHUP)
    for number in endings:
        signal.signal(number, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="ottla-dev-") as temporary:
        directory, stop = Path(temporary), threading.Event()
        parts, settings = _Services(directory), directory / "worker.properties"
        sampler = threading.Thread(target=_run_samples, args=(servers, stop), daemon=True)
        try:
            # The console's first page needs only the broker and the console, so start those first.
            data = str(data_dir or directory / "data")
            binding = "--host", host, "--port", ports[0]
            parts.start("broker", "serve", *binding, "--data-dir", data, *_bucket_options(Path(data)))
            options = {"connect worker": f"--connect={worker}", "schema registry": f"--registry={registry}"}
            services = [option for name, option in options.items() if name not in parts.missing]
            parts.start("console", "console", "-b", servers, "--host", host, "--port", ports[1], *services, *exposure)
            parts.announce("broker", servers)
            parts.announce("console", console)
            if not no_samples:
                sampler.start()
            listener = f"http://{_in_url(host)}:{ports[3]}"
            settings.write_text(_worker_settings(servers, listener, allow_path or (), plugin_path or ()))
            parts.start("schema registry", "registry", "-b", servers, "--host", host, "--port", ports[2], *exposure)
            parts.start("connect worker", "connect", "worker", str(settings), *exposure)
            parts.announce("schema registry", registry)
            parts.announce("connect worker", worker)
            print("Ctrl-C stops them all.", flush=True)
            while True:
                parts.check()
                time.sleep(0.5)
        except KeyboardInterrupt:
            print("Stopping.")
        finally:
            for number in endings:
                signal.signal(number, signal.SIG_IGN)
            stop.set()
            if sampler.is_alive():
                sampler.join(3)
            parts.stop()
