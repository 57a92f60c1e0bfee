"""ListOffsets and OffsetForLeaderEpoch: offset lookup and log divergence detection."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from ottla._native import DataPlane
from ottla._protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from ottla._protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import map_in_slices, offload, pause
from ottla.broker.storage.reads import through_bucket
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError, code_of

if TYPE_CHECKING:
    from ottla._native import Partition

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3
EARLIEST_LOCAL: Final = -4
LATEST_TIERED: Final = -5
EARLIEST_PENDING_UPLOAD: Final = -6

_FROM_VERSION: Final = {
    LATEST: 1,
    EARLIEST: 1,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
"""The first API version that supports each special timestamp."""
_OFFSET_NOT_AVAILABLE_FROM_VERSION: Final = 5
_ISOLATION_LEVELS: Final = (0, 1)
DOWNLOAD_WAIT_S: Final = 3.0
"""How long a request waits for the bucket. After the retriable error, the search continues for the next request."""


@dataclass(slots=True)
class OffsetApi:
    metadata: MetadataPublisher
    plane: DataPlane
    disk_threads: Sequence[trio.CapacityLimiter]
    figures: Mapping[int, Callable[[Partition], Awaitable[int]]] = field(default_factory=dict)
    """Ottla's own special timestamps, each with the function whose result is returned as the offset."""

    async def handle_list_offsets(self, context: RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse:
        counts = await offload(
            lambda: Counter((t.name, p.partition_index) for t in request.topics for p in t.partitions)
        )
        until_s = trio.current_time() + DOWNLOAD_WAIT_S
        topics: dict[str, list[ListOffsetsPartitionResponse]] = {}
        for topic in request.topics:
            await pause()
            responses = topics.setdefault(topic.name, [])
            for wanted in topic.partitions:
                await pause()
                # a partition that is listed repeatedly gets a single error
                count = counts.pop((topic.name, wanted.partition_index), 0)
                if count > 1:
                    responses.append(_failed(wanted, ErrorCode.INVALID_REQUEST))
                elif count:
                    responses.append(
                        await self._list_offset(context, topic.name, wanted, request.isolation_level, until_s)
                    )
        return ListOffsetsResponse(
            topics=tuple(
                ListOffsetsTopicResponse(name=name, partitions=tuple(found)) for name, found in topics.items() if found
            )
        )

    async def _list_offset(
        self, context: RequestContext, topic: str, wanted: ListOffsetsPartition, isolation_level: int, until_s: float
    ) -> ListOffsetsPartitionResponse:
        if isolation_level not in _ISOLATION_LEVELS:
            return _failed(wanted, ErrorCode.UNKNOWN_SERVER_ERROR)
        figure = self.figures.get(wanted.timestamp)
        if wanted.timestamp < 0 and context.version < _FROM_VERSION.get(wanted.timestamp, math.inf) and not figure:
            return _failed(wanted, ErrorCode.UNSUPPORTED_VERSION)
        partition = self.plane.partition(topic, wanted.partition_index)
        if partition is None:
            return _failed(wanted, self.metadata.missing_error(topic, wanted.partition_index))
        try:
            if figure is not None:
                partition.list_offset(EARLIEST, current_leader_epoch=wanted.current_leader_epoch)  # only the leader
                offset = await figure(partition)
                return ListOffsetsPartitionResponse(partition_index=wanted.partition_index, offset=offset)
            threads = self.disk_threads[partition.log_dir]
            look_up = partial(_look_up, partition, wanted, isolation_level, threads)
            wait_s = until_s - trio.current_time()
            timestamp, offset, leader_epoch = await through_bucket(look_up, wait_s=wait_s)
        except (KafkaError, OSError) as error:
            code = code_of(error)
            if code is ErrorCode.OFFSET_NOT_AVAILABLE and context.version < _OFFSET_NOT_AVAILABLE_FROM_VERSION:
                code = ErrorCode.LEADER_NOT_AVAILABLE
            return _failed(wanted, code)
        return ListOffsetsPartitionResponse(
            partition_index=wanted.partition_index, timestamp=timestamp, offset=offset, leader_epoch=leader_epoch
        )

    async def handle_offset_for_leader_epoch(
        self, context: RequestContext, request: OffsetForLeaderEpochRequest
    ) -> OffsetForLeaderEpochResponse:
        topics = []
        for topic in request.topics:
            await pause()
            partitions = await map_in_slices(partial(self._epoch_end, topic.topic), topic.partitions)
            topics.append(OffsetForLeaderTopicResult(topic=topic.topic, partitions=partitions))
        return OffsetForLeaderEpochResponse(topics=tuple(topics))

    def _epoch_end(self, topic: str, wanted: OffsetForLeaderPartition) -> EpochEndOffset:
        partition = self.plane.partition(topic, wanted.partition)
        if partition is None:
            code = self.metadata.missing_error(topic, wanted.partition)
            return EpochEndOffset(partition=wanted.partition, error_code=code)
        try:
            epoch, end_offset = partition.end_offset_for_epoch(
                wanted.leader_epoch, current_leader_epoch=wanted.current_leader_epoch
            )
        except (KafkaError, OSError) as error:
            return EpochEndOffset(partition=wanted.partition, error_code=code_of(error))
        return EpochEndOffset(partition=wanted.partition, leader_epoch=epoch, end_offset=end_offset)


async def _look_up(
    partition: Partition, wanted: ListOffsetsPartition, isolation_level: int, threads: trio.CapacityLimiter
) -> tuple[int, int, int]:
    look_up = partial(
        partition.list_offset,
        wanted.timestamp,
        isolation_level=isolation_level,
        current_leader_epoch=wanted.current_leader_epoch,
    )
    if wanted.timestamp >= 0 or wanted.timestamp == MAX_TIMESTAMP:
        # This lookup reads and may decompress a batch, so run it in a thread.
        return await in_thread(look_up, limiter=threads)
    return look_up()


def _failed(wanted: ListOffsetsPartition, code: ErrorCode) -> ListOffsetsPartitionResponse:
    return ListOffsetsPartitionResponse(partition_index=wanted.partition_index, error_code=code)
