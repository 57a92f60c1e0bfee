"""The invariant of a copy: each record in the target is the source's committed record at that offset, and each missing
one was compacted or deleted. Both clusters' logs are read from their replicas, and never through the command.
"""

from __future__ import annotations

import re
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from ottla._native import DataPlane, Partition, RecordBatch, decode_batches
from ottla.broker.config import ResourceType
from ottla.broker.config.mirror import BASE_EPOCH, PROMOTED_EPOCH
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.errors import KafkaError
from tests.simulation.cluster.checks import before
from tests.simulation.cluster.node import Node, ServerProcess, current

OF_TARGET: Final = b"target/"
"""The prefix of the values that producers write to the target."""
Key = tuple[bytes, int]
"""A topic id and a partition index."""
_STOPPED: Final = re.compile(r"(?:topic )?([a-z]+)(?:-\d+)?: (.*)")
_NEEDS_NEW_COPY: Final = re.compile("needs a new copy|re-created in the source|deleted in the source|another id")
_NEVER: Final = re.compile("corrupt|cannot be copied|denies access|has reached|another cluster")


class Stored(NamedTuple):
    timestamp_ms: int
    key: bytes | None
    value: bytes | None


@dataclass
class History:
    """The committed records of a source partition. A truncation ends one history and begins another."""

    records: dict[int, Stored] = field(default_factory=dict)
    end_offset: int = 0
    undecided: dict[int, dict[int, Stored]] = field(default_factory=dict)
    """The records of open transactions, by producer."""

    def add(self, batch: RecordBatch) -> None:
        found = {record[0]: Stored(*record[1:4]) for record in batch.records if record[0] >= self.end_offset}
        if batch.control and found:
            ended = self.undecided.pop(batch.producer_id, {})
            self.records |= ended if batch.records[0][2] == b"\0\0\0\1" else {}
        else:
            (self.undecided.setdefault(batch.producer_id, {}) if batch.transactional else self.records).update(found)
        self.end_offset = batch.last_offset + 1

    def may_lack(self, offset: int) -> bool:
        """Return whether compaction can remove a record."""
        record = self.records[offset]
        return record.value is None or any(at > offset and each.key == record.key for at, each in self.records.items())


@dataclass
class SourceLog:
    histories: list[History] = field(default_factory=lambda: [History()])
    start_offset: int = 0
    """The highest log start offset so far."""
    leader_epoch: int = 0


def _batches(partition: Partition, offset: int, end_offset: int) -> Iterator[RecordBatch]:
    offset = max(offset, partition.offsets().log_start_offset)
    while offset < end_offset:
        try:
            batches = decode_batches(partition.read_replica(offset))
        except KafkaError:
            return  # the log is being truncated, or is closed
        if not batches:
            return
        yield from batches
        offset = batches[-1].last_offset + 1


class Judge:
    def __init__(self, expect: Callable[[bool, str], None]) -> None:
        self.expect = expect
        self.sources: dict[Key, SourceLog] = defaultdict(SourceLog)
        self.may_diverge: set[str] = set()
        """The topics for which the command may demand a new copy."""
        self.diverged: set[str] = set()
        """Those for which it has."""
        self.copied: dict[tuple[str, int], int] = defaultdict(int)
        """The highest high watermark of each partition in the target."""
        self.source_producer_ids = 0
        """The source has allocated the ids below this."""
        self._replicas: dict[tuple[ServerProcess, Key, str], int] = {}
        """The offset below which each replica was compared, by the base epoch of its copy."""
        self._written: dict[tuple[str, Key, str], int] = {}
        """The high watermark of each host's replica, across restarts."""
        self._publishers: dict[ServerProcess, MetadataPublisher] = {}
        before(MetadataPublisher, "take_change", lambda publisher: self._publishers.update({current(): publisher}))

    def on_message(self, text: str) -> None:
        """Check that the command stops a partition only for a reason."""
        if stopped := _STOPPED.match(text):
            self.expect(not _NEVER.search(text), f"the command stops without a cause: {text}")
            if _NEEDS_NEW_COPY.search(text):
                self.expect(stopped[1] in self.may_diverge, f"the command stops without a cause: {text}")
                self.diverged.add(stopped[1])

    def leads(self, node: Node, at: tuple[str, int]) -> bool:
        publisher = node.process and self._publishers.get(node.process)
        partition = publisher and publisher.image.partition(*at)
        return partition is not None and partition.leader == node.node_id

    def on_source_step(self, process: ServerProcess, plane: DataPlane) -> None:
        if publisher := self._publishers.get(process):
            self.source_producer_ids = max(self.source_producer_ids, publisher.image.next_producer_id)
        for partition in _user_partitions(plane):
            offsets, log = partition.offsets(), self.sources[partition.topic_id, partition.partition]
            if offsets.leader_epoch < 0:
                continue
            log.start_offset, log.leader_epoch = max(log.start_offset, offsets.log_start_offset), offsets.leader_epoch
            if (end_offset := offsets.written_offset) < log.histories[-1].end_offset:
                kept = {offset: record for offset, record in log.histories[-1].records.items() if offset < end_offset}
                log.histories.append(History(kept, end_offset))
            for batch in _batches(partition, log.histories[-1].end_offset, offsets.high_watermark):
                log.histories[-1].add(batch)

    def on_target_step(self, process: ServerProcess, plane: DataPlane) -> None:
        for partition in _user_partitions(plane):
            offsets, settings = partition.offsets(), self._settings(process, partition)
            if BASE_EPOCH not in settings:
                continue
            at, key = (partition.topic, partition.partition), (partition.topic_id, partition.partition)
            replica, on_disk = (process, key, settings[BASE_EPOCH]), (process.host, key, settings[BASE_EPOCH])
            if replica not in self._replicas and not process.node.boots:
                written = self._written.get(on_disk, 0) if self._keeps(process, partition) else 0
                is_whole = offsets.log_end_offset >= written
                self.expect(is_whole, f"{at} had {written} offsets on {process.host}, and has lost some in a restart")
            self._written[on_disk] = offsets.high_watermark
            self.copied[at] = max(self.copied[at], offsets.high_watermark)
            for batch in _batches(partition, self._replicas.get(replica, 0), offsets.high_watermark):
                self._check_batch(batch, partition, settings)
            self._replicas[replica] = offsets.high_watermark

    def _keeps(self, process: ServerProcess, partition: Partition) -> bool:
        """Return whether a replica has been on this host since the topic's creation."""
        return partition.topic not in process.node.world.reassigned  # type: ignore[attr-defined]

    def _settings(self, process: ServerProcess, partition: Partition) -> Any:
        """Return a topic's latest committed settings, unless they are those of a later copy."""
        if (publisher := self._publishers.get(process)) is None:
            return {}
        resource = ResourceType.TOPIC, partition.topic
        latest = publisher.committed_configs.get(resource, {})  # type: ignore[call-overload]
        return latest if partition.offsets().leader_epoch >= int(latest.get(BASE_EPOCH, 0)) else {}

    def _check_batch(self, batch: RecordBatch, partition: Partition, settings: Any) -> None:
        log = self.sources[partition.topic_id, partition.partition]
        where = f"at {batch.base_offset} of {partition.topic}-{partition.partition}"
        is_promoted = batch.partition_leader_epoch >= int(settings.get(PROMOTED_EPOCH, 2**31))
        self.expect(batch.partition_leader_epoch > log.leader_epoch, f"the batch {where} has an epoch of the source")
        self.expect(is_promoted or batch.producer_id < 0, f"a producer has written {where} before the promotion")
        for record in batch.records:
            if (record[3] or b"").startswith(OF_TARGET):
                self.expect(is_promoted, f"a producer has written {where} before the promotion")
                continue
            self.expect(not is_promoted, f"the copy has appended {where} after the promotion")
            is_known = any(history.records.get(record[0]) == record[1:4] for history in log.histories)
            self.expect(is_known, f"{record[:4]} {where} is not a committed record of the source")

    def check_replica(self, partition: Partition, promotion_offset: int, *, is_complete: bool) -> None:
        """Compare a whole replica of a promoted partition with the source."""
        log, offsets = self.sources[partition.topic_id, partition.partition], partition.offsets()
        name, start_offset = f"{partition.topic}-{partition.partition}", offsets.log_start_offset
        kept = range(start_offset, promotion_offset)
        found = {r[0]: Stored(*r[1:4]) for b in _batches(partition, 0, kept.stop) for r in b.records if r[0] in kept}
        self.expect(start_offset <= log.start_offset, f"{name} starts at {start_offset}, after the source")

        def fault(history: History) -> str | None:
            if is_complete and promotion_offset != history.end_offset:
                return f"it ends at {promotion_offset}, and the source at {history.end_offset}"
            if other := [offset for offset, record in found.items() if history.records.get(offset) != record]:
                return f"its record at {other[0]} is from another history"
            lacking = (offset for offset in history.records if offset in kept and offset not in found)
            if lost := [at for at in lacking if at >= log.start_offset and not history.may_lack(at)]:
                return f"it lacks the record at {lost[0]}"
            there, here = (_latest(each, kept) for each in (history.records, found))
            if is_complete and (stale := [key for key in here if here[key] != there.get(key)]):
                return f"its latest value of {stale[0]!r} is not the source's"
            return None

        faults = [fault(history) for history in (log.histories[-1:] if is_complete else log.histories)]
        self.expect(None in faults, f"{name} is no copy of the source: {faults[-1]}")

    def expect_all_copied(self, topic_id: uuid.UUID, partitions: int) -> None:
        indexes = [index for source_id, index in self.sources if source_id == topic_id.bytes]
        self.expect(len(indexes) == partitions, f"the topic {topic_id} has {partitions} of {len(indexes)} partitions")


def _latest(records: dict[int, Stored], offsets: range) -> dict[bytes | None, bytes | None]:
    return {records[offset].key: records[offset].value for offset in sorted(records) if offset in offsets}


def _user_partitions(plane: DataPlane) -> list[Partition]:
    found = (plane.partition(*at) for at in sorted(plane.partitions()) if not at[0].startswith("__"))
    return [partition for partition in found if partition is not None]
