"""Invariants checked after every event of a simulated cluster.

The first replica whose high watermark passes a batch defines the committed log. Every other replica, acknowledgement
and read must agree with it. At the end each replica must hold the whole committed log. The data plane's sets of changed
partitions must agree with a scan of all partitions.
"""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from msgspec.structs import fields

from ottla._native import DataPlane, Partition, RemoteLog, decode_batches
from ottla.broker.controller.cluster_node import ClusterNode
from ottla.broker.controller.quorum import CommittedBatch
from ottla.broker.controller.runtime import ControllerRuntime
from ottla.broker.metadata.core.records import decode_record
from ottla.broker.replication.core.roles import Leader, Role
from ottla.broker.replication.manager import ReplicaManager
from ottla.errors import KafkaError
from tests.simulation.cluster import files
from tests.simulation.cluster.node import Node, ServerProcess, current

PASSING_TOPIC: Final = "passing"
"""This topic is deleted and recreated, so its name does not identify one log."""
DELETING_TOPIC: Final = "deleting"
ALWAYS_COMPACTED: Final = (DELETING_TOPIC, "__consumer_offsets", "__transaction_state")
Entry = tuple[int, int, bytes | None]
"""A committed record's leader epoch, producer id and value."""


def before(owner: type, name: str, listen: Callable[..., None]) -> None:
    """Call `listen` with the arguments of each call of a method."""
    method = getattr(owner, name)

    @functools.wraps(method)
    def listened(*arguments: Any) -> Any:
        listen(*arguments)
        return method(*arguments)

    setattr(owner, name, listened)


class Checks:
    def __init__(self, fail: Callable[[BaseException], None], trace: Callable[..., None] | None) -> None:
        """Install the checks. `trace` is called with each committed metadata record."""
        self._trace = trace
        self.committed: dict[tuple[str, int], dict[int, Entry]] = defaultdict(dict)
        """By topic and partition, by offset."""
        self.deleted_below: dict[tuple[str, int], int] = {}
        """The offsets requested by DeleteRecords."""
        self.unrepaired: str | None = None
        """How the replica that `is_stored` has checked last differs from the committed log."""
        self._fail = fail
        self._metadata: dict[int, tuple[int, Sequence[bytes]]] = {}
        self._leaders: dict[tuple[str, int, int], str] = {}
        self._replicas: dict[ServerProcess, dict[tuple[str, int], list[Any]]] = defaultdict(dict)
        """The open replicas of each process, with the offset below which they were compared."""
        self._local_starts: dict[tuple[str, tuple[str, int]], int] = {}
        """The local start offset of each tiered replica at its last comparison, by host and partition."""
        before(ControllerRuntime, "on_claimed", lambda _, epoch: self._on_leader("metadata", 0, epoch))
        before(ClusterNode, "on_committed", lambda _, batches: self._on_metadata(batches))
        before(ReplicaManager, "_set_role", lambda _, *arguments: self._on_role(*arguments))
        before(ReplicaManager, "_open_one", lambda _, opening: self._on_opening(opening))

    def expect(self, holds: bool, broken: str) -> None:
        """As `assert`, but no handler in the server can swallow it."""
        if not holds:
            self._fail(AssertionError(broken))

    def _on_leader(self, topic: str, partition: int, epoch: int) -> None:
        host = current().host
        first = self._leaders.setdefault((topic, partition, epoch), host)
        self.expect(first == host, f"two leaders in one epoch: {first} and {host} lead {topic}-{partition} in {epoch}")

    def _on_metadata(self, batches: Sequence[CommittedBatch]) -> None:
        for batch in batches:
            entry = batch.epoch, batch.records
            if self._trace is not None and batch.base_offset not in self._metadata:
                for record in map(decode_record, batch.records):
                    given = [(each.name, getattr(record, each.name), each.default) for each in fields(record)]
                    shown = [f"{name}={value}" for name, value, default in given if value != default]
                    self._trace("committed", type(record).__name__, " ".join(shown)[:200])
            for offset in range(batch.base_offset, batch.last_offset + 1):
                agrees = self._metadata.setdefault(offset, entry) == entry
                self.expect(agrees, f"committed logs differ: {current().host} has other metadata at {offset}")

    def _on_role(self, topic: str, indexes: list[int], role: Role) -> None:
        process = current()
        if topic == PASSING_TOPIC or process.plane is None:
            return
        for index in indexes:
            if isinstance(role, Leader):
                self._on_leader(topic, index, role.leader_epoch)
            self._replicas[process].setdefault((topic, index), [0])

    def _on_opening(self, opening: Any) -> None:
        if "diskless.enable" in opening.config:  # a lone replica gets its role as it is opened
            self._on_role(opening.topic, [opening.partition], opening.role)

    def on_step(self, process: ServerProcess, plane: DataPlane) -> None:
        missed = plane.audit()
        self.expect(missed is None, f"missed wake-up on {process.host}: {missed}")
        for at, compared in list(self._replicas[process].items()):
            partition = plane.partition(*at)
            if partition is None:
                del self._replicas[process][at]
                continue
            if partition.is_held:
                compared[0] = 0
                continue
            offsets = partition.offsets()
            high_watermark = offsets.high_watermark
            if files.is_corrupted(process.node, at):
                # A read here would find the corruption for the broker. `is_stored` checks the old records at the end.
                compared[0] = self._compare(process, partition, self.end_offset(at), high_watermark)
                continue
            if offsets.log_start_offset > self.deleted_below.get(at, 0) and not at[0].startswith("__"):
                self.expect(False, f"{process.host} has deleted the records of {at} below {offsets.log_start_offset}")
            if high_watermark > compared[0]:
                compared[0] = self._compare(process, partition, compared[0], high_watermark)
            elif high_watermark < compared[0]:
                went_back = f"the high watermark of {at} went back from {compared[0]} on {process.host}"
                # If the log start offset is inside a batch, an empty replica restarts at that batch's base offset, as
                # in Kafka. So does a replica that has all its records in the bucket and lost its leader epochs in a
                # power failure.
                starts_over = high_watermark == partition.offsets().log_start_offset
                empty_below = max(self.deleted_below.get(at, 0), self._local_starts.get((process.host, at), 0))
                was_deleted = starts_over and compared[0] <= empty_below
                # A log that failed restarts from its checkpointed high watermark.
                self.expect(process.node.may_fail or was_deleted, went_back)
                compared[0] = high_watermark

    def _compare(self, process: ServerProcess, partition: Partition, offset: int, high_watermark: int) -> int:
        at, host = (partition.topic, partition.partition), process.host
        offset = max(offset, partition.offsets().log_start_offset)
        if partition.is_remote:
            local_start_offset = RemoteLog(partition).status().local_start_offset
            process.node.world.store.expect_covered(partition.topic_id, partition.partition, local_start_offset)
            self._local_starts[host, at] = local_start_offset
            offset = max(offset, local_start_offset)
        while offset < high_watermark:
            try:
                batches = decode_batches(partition.read_replica(offset))
            except KafkaError:
                break  # the log is offline
            except OSError:
                self.expect(process.node.drops_pages, f"{at} cannot be read at {offset} on {host}")
                break
            if not batches and high_watermark <= self.deleted_below.get(at, 0):
                break  # a replica whose log start offset is inside a batch has its high watermark at that offset
            if not batches and process.node.world.compacts:
                break  # compaction may have left a gap here; the final read of each replica detects missing records
            self.expect(bool(batches), f"{at} has nothing from {offset} to its high watermark on {host}")
            for batch in batches:
                for record in batch.records:
                    entry = batch.partition_leader_epoch, batch.producer_id, record[3]
                    first = self.committed[at].setdefault(record[0], entry)
                    self.expect(
                        first == entry, f"committed logs differ: {at} had {first} at {record[0]}, {host} {entry}"
                    )
                offset = batch.last_offset + 1
        return offset

    def on_event(self, what: str, at: tuple[str, int], offset: int, value: bytes | None) -> None:
        """Check a record that was acknowledged to a client or read by one."""
        if at[0] == PASSING_TOPIC:
            return
        entry = self.committed[at].get(offset)
        self.expect(entry is not None and entry[2] == value, f"{value!r} was {what} at {offset} of {at}: {entry}")

    def expect_kept(self, processes: Collection[ServerProcess]) -> None:
        """Check that some replica reaches the end of each committed log.

        Args:
            processes: The processes of all nodes, with their logs open.
        """
        for at, committed in self.committed.items():
            replicas = filter(None, (process.plane.partition(*at) for process in processes if process.plane))
            end_offset = max((replica.offsets().log_end_offset for replica in replicas), default=0)
            self.expect(
                end_offset > max(committed, default=-1), f"{at} has lost committed records from {end_offset} on"
            )

    def end_offset(self, at: tuple[str, int]) -> int:
        """Return the end of a committed log."""
        return next(reversed(self.committed[at]), -1) + 1

    def allow_loss(self, at: tuple[str, int], offset: int) -> None:
        """Remove the end of a committed log, which was not synced and is on no disk any more."""
        self.committed[at] = {place: entry for place, entry in self.committed[at].items() if place < offset}

    def is_stored(self, node: Node, at: tuple[str, int]) -> bool:
        """Whether a replica's files hold the committed log. If not, `unrepaired` has the reason."""
        self.unrepaired = self._difference(node, at)
        return self.unrepaired is None

    def _difference(self, node: Node, at: tuple[str, int]) -> str | None:
        where = f"{at} on {node.host}"
        partition = node.process and node.process.plane and node.process.plane.partition(*at)
        if not partition:
            return f"{where} is not open"
        if ranges := partition.corrupt_ranges():
            return f"{where} is not repaired: {ranges}"
        start_offset = partition.offsets().log_start_offset
        if start_offset > self.deleted_below.get(at, 0) and not at[0].startswith("__"):
            return f"{where} starts at {start_offset}"
        if partition.is_remote:
            start_offset = max(start_offset, RemoteLog(partition).status().local_start_offset)
        try:
            stored = {
                record[0]: (batch.partition_leader_epoch, batch.producer_id, record[3])
                for batch in files.stored_batches(node, at)
                for record in batch.records
            }
        except ValueError as error:
            return f"{where} is corrupt: {error}"
        # The final read of each replica detects the records that a compacted log must not lose.
        may_have_gaps = node.world.compacts or at[0] in ALWAYS_COMPACTED
        for offset, entry in self.committed[at].items():
            found = stored.get(offset, entry if may_have_gaps else None)
            if offset >= start_offset and found != entry:
                return f"{where} has {found} at {offset}, and not {entry}"
        return None

    def has_all(self, process: ServerProcess, at: tuple[str, int]) -> bool:
        """Whether a replica was compared up to the end of the committed log."""
        return self._replicas[process].get(at, [0])[0] > max(self.committed[at], default=-1)
