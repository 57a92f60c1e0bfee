"""Corrupts each kind of file of node 1 in each way, makes that node the leader, and judges what clients get."""

from __future__ import annotations

import shutil
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from ottla.client import TopicPartition
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.testing.broker import BrokerFailed
from tests.kit.corruption import Corruption, corrupt
from tests.kit.faults.matrix.judge import Verdict, conditions, read, reported_offsets, stored_bytes, worst
from tests.kit.faults.matrix.sample import TOPIC, Sample, leaders
from tests.kit.wire import ClosedByBroker, Wire

PATIENCE_S: Final = 40
METADATA: Final = "__cluster_metadata-0"


@dataclass(frozen=True)
class PartitionFile:
    """A kind of file in a partition's directory. Each cell has a separate partition, so one trial judges them all."""

    title: str
    pattern: str
    """An empty one stands for the directory."""
    position: float = 0.5
    """Which of the matching files that are not empty, from 0 for the oldest to 1 for the newest."""
    topic: str = TOPIC


@dataclass(frozen=True)
class SharedFiles:
    """Files that concern all partitions. They are corrupted together, and each cell needs a separate trial."""

    title: str
    patterns: tuple[str, ...]


PARTITION_FILES: Final = (
    PartitionFile("oldest segment", "*.log", 0),
    PartitionFile("closed segment", "*.log"),
    PartitionFile("active segment", "*.log", 1),
    PartitionFile("offset index", "*.index"),
    PartitionFile("time index", "*.timeindex"),
    PartitionFile("transaction index", "*.txnindex"),
    PartitionFile("producer snapshot", "*.snapshot", 1),
    PartitionFile("`leader-epoch-checkpoint`", "leader-epoch-checkpoint"),
    PartitionFile("`partition.metadata`", "partition.metadata"),
    PartitionFile("a partition's directory", ""),
    PartitionFile("segment of `__consumer_offsets`", "*.log", 1, "__consumer_offsets"),
    PartitionFile("segment of `__transaction_state`", "*.log", 1, "__transaction_state"),
    PartitionFile("segment of `__share_group_state`", "*.log", 1, "__share_group_state"),
)
SHARED_FILES: Final = (
    SharedFiles("all `*-checkpoint` files", ("*-checkpoint",)),
    SharedFiles("`log-manifest`", ("log-manifest",)),
    SharedFiles("`.journal-state`", (".journal-state",)),
    SharedFiles("the records of the last shutdown", (".kafka_cleanshutdown", ".boot-id", "last-registration")),
    SharedFiles("`meta.properties`", ("meta.properties",)),
    SharedFiles("segment of the metadata log", (f"{METADATA}/*.log",)),
    SharedFiles("the metadata log's other files", (f"{METADATA}/*[!g]",)),
)
PARTITIONS: Final = len(Corruption) * sum(row.topic == TOPIC for row in PARTITION_FILES)

Cell = tuple[str, Corruption]
"""A row's title and a column."""


def _corrupt(sample: Sample, path: Path, kind: Corruption, random: Random) -> bool:
    """Return whether anything has changed."""
    if path.is_dir():
        if kind in (Corruption.REMOVE, Corruption.REVERT):
            shutil.rmtree(path)
        if kind is Corruption.REVERT:
            shutil.copytree(sample.older_dir / path.name, path)
        return kind in (Corruption.REMOVE, Corruption.REVERT)
    before, older = path.read_bytes(), sample.older(path)
    if kind is Corruption.REVERT and older is None:
        return False
    corrupt(path, kind, random, older=older)
    return not path.exists() or path.read_bytes() != before


def _file(sample: Sample, row: PartitionFile, at: TopicPartition) -> Path:
    directory = sample.data_dir / f"{at.topic}-{at.partition}"
    if not row.pattern:
        return directory
    paths = sorted(path for path in directory.glob(row.pattern) if path.stat().st_size)
    return paths[round(row.position * (len(paths) - 1))]


def _cells_and_partitions() -> Iterator[tuple[PartitionFile, Corruption, TopicPartition]]:
    used: dict[str, int] = {}
    for row in PARTITION_FILES:
        for kind in Corruption:
            used[row.topic] = used.get(row.topic, -1) + 1
            yield row, kind, TopicPartition(row.topic, used[row.topic])


def judge_partition_files(sample: Sample, random: Random) -> dict[Cell, Verdict]:
    sample.reset()
    cells, changed = {}, {}
    for row, kind, at in _cells_and_partitions():
        cells[row.title, kind] = Verdict.NOT_APPLICABLE
        if _corrupt(sample, _file(sample, row, at), kind, random):
            changed[at] = row.title, kind
    verdicts = Trial(sample, {at: f"{title}, {kind.value}" for at, (title, kind) in changed.items()}).run(())
    return cells | {changed[at]: verdict for at, verdict in verdicts.items()}


def judge_shared_files(sample: Sample, row: SharedFiles, kind: Corruption, random: Random) -> Verdict:
    sample.reset()
    paths = sorted(path for pattern in row.patterns for path in sample.data_dir.glob(pattern) if path.is_file())
    assert paths, f"no file matches {row.patterns}"
    changed = [path for path in paths if _corrupt(sample, path, kind, random)]
    if not changed:
        return Verdict.NOT_APPLICABLE
    return worst(Trial(sample, dict.fromkeys(sample.offsets, f"{row.title}, {kind.value}")).run(changed).values())


class Trial:
    """One startup after a corruption. A wrong value fails at once; anything else may take `PATIENCE_S`."""

    def __init__(self, sample: Sample, names: Mapping[TopicPartition, str]) -> None:
        self._sample, self._names = sample, names
        self._nodes = sample.cluster.nodes
        self._log_size = self._nodes[1].output_path.stat().st_size
        self._verdicts: dict[TopicPartition, Verdict] = {}
        self._problems = dict.fromkeys(names, "it has no leader, or node 1 does not lead it")

    def run(self, shared: Collection[Path]) -> dict[TopicPartition, Verdict]:
        """Judge each partition. Node 1 may reject its directory only with a message that names a `shared` file."""
        for node in self._nodes.values():
            node.launch()
        for node in self._nodes.values():
            with suppress(BrokerFailed):
                node.wait_started(timeout_s=PATIENCE_S)
        deadline_s = time.monotonic() + PATIENCE_S
        while self._pending() and time.monotonic() < deadline_s:
            if not any(node.is_running for node in self._nodes.values()):
                break
            with suppress(KafkaError, OSError, ClosedByBroker):
                self._judge_pending()
            time.sleep(0.2 if self._pending() else 0)
        if not self._nodes[1].is_running:
            self._judge_exit(shared)
        failed = [at for at in self._names if self._verdicts.setdefault(at, Verdict.FAILS) is Verdict.FAILS]
        for name, at in {self._names[at]: at for at in failed}.items():
            print(f"{len(self._nodes)} nodes, {name}: {at.topic}-{at.partition}: {self._problems[at]}", flush=True)
        self._sample.cluster.stop()
        return self._verdicts

    def _pending(self) -> list[TopicPartition]:
        return [at for at in self._names if at not in self._verdicts]

    def _judge_exit(self, shared: Collection[Path]) -> None:
        message = self._nodes[1].output_path.read_bytes()[self._log_size :].decode()
        is_named = any(path.name in message or str(path.parent) in message for path in shared)
        for at in self._names:
            is_served = len(self._nodes) == 1 or self._verdicts.get(at) is Verdict.REPAIRED
            is_clear = is_named and "Traceback" not in message
            self._verdicts[at] = Verdict.STOPS if is_served and is_clear else Verdict.FAILS
            self._problems[at] += f"; node 1 has exited: {message[-300:]}"

    def _judge_pending(self) -> None:
        running = {node_id: node for node_id, node in self._nodes.items() if node.is_running}
        with ExitStack() as stack:
            servers = [node.bootstrap_servers for node in running.values()]
            admin = stack.enter_context(Admin(servers, request_timeout_ms=3000))
            wires = {node_id: stack.enter_context(Wire(node.port)) for node_id, node in running.items()}
            admin.replicas.elect_leaders(timeout_ms=2000)
            leader_ids = leaders(admin)
            for at in self._pending():
                if leader_ids.get(at) in wires:
                    is_settled = leader_ids[at] == 1 or 1 not in running
                    with suppress(KafkaError):
                        self._judge(admin, wires[leader_ids[at]], at, is_settled=is_settled)

    def _judge(self, admin: Admin, wire: Wire, at: TopicPartition, *, is_settled: bool) -> None:
        sample, expected = self._sample, self._sample.records[at]
        try:
            reading = read(wire, at, sample.offsets[at])
        except ValueError as error:
            self._verdicts[at], self._problems[at] = Verdict.FAILS, f"a consumer gets a corrupt batch: {error}"
            return
        offsets = (expected.keys() | reading.records.keys()) - reading.blocked
        if wrong := sorted(offset for offset in offsets if reading.records.get(offset) != expected.get(offset)):
            self._verdicts[at], self._problems[at] = Verdict.FAILS, f"a consumer skips or misreads the offsets {wrong}"
        elif reading.blocked:
            unreported = reading.blocked - reported_offsets(conditions(wire), at)
            self._problems[at] = (
                f"no consumer gets {sorted(reading.blocked)}, and {sorted(unreported)} are not reported"
            )
            if len(self._nodes) == 1 and not unreported:
                self._verdicts[at] = Verdict.REPORTED
        elif len(self._nodes) == 1 and at.topic != TOPIC and len(self._names) < len(sample.offsets):
            self._verdicts[at] = Verdict.INTACT  # the coordinator's other partitions have lost records
        elif (state := sample.observe(admin, at)) != sample.state[at]:
            self._problems[at] = f"clients see {state}, and not {sample.state[at]}"
        elif len({stored_bytes(node.data_dir, at) for node in self._nodes.values() if node.is_running}) > 1:
            self._problems[at] = "the replicas' segments differ"
        elif is_settled:
            self._verdicts[at] = Verdict.INTACT if len(self._nodes) == 1 else Verdict.REPAIRED
