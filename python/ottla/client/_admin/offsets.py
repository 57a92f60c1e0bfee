"""Offset lookups by timestamp, and the committed offsets of groups."""

from __future__ import annotations

import uuid
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

import anyio

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from ottla._protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from ottla._protocol.versions import ApiKey
from ottla.client._admin.arguments import checks_names
from ottla.client._names import topic_partitions
from ottla.client._network.network import RETRY_BACKOFF_MS, Network
from ottla.client._records import OffsetAndMetadata
from ottla.client._results import check_each, raise_each
from ottla.errors import ErrorCode, KafkaError

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3

SEARCHES_MAX: Final = 8
"""The number of partitions that `offsets_for_times` reads concurrently."""
OFFSET_COMMIT_VERSION_MAX = 9
OFFSET_FETCH_VERSION_MAX = 9
"""The last version that identifies topics by name."""


@dataclass(frozen=True, slots=True)
class ListedOffset:
    """The result of an offset lookup. `offset` and `timestamp_ms` are -1 if every record is older."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


@checks_names
class OffsetsClient:
    """`admin.offsets`: offset lookups and committed offsets."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.current_error: KafkaError | None = None
        """The error that currently delays `list_offsets`."""

    async def list_offsets(
        self, timestamps: Mapping[TopicPartition, int], *, read_committed: bool = False
    ) -> dict[TopicPartition, ListedOffset]:
        """Find the first offset at or after a timestamp in each partition (ListOffsets, KIP-79).

        The offset may be that of a transaction marker or of an aborted record. `offsets_for_times` skips those.

        Args:
            timestamps: By partition: Unix milliseconds, `EARLIEST`, `LATEST` or `MAX_TIMESTAMP` (KIP-734).
            read_committed: Treat the last stable offset as the end of the log.

        Returns:
            One entry for each partition.

        Raises:
            KafkaError: A lookup failed, or retries ran out. `errors` has the error of each partition.
        """

        async def once() -> dict[TopicPartition, ListedOffset]:
            found, failed = await self.list_offsets_once(timestamps, read_committed=read_committed)
            self.current_error = next(iter(failed.values()), None)
            raise_each(failed)
            return found

        return await self._network.retrying(once) if timestamps else {}

    async def offsets_for_times(
        self, timestamps: Mapping[TopicPartition, int], *, read_committed: bool = False
    ) -> dict[TopicPartition, int]:
        """Find the first record at or after a timestamp in each partition.

        ListOffsets also matches transaction markers, which have the broker's time and may precede many older records.
        This call reads on from its result, so it needs Read on the topics.

        Args:
            timestamps: By partition: Unix milliseconds.
            read_committed: Skip aborted records, and treat the last stable offset as the end of the log.

        Returns:
            By partition, the record's offset, or the end of the log if every record is older.

        Raises:
            KafkaError: A lookup failed, or retries ran out.
        """
        from ottla.client._network.peek import first_record_at  # an admin client rarely needs the Fetch messages

        # ListOffsets gives negative timestamps other meanings.
        times_ms = {partition: max(timestamp, 0) for partition, timestamp in timestamps.items()}
        # The ends come first, so that a record that arrives between the two lookups is not skipped.
        ends = await self.list_offsets(dict.fromkeys(times_ms, LATEST), read_committed=read_committed)
        starts = await self.list_offsets(times_ms, read_committed=read_committed)
        found = {partition: end.offset for partition, end in ends.items()}
        failed: dict[TopicPartition, KafkaError] = {}
        waiting = (partition for partition, start in starts.items() if start.offset >= 0)

        async def search() -> None:
            for at in waiting:
                offsets = range(starts[at].offset, ends[at].offset)
                try:
                    found[at] = await first_record_at(
                        self._network, at, offsets, times_ms[at], read_committed=read_committed
                    )
                except KafkaError as error:
                    failed[at] = error
                    searches.cancel_scope.cancel()

        async with anyio.create_task_group() as searches:
            for _ in range(min(len(starts), SEARCHES_MAX)):
                searches.start_soon(search)
        raise_each(failed)
        return found

    async def list_offsets_with_retries(
        self, timestamps: Mapping[TopicPartition, int], *, retry_timeout_ms: int
    ) -> tuple[dict[TopicPartition, ListedOffset], dict[TopicPartition, KafkaError]]:
        """Like `list_offsets`, but retry for at most `retry_timeout_ms` and return partial results.

        Returns:
            The offsets that were found, and the errors of the other partitions.

        Raises:
            ConnectionLost: A leader did not respond.
        """
        found: dict[TopicPartition, ListedOffset] = {}
        failed: dict[TopicPartition, KafkaError] = {}
        deadline = anyio.current_time() + retry_timeout_ms / 1000
        while True:
            missing = {partition: timestamp for partition, timestamp in timestamps.items() if partition not in found}
            listed, failed = await self.list_offsets_once(missing, read_committed=False)
            found |= listed
            if not any(error.retriable for error in failed.values()) or anyio.current_time() >= deadline:
                return found, failed
            await anyio.sleep(RETRY_BACKOFF_MS / 1000)

    async def list_offsets_once(
        self, timestamps: Mapping[TopicPartition, int], *, read_committed: bool
    ) -> tuple[dict[TopicPartition, ListedOffset], dict[TopicPartition, KafkaError]]:
        """Like `list_offsets`, but without retries.

        Returns:
            The offsets that were found, and the errors of the other partitions.

        Raises:
            ConnectionLost: A leader did not respond.
        """
        missing = {p.topic for p in timestamps if self._network.view.leader(p) is None}
        if missing:
            await self._network.refresh(missing)
        found: dict[TopicPartition, ListedOffset] = {}
        failed: dict[TopicPartition, KafkaError] = {}
        by_leader: dict[int, dict[str, list[ListOffsetsPartition]]] = {}
        for partition, timestamp in timestamps.items():
            leader = self._network.view.leader(partition)
            if leader is None and partition.topic in self._network.view.errors:
                failed[partition] = self._network.view.error_of(partition.topic)
                continue
            if leader is None:
                failed[partition] = KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{partition} has no leader")
                continue
            entry = ListOffsetsPartition(partition_index=partition.partition, timestamp=timestamp)
            by_leader.setdefault(leader, {}).setdefault(partition.topic, []).append(entry)
        for leader, topics in by_leader.items():
            request = ListOffsetsRequest(
                replica_id=-1,
                isolation_level=int(read_committed),
                topics=tuple(ListOffsetsTopic(name=t, partitions=tuple(ps)) for t, ps in topics.items()),
            )
            response: ListOffsetsResponse = await self._network.send(leader, ApiKey.LIST_OFFSETS, request)
            for topic in response.topics:
                for p in topic.partitions:
                    at = TopicPartition(topic.name, p.partition_index)
                    if p.error_code is ErrorCode.NONE:
                        found[at] = ListedOffset(p.offset, p.timestamp, p.leader_epoch)
                    else:
                        failed[at] = KafkaError(p.error_code, f"ListOffsets {at}: {p.error_code.name}")
        stale = {partition.topic for partition, error in failed.items() if error.retriable}
        if stale:
            await self._network.refresh(stale)
        return found, failed

    async def committed(
        self,
        group_id: str,
        partitions: TopicPartition | Collection[TopicPartition] | None = None,
        *,
        require_stable: bool = True,
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return a group's committed offsets (OffsetFetch). Partitions without one are omitted.

        Args:
            group_id: The group.
            partitions: The partitions to query. `None` queries all.
            require_stable: Wait for open transactions that hold newer offsets (KIP-447). A consumer that resumes from
                the offsets needs this. A monitoring tool does not, and a busy application would keep it waiting.

        Raises:
            KafkaError: The coordinator rejected the request, or retries ran out.
        """
        topics: tuple[OffsetFetchRequestTopics, ...] | None = None
        if partitions is not None:
            by_topic: dict[str, list[int]] = {}
            for topic, index in topic_partitions(partitions):
                by_topic.setdefault(topic, []).append(index)
            topics = tuple(OffsetFetchRequestTopics(name=t, partition_indexes=tuple(i)) for t, i in by_topic.items())
        request = OffsetFetchRequest(
            groups=(OffsetFetchRequestGroup(group_id=group_id, topics=topics, member_epoch=-1),),
            require_stable=require_stable,
        )

        async def once() -> dict[TopicPartition, OffsetAndMetadata]:
            node_id = await self._network.coordinator(group_id)
            response: OffsetFetchResponse = await self._network.send(
                node_id, ApiKey.OFFSET_FETCH, request, version_max=OFFSET_FETCH_VERSION_MAX
            )
            group = response.groups[0]
            self._check(group.error_code, group_id, "OffsetFetch")
            found = {}
            for topic in group.topics:
                for p in topic.partitions:
                    self._check(p.error_code, group_id, f"OffsetFetch {topic.name}-{p.partition_index}")
                    if p.committed_offset >= 0:
                        found[TopicPartition(topic.name, p.partition_index)] = OffsetAndMetadata(
                            p.committed_offset, p.committed_leader_epoch, p.metadata or ""
                        )
            return found

        return await self._network.retrying(once)

    async def commit(
        self,
        group_id: str,
        offsets: Mapping[TopicPartition, OffsetAndMetadata],
        *,
        generation_id: int = -1,
        member_id: str = "",
        group_instance_id: str | None = None,
        topic_ids: Mapping[str, uuid.UUID] | None = None,
    ) -> None:
        """Commit offsets in a single attempt (OffsetCommit).

        Args:
            group_id: The group.
            offsets: The next offset to read, by partition.
            generation_id: The member's generation or epoch.
            member_id: The committing member. Without one, the group must be empty.
            group_instance_id: The id of a static member (KIP-345).
            topic_ids: The id of each topic. A broker that supports OffsetCommit 10 then rejects the offsets of a
                deleted or recreated topic with `UNKNOWN_TOPIC_ID`.

        Raises:
            KafkaError: `errors` has the error of each rejected partition.
        """
        by_topic: dict[str, list[OffsetCommitRequestPartition]] = {}
        for (topic, index), offset in offsets.items():
            by_topic.setdefault(topic, []).append(
                OffsetCommitRequestPartition(
                    partition_index=index,
                    committed_offset=offset.offset,
                    committed_leader_epoch=offset.leader_epoch,
                    committed_metadata=offset.metadata,
                )
            )
        ids = topic_ids or {}
        request = OffsetCommitRequest(
            group_id=group_id,
            generation_id_or_member_epoch=generation_id,
            member_id=member_id,
            group_instance_id=group_instance_id,
            topics=tuple(
                OffsetCommitRequestTopic(name=t, topic_id=ids.get(t), partitions=tuple(ps))
                for t, ps in by_topic.items()
            ),
        )
        node_id = await self._network.coordinator(group_id)
        version_max = OFFSET_COMMIT_VERSION_MAX + (bool(ids) and by_topic.keys() <= ids.keys())
        response: OffsetCommitResponse = await self._network.send(
            node_id, ApiKey.OFFSET_COMMIT, request, version_max=version_max
        )
        names: dict[uuid.UUID | None, str] = {topic_id: name for name, topic_id in ids.items()}
        rows = {
            TopicPartition(t.name or names.get(t.topic_id, ""), p.partition_index): p
            for t in response.topics
            for p in t.partitions
        }
        if any(row.error_code.retriable for row in rows.values()):
            self._network.invalidate_coordinator(group_id)
        check_each(rows, f"OffsetCommit of group {group_id!r} for")

    def _check(self, code: ErrorCode, group_id: str, doing: str) -> None:
        if code in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE):
            self._network.invalidate_coordinator(group_id)
        if code is not ErrorCode.NONE:
            raise KafkaError(code, f"{doing} of group {group_id!r}: {code.name}")
