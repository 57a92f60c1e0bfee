"""One run with operators: a cluster is restored, again and again, while faults occur and its predecessors run on."""

from __future__ import annotations

import hashlib
import itertools
import logging
import traceback
from collections.abc import Callable
from pathlib import Path
from random import Random
from time import monotonic
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

import trio

from ottla._common.logs import LogFormatter
from tests.simulation.cluster import faults, store
from tests.simulation.cluster.loop import PROCESS, Loop
from tests.simulation.cluster.network import CONTROLLER_PORT, Network
from tests.simulation.cluster.node import Node, current, replace_the_machine
from tests.simulation.cluster.operators import actions
from tests.simulation.cluster.operators.workload import Workload
from tests.simulation.cluster.world import BOTH, DURATIONS_S, SETTINGS

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

CLUSTER_ID: Final = "MkU3OEVBNTcwNTJENDM2Qg"
OWN_SETTINGS: Final = {
    "min.insync.replicas": "1",
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "replica.lag.time.max.ms": "1500",
    "log.cleaner.backoff.ms": "700",
    "log.cleaner.dedupe.buffer.size": str(1 << 20),
    "log.retention.check.interval.ms": "1000",
}
FAULTS: Final = (
    *(faults.kill, faults.kill_while_writing, faults.fail_power, faults.stop, faults.freeze),
    *(faults.keep_python_busy, faults.isolate, faults.reset_connections, *store.STORE_FAULTS, store.fail_store),
)
"""None of them loses a record, because each write is synced."""
PROGRESS_S: Final = 60.0


class _Store(store.SimulatedStore):
    def __init__(self, world: OperatedWorld, seed: int) -> None:
        super().__init__(cast("World", world), seed)
        self.barred: set[str] = set()
        """The hosts that must not change the bucket."""

    async def _send(self, operation: str, key: str, request: Callable[[], Any], _is_long: bool = False) -> Any:
        is_barred = operation in ("put", "delete") and current().host in self.barred
        self.world.checks.expect(not is_barred, f"{current().host} has another history, but would {operation} {key}")
        return await super()._send(operation, key, request)

    def _check_manifest(self, *_: Any) -> None:
        """A name does not identify one log here."""


class Cluster:
    """The nodes of one history. For them, and for their clients, it stands in for the world."""

    def __init__(self, world: OperatedWorld, predecessor: Cluster | None) -> None:
        self.root = world
        self.first_id = next(world.first_ids)
        self.cluster_id: str | None = CLUSTER_ID
        self.nodes: list[Node] = []
        self.brokers = self.nodes
        self.workload = Workload(self, None if predecessor is None else predecessor.workload)
        self.is_down = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self.root, name)

    def add_node(self, *, node_id: int | None = None, has_bucket: bool = True) -> Node:
        """Add a node that is not started yet. The first one is the controller."""
        number = self.first_id + len(self.nodes)
        node_id, host = node_id or number, f"node{number}"
        controller = f"{self.nodes[0].node_id if self.nodes else node_id}@node{self.first_id}:{CONTROLLER_PORT}"
        listener = f"PLAINTEXT://{host}:9092"
        settings = {
            "node.id": str(node_id),
            "process.roles": "broker" if self.nodes else BOTH,
            "controller.quorum.voters": controller,
            "advertised.listeners": listener,
            "listeners": listener + f",CONTROLLER://{host}:{CONTROLLER_PORT}" * (not self.nodes),
            "log.dirs": str(self.root.directory / host),
        } | ({"ottla.cluster.id": CLUSTER_ID} | store.SETTINGS | self.root.storage_settings if has_bucket else {})
        node = Node(cast("World", self), node_id, SETTINGS | OWN_SETTINGS | settings)
        node.host = host
        self.nodes.append(node)
        self.root.hosts.append(host)
        self.root.nodes.append(node)
        return node

    def lose(self) -> None:
        """Kill all nodes and clients."""
        self.is_down = True
        self.workload.kill()
        for node in self.nodes:
            node.is_held = True
            node.kill()


class OperatedWorld(logging.Handler):
    """Has the attributes of `World` that nodes, clients and faults use."""

    is_synced = True

    def __init__(self, seed: int, directory: Path, *, is_verbose: bool, end: Callable[[str | None], NoReturn]) -> None:
        super().__init__()
        self.random = Random(seed)
        self.directory = directory
        self.digest = hashlib.sha256()
        self.loop = Loop(self.random, self.fail)
        self.network = Network(self.loop, lambda *event: self.digest.update(event[2]))
        self.checks = SimpleNamespace(expect=self.expect, on_step=lambda *_: None, on_event=lambda *_: None)
        self.store = _Store(self, seed)
        self.has_diskless = self.random.random() < 0.7
        is_all_diskless = self.has_diskless and self.random.random() < 0.3
        self.storage_settings = {"ottla.topic.storage.default": "diskless"} if is_all_diskless else {}
        self.hosts, self.nodes = ["client"], list[Node]()
        self.first_ids = itertools.count(1, 10)
        self.producers: dict[int, object] = {}
        """Who has got each producer id."""
        self.is_writing = True
        self.cluster = Cluster(self, None)
        """The one that owns the bucket."""
        self.fenced: list[Cluster] = []
        self._end, self._is_verbose = end, is_verbose
        replace_the_machine(cast("World", self))
        logger = logging.getLogger("ottla")
        logger.handlers, logger.propagate = [self], False
        logger.setLevel(logging.INFO if is_verbose else logging.ERROR)

    def emit(self, record: logging.LogRecord) -> None:
        line = LogFormatter().format(record).partition(" ")[2]
        self.trace(getattr(PROCESS.get(), "host", ""), line)
        self.expect(" traceback=" not in line, line.replace("\\n", "\n"))

    def trace(self, *words: object) -> None:
        if self._is_verbose:
            print(f"{monotonic() - 1000:8.3f}", *words, flush=True)

    def expect(self, holds: bool, broken: str) -> None:
        if not holds:
            self.fail(AssertionError(broken))

    def fail(self, error: BaseException) -> NoReturn:
        self._end("".join(traceback.format_exception(error)))

    def on_death(self, node: Node) -> None:
        self.loop.after(self.random.choice((0.05, 0.3, 1, 3)), node.start)

    async def live(self) -> NoReturn:
        async with trio.open_nursery() as self.nursery:
            try:
                await self._live()
            except Exception as error:
                self.fail(error)
            self._end(None)

    async def _live(self) -> None:
        for _ in range(self.random.choice((1, 2, 2, 3))):
            self.cluster.add_node().start()
        await self._within("the start", self.cluster.workload.start)
        self.network.is_calm = False
        self.nursery.start_soon(self._cause_faults)
        for _ in range(self.random.choice((1, 2, 3))):
            await trio.sleep(self.random.choice((1, 4, 8, 12)))
            action = self.random.choice(actions.ACTIONS)
            self.trace("OPERATOR", action.__name__)
            await self._within(action.__name__, action, self)
        await trio.sleep(self.random.choice((1, 4, 8)))
        self.trace("healing")
        self.network.is_calm, self.is_writing = True, False
        await self._within("the last reads", self.cluster.workload.finish)

    async def _within(self, what: str, work: Callable[..., Any], *arguments: Any) -> None:
        done = trio.Event()
        self.loop.after(
            PROGRESS_S, lambda: self.expect(done.is_set(), f"no progress in {what}: {self.cluster.workload.describe()}")
        )
        await work(*arguments)
        done.set()

    async def _cause_faults(self) -> None:
        while True:
            await trio.sleep(self.random.choice((0.5, 2, 4, 8)))
            if not self.is_writing:
                return
            if running := [node for node in self.nodes if node.process is not None]:
                fault, node, duration_s = (self.random.choice(each) for each in (FAULTS, running, DURATIONS_S))  # type: ignore[var-annotated]
                self.trace("FAULT", fault.__name__, node.host, duration_s)
                fault(self, node, duration_s)
