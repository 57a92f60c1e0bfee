"""`ottla cluster up`: a local cluster with a live view and a prompt that kills and starts its nodes."""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import sys
import termios
import tty
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

import trio
from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from ottla._config.properties import decode_properties, parse_properties
from ottla.broker.config import InvalidConfig
from ottla.broker.storage.data_dirs import SECURITY
from ottla.cli.cluster_view import ClusterState, fetch_state
from ottla.client import Admin
from ottla.client._environment import security_settings
from ottla.client._security_settings import SecuritySettings
from ottla.errors import KafkaError
from ottla.testing.broker import BrokerFailed
from ottla.testing.cluster import LocalCluster

HELP: Final = "kill N, start N, stop N, pause N, resume N, quit"
_DONE: Final = {"kill": "killed", "start": "started", "stop": "stopped", "pause": "paused", "resume": "resumed"}
POLL_INTERVAL_S: Final = 0.5
"""The interval between polls of the cluster."""
POLL_TIMEOUT_S: Final = 2.0
"""The timeout of a poll, after which the next broker is tried."""


class Prompt:
    """The prompt's input line and the result of its last command."""

    def __init__(self, cluster: LocalCluster, quit_: Callable[[], None]) -> None:
        self.typed = ""
        self.message = HELP
        self._cluster = cluster
        self._quit = quit_
        self._paused: set[int] = set()

    async def execute(self, line: str) -> None:
        """Execute one command."""
        verb, _, name = line.strip().lower().partition(" ")
        if verb in ("quit", "exit", "q"):
            self._quit()
            return
        node = self._cluster.nodes.get(int(name)) if name.strip().isdecimal() else None
        if node is None or verb not in _DONE:
            self.message = HELP if not verb else f"{line.strip()}? {HELP}"
            return
        if node.is_running == (verb == "start"):
            self.message = f"node {name} {'is already running' if node.is_running else 'is not running'}"
            return
        self.message = f"{verb} {name} ..."
        self._paused = self._paused | {int(name)} if verb == "pause" else self._paused - {int(name)}
        if verb == "start" and not self._has_quorum_with(int(name)):
            node.launch()  # it cannot serve until a later command, so `start` would time out and kill it
            self.message = f"node {name} waits for a majority of the controllers: start or resume another node"
            return
        acts = {"kill": node.kill, "stop": node.terminate, "start": node.start}
        act = acts.get(verb) or partial(os.kill, node.pid, signal.SIGSTOP if verb == "pause" else signal.SIGCONT)
        try:
            await trio.to_thread.run_sync(act)
        except BrokerFailed as error:
            self.message = str(error)
        else:
            self.message = f"{_DONE[verb]} {name}"

    def _has_quorum_with(self, starting_id: int) -> bool:
        votes = [
            node_id == starting_id or (node.is_running and node_id not in self._paused)
            for node_id, node in self._cluster.nodes.items()
            if "controller" in node.settings["process.roles"]
        ]
        return 2 * sum(votes) > len(votes)


def run(*, brokers: int, port: int, data_dir: Path, secure: bool, settings: Mapping[str, str]) -> None:
    """Start a cluster, display it and execute commands until `quit`, Ctrl-C or SIGTERM."""
    data_dir.mkdir(parents=True, exist_ok=True)
    cluster = LocalCluster(data_dir, brokers=brokers, port=port, settings={**_replication(brokers), **settings})
    client_file = _secure(cluster, data_dir) if secure else None
    for key, value in settings.items():
        if any(node.settings.get(key) != value for node in cluster.nodes.values()):
            raise OSError(f"this command sets {key} itself: remove it from --set")
    console = Console()
    # The handler only takes note. An exception could be raised inside Trio's scheduler, which then waits forever.
    received: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: received.append(number))
    console.print(f"starting {brokers} brokers in {data_dir} ...")
    try:
        try:
            cluster.start()
        except BrokerFailed as error:
            if received:  # a signal to the process group has ended the nodes
                return
            hint = " Choose other ports with --port." if "already in use" in str(error) else ""
            raise OSError(f"{str(error).strip()}{hint}") from error
        console.print(f"bootstrap servers: {cluster.bootstrap_servers}", soft_wrap=True)
        security: SecuritySettings = {"security_protocol": "PLAINTEXT"}
        if client_file is not None:
            security = _publish(client_file, cluster)
        trio.run(_serve, cluster, console, security, received)
    except* KeyboardInterrupt:
        console.print()
    finally:
        console.print("stopping ...")
        cluster.end()


def _replication(brokers: int) -> dict[str, str]:
    """Return the settings with which every topic stays writable after the loss of one broker."""
    replicas = min(brokers, 3)
    minimums = "min.insync.replicas", "transaction.state.log.min.isr", "share.coordinator.state.topic.min.isr"
    return {"default.replication.factor": str(replicas), **dict.fromkeys(minimums, str(max(1, replicas - 1)))}


def _secure(cluster: LocalCluster, data_dir: Path) -> Path:
    """Enable security on all nodes, and return the path of the client file."""
    from ottla.broker.security.secured import CLIENT_PROPERTIES, secure_nodes

    try:
        secured = secure_nodes(data_dir, {node_id: node.settings for node_id, node in cluster.nodes.items()})
    except InvalidConfig as error:
        raise OSError(str(error)) from error
    for node_id, settings in secured.items():
        cluster.nodes[node_id].settings = settings
    return data_dir.absolute() / SECURITY / CLIENT_PROPERTIES


def _publish(client_file: Path, cluster: LocalCluster) -> SecuritySettings:
    """Write the brokers' addresses to the client file, print its path, and return its TLS and SASL settings."""
    from ottla.broker.security.secured import client_instructions, write_address

    write_address(client_file, cluster.bootstrap_servers)
    print(client_instructions(client_file), flush=True)
    return security_settings(parse_properties(decode_properties(client_file.read_bytes())))


async def _serve(cluster: LocalCluster, console: Console, security: SecuritySettings, received: list[int]) -> None:
    state = ClusterState()
    async with trio.open_nursery() as nursery:
        prompt = Prompt(cluster, nursery.cancel_scope.cancel)

        def on_state(new: ClusterState) -> None:
            nonlocal state
            state = new

        await nursery.start(_quit_on_signal, nursery.cancel_scope.cancel, received)
        if not sys.stdin.isatty() or not console.is_terminal:
            await _execute_lines(cluster, prompt, console, security)
            return
        nursery.start_soon(watch, cluster, security, on_state)
        with _keys(), Live(console=console, auto_refresh=False) as live:
            nursery.start_soon(_read_keys, prompt)
            while True:
                rows = _table(cluster, state)
                live.update(Group(rows, Text(prompt.message, style="dim"), Text(f"> {prompt.typed}")), refresh=True)
                await trio.sleep(0.1)


async def _quit_on_signal(
    quit_: Callable[[], None], received: list[int], *, task_status: trio.TaskStatus[None]
) -> None:
    """Quit on SIGTERM, or immediately if one was `received` during startup."""
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        task_status.started()
        if not received:
            await anext(signals)
        quit_()


async def watch(cluster: LocalCluster, security: SecuritySettings, on_state: Callable[[ClusterState], None]) -> None:
    """Poll the cluster until cancelled, through the same connections for as long as they respond.

    New connections for each poll would cost the brokers a TLS handshake and a login, and each poll that times out
    would leave a failed handshake in their logs.
    """
    for node in itertools.cycle(cluster.nodes.values()):
        if node.is_running:
            with contextlib.suppress(KafkaError, OSError, ExceptionGroup), trio.move_on_after(POLL_TIMEOUT_S) as scope:
                async with Admin(node.bootstrap_servers, **security) as admin:
                    while True:
                        on_state(await fetch_state(admin))
                        scope.relative_deadline = POLL_INTERVAL_S + POLL_TIMEOUT_S
                        await trio.sleep(POLL_INTERVAL_S)
        await trio.sleep(POLL_INTERVAL_S)


async def _execute_lines(cluster: LocalCluster, prompt: Prompt, console: Console, security: SecuritySettings) -> None:
    """Execute commands from a pipe, one per line. The cluster keeps running after the end of input."""
    console.print(_table(cluster, await _poll(cluster, security) or ClusterState()))
    while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        await prompt.execute(line)
        console.print(prompt.message)
        console.print(_table(cluster, await _poll(cluster, security) or ClusterState()))
    await trio.sleep_forever()


async def _poll(cluster: LocalCluster, security: SecuritySettings) -> ClusterState | None:
    """Fetch the cluster state from the first broker that responds, or return None."""
    for node in cluster.nodes.values():
        if node.is_running:
            with contextlib.suppress(KafkaError, OSError, BaseExceptionGroup), trio.move_on_after(POLL_TIMEOUT_S):
                async with Admin(node.bootstrap_servers, **security) as admin:
                    return await fetch_state(admin)
    return None


def _table(cluster: LocalCluster, state: ClusterState) -> Table:
    table = Table("node", "port", "state", "leads", "replicas", "in sync", "behind")
    for node_id, node in cluster.nodes.items():
        row = state.brokers.get(node_id)
        is_controller = " (controller)" if node_id == state.controller_id and node.is_running else ""
        if not node.is_running or row is None:
            table.add_row(str(node_id), str(node.port), "not in service" if node.is_running else "down")
            continue
        cells = (row.leads, row.replicas, row.in_sync, f"{row.lag_bytes} B")
        table.add_row(str(node_id), str(node.port), f"up{is_controller}", *map(str, cells))
    if state.leaderless:
        table.caption = f"{state.leaderless} partitions without a leader"
    elif state.brokers and not any(row.replicas for row in state.brokers.values()):
        table.caption = f"try: ottla topics create demo -p 6 -b localhost:{cluster.nodes[1].port}"
    return table


@contextlib.contextmanager
def _keys() -> Iterator[None]:
    """Put the terminal in cbreak mode: unbuffered keys, without echo."""
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


async def _read_keys(prompt: Prompt) -> None:
    while True:
        await trio.lowlevel.wait_readable(sys.stdin)
        for key in os.read(sys.stdin.fileno(), 100).decode(errors="ignore"):
            if key in "\r\n":
                line, prompt.typed = prompt.typed, ""
                await prompt.execute(line)
            elif key in "\x7f\b":
                prompt.typed = prompt.typed[:-1]
            elif key.isprintable():
                prompt.typed += key
