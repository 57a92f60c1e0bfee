"""A node of a simulated cluster: the `Server` of `ottla serve`, on a simulated disk, with steps in place of threads."""

from __future__ import annotations

import contextlib
import math
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import trio

from ottla._native import DataPlane, Quorum, SimulatedDisk
from ottla.broker import clock
from ottla.broker import node as server
from ottla.broker.config import InvalidConfig
from ottla.broker.controller import cluster_node, voter_repair
from ottla.broker.controller import quorum as quorum_runtime
from ottla.broker.foreground import explain
from ottla.broker.metadata import last_registration
from ottla.broker.storage import partition_inventory, plane_lifecycle
from ottla.errors import ErrorCode, KafkaError
from tests.simulation.cluster.loop import PROCESS, Process

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World


class Node:
    """A host. Python's small files (`meta.properties`, `last-registration`) are real; all logs are simulated."""

    def __init__(self, world: World, node_id: int, settings: dict[str, str]) -> None:
        self.world = world
        self.node_id = node_id
        self.host = f"node{node_id}"
        self.settings = settings
        self.is_broker = "broker" in settings["process.roles"]
        self.log_dirs = settings["log.dirs"].split(",")
        """All log directories, which share one disk. The settings omit one that is unplugged."""
        self.replace_disk()
        self.has_lost_disk = False
        self.is_held = False
        """If set, the node is not restarted."""
        self.disk_busy_until_s = 0.0
        self.boots = 0
        self.may_fail = False
        """A disk fault was injected, so the process may exit."""
        self.may_be_rejected = False
        """Its history is not the bucket's. If it exits for that reason, it is not restarted."""
        self.loses_power = False
        """Whether the next kill is a power failure."""
        self._has_lost_power = False
        self.drops_pages = False
        """If set, a kill during a write is a power failure: it may occur before a failed sync is recorded."""
        self.process: ServerProcess | None = None
        self._repair: list[Callable[[], None]] = []
        self.corrupt_before_start: Callable[[Node], None] | None = None
        self.metadata_backup: tuple[str, bytes] | None = None
        """A corrupted file of the metadata log. If the node cannot replace the log, an operator puts this back."""
        self.corrupted: set[str] = set()
        """The partitions' directories in which a file was corrupted, and "" for any other file."""
        self.older_files: dict[str, bytes] = {}

    def replace_disk(self) -> None:
        """Replace the disk with an empty one."""
        self.disk = SimulatedDisk(self.world.random.getrandbits(64))
        for log_dir in self.log_dirs:
            shutil.rmtree(log_dir, ignore_errors=True)
            self.disk.write_file(f"{log_dir}/.lock", b"")

    def start(self) -> None:
        if self.process is None and not self.is_held:
            self.world.trace("start", self.host)
            while self._repair:
                self._repair.pop()()
            corrupt, self.corrupt_before_start = self.corrupt_before_start, None
            # Nothing records the end of an unsynced log at a kill, so its last second cannot be told from a loss.
            if corrupt is not None and (self.world.is_synced or not self._was_killed()):
                corrupt(self)
            self.process = ServerProcess(self)
            self.world.loop.processes.append(self.process)
            self.world.nursery.start_soon(self.process.run)

    def _was_killed(self) -> bool:
        markers = {f"{log_dir}/.kafka_cleanshutdown" for log_dir in self.log_dirs}
        return not self._has_lost_power and not markers.issubset(self.disk.paths())

    def kill(self) -> None:
        """Kill the process. After a power failure, peers see no closed connections until the host is back."""
        process, self.process, world = self.process, None, self.world
        if process is None:
            return
        self.loses_power |= self.drops_pages and self.disk.is_down
        world.trace("power failure" if self.loses_power else "end", self.host)
        process.is_dead = True
        process.drop_plane()
        world.loop.processes.remove(process)
        world.network.on_death(process)
        self.disk.restart(loses_power=self.loses_power)
        if self.loses_power:
            self.boots += 1
            self._repair += [world.network.cut(self.host, other) for other in world.hosts]
        self._has_lost_power = self.loses_power
        self.loses_power = self.drops_pages = False
        world.on_death(self)


class ServerProcess(Process):
    """One run of a node's server."""

    def __init__(self, node: Node) -> None:
        super().__init__(node.host)
        self.node = node
        self.server = server.Server(dict(node.settings))
        self.is_ready = False
        self.frozen_until_s = 0.0
        self.plane: DataPlane | None = None
        self._plane_due_s = 0.0

    async def run(self) -> None:
        PROCESS.set(self)
        try:
            async with trio.open_nursery() as self._nursery:
                await self._nursery.start(self._serve)
                self.is_ready = True
                self.node.metadata_backup = None
        except BaseException as error:
            if self.node.may_be_rejected and isinstance(server.unwrap_error(error), InvalidConfig):
                self.node.is_held = True
            elif self.node.metadata_backup is not None and not self.is_ready and explain(error):
                self.node.disk.corrupt(*self.node.metadata_backup)
                self.node.metadata_backup = None
            elif not (self.node.may_fail and _is_of_the_disk(error) and explain(error)):
                self.node.world.fail(server.unwrap_error(error))
            self.node.world.trace("failed", self.host, repr(server.unwrap_error(error)))
        if not self.is_dead:
            self.node.drops_pages = False
            self.node.kill()

    async def _serve(self, task_status: trio.TaskStatus[Any]) -> None:
        await self.server.run(task_status=task_status)
        self._nursery.cancel_scope.cancel()

    def open_plane(self, *, log_dirs: tuple[str, ...], **arguments: Any) -> DataPlane:
        for log_dir in log_dirs:
            self.node.disk.write_file(f"{log_dir}/meta.properties", Path(log_dir, "meta.properties").read_bytes())
        self.plane = plane = DataPlane(log_dirs=log_dirs, **arguments, disk=self.node.disk)
        if plane.offline_log_dirs():  # an operator restarts the broker to get the directory back
            self.node.world.loop.after(3, lambda: self.node.process is self and self.node.kill())
        self._watch_plane()
        return plane

    def _watch_plane(self) -> None:
        if self.plane is not None and not self.is_dead:
            self.node.world.loop.unwatch(self.plane.step_fileno())
            self.node.world.loop.watch(self.plane.step_fileno(), self._on_plane_ready)

    def drop_plane(self) -> None:
        if self.plane is not None:
            self.node.world.loop.unwatch(self.plane.step_fileno())

    def _on_plane_ready(self) -> None:
        self._plane_due_s = self.step_at_s = 0.0
        if monotonic() < self.frozen_until_s:
            self.drop_plane()

    def freeze(self, duration_s: float) -> None:
        """Suspend the process for a while, as SIGSTOP and SIGCONT would."""
        self.frozen_until_s = max(self.frozen_until_s, monotonic() + duration_s)
        self.node.world.loop.pause(self, duration_s)
        self.node.world.loop.after(duration_s, self._watch_plane)

    def step(self) -> float:
        plane, node, now_s = self.plane, self.node, monotonic()
        if node.disk.is_down:
            node.kill()
            return 0
        if plane is None:
            return math.inf
        if now_s < self.frozen_until_s:
            return self.frozen_until_s - now_s
        is_due = now_s >= self._plane_due_s
        if is_due:
            plane.step(clock.now_ms(), clock.wall_ms())
            deadline_ms = plane.next_deadline_ms()
            self._plane_due_s = math.inf if deadline_ms is None else deadline_ms / 1000
        if now_s < node.disk_busy_until_s:
            wait_s = node.disk_busy_until_s - now_s  # fetchers wait for the disk too
        elif plane.step_disks():
            node.disk_busy_until_s = now_s + node.world.random.choice((0, 0, 0, 0.001))
            wait_s = 0
        else:
            wait_us = plane.step_fetchers()
            wait_s = math.inf if wait_us is None else wait_us / 1e6
        if node.disk.is_down:
            node.kill()
            return 0
        if is_due:
            node.world.checks.on_step(self, plane)
        return min(wait_s, self._plane_due_s - now_s)


def _is_of_the_disk(error: BaseException) -> bool:
    """Other tasks may fail from the same cause. A group that contains a Rust panic is not an ExceptionGroup."""
    if isinstance(error, ExceptionGroup):
        return any(map(_is_of_the_disk, error.exceptions))
    return isinstance(error, OSError) or (isinstance(error, KafkaError) and error.code is ErrorCode.KAFKA_STORAGE_ERROR)


def current() -> ServerProcess:
    return cast("ServerProcess", PROCESS.get())


async def _run_sync(work: Callable[..., Any], *arguments: Any, limiter: Any = None, **_: Any) -> Any:
    """Run a worker thread's job as one step, after a delay."""
    process = current()
    node = process.node
    async with limiter or contextlib.nullcontext():
        await trio.sleep(node.world.random.choice((0, 0, 0.001, 0.004)))
        if monotonic() < node.disk_busy_until_s:
            await trio.sleep_until(node.disk_busy_until_s)
        if process.is_dead:  # Trio had scheduled this step before the kill
            await trio.sleep_forever()
        try:
            return work(*arguments)
        finally:
            if node.disk.is_down:
                node.kill()
                await trio.sleep_forever()
            await trio.lowlevel.cancel_shielded_checkpoint()


def replace_the_machine(world: World) -> None:
    """Redirect the server's operating system calls to the simulation, for the rest of the process."""
    replaced: list[tuple[Any, str, Any]] = [
        (trio.to_thread, "run_sync", _run_sync),
        (trio, "open_tcp_stream", world.network.open_tcp_stream),
        (server, "open_listener", world.network.open_listener),
        (server, "lock_directory", _unlocked),
        (cluster_node, "lock_directory", _unlocked),
        (voter_repair, "set_aside", _discard_files),
        (os, "fsync", lambda _: None),
        (last_registration, "_boot_id", lambda: f"boot {current().node.boots}"),
        (partition_inventory, "_read_text", lambda path: current().node.disk.read_file(str(path)).decode()),
        (plane_lifecycle, "DataPlane", lambda **arguments: current().open_plane(**arguments)),
        (
            quorum_runtime,
            "Quorum",
            SimpleNamespace(open=lambda *a, **k: Quorum.open(*a, **k, disk=current().node.disk)),
        ),
    ]
    for owner, name, value in replaced:
        assert hasattr(owner, name), name
        setattr(owner, name, value)


def _discard_files(directory: Path) -> None:
    node = current().node
    node.metadata_backup = None
    for path in node.disk.paths():
        if Path(path).parent == directory:
            node.disk.corrupt(path, None)


def _unlocked(_: str) -> contextlib.ExitStack:
    """A killed process keeps its descriptors here, so it must hold no real lock."""
    return contextlib.ExitStack()
