"""One run of a migration: both clusters and the command suffer faults, the target is promoted, and clients continue."""

from __future__ import annotations

import hashlib
import logging
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from time import monotonic
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

import trio

from ottla._common.logs import LogFormatter
from ottla._protocol.messages.describe_mirrors import DescribeMirrorsRequest
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.migrate.migration import promote_without_source
from ottla.migrate.plan import Selection
from tests.simulation.cluster.clients import At, Client
from tests.simulation.cluster.loop import PROCESS, Loop
from tests.simulation.cluster.mirroring import actions, workload
from tests.simulation.cluster.mirroring.command import HOST, Command, prepare_commands
from tests.simulation.cluster.mirroring.judge import OF_TARGET, Judge
from tests.simulation.cluster.mirroring.workload import PLAIN, TRANSACTIONAL
from tests.simulation.cluster.network import CONTROLLER_PORT, Network
from tests.simulation.cluster.node import Node, replace_the_machine
from tests.simulation.cluster.world import BOTH, SETTINGS

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

PROGRESS_S: Final = 90.0
OWN_SETTINGS: Final = {
    "auto.create.topics.enable": "false",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "replica.lag.time.max.ms": "1500",
    "log.cleaner.backoff.ms": "700",
    "log.cleaner.dedupe.buffer.size": str(1 << 20),
}
SOURCE_SETTINGS: Final = {"log.retention.check.interval.ms": "2000"}


class Cluster:
    """The source or the target, whose first node is the controller. Its nodes and clients take it for the world."""

    is_synced = False

    def __init__(self, world: MirrorWorld, ids: range, settings: dict[str, str], on_step: Callable[..., None]) -> None:
        self.root = world
        self.cluster_id: str | None = None
        self.checks = SimpleNamespace(on_step=on_step, on_event=lambda *_: None)
        self.reassigned: set[str] = set()
        replicas = {
            "min.insync.replicas": "2" if len(ids) >= 3 else "1",
            "offsets.topic.replication.factor": "3" if len(ids) >= 3 else "1",
        }
        self.nodes = self.brokers = [self._node(n, ids[0], SETTINGS | OWN_SETTINGS | replicas | settings) for n in ids]

    def __getattr__(self, name: str) -> Any:
        return getattr(self.root, name)

    def _node(self, node_id: int, controller_id: int, settings: dict[str, str]) -> Node:
        listener, is_controller = f"PLAINTEXT://node{node_id}:9092", node_id == controller_id
        own = {
            "node.id": str(node_id),
            "process.roles": BOTH if is_controller else "broker",
            "controller.quorum.voters": f"{controller_id}@node{controller_id}:{CONTROLLER_PORT}",
            "advertised.listeners": listener,
            "listeners": listener + f",CONTROLLER://node{node_id}:{CONTROLLER_PORT}" * is_controller,
            "log.dirs": str(self.root.directory / str(node_id)),
        }
        return Node(cast("World", self), node_id, settings | own)

    async def as_client(self, name: str, work: Callable[..., Awaitable[Any]], *arguments: Any) -> None:
        """Run a client in a separate task, since it becomes a process."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Client(cast("World", self), name).run, work, *arguments)


class MirrorWorld(logging.Handler):
    """Has the attributes of `World` that nodes, clients and faults use. A planted bug may narrow the scenario."""

    def __init__(self, seed: int, directory: Path, *, is_verbose: bool, end: Callable[[str | None], NoReturn]) -> None:
        super().__init__()
        self.random = random = Random(seed)
        self.directory, self._end, self._is_verbose = directory, end, is_verbose
        self.digest = hashlib.sha256()
        self.loop = Loop(random, self.fail)
        self.network = Network(self.loop, self._on_bytes)
        self.judge = Judge(self.expect)
        snapshots = {"metadata.log.max.record.bytes.between.snapshots": random.choice(("1000", "1000000"))}
        self.source = Cluster(self, range(1, random.choice((2, 2, 3))), SOURCE_SETTINGS, self.judge.on_source_step)
        self.target = Cluster(self, range(11, random.choice((12, 14, 14, 15))), snapshots, self.judge.on_target_step)
        self.hosts = ["client", HOST, *(node.host for node in (*self.source.nodes, *self.target.nodes))]
        self.actions = random.sample(actions.ACTIONS, random.choice((4, 8, len(actions.ACTIONS))))
        self.followers = random.choice((1, 1, 2))
        self.is_forced = random.random() < 0.3
        self.keeps_source = random.random() < 0.5
        """Whether a forced promotion finds the source, its producers and the commands still running."""
        self.fetch_bytes_max = random.choice((300, 1 << 20, 1 << 20))
        self.is_writing, self.is_following = True, True
        self.holds_commands = 0
        """No command is started while this is above 0."""
        self.commands: list[Command] = []
        self.plain_partitions = 1
        self.running_producers: list[Client] = []
        self.acknowledged: dict[int, str] = {}
        """What the target has acknowledged in `PLAIN` after the cutover, by offset."""
        replace_the_machine(cast("World", self))
        logger = logging.getLogger("ottla")
        logger.handlers, logger.propagate = [self], False
        logger.setLevel(logging.INFO if is_verbose else logging.ERROR)

    def _on_bytes(self, sender: str, receiver: str, data: bytes) -> None:
        """Hash only the size, because DescribeLogDirs responses have the host's path and free space."""
        self.digest.update(f"{sender} {receiver} {len(data)}".encode())

    def emit(self, record: logging.LogRecord) -> None:
        line = LogFormatter().format(record).partition(" ")[2]
        self.trace(getattr(PROCESS.get(), "host", ""), line)
        self.expect(" traceback=" not in line, line.replace("\\n", "\n"))
        self.expect("is corrupt" not in line, line)

    def trace(self, *words: object) -> None:
        if self._is_verbose:
            print(f"{monotonic() - 1000:8.3f}", *words, flush=True)

    def expect(self, holds: bool, broken: str) -> None:
        if not holds:
            self.fail(AssertionError(broken))

    def fail(self, error: BaseException) -> NoReturn:
        self._end("".join(traceback.format_exception(error)))

    def on_death(self, node: Node) -> None:
        self.loop.after(self.random.choice((0.05, 0.3, 1, 2)), node.start)

    async def live(self) -> NoReturn:
        prepare_commands(self.fetch_bytes_max)
        self.loop.after(PROGRESS_S, lambda: self.expect(False, "no progress"))
        async with trio.open_nursery() as self.nursery:
            try:
                await self._live()
            except Exception as error:
                self.fail(error)
            self._end(None)

    async def _live(self) -> None:
        source, target, start = self.source, self.target, self.nursery.start_soon
        for node in (*source.nodes, *target.nodes):
            node.start()
        async with trio.open_nursery() as setup:
            setup.start_soon(source.as_client, "admin", actions.prepare_source)
            setup.start_soon(target.as_client, "admin", actions.prepare_target)
        written = trio.Event()
        start(self._write, written)
        await trio.sleep(self.random.choice((0, 0.5, 2)))
        for number in range(self.followers):
            start(self._keep_copying, f"follower{number}")
        start(target.as_client, "intruder", workload.intrude)
        await trio.sleep(self.random.choice((0.1, 1, 1)))
        self.network.is_calm = False
        for _ in range(self.random.choice((2, 4, 6))):
            action = self.random.choice(self.actions)
            self.trace("FAULT", action.__name__)
            await action(self)
            await trio.sleep(self.random.choice((0, 0.1, 0.5, 1, 2)))
        await (self._force() if self.is_forced else self._promote(written))
        self.trace("promoted")
        await target.as_client("judge", self._cut_over)

    async def _write(self, written: trio.Event) -> None:
        async with trio.open_nursery() as writers:
            for name, work in (
                ("plain", workload.write_plain),
                *((f"transaction{number}", workload.write_transactions) for number in range(2)),
                ("compacted", workload.write_compacted),
                ("unstable", workload.write_unstable),
                ("reader", workload.commit_offsets),
            ):
                writers.start_soon(self.source.as_client, name, work)
        written.set()

    async def _keep_copying(self, name: str) -> None:
        """Run the command with `--follow`, or without as a cron job would."""
        while self.is_following:
            if not self.holds_commands:
                follows = self.random.random() < 0.8
                await Command(self, name).run(lambda c: c.migration.follow() if follows else c.migration.copy())  # noqa: B023
            await trio.sleep(self.random.choice((0.05, 0.3, 1)))

    async def _promote(self, written: trio.Event) -> None:
        """Stop the producers, and run `--promote` until it succeeds. Follow its advice to delete a copy."""
        self.is_writing = False
        await written.wait()
        await trio.sleep(0.2)
        self.is_following = False
        if self.random.random() < 0.5:
            for command in list(self.commands):
                command.kill()
        if self.random.random() < 0.4:
            fault = self.random.choice((actions.kill_command, actions.kill_target_leader, actions.disturb_target))
            self.loop.after(self.random.uniform(0, 3), self.nursery.start_soon, fault, self)
        verify = self.random.random() < 0.5
        while True:
            command = await Command(self, "promoter").run(lambda c: c.migration.promote(force=False, verify=verify))
            self.network.is_calm = True
            if command.is_finished and not command.report.errors:
                return
            diverged, self.judge.diverged = self.judge.diverged, set()
            for name in sorted(name for name in diverged if any(name in subject for subject in command.report.errors)):
                await self.target.as_client("operator", actions.delete_topic, name)
            await trio.sleep(0.5)

    async def _force(self) -> None:
        """Run `--promote --force` without the source, once the copy has begun."""
        await self.target.as_client("operator", self._wait_copied)
        self.is_following, self.network.is_calm = False, True
        for node in () if self.keeps_source else self.source.nodes:
            node.is_held = True
            node.kill()
        while True:
            command = Command(self, "promoter")
            if (await command.run(lambda c: promote_without_source(c.target, Selection(), c.report))).is_finished:
                break
            await trio.sleep(0.5)
        await trio.sleep(0.5 * self.keeps_source)
        self.is_writing = False
        for command in list(self.commands):
            command.kill()

    async def _wait_copied(self, client: Client) -> None:
        while not (self.running_producers and self.judge.copied[PLAIN]):
            await client.rest(0.4)
        await client.latest_offset(PLAIN)

    async def _cut_over(self, client: Client) -> None:
        """Move the clients to the target, and compare all its replicas with the source."""
        described = await client.request(None, ApiKey.DESCRIBE_MIRRORS, 0, DescribeMirrorsRequest(is_consistent=True))
        promoted = {topic.name: topic for topic in described.topics if topic.is_promoted}
        self.expect(self.is_forced or len(promoted) == len(actions.TOPICS), f"only {list(promoted)} are promoted")
        await self._wait_whole(client)
        lowest_id = min(await workload.producer_ids(client))
        self.expect(lowest_id >= self.judge.source_producer_ids, f"a running producer may have the new id {lowest_id}")
        async with trio.open_nursery() as producers:
            for predecessor in (*self.running_producers, None):
                producers.start_soon(self.target.as_client, "producer", workload.write_after_cutover, predecessor)
            if self.random.random() < 0.3:
                await actions.kill_target_leader(self)
        await workload.check_group(client)
        if not self.is_forced:
            copied = [await workload.committed(client, at) for at in (PLAIN, TRANSACTIONAL)]
            await self.source.as_client("judge", self._check_group, copied)
        replicas = await self._wait_whole(client)
        for at in (at for at in replicas if at[0] in promoted):
            await self._judge_partition(client, at, replicas[at])
        for topic in () if self.is_forced else promoted.values():
            self.judge.expect_all_copied(topic.topic_id, len(topic.partitions))
        found, offset = dict[int, str](), min(self.acknowledged)
        while offset <= max(self.acknowledged):
            values, offset = await client.fetch(PLAIN, offset)
            found |= values
        self.expect(self.acknowledged.items() <= found.items(), "an acknowledged record is not in the target")

    async def _check_group(self, client: Client, copied: list[Any]) -> None:
        for at, (offset, _, metadata) in zip((PLAIN, TRANSACTIONAL), copied, strict=True):
            there = await workload.committed(client, at)
            self.expect((offset, metadata) == there[::2], f"the group has {offset, metadata} in {at}, not {there}")

    async def _judge_partition(self, client: Client, at: At, node_ids: tuple[int, ...]) -> None:
        end_offset = await client.latest_offset(at)
        promotion_offset, offset = end_offset, await client.latest_offset(at, timestamp=-2)
        while offset < promotion_offset:
            records, offset = await client.fetch_records(at, offset)
            promotion_offset = min([promotion_offset, *(r[0] for r in records if (r[3] or b"").startswith(OF_TARGET))])
        validated = await workload.epoch_end(client, at, 0)
        rewinds = f"a running consumer of {at} gets {validated}, and the copy ends at {promotion_offset}"
        self.expect(validated == promotion_offset, rewinds)
        for node in (node for node in self.target.nodes if node.node_id in node_ids):
            while True:
                partition = node.process and node.process.plane and node.process.plane.partition(*at)
                if partition and partition.offsets().high_watermark >= end_offset:
                    break
                await client.rest(0.2)
            self.judge.check_replica(partition, promotion_offset, is_complete=not self.is_forced)

    async def _wait_whole(self, client: Client) -> dict[At, tuple[int, ...]]:
        """Return the target's replicas once all nodes serve and are in sync."""
        while True:
            with suppress(trio.TooSlowError), trio.fail_after(5):
                metadata = await client.request(None, ApiKey.METADATA, 9, MetadataRequest(topics=None))
                partitions = {(t.name, p.partition_index): p for t in metadata.topics for p in t.partitions}
                is_up = all(node.process and node.process.is_ready for node in self.target.nodes)
                if is_up and all(len(p.isr_nodes) == len(p.replica_nodes) for p in partitions.values()):
                    return {at: partition.replica_nodes for at, partition in partitions.items()}
            await client.rest(0.4)
