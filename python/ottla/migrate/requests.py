"""The requests of a migration: to the leaders of partitions, and to the target about its read-only topics."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol, TypeVar

import anyio

from ottla._common.backoff import backoff
from ottla._protocol.messages.alter_mirror_state import AlterMirrorStateRequest, MirrorNote, MirrorTopicUpdate
from ottla._protocol.messages.append_mirror_batches import AppendMirrorBatchesRequest, MirrorAppend, MirrorAppendTopic
from ottla._protocol.messages.create_mirror_topics import CreatableMirrorTopic, CreateMirrorTopicsRequest
from ottla._protocol.messages.describe_mirrors import DescribeMirrorsRequest, DescribeMirrorsResponse
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla._protocol.messages.promote_mirror_topics import PromotableTopic, PromoteMirrorTopicsRequest
from ottla._protocol.versions import ApiKey
from ottla.client import TopicPartition
from ottla.errors import ErrorCode, KafkaError

T = TypeVar("T")
ANY_BROKER: Final = -1
RETRY_S: Final = 30.0
BROKER_TIMEOUT_MS: Final = 20_000
"""How long the target may wait for its replicas or its controller. It is below the client's timeout."""
CHANGES_PER_REQUEST: Final = 500

Rows = dict[TopicPartition, Any]
"""For each partition, its row of the response, or a `KafkaError`."""


class Cluster(Protocol):
    """The part of a client's `Network` that the copy uses. The simulation has its own."""

    @property
    def view(self) -> Any: ...
    async def send(self, node_id: int, api: ApiKey, message: Any, /) -> Any: ...
    async def refresh(self, topics: Collection[str] | None, /) -> None: ...


def slices(items: Sequence[T], size: int = CHANGES_PER_REQUEST) -> Iterator[Sequence[T]]:
    return (items[first : first + size] for first in range(0, len(items), size))


def error_of(row: Any) -> KafkaError | None:
    code = getattr(row, "error_code", ErrorCode.NONE)
    return None if code is ErrorCode.NONE else KafkaError(code, getattr(row, "error_message", None) or code.name)


async def to_leaders(
    cluster: Cluster,
    api: ApiKey,
    rows: Mapping[TopicPartition, T],
    build: Callable[[Iterable[tuple[str, tuple[T, ...]]]], Any],
    names: Mapping[uuid.UUID, str] | None = None,
) -> Rows:
    """Send each leader its rows, concurrently and without retries. `names` is for responses that have topic ids."""
    found: Rows = {}
    by_leader: dict[int, dict[str, list[T]]] = {}
    led: dict[int, list[TopicPartition]] = {}
    for at, row in rows.items():
        if (leader := cluster.view.leader(at)) is None:
            code = cluster.view.errors.get(at.topic, ErrorCode.LEADER_NOT_AVAILABLE)
            found[at] = KafkaError(code, code.name)
        else:
            by_leader.setdefault(leader, {}).setdefault(at.topic, []).append(row)
            led.setdefault(leader, []).append(at)

    async def send(leader: int) -> None:
        try:
            response = await cluster.send(leader, api, build((t, tuple(r)) for t, r in by_leader[leader].items()))
            if error := error_of(response):
                raise error
        except KafkaError as error:
            found.update(dict.fromkeys(led[leader], error))
            return
        for topic in response.responses if api is ApiKey.FETCH else response.topics:
            name = getattr(topic, "name", None) or topic.topic or (names or {}).get(topic.topic_id, "")
            for row in topic.partitions:
                index = row.partition if api is ApiKey.OFFSET_FOR_LEADER_EPOCH else row.partition_index
                is_mismatch = api is ApiKey.APPEND_MIRROR_BATCHES and row.error_code is ErrorCode.OFFSET_OUT_OF_RANGE
                found[TopicPartition(name, index)] = row if is_mismatch else error_of(row) or row
        if omitted := [at for at in led[leader] if at not in found]:
            await anyio.sleep(min(response.throttle_time_ms / 1000, RETRY_S))
            found.update(dict.fromkeys(omitted, KafkaError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, "a quota applies")))

    async with anyio.create_task_group() as tasks:
        for leader in by_leader:
            tasks.start_soon(send, leader)
    return {at: found[at] for at in rows}


async def list_offsets(cluster: Cluster, partitions: Iterable[TopicPartition], timestamp: int) -> Rows:
    rows = {at: ListOffsetsPartition(partition_index=at.partition, timestamp=timestamp) for at in partitions}

    def build(topics: Iterable[tuple[str, tuple[ListOffsetsPartition, ...]]]) -> Any:
        named = tuple(ListOffsetsTopic(name=name, partitions=each) for name, each in topics)
        return ListOffsetsRequest(replica_id=-1, topics=named)

    return await to_leaders(cluster, ApiKey.LIST_OFFSETS, rows, build)


async def epoch_ends(cluster: Cluster, epochs: Mapping[TopicPartition, tuple[int, int]]) -> Rows:
    """Find where leader epochs end. Each partition has its current epoch, or -1, and the epoch to look up."""
    rows = {
        at: OffsetForLeaderPartition(partition=at.partition, current_leader_epoch=current, leader_epoch=epoch)
        for at, (current, epoch) in epochs.items()
    }

    def build(topics: Iterable[tuple[str, tuple[OffsetForLeaderPartition, ...]]]) -> Any:
        named = tuple(OffsetForLeaderTopic(topic=name, partitions=each) for name, each in topics)
        return OffsetForLeaderEpochRequest(replica_id=-1, topics=named)

    return await to_leaders(cluster, ApiKey.OFFSET_FOR_LEADER_EPOCH, rows, build)


async def fetch(
    cluster: Cluster,
    rows: Mapping[TopicPartition, FetchPartition],
    ids: Mapping[str, uuid.UUID],
    *,
    bytes_max: int,
    wait_ms: int = 0,
) -> Rows:
    """Fetch committed batches by topic id, so that no response comes from a re-created topic."""

    def build(topics: Iterable[tuple[str, tuple[FetchPartition, ...]]]) -> Any:
        named = tuple(FetchTopic(topic=name, topic_id=ids[name], partitions=each) for name, each in topics)
        return FetchRequest(max_wait_ms=wait_ms, min_bytes=1, max_bytes=bytes_max, isolation_level=1, topics=named)

    return await to_leaders(cluster, ApiKey.FETCH, rows, build, {value: name for name, value in ids.items()})


async def append(cluster: Cluster, rows: Mapping[TopicPartition, MirrorAppend], ids: Mapping[str, uuid.UUID]) -> Rows:
    """Append conditionally. A row with OFFSET_OUT_OF_RANGE is returned as it is, since it has the log's end."""

    def build(topics: Iterable[tuple[str, tuple[MirrorAppend, ...]]]) -> Any:
        named = tuple(MirrorAppendTopic(name=name, topic_id=ids[name], partitions=each) for name, each in topics)
        return AppendMirrorBatchesRequest(topics=named, timeout_ms=BROKER_TIMEOUT_MS)

    return await to_leaders(cluster, ApiKey.APPEND_MIRROR_BATCHES, rows, build)


class Mirrors:
    """The target's read-only copies of one source. All requests are idempotent, are retried, and raise KafkaError."""

    def __init__(self, cluster: Cluster, source_cluster_id: str) -> None:
        self.cluster, self.source_cluster_id = cluster, source_cluster_id

    async def _send(self, api: ApiKey, request: Any, node_id: int = ANY_BROKER) -> Any:
        deadline, delays = anyio.current_time() + RETRY_S, backoff(0.05, 1.0)
        while True:
            try:
                response = await self.cluster.send(node_id, api, request)
                if error := error_of(response):
                    raise KafkaError(error.code, f"the target: {error}")
                return response
            except KafkaError as error:
                if not error.retriable or node_id != ANY_BROKER or anyio.current_time() > deadline:
                    raise
            await anyio.sleep(next(delays))

    async def describe(self, names: Collection[str] | None = None, *, notes: bool = False) -> DescribeMirrorsResponse:
        """Describe these copies, or all, from whichever source."""
        request = DescribeMirrorsRequest(
            names=None if names is None else tuple(sorted(names)),
            notes_of_cluster_id=self.source_cluster_id if notes else None,
            is_consistent=True,
        )
        response: DescribeMirrorsResponse = await self._send(ApiKey.DESCRIBE_MIRRORS, request)
        return response

    async def create(
        self, topics: Sequence[CreatableMirrorTopic], *, validate_only: bool = False
    ) -> dict[str, KafkaError]:
        """Create copies, or add partitions to them. Return the errors by topic."""
        rows = []
        for some in slices(topics):
            request = CreateMirrorTopicsRequest(
                source_cluster_id=self.source_cluster_id,
                topics=tuple(some),
                timeout_ms=BROKER_TIMEOUT_MS,
                validate_only=validate_only,
            )
            rows += (await self._send(ApiKey.CREATE_MIRROR_TOPICS, request)).topics
        return {row.name: error for row in rows if (error := error_of(row))}

    async def store(
        self, topics: Sequence[MirrorTopicUpdate] = (), notes: Mapping[str, str | None] | None = None
    ) -> dict[str, KafkaError]:
        """Store notes, and then the state of partitions, in the target's metadata. Return the errors by topic."""
        listed = [MirrorNote(key=key, value=value) for key, value in (notes or {}).items()]
        rows = []
        parts: list[dict[str, Any]] = [{"notes": tuple(some)} for some in slices(listed)]
        for part in parts + [{"topics": tuple(some)} for some in slices(topics)]:
            request = AlterMirrorStateRequest(
                source_cluster_id=self.source_cluster_id, timeout_ms=BROKER_TIMEOUT_MS, **part
            )
            rows += (await self._send(ApiKey.ALTER_MIRROR_STATE, request)).topics
        return {row.name: error for row in rows if (error := error_of(row))}

    async def promote(self, ids: Mapping[str, uuid.UUID | None]) -> None:
        """Make all these copies writable or none, and wait until each live broker knows."""
        topics = tuple(PromotableTopic(name=name, topic_id=topic_id) for name, topic_id in ids.items())
        request = PromoteMirrorTopicsRequest(topics=topics, timeout_ms=BROKER_TIMEOUT_MS)
        for row in (await self._send(ApiKey.PROMOTE_MIRROR_TOPICS, request)).topics:
            if error := error_of(row):
                raise KafkaError(error.code, f"the target does not promote {row.name}: {error}")
        for node_id in list(self.cluster.view.brokers):
            try:
                await self._send(ApiKey.DESCRIBE_MIRRORS, DescribeMirrorsRequest(names=(), is_consistent=True), node_id)
            except KafkaError:
                continue  # a broker that is down reads the promotion before it serves again
