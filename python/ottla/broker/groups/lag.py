"""Consumer lag of this coordinator's groups, in records and in seconds.

Lag in seconds is the age of the oldest record that a group has not committed. Its timestamp is read from the log once
for each committed offset. Partitions that another broker leads are queried on that broker. A scrape waits up to
`BUDGET_S` for offsets and again for timestamps, and omits the series that are still unknown.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from ottla._common.batch_times import PEEK_BYTES, first_timestamp_ms
from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.observability.metrics import Family
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ottla._native import DataPlane
    from ottla.broker.groups.core.machine import GroupMachine
    from ottla.broker.groups.runtime import GroupCoordinator
    from ottla.broker.metadata.runtime import MetadataPublisher
    from ottla.broker.rpc.broker_peers import BrokerPeers

BUDGET_S: Final = 2.0
READS_MAX: Final = 1000
"""Maximum number of batches that one scrape reads."""
_LATEST: Final = -1
_EARLIEST: Final = -2

Position = tuple[TopicPartition, int]


class GroupLag:
    def __init__(
        self,
        plane: DataPlane,
        metadata: MetadataPublisher,
        coordinator: GroupCoordinator,
        peers: BrokerPeers,
        disk_threads: Sequence[trio.CapacityLimiter],
    ) -> None:
        self._plane, self._metadata, self._coordinator = plane, metadata, coordinator
        self._peers, self._disk_threads = peers, disk_threads
        self._timestamps_ms: dict[Position, int] = {}
        self._wanted_before: set[Position] = set()
        self._scraping = trio.Lock()

    async def families(self) -> list[Family]:
        async with self._scraping:
            count, committed = self._committed()
            ranges = await self._ranges({partition for _, partition, _ in committed})
            unread = {
                (group, p): (p, max(offset, ranges[p][0]))
                for group, p, offset in committed
                if p in ranges and max(offset, ranges[p][0]) < ranges[p][1]
            }
            timestamps_ms = await self._read_timestamps(set(unread.values()))
        records = Family(
            "ottla_group_lag", "gauge", "Records between a group's committed offset and the high watermark."
        )
        seconds = Family("ottla_group_lag_seconds", "gauge", "Age of the oldest record that a group has not committed.")
        now_ms = wall_ms()
        for group, partition, offset in committed:
            if partition in ranges:
                labels = {"group": group, "topic": partition.topic, "partition": str(partition.partition)}
                records.add(max(0, ranges[partition][1] - offset), labels)
                position = unread.get((group, partition))
                written_ms = None if position is None else timestamps_ms.get(position, -1)
                if written_ms != -1:
                    seconds.add(0 if written_ms is None else max(0, now_ms - written_ms) / 1000, labels)
        return [Family("ottla_groups", "gauge", "Groups that this broker coordinates.").add(count), records, seconds]

    def _committed(self) -> tuple[int, list[tuple[str, TopicPartition, int]]]:
        """Return the number of groups and their committed offsets."""
        found: list[tuple[str, TopicPartition, int]] = []

        def read(machine: GroupMachine, _now: object) -> int:
            for group in machine.table.offsets.group_ids():
                found.extend((group, TopicPartition(*at), value.offset) for at, value in machine.offsets.listed(group))
            return len(machine.directory.list((), ()))

        runtime, count = self._coordinator.runtime, 0
        for shard in runtime.partitions():
            with suppress(KafkaError):  # the shard is loading
                count += runtime.read(shard, read)
        return count, found

    def _leader(self, partition: TopicPartition) -> int:
        registration = self._metadata.image.partition(*partition)
        return -1 if registration is None else registration.leader

    async def _ranges(self, partitions: set[TopicPartition]) -> dict[TopicPartition, tuple[int, int]]:
        """Return the log start offset and high watermark of each partition whose leader responds in time."""
        found: dict[TopicPartition, tuple[int, int]] = {}
        elsewhere: dict[int, dict[str, list[int]]] = {}
        for partition in partitions:
            leader = self._leader(partition)
            if leader != self._metadata.node_id:
                elsewhere.setdefault(leader, {}).setdefault(partition.topic, []).append(partition.partition)
            elif (log := self._plane.partition(*partition)) is not None:
                offsets = log.offsets()
                found[partition] = offsets.log_start_offset, offsets.high_watermark

        async def query_leader(leader: int) -> None:
            with suppress(KafkaError):
                starts = await self._list_offsets(leader, elsewhere[leader], _EARLIEST)
                ends = await self._list_offsets(leader, elsewhere[leader], _LATEST)
                found.update({p: (starts[p], ends[p]) for p in starts.keys() & ends.keys()})

        with trio.move_on_after(BUDGET_S):
            async with trio.open_nursery() as nursery:
                for leader in elsewhere.keys() - {-1}:
                    nursery.start_soon(query_leader, leader)
        return found

    async def _list_offsets(self, leader: int, topics: dict[str, list[int]], which: int) -> dict[TopicPartition, int]:
        requested = tuple(
            ListOffsetsTopic(
                name=name, partitions=tuple(ListOffsetsPartition(partition_index=i, timestamp=which) for i in indexes)
            )
            for name, indexes in topics.items()
        )
        response = await self._peers.request(
            leader, ApiKey.LIST_OFFSETS, ListOffsetsRequest(replica_id=-1, topics=requested)
        )
        return {
            TopicPartition(topic.name, p.partition_index): p.offset
            for topic in response.topics
            for p in topic.partitions
            if p.error_code is ErrorCode.NONE
        }

    async def _read_timestamps(self, wanted: set[Position]) -> dict[Position, int | None]:
        """Read record timestamps. Offsets unchanged since the last scrape come first: stalled groups trigger alerts."""
        found: dict[Position, int | None] = {at: ms for at, ms in self._timestamps_ms.items() if at in wanted}
        missing = sorted(wanted - found.keys(), key=lambda position: position not in self._wanted_before)
        with trio.move_on_after(BUDGET_S):
            for position in missing[:READS_MAX]:
                with suppress(KafkaError, OSError):
                    found[position] = first_timestamp_ms(await self._read(*position))
        self._timestamps_ms = {at: ms for at, ms in found.items() if ms is not None}
        self._wanted_before = wanted
        return found

    async def _read(self, partition: TopicPartition, offset: int) -> bytes:
        """Read records at `offset` from the partition's leader. May raise `KafkaError` or OSError."""
        leader = self._leader(partition)
        if leader < 0:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE)
        if leader == self._metadata.node_id and (log := self._plane.partition(*partition)) is not None:
            read = partial(log.read_records, offset, max_bytes=PEEK_BYTES)
            return await trio.to_thread.run_sync(read, limiter=self._disk_threads[log.log_dir], abandon_on_cancel=True)
        requested = FetchPartition(partition=partition.partition, fetch_offset=offset, partition_max_bytes=PEEK_BYTES)
        topic_id = self._metadata.image.topic_ids[partition.topic]
        request = FetchRequest(topics=(FetchTopic(topic=partition.topic, topic_id=topic_id, partitions=(requested,)),))
        response = await self._peers.request(leader, ApiKey.FETCH, request)
        for topic in response.responses:
            for data in topic.partitions:
                if data.error_code is ErrorCode.NONE:
                    return bytes(data.records or b"")
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
