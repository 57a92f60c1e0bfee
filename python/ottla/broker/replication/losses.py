"""Finds the unsynced partitions whose new leader may lack committed records, and has the controller record where.

See docs/decisions/stored-pointers.md.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import trio

from ottla._common.storage_conditions import ConditionKind
from ottla._protocol.messages.describe_log_dirs import StorageCondition
from ottla.broker.clock import wall_ms
from ottla.broker.config import ResourceType
from ottla.broker.config.sync import can_lose_tail
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.image import PartitionRegistration, Replica, TopicImage
from ottla.broker.metadata.core.loss_points import (
    LOSS_POINTS,
    LossCause,
    LossPoint,
    LossPointsRequest,
    PartitionLoss,
    loss_points,
)
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.report import StorageReport
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition
    from ottla._native._types import LogDirInfo

log = EventLog("losses")

LOSSES_PER_REQUEST: Final = 1000
RETRY_S: Final = 0.2


class Losses:
    """This broker's part in loss points: it records them, and reports them with what stored positions reveal."""

    def __init__(
        self, plane: DataPlane, metadata: MetadataPublisher, controller: ControllerChannel, report: StorageReport
    ) -> None:
        self._plane, self._metadata, self._controller, self._report = plane, metadata, controller, report
        self._suspects: dict[Replica, LossCause] = {}
        """Replicas that may lack committed records. One is cleared when it leads, or is in sync with another leader."""
        self._unrecorded: list[PartitionLoss] = []
        self._woken = trio.Event()
        report.sources.append(self._possible_losses)

    async def on_startup(self, log_dirs: Sequence[LogDirInfo]) -> None:
        """Record the points of the partitions that have no other replica. Call it before the broker registers.

        Nothing can append or fetch an offset until then, so no old position is ever taken for a new one.
        """
        if all(each["was_clean"] for each in log_dirs) or not self._has_unsynced_topics():
            return
        has_lost_power = any(each["has_lost_power"] for each in log_dirs)
        cause = LossCause.POWER_FAILURE if has_lost_power else LossCause.RESTART
        await self._metadata.wait_published(self._metadata.committed_offset)
        for topic in filter(self._can_lose_tail, self._metadata.image.topics.values()):
            for index, partition in topic.partitions.items():
                if self._metadata.node_id not in partition.replicas:
                    continue
                if len(partition.replicas) == 1 and (native := self._opened(topic, index)) is not None:
                    self._add(topic, index, partition.leader_epoch + 1, native.offsets().log_end_offset, cause)
                elif has_lost_power:
                    self._suspects[topic.topic_id, index] = cause
        await self._record()

    def _has_unsynced_topics(self) -> bool:
        configs = self._metadata.committed_configs
        of_topics = (texts for resource, texts in configs.items() if resource.type == ResourceType.TOPIC)
        config = self._metadata.committed_config
        return can_lose_tail({}, config) or any(can_lose_tail(texts, config) for texts in of_topics)

    def _can_lose_tail(self, topic: TopicImage) -> bool:
        return can_lose_tail(self._metadata.image.config(ResourceType.TOPIC, topic.name), self._metadata.broker_config)

    def _opened(self, topic: TopicImage, index: int) -> Partition | None:
        """Return a partition if its offsets are known."""
        native = self._plane.partition(topic.name, index)
        return None if native is None or native.is_held or native.topic_id != topic.topic_id.bytes else native

    def on_published(self, published: Published) -> None:
        if not published.is_registered:
            return
        for topic_id, indexes in published.delta.changed_partitions.items():
            topic, before = published.image.topics[topic_id], published.delta.base.topics.get(topic_id)
            for index in indexes:
                partition = topic.partitions[index]
                if not self._is_recovering(partition) or not self._can_lose_tail(topic):
                    continue
                if before is not None and not self._is_recovering(before.partitions.get(index)):
                    self._suspects.setdefault((topic_id, index), LossCause.UNCLEAN_ELECTION)
        self._check_suspects()
        if self._suspects or self._unrecorded:
            self._woken.set()

    def _is_recovering(self, partition: PartitionRegistration | None) -> bool:
        """Return whether this broker leads a partition after an unclean election."""
        return (
            partition is not None
            and partition.leader == self._metadata.node_id
            and partition.leader_recovery_state != 0
        )

    def _check_suspects(self) -> bool:
        """Add the points of the suspects that lead now. Return whether one of them must still wait for its log."""
        image, node_id, is_waiting = self._metadata.image, self._metadata.node_id, False
        for (topic_id, index), cause in list(self._suspects.items()):
            topic = image.topics.get(topic_id)
            partition = None if topic is None else topic.partitions.get(index)
            if topic is None or partition is None or node_id not in partition.replicas:
                del self._suspects[topic_id, index]
            elif partition.leader != node_id:
                if partition.leader >= 0 and node_id in partition.isr:
                    del self._suspects[topic_id, index]
            elif (offset := self._first_new_offset(topic, index)) is None:
                is_waiting = True
            else:
                del self._suspects[topic_id, index]
                self._add(topic, index, partition.leader_epoch, offset, cause)
        return is_waiting

    def _first_new_offset(self, topic: TopicImage, index: int) -> int | None:
        """Return where the current leader epoch begins, or None while this broker does not serve it."""
        native = self._opened(topic, index)
        if native is None or not self._metadata.image.brokers[self._metadata.node_id].is_live:
            return None
        try:
            _, offset = native.end_offset_for_epoch(topic.partitions[index].leader_epoch - 1)
        except KafkaError:
            return None
        return offset if offset >= 0 else native.offsets().log_end_offset

    def _add(self, topic: TopicImage, index: int, leader_epoch: int, offset: int, cause: LossCause) -> None:
        point = LossPoint(leader_epoch=leader_epoch, offset=offset, time_ms=wall_ms(), cause=cause)
        self._unrecorded.append(PartitionLoss(topic_id=topic.topic_id, partition=index, point=point))
        if point.is_likely:
            at = {"topic": topic.name, "partition": index}
            log.unlimited_warning("records_possibly_lost", **at, from_offset=offset, reason=_reason(point))
        native = self._opened(topic, index)
        known = None if native is None else native.lost_range()
        if known is not None and (lost := range(max(known[0], offset), known[1])):
            self._on_lost(topic.name, index, lost, "the high watermark had passed at least these")

    async def run(self) -> None:
        """Record the points of the partitions that this broker comes to lead, until cancelled."""
        while True:
            self._woken = trio.Event()
            is_waiting = self._check_suspects()
            await self._record()
            with trio.move_on_after(RETRY_S if is_waiting else math.inf):
                await self._woken.wait()

    async def _record(self) -> None:
        while losses := tuple(self._unrecorded[:LOSSES_PER_REQUEST]):
            try:
                await self._controller.handle(LossPointsRequest(losses=losses))
            except KafkaError as error:
                log.warning("loss_points_not_recorded", reason=str(error), retry_s=RETRY_S)
                await trio.sleep(RETRY_S)
            else:
                del self._unrecorded[: len(losses)]

    def on_revealed(self, topic: str, index: int, lost: range, group_id: str) -> None:
        """Report offsets that a group had reached, and that the log has lost."""
        self._on_lost(
            topic, index, lost, f"the group {group_id} had reached them, and continues at offset {lost.start}"
        )

    def _on_lost(self, topic: str, index: int, lost: range, reason: str) -> None:
        at = {"topic": topic, "partition": index}
        log.unlimited_warning("records_lost", **at, first_offset=lost.start, last_offset=lost[-1], reason=reason)
        self._report.record(
            StorageCondition(
                kind=ConditionKind.LOST,
                topic=topic,
                partition_index=index,
                first_offset=lost.start,
                end_offset=lost.stop,
                time_ms=wall_ms(),
                reason=reason,
            )
        )

    def _possible_losses(self) -> Iterator[StorageCondition]:
        """Yield the recent points of the partitions that this broker leads. Users' topics come first."""
        image, now_ms = self._metadata.image, wall_ms()
        found = (image.topics.get(uuid.UUID(name)) for kind, name in image.configs if kind == LOSS_POINTS)
        for topic in sorted(filter(None, found), key=lambda topic: (topic.name.startswith("_"), topic.name)):
            for index, partition in topic.partitions.items():
                if partition.leader != self._metadata.node_id:
                    continue
                for point in loss_points(image.configs, topic.topic_id, index):
                    if point.is_recent(now_ms):
                        yield StorageCondition(
                            kind=ConditionKind.POSSIBLY_LOST,
                            topic=topic.name,
                            partition_index=index,
                            first_offset=point.offset,
                            time_ms=point.time_ms,
                            reason=_reason(point),
                        )


def _reason(point: LossPoint) -> str:
    return f"the topic is not synced, and its log ended at offset {point.offset} after the {point.cause}"
