"""The requests of `ottla migrate`. The controller decides all but the append. See docs/decisions/mirroring.md."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import trio
from msgspec.structs import replace

from ottla._protocol.codec import response_class
from ottla._protocol.messages.alter_mirror_state import AlterMirrorStateRequest, MirrorNote, SourceEpoch
from ottla._protocol.messages.append_mirror_batches import (
    AppendMirrorBatchesRequest,
    AppendMirrorBatchesResponse,
    MirrorAppend,
    MirrorAppendResult,
    MirrorAppendTopic,
    MirrorAppendTopicResult,
)
from ottla._protocol.messages.create_mirror_topics import CreateMirrorTopicsRequest
from ottla._protocol.messages.describe_mirrors import (
    DescribedMirrorPartition,
    DescribedMirrorTopic,
    DescribeMirrorsRequest,
    DescribeMirrorsResponse,
)
from ottla._protocol.messages.promote_mirror_topics import PromoteMirrorTopicsRequest
from ottla.broker.clock import wall_ms
from ottla.broker.config import ResourceType
from ottla.broker.config.mirror import SOURCE_CLUSTER, base_epoch, is_read_only
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core import mirrors
from ottla.broker.metadata.core.image import MetadataImage, TopicImage
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import pause
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition, PendingAppend

CATCH_UP_S: Final = 10.0
"""How long a consistent DescribeMirrors request waits for the controller."""
RECHECK_S: Final = 0.5
"""How often a waiting append is checked without a notification, which a deleted partition does not send."""
_NOT_LEADER: Final = (ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.UNKNOWN_LEADER_EPOCH)
"""The data plane has a newer role than the published metadata."""


class _Appended(NamedTuple):
    partition: Partition
    pending: PendingAppend
    start_offset: int
    """The log start offset before the append."""


@dataclass(slots=True)
class MirrorApi:
    metadata: MetadataPublisher
    controller: ControllerChannel
    plane: DataPlane
    disk_threads: Sequence[trio.CapacityLimiter]
    waiting: dict[tuple[str, int], list[trio.Event]]
    """The events to set when a partition's high watermark moves."""

    async def handle_create_mirror_topics(self, context: RequestContext, request: CreateMirrorTopicsRequest) -> Any:
        return await self._forward(context, request, request.timeout_ms)

    async def handle_alter_mirror_state(self, context: RequestContext, request: AlterMirrorStateRequest) -> Any:
        return await self._forward(context, replace(request, now_ms=wall_ms()), request.timeout_ms)

    async def handle_promote_mirror_topics(self, context: RequestContext, request: PromoteMirrorTopicsRequest) -> Any:
        return await self._forward(context, request, request.timeout_ms)

    async def _forward(self, context: RequestContext, request: Any, timeout_ms: int) -> Any:
        failed = KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The request timed out. The change may still complete.")
        with trio.move_on_after(max(timeout_ms, 0) / 1000):
            try:
                return await self.controller.handle(request)
            except KafkaError as error:
                failed = error
        return response_class(context.api)(error_code=failed.code, error_message=failed.message)

    async def handle_describe_mirrors(
        self, context: RequestContext, request: DescribeMirrorsRequest
    ) -> DescribeMirrorsResponse:
        if request.is_consistent and not await self._catch_up():
            text = "The broker cannot reach the active controller."
            return DescribeMirrorsResponse(error_code=ErrorCode.REQUEST_TIMED_OUT, error_message=text)
        image, topics = self.metadata.image, []
        for name in sorted(image.topic_ids if request.names is None else set(request.names)):
            await pause()
            if (topic := image.topic(name)) is not None and SOURCE_CLUSTER in image.config(ResourceType.TOPIC, name):
                topics.append(_described(image, topic))
        cluster_id = request.notes_of_cluster_id
        notes = {} if cluster_id is None else mirrors.notes_of(image.configs, cluster_id)
        return DescribeMirrorsResponse(
            now_ms=wall_ms(),
            topics=tuple(topics),
            notes=tuple(MirrorNote(key=key, value=value) for key, value in sorted(notes.items())),
        )

    async def _catch_up(self) -> bool:
        with trio.move_on_after(CATCH_UP_S):
            if await self.controller.catch_up():
                await self.metadata.wait_published(self.metadata.committed_offset)
                return True
        return False

    async def handle_append_mirror_batches(
        self, context: RequestContext, request: AppendMirrorBatchesRequest
    ) -> AppendMirrorBatchesResponse:
        deadline_s = trio.current_time() + request.timeout_ms / 1000
        outcomes: list[_Appended | MirrorAppendResult] = []
        with ExitStack() as watches:
            for topic in request.topics:
                for wanted in topic.partitions:
                    await pause()
                    outcomes.append(self._append(topic, wanted, watches))
            results = iter([await self._result(outcome, deadline_s) for outcome in outcomes])
        appended = (outcome for outcome in outcomes if isinstance(outcome, _Appended))
        for log_dir in {p.log_dir for p, _, start_offset in appended if p.offsets().log_start_offset > start_offset}:
            # As for DeleteRecords: a crash must not restore what the source has deleted.
            with trio.move_on_at(deadline_s), suppress(KafkaError, OSError):
                await in_thread(partial(self.plane.write_checkpoints, log_dir), limiter=self.disk_threads[log_dir])
        return AppendMirrorBatchesResponse(
            topics=tuple(
                MirrorAppendTopicResult(name=topic.name, partitions=tuple(next(results) for _ in topic.partitions))
                for topic in request.topics
            )
        )

    def _append(
        self, topic: MirrorAppendTopic, wanted: MirrorAppend, watches: ExitStack
    ) -> _Appended | MirrorAppendResult:
        index = wanted.partition_index
        partition = self.plane.partition(topic.name, index)
        try:
            leader_epoch = self._read_only_epoch(topic, index)
            if partition is None or topic.topic_id is None or partition.topic_id != topic.topic_id.bytes:
                raise KafkaError(self.metadata.missing_error(topic.name, index))
            start_offset = partition.offsets().log_start_offset
            if wanted.expected_end_offset >= 0:
                partition.watch()
                watches.callback(partition.watch, False)
            pending = partition.append_mirrored(
                wanted.records,
                expected=(leader_epoch, wanted.expected_end_offset),
                end_offset=wanted.end_offset,
                log_start_offset=wanted.log_start_offset,
                wall_ms=wall_ms(),
            )
        except KafkaError as error:
            return _failed(index, error, partition)
        return _Appended(partition, pending, start_offset)

    def _read_only_epoch(self, wanted: MirrorAppendTopic, index: int) -> int:
        """Return a leader epoch in which the partition is read-only. The data plane rejects it after a promotion."""
        image, name = self.metadata.image, wanted.name
        topic = image.topic(name)
        if topic is None or index not in topic.partitions:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The target has no partition {name}-{index}.")
        if topic.topic_id != wanted.topic_id:
            raise KafkaError(ErrorCode.INCONSISTENT_TOPIC_ID, f"The topic {name} has another id in the target.")
        if not is_read_only(image.config(ResourceType.TOPIC, name)):
            text = f"The topic {name} is writable in the target, so no more records can be copied into it."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)
        return topic.partitions[index].leader_epoch

    async def _result(self, outcome: _Appended | MirrorAppendResult, deadline_s: float) -> MirrorAppendResult:
        """Wait until all in-sync replicas have the append."""
        if isinstance(outcome, MirrorAppendResult):
            return outcome
        partition, pending, _ = outcome
        try:
            while not pending.is_committed():
                if trio.current_time() >= deadline_s:
                    raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The in-sync replicas do not have the records yet.")
                await self._wait_moved((partition.topic, partition.partition), deadline_s)
        except KafkaError as error:
            return _failed(partition.partition, error, partition)
        return _with_offsets(MirrorAppendResult(partition_index=partition.partition), partition)

    async def _wait_moved(self, at: tuple[str, int], deadline_s: float) -> None:
        moved = trio.Event()
        self.waiting.setdefault(at, []).append(moved)
        try:
            with trio.move_on_at(min(deadline_s, trio.current_time() + RECHECK_S)):
                await moved.wait()
        finally:
            self.waiting[at].remove(moved)
            if not self.waiting[at]:
                del self.waiting[at]


def _failed(index: int, error: KafkaError, partition: Partition | None) -> MirrorAppendResult:
    code = ErrorCode.NOT_LEADER_OR_FOLLOWER if error.code in _NOT_LEADER else error.code
    result = MirrorAppendResult(partition_index=index, error_code=code, error_message=error.message)
    return _with_offsets(result, partition) if partition and code is ErrorCode.OFFSET_OUT_OF_RANGE else result


def _with_offsets(result: MirrorAppendResult, partition: Partition) -> MirrorAppendResult:
    offsets = partition.offsets()
    return replace(
        result,
        log_start_offset=offsets.log_start_offset,
        high_watermark=offsets.high_watermark,
        log_end_offset=offsets.log_end_offset,
    )


def _described(image: MetadataImage, topic: TopicImage) -> DescribedMirrorTopic:
    overrides = image.config(ResourceType.TOPIC, topic.name)

    def partition(index: int) -> DescribedMirrorPartition:
        epochs = mirrors.source_epochs_of(image.configs, topic.topic_id, index)
        return DescribedMirrorPartition(
            partition_index=index,
            source_epochs=tuple(SourceEpoch(epoch=epoch, start_offset=offset) for epoch, offset in epochs),
            **mirrors.progress_of(image.configs, topic.topic_id, index)._asdict(),
        )

    return DescribedMirrorTopic(
        name=topic.name,
        topic_id=topic.topic_id,
        source_cluster_id=overrides[SOURCE_CLUSTER],
        base_epoch=base_epoch(overrides),
        is_promoted=not is_read_only(overrides),
        partitions=tuple(map(partition, sorted(topic.partitions))),
    )
