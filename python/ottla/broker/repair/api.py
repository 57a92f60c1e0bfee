"""ReadReplica: serves this broker's replicas to those that are being repaired."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from ottla._native import DataPlane, Partition, ReplicaReader
from ottla._protocol.messages.read_replica import (
    EpochStart,
    OffsetRange,
    ReadReplicaRequest,
    ReadReplicaResponse,
    ReplicaLog,
)
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError, code_of

READ_BYTES_MAX: Final = 4 << 20
"""The most that a response holds, unless its first batch is larger."""


@dataclass(slots=True)
class ReplicaApi:
    metadata: MetadataPublisher
    plane: DataPlane
    disk_threads: Sequence[trio.CapacityLimiter]

    async def handle_read_replica(self, context: RequestContext, request: ReadReplicaRequest) -> ReadReplicaResponse:
        try:
            return await self._read(self._partition(request), request)
        except (KafkaError, OSError) as error:
            return ReadReplicaResponse(error_code=code_of(error), error_message=str(error))

    def _partition(self, request: ReadReplicaRequest) -> Partition:
        topic = None if request.topic_id is None else self.metadata.image.topics.get(request.topic_id)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, "the topic's id is unknown")
        partition = self.plane.partition(topic.name, request.partition_index)
        # The log of an earlier topic with this name may still be open.
        if partition is None or partition.topic_id != topic.topic_id.bytes:
            raise KafkaError(ErrorCode.REPLICA_NOT_AVAILABLE, "its replica is not open")
        return partition

    async def _read(self, partition: Partition, request: ReadReplicaRequest) -> ReadReplicaResponse:
        threads = self.disk_threads[partition.log_dir]
        if request.must_verify:
            await in_thread(partial(partition.verify, request.first_offset), limiter=threads)
        if request.first_offset >= request.end_offset:
            return ReadReplicaResponse(log=describe(partition), next_offset=request.first_offset)
        max_bytes = min(max(request.max_bytes, 1), READ_BYTES_MAX)
        read = partial(ReplicaReader(partition).read, request.first_offset, request.end_offset, max_bytes)
        log, next_offset, records = await in_thread(read, limiter=threads)
        return ReadReplicaResponse(log=_replica_log(*log), next_offset=next_offset, records=records)


def describe(partition: Partition) -> ReplicaLog:
    """Return what a replica has on its disk. Raises `KafkaError` if its log is offline, closed or being rewritten."""
    return _replica_log(*ReplicaReader(partition).describe())


def _replica_log(
    start_offset: int,
    high_watermark: int,
    end_offset: int,
    epochs: Sequence[tuple[int, int]],
    corrupt: Sequence[tuple[int, int]],
) -> ReplicaLog:
    return ReplicaLog(
        start_offset=start_offset,
        high_watermark=high_watermark,
        end_offset=end_offset,
        epochs=tuple(EpochStart(leader_epoch=epoch, start_offset=offset) for epoch, offset in epochs),
        corrupt=tuple(OffsetRange(first_offset=first, end_offset=end) for first, end in corrupt),
    )
