"""DeleteRecords, DescribeLogDirs and AlterReplicaLogDirs."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import trio
from msgspec.structs import replace

from ottla._common.topics import is_internal
from ottla._native import DataPlane, Partition
from ottla._protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
)
from ottla._protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from ottla._protocol.messages.describe_log_dirs import (
    BucketUse,
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
    RemotePartition,
    StrayPartitions,
)
from ottla.broker.clock import wall_ms
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import map_in_slices, pause
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import same_directory
from ottla.broker.storage.log_moves import LogMoves
from ottla.broker.storage.report import StorageReport
from ottla.broker.storage.strays import StrayCounts
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError, code_of

log = EventLog("logs")

NO_LOW_WATERMARK: Final = -1
FOLLOWERS_CHECK_S: Final = 0.02
"""Polling interval for the followers' log start offsets, which they report in their fetches."""


class BucketReport(Protocol):
    """The source of Ottla's additions to DescribeLogDirs."""

    def describe_partition(self, topic: str, index: int) -> tuple[RemotePartition, ...]:
        """Return one entry if the partition is tiered or diskless, and otherwise none."""

    def describe_bucket(self) -> BucketUse: ...

    def size_from(self, topic: str, index: int, offset: int) -> tuple[int, int]:
        """Like `Partition.size_from`, from the object that contains `offset`. May raise `KafkaError`."""


@dataclass(slots=True)
class LogApi:
    metadata: MetadataPublisher
    plane: DataPlane
    log_moves: LogMoves
    log_dirs: Sequence[str]
    """The online log directories, in the data plane's order."""
    offline_log_dirs: Collection[str]
    disk_threads: Sequence[trio.CapacityLimiter]
    space_threads: Sequence[trio.CapacityLimiter]
    """One thread per log directory for free-space queries, so that they do not queue behind disk reads."""
    on_log_start: Callable[[str, int], None]
    strays: StrayCounts
    report: StorageReport
    bucket: BucketReport | None = None

    async def handle_delete_records(
        self, context: RequestContext, request: DeleteRecordsRequest
    ) -> DeleteRecordsResponse:
        topics: dict[str, dict[int, DeleteRecordsPartition]] = {}
        for topic in request.topics:
            # As in Kafka, the last entry wins if a partition is listed more than once.
            topics.setdefault(topic.name, {}).update((p.partition_index, p) for p in topic.partitions)
        deleted = {
            name: await map_in_slices(partial(self._delete, name), partitions.values())
            for name, partitions in topics.items()
            if partitions
        }
        deadline_s = trio.current_time() + request.timeout_ms / 1000
        find = self.plane.partition
        changed = [
            partition
            for topic, results in deleted.items()
            for result in results
            if result.error_code is ErrorCode.NONE and (partition := find(topic, result.partition_index))
        ]
        remote = [partition for partition in changed if partition.is_remote]
        await self._checkpoint(changed, deadline_s)
        response = DeleteRecordsResponse(
            topics=tuple(
                [
                    DeleteRecordsTopicResult(
                        name=name,
                        partitions=tuple(
                            [await self._deleted_on_all_replicas(name, each, deadline_s) for each in results]
                        ),
                    )
                    for name, results in deleted.items()
                ]
            )
        )
        await self._checkpoint(remote, deadline_s)  # their local starts have waited for an upload, or tiering's end
        return response

    async def _checkpoint(self, partitions: Sequence[Partition], deadline_s: float) -> None:
        """Checkpoint the new log start offsets, so that a crash does not restore the deleted records."""
        for log_dir in {partition.log_dir for partition in partitions}:
            # Ignore failures, because deleting records must work on a full disk. The periodic checkpoint retries, and
            # reports errors.
            with trio.move_on_at(deadline_s), suppress(KafkaError, OSError):
                await in_thread(partial(self.plane.write_checkpoints, log_dir), limiter=self.disk_threads[log_dir])

    async def _deleted_on_all_replicas(
        self, topic: str, result: DeleteRecordsPartitionResult, deadline_s: float
    ) -> DeleteRecordsPartitionResult:
        """Wait until the followers and the bucket have deleted the records, too."""
        await pause()
        partition = self.plane.partition(topic, result.partition_index)
        registration = self.metadata.image.partition(topic, result.partition_index)
        is_replicated = registration is not None and len(registration.replicas) > 1
        if result.error_code is not ErrorCode.NONE or partition is None or not (is_replicated or partition.is_remote):
            return result
        while (low_watermark := partition.low_watermark()) < result.low_watermark:
            if trio.current_time() >= deadline_s:
                return replace(result, low_watermark=NO_LOW_WATERMARK, error_code=ErrorCode.REQUEST_TIMED_OUT)
            await trio.sleep(FOLLOWERS_CHECK_S)
        try:
            partition.delete_records(result.low_watermark)  # raises for a former leader, which knows no followers
        except (KafkaError, OSError) as error:
            return replace(result, low_watermark=NO_LOW_WATERMARK, error_code=code_of(error))
        return replace(result, low_watermark=low_watermark)

    def _delete(self, topic: str, wanted: DeleteRecordsPartition) -> DeleteRecordsPartitionResult:
        partition = self.plane.partition(topic, wanted.partition_index)
        code, low_watermark = ErrorCode.NONE, NO_LOW_WATERMARK
        if partition is None:
            code = self.metadata.missing_error(topic, wanted.partition_index)
        elif is_internal(topic):
            code = ErrorCode.INVALID_TOPIC_EXCEPTION
        else:
            try:
                finished_offset = partition.retention_limit()
                low_watermark = partition.delete_records(wanted.offset)
                if low_watermark > finished_offset:
                    offsets = f"{finished_offset}-{low_watermark - 1}"
                    log.warning("queue_purged", topic=topic, partition=wanted.partition_index, offsets=offsets)
                self.on_log_start(topic, wanted.partition_index)
            except (KafkaError, OSError) as error:
                code = code_of(error)
        return DeleteRecordsPartitionResult(
            partition_index=wanted.partition_index, low_watermark=low_watermark, error_code=code
        )

    async def handle_describe_log_dirs(
        self, context: RequestContext, request: DescribeLogDirsRequest
    ) -> DescribeLogDirsResponse:
        wanted: dict[str, dict[int, None]] = {}
        if request.topics is None:
            wanted |= {topic.name: dict.fromkeys(topic.partitions) for topic in self.metadata.image.topics.values()}
        else:
            for topic in request.topics:  # merge the entries of each topic, and drop duplicate partitions
                await pause()
                wanted.setdefault(topic.topic, {}).update(dict.fromkeys(topic.partitions))
        bucket = self.bucket if request.include_remote else None
        found: dict[str, dict[str, list[DescribeLogDirsPartition]]] = {log_dir: {} for log_dir in self.log_dirs}
        for name, indexes in wanted.items():
            for index in indexes:
                await pause()
                partition = self.plane.partition(name, index)
                if partition is not None:
                    size = DescribeLogDirsPartition(partition_index=index, partition_size=partition.size_bytes())
                    remote = () if bucket is None else bucket.describe_partition(name, index)
                    found[self.log_dirs[partition.log_dir]].setdefault(name, []).append(replace(size, remote=remote))
                    future = self.log_moves.futures.get((name, index))
                    if future is not None and future.log_dir != partition.log_dir:
                        # Files are copied as bytes, so the lag in records is an estimate.
                        offsets, left = partition.offsets(), max(0, 1 - future.size_bytes / max(size.partition_size, 1))
                        lag = round(left * (offsets.log_end_offset - offsets.log_start_offset))
                        copy = replace(size, partition_size=future.size_bytes, offset_lag=lag, is_future_key=True)
                        found[self.log_dirs[future.log_dir]].setdefault(name, []).append(copy)
        described: dict[str, DescribeLogDirsResult] = {}

        async def describe(log_dir: str, threads: trio.CapacityLimiter) -> None:
            result = await in_thread(partial(_describe, log_dir, found[log_dir]), limiter=threads)
            count, size_bytes = self.strays.by_log_dir[log_dir]
            strays = (StrayPartitions(count=count, size_bytes=size_bytes),) if count and request.include_strays else ()
            described[log_dir] = replace(result, strays=strays)

        # A stalled disk may block, so query each directory concurrently in its own thread.
        async with trio.open_nursery() as nursery:
            for log_dir, threads in zip(self.log_dirs, self.space_threads, strict=True):
                nursery.start_soon(describe, log_dir, threads)
        offline = dict(self.plane.offline_log_dirs())
        results = [_offline(log_dir) if log_dir in offline else described[log_dir] for log_dir in self.log_dirs]
        results += map(_offline, self.offline_log_dirs)
        response = DescribeLogDirsResponse(results=tuple(results), bucket=(bucket.describe_bucket(),) if bucket else ())
        if request.include_storage:
            response = replace(response, storage=self.report.conditions(wall_ms()), scrub=self.report.scrub_progress())
        return response

    async def handle_alter_replica_log_dirs(
        self, context: RequestContext, request: AlterReplicaLogDirsRequest
    ) -> AlterReplicaLogDirsResponse:
        """Begin moves between this broker's log directories. DescribeLogDirs shows their progress."""
        wanted = {(t.name, index): to.path for to in request.dirs for t in to.topics for index in t.partitions}
        results: dict[str, list[AlterReplicaLogDirPartitionResult]] = {}
        for (name, index), path in wanted.items():
            await pause()
            code = await self._move(name, index, path)
            results.setdefault(name, []).append(
                AlterReplicaLogDirPartitionResult(partition_index=index, error_code=code)
            )
        return AlterReplicaLogDirsResponse(
            results=tuple(
                AlterReplicaLogDirTopicResult(topic_name=name, partitions=tuple(of)) for name, of in results.items()
            )
        )

    async def _move(self, topic: str, index: int, path: str) -> ErrorCode:
        log_dir = same_directory(path, (*self.log_dirs, *self.offline_log_dirs))
        if log_dir in self.offline_log_dirs or log_dir in dict(self.plane.offline_log_dirs()):
            return ErrorCode.KAFKA_STORAGE_ERROR
        if log_dir not in self.log_dirs:
            return ErrorCode.LOG_DIR_NOT_FOUND
        return await self.log_moves.request(topic, index, self.log_dirs.index(log_dir))


def _offline(log_dir: str) -> DescribeLogDirsResult:
    return DescribeLogDirsResult(log_dir=str(Path(log_dir).absolute()), error_code=ErrorCode.KAFKA_STORAGE_ERROR)


def _describe(log_dir: str, topics: Mapping[str, list[DescribeLogDirsPartition]]) -> DescribeLogDirsResult:
    path = str(Path(log_dir).absolute())  # a relative path means nothing to a remote client
    try:
        space = os.statvfs(log_dir)
    except OSError:
        return _offline(log_dir)
    return DescribeLogDirsResult(
        log_dir=path,
        topics=tuple(DescribeLogDirsTopic(name=name, partitions=tuple(found)) for name, found in topics.items()),
        total_bytes=space.f_blocks * space.f_frsize,
        usable_bytes=space.f_bavail * space.f_frsize,
    )
