"""One simulation run: a cluster starts, suffers faults under load, is healed, and must have lost nothing."""

from __future__ import annotations

import enum
import hashlib
import itertools
import logging
import traceback
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from random import Random
from time import monotonic
from typing import Final, NoReturn

import trio

from ottla._common.logs import LogFormatter
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from tests.kit.faults.history import History, anomalies
from tests.simulation.cluster import clients, files, store
from tests.simulation.cluster.checks import PASSING_TOPIC, Checks
from tests.simulation.cluster.clients import PARTITIONS, At, Client
from tests.simulation.cluster.conditions import COMPACTS, CONDITIONS, UNDRAWN_CONDITIONS
from tests.simulation.cluster.disk_conditions import DISK_CONDITIONS
from tests.simulation.cluster.faults import (
    DISK_FAULTS,
    FAULTS,
    OPERATIONS,
    RARE_FAULTS,
    elect_uncleanly,
    elect_without_lost_last_leaders,
)
from tests.simulation.cluster.loop import PROCESS, Loop
from tests.simulation.cluster.network import CONTROLLER_PORT, Network
from tests.simulation.cluster.node import Node, replace_the_machine
from tests.simulation.cluster.offset_committer import commit_offsets
from tests.simulation.cluster.share_consumer import take

Fault = Callable[["World", Node, float], None]

DURATIONS_S: Final = (0.2, 1, 3, 5)
LOADS: Final = ("transactional", "copied", "taken")
"""Optional workloads in addition to idempotent producers and a consumer: transactions, a copier, a share group."""
CONDITION_SHARE: Final = 0.2
RARE_FAULT_SHARE: Final = 0.06
HEALING_S: Final = 60.0
OPERATOR_S: Final = 25.0
"""After this much of the healing, an operator ends the waits for a disk that was replaced."""
BOTH: Final = "broker,controller"
SEPARATE_CONTROLLER: Final = "controller", "broker", "broker", "broker"
SHAPES: Final = (
    *[(BOTH, BOTH, BOTH)] * 4,
    *[(BOTH, BOTH, BOTH, "broker")] * 2,
    SEPARATE_CONTROLLER,
    (BOTH, BOTH, BOTH, "controller", "controller"),
)
SETTINGS: Final = {
    "controller.listener.names": "CONTROLLER",
    "min.insync.replicas": "2",
    "replica.socket.timeout.ms": "3000",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "group.share.min.record.lock.duration.ms": "1000",
    "group.share.record.lock.duration.ms": "2000",
    "group.share.delivery.count.limit": "10",
}
COMPACTING: Final = {
    "log.cleanup.policy": "compact,delete",
    "log.roll.ms": "1000",
    "log.cleaner.backoff.ms": "700",
    "log.cleaner.min.cleanable.ratio": "0.01",
    "log.cleaner.dedupe.buffer.size": str(1 << 20),
}
"""Some runs compact all topics, so replicas copy logs with gaps, and coordinators load them."""


class Syncing(enum.Enum):
    """Which topics are synced before a record is committed."""

    ALL = enum.auto()
    SOME = enum.auto()
    """All but the first topic of the workloads."""
    NONE = enum.auto()


SYNCING: Final = (*[Syncing.ALL] * 4, Syncing.SOME, Syncing.NONE)


class World(logging.Handler):
    """`digest` is a hash of every byte that crossed the network, and of when it did."""

    operations: Sequence[Callable[[Client], Awaitable[None]]] = OPERATIONS
    faults: Sequence[Fault] = FAULTS
    fault_counts: Sequence[int] = (2, 3, 4, 6, 10)

    def __init__(
        self,
        seed: int,
        directory: Path,
        *,
        is_harsh: bool,
        is_verbose: bool,
        condition: str | None,
        storage: str | None,
        end: Callable[[str | None], NoReturn],
    ) -> None:
        """Set up the run. `end` exits the process and takes the failure, if any.

        `condition` overrides the one that the seed draws; "" means none.
        `storage` makes all topics tiered or diskless.
        """
        super().__init__()
        self.random = Random(seed)
        self.conditions = Random(f"conditions {seed}")
        """A separate stream, so that a new condition changes no other draw."""
        drawn = self.conditions.choice(list(CONDITIONS)) if self.conditions.random() < CONDITION_SHARE else None
        self._condition = drawn if condition is None else condition or None
        has_two_dirs = self.conditions.random() < 0.3 or self._condition == "unplugged_disk"
        self.cluster_id: str | None = None
        self.digest = hashlib.sha256()
        self.history = History()
        self.rejections = 0
        """The Produce requests that a full job queue has rejected."""
        self.is_writing, self.is_written, self.is_copied = True, False, False
        self.loop = Loop(self.random, self.fail)
        self.network = Network(self.loop, self._on_delivered)
        self.checks = Checks(self.fail, self.trace if is_verbose else None)
        self.storage = storage
        self.store = store.SimulatedStore(self, seed) if storage else None
        self.replication_factor = 1 if storage == "diskless" else 3
        self._end = end
        self._is_harsh = is_harsh
        self._is_verbose = is_verbose
        self._lossy: Node | None = None
        syncing = self.random.choice(SYNCING)
        self._syncing = Syncing.ALL if self._condition in DISK_CONDITIONS else syncing
        self.is_synced = self._syncing is Syncing.ALL
        """If set, all nodes may lose power, even at the same time."""
        self.compacts = COMPACTS.get(self._condition or "", self.random.random() < (0.6 if is_harsh else 0.3))
        self.loads = [load for load in LOADS if self.random.random() < (0.6 if is_harsh else 0.35)]
        self.commits_offsets = seed % 3 != 0
        self.topics = ["plain", *(load for load in self.loads if load != "taken")]
        shape = self.random.choice(SHAPES)
        if self._condition == "crashed_eligible_replica" or self._condition in DISK_CONDITIONS:
            shape = SEPARATE_CONTROLLER
        roles = dict(enumerate(shape, 1))
        voters = ",".join(f"{n}@node{n}:{CONTROLLER_PORT}" for n, role in roles.items() if "controller" in role)
        snapshot_bytes = str(self.random.choice((2_000, 1 << 20)))
        lag_ms = str(self.random.choice((1_500, 1_500, 30_000)))
        self.nodes = []
        for node_id, role in roles.items():
            listeners = [f"PLAINTEXT://node{node_id}:9092"] * ("broker" in role)
            suffixes = ("", "b") if has_two_dirs and "broker" in role else ("",)
            settings = {
                "node.id": str(node_id),
                "process.roles": role,
                "controller.quorum.voters": voters,
                "advertised.listeners": ",".join(listeners),
                "listeners": ",".join(listeners + [f"CONTROLLER://node{node_id}:9093"] * ("controller" in role)),
                "log.dirs": ",".join(str(directory / f"{node_id}{suffix}") for suffix in suffixes),
                "metadata.log.max.record.bytes.between.snapshots": snapshot_bytes,
                "replica.lag.time.max.ms": lag_ms,
            } | ({"ottla.sync.enable": "false"} if self._syncing is Syncing.NONE else {})
            if seed % 4 == 3:  # `DataPlane.step` runs the threads' iterations one after another
                settings["num.network.threads"] = "4"
            if storage:
                cache_bytes = str(self.conditions.choice((1, 1 << 26)))
                settings |= store.SETTINGS | {
                    "ottla.topic.storage.default": storage,
                    "ottla.remote.cache.bytes": cache_bytes,
                }
            self.nodes.append(Node(self, node_id, SETTINGS | settings | (COMPACTING if self.compacts else {})))
        self.brokers = [node for node in self.nodes if node.is_broker]
        self.hosts = ["client", *(node.host for node in self.nodes)]
        replace_the_machine(self)
        logger = logging.getLogger("ottla")
        logger.handlers, logger.propagate = [self], False
        logger.setLevel(logging.INFO if is_verbose else logging.ERROR)

    def emit(self, record: logging.LogRecord) -> None:
        """Handle a line of a server's log. A traceback is a bug."""
        line = LogFormatter().format(record).partition(" ")[2]
        self.trace(getattr(PROCESS.get(), "host", ""), line)
        self.checks.expect(" traceback=" not in line, line.replace("\\n", "\n"))
        self.checks.expect(" topic=None" not in line, f"a log line does not name its topic: {line}")

    def trace(self, *words: object) -> None:
        if self._is_verbose:
            print(f"{monotonic() - 1000:8.3f}", *words, flush=True)

    def _on_delivered(self, sender: str, receiver: str, data: bytes) -> None:
        self.digest.update(f"{monotonic()} {sender} {receiver}".encode() + data)

    def fail(self, error: BaseException) -> NoReturn:
        for node in self.brokers:
            plane = node.process and node.process.plane
            for at in sorted(plane.partitions()) if plane and self._is_verbose else ():
                self.trace(node.host, at, plane.partition(*at).offsets(), plane.replicas(*at))  # type: ignore[union-attr]
        self._end("".join(traceback.format_exception(error)))

    def may_lose_data(self, node: Node) -> bool:
        """At most one node may lose data. With `min.insync.replicas=2` Kafka guarantees nothing if a second does."""
        return self.lossy_node(node) is node or self.storage == "diskless"

    def lossy_node(self, candidate: Node) -> Node:
        """Return the node that may lose data, which is the first one that was proposed."""
        self._lossy = self._lossy or candidate
        return self._lossy

    def on_death(self, node: Node) -> None:
        self.loop.after(self.random.choice((0.05, 0.3, 1, 3, 5)), node.start)

    async def live(self) -> NoReturn:
        async with trio.open_nursery() as self.nursery:
            try:
                await self._live()
            except Exception as error:
                self.fail(error)
            self._end(None)

    def _start_nodes(self) -> None:
        for node in self.nodes:
            self.loop.after(self.random.uniform(0, 0.3), node.start)
        self._deadline("the cluster does not start", lambda: bool(self.checks.committed))

    async def _live(self) -> None:
        self._start_nodes()
        await Client(self, "admin").run(self._create_topics)
        async with trio.open_nursery() as readers:
            readers.start_soon(Client(self, "reader").run, clients.read)
            if "taken" in self.loads:
                readers.start_soon(Client(self, "taker").run, take)
            async with trio.open_nursery() as copier:
                if "copied" in self.loads:
                    copier.start_soon(Client(self, "copier").run, clients.copy)
                await self._write_during_faults()
                self.is_written = True
                self.trace("written")
            self.is_copied = True
            self.trace("copied")
        self.trace("read")
        await Client(self, "judge").run(self._judge)

    async def _create_topics(self, client: Client) -> None:
        if self._syncing is Syncing.SOME:
            await client.create(self.topics[0], is_synced=False)
        await client.create(*self.topics)
        self.cluster_id = (await client.request(None, ApiKey.METADATA, 9, MetadataRequest(topics=()))).cluster_id

    async def _live_through(self, client: Client, condition: str) -> None:
        self.trace("CONDITION", condition)
        is_over = False
        self.loop.after(HEALING_S, lambda: self.checks.expect(is_over, self._stalled(f"under {condition}")))
        await (CONDITIONS | UNDRAWN_CONDITIONS)[condition](client)
        await self.wait_whole(client)
        is_over = True

    def _deadline(self, otherwise: str, holds: Callable[[], bool]) -> None:
        self.loop.after(HEALING_S, lambda: self.checks.expect(holds(), otherwise))

    def _draw_faults(self) -> list[Fault]:
        # Choosing from a small set makes the same faults repeat.
        faults = self.random.sample(self.faults, self.random.choice((4, 8, len(self.faults))))
        return [*faults, *DISK_FAULTS * self._is_harsh, *store.STORE_FAULTS * bool(self.storage)]

    async def _write_during_faults(self) -> None:
        random, faults = self.random, self._draw_faults()
        async with trio.open_nursery() as writers:
            for partition in range(PARTITIONS):
                writers.start_soon(Client(self, f"writer{partition}").run, clients.write, partition)
            if "transactional" in self.loads:
                writers.start_soon(Client(self, "committer").run, clients.write_transactions)
            if self.commits_offsets:
                writers.start_soon(Client(self, "member").run, commit_offsets)
            await trio.sleep(random.uniform(0, 1))
            if self._condition is not None:
                await Client(self, "witness").run(self._live_through, self._condition)
            await self._inject_faults(writers, faults)

    async def _inject_faults(self, nursery: trio.Nursery, faults: Sequence[Fault]) -> None:
        """Inject faults and start operations, and then let the cluster heal."""
        random = self.random
        self.network.is_calm = False
        for node in self.nodes:
            if not node.disk.is_down:
                files.back_up(node)
        count = random.choice(self.fault_counts) + 6 * self._is_harsh
        # Halve the faults after an extra scenario, so that all runs take about equally long.
        for _ in range(count if self._condition is None else count // 2):
            running = [node for node in self.nodes if node.process is not None]
            if random.random() < 0.2 or not running:
                operation = random.choice(self.operations)
                self.trace("FAULT", operation.__name__)
                nursery.start_soon(Client(self, "admin").run, operation)
            else:
                fault, node, duration_s = random.choice(faults), random.choice(running), random.choice(DURATIONS_S)
                self.trace("FAULT", fault.__name__, node.host, duration_s)
                fault(self, node, duration_s)
                if self.conditions.random() < RARE_FAULT_SHARE:
                    fault, node = self.conditions.choice(RARE_FAULTS), self.conditions.choice(self.brokers)
                    self.trace("FAULT", fault.__name__, node.host, duration_s)
                    fault(self, node, duration_s)
            await trio.sleep(random.choice((0, 0.01, 0.1, 0.5, 1, 2, 3)))
        self.trace("healing")
        self.network.is_calm, self.is_writing = True, False
        self.loop.after(OPERATOR_S, self._call_operator)
        self.loop.after(HEALING_S, lambda: self.checks.expect(False, self._stalled("after healing")))

    def _call_operator(self) -> None:
        if any(node.has_lost_disk for node in self.nodes):
            self.nursery.start_soon(Client(self, "operator").run, elect_without_lost_last_leaders)

    def _stalled(self, when: str) -> str:
        return f"no progress {when}" + (f": {self.checks.unrepaired}" if self.checks.unrepaired else "")

    async def _judge(self, client: Client) -> None:
        """Check that every replica gets in sync and serves what the clients observed."""
        replicas = await self.wait_whole(client, is_idle=True)
        below = self.checks.deleted_below
        deleted = {place: value for place, value in self.history.read if place[2] < below.get(place[:2], 0)}
        for rank in range(self.replication_factor):
            log = dict(deleted)
            for at in itertools.product(self.topics, range(PARTITIONS)):
                log |= await clients.read_replica(client, at, replicas[at][rank])
            found = anomalies(self.history, log)
            for load in set(LOADS) - set(self.loads):
                found.pop(f"not {load}", None)
            assert not found, f"anomalies: {found}"
        until_s = monotonic() + 15
        while self.store is not None and (garbage := self.store.garbage()):
            assert monotonic() < until_s, f"garbage remains in the bucket: {garbage[:3]}"
            await trio.sleep(1)

    async def wait_whole(self, client: Client, *, is_idle: bool = False) -> dict[At, tuple[int, ...]]:
        """Return the replicas of all partitions, once all nodes serve with all their directories and are in sync.

        With `is_idle`, each replica must also have been compared with the whole committed log, and its files must
        hold that.
        """
        while not (replicas := await self._replicas_if_whole(client, is_idle=is_idle)):
            await client.rest(0.4)
        return replicas

    async def _replicas_if_whole(self, client: Client, *, is_idle: bool) -> dict[At, tuple[int, ...]]:
        metadata = await client.request(None, ApiKey.METADATA, 9, MetadataRequest(topics=None))
        processes = {node.node_id: node.process for node in self.nodes if node.process and node.process.is_ready}
        if any(node.settings["log.dirs"] != ",".join(node.log_dirs) for node in self.nodes):
            return {}
        if len(processes) == len(self.nodes) and self.storage != "diskless":  # its manifests are checked instead
            self.checks.expect_kept(processes.values())
        replicas = {}
        for topic in metadata.topics:
            for partition in topic.partitions:
                at = topic.name, partition.partition_index
                if topic.name == PASSING_TOPIC and not partition.isr_nodes and partition.offline_replicas:
                    await elect_uncleanly(client, at)  # it was created with one live replica, whose disk was replaced
                if (
                    len(processes) < len(self.nodes)
                    or not len(partition.replica_nodes) == len(partition.isr_nodes) == self.replication_factor
                ):
                    return {}
                if (
                    is_idle
                    and topic.name != PASSING_TOPIC
                    and not all(self.checks.has_all(processes[n], at) for n in partition.isr_nodes)
                ):
                    return {}
                replicas[at] = partition.replica_nodes
        return replicas if not is_idle or self._are_stored(replicas) else {}

    def _are_stored(self, replicas: dict[At, tuple[int, ...]]) -> bool:
        return all(
            self.checks.is_stored(self.nodes[node_id - 1], at)
            for at, node_ids in replicas.items()
            for node_id in node_ids
            if at[0] != PASSING_TOPIC
        )
