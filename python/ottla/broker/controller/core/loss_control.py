"""Records where unsynced partitions may have lost their ends. See docs/decisions/stored-pointers.md."""

from __future__ import annotations

from msgspec.structs import replace

from ottla._common.position import RESTORE_EPOCH_STEP, restores_of
from ottla.broker.controller.core.result import ControllerResult
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.loss_points import LossPointsRequest, LossPointsResponse, loss_points, record_of
from ottla.broker.metadata.core.records import MetadataRecord


def record_losses(metadata: MetadataDelta, request: LossPointsRequest) -> ControllerResult[LossPointsResponse]:
    """Store each new point, and give its partition a new leader epoch. Repeating a request changes nothing."""
    records: list[MetadataRecord] = []
    for loss in request.losses:
        topic, point = metadata.topics.get(loss.topic_id), loss.point
        partition = None if topic is None else topic.partitions.get(loss.partition)
        known = loss_points(metadata.configs, loss.topic_id, loss.partition)
        if partition is None or point in known:
            continue
        epoch = partition.leader_epoch + 1
        if point.is_likely:
            # As after a restore, Streams then discards its local state, and sinks give reused offsets new ids.
            epoch = (restores_of(partition.leader_epoch) + 1) * RESTORE_EPOCH_STEP
        changed = replace(partition, leader_epoch=epoch, partition_epoch=partition.partition_epoch + 1)
        records.append(record_of(loss.topic_id, loss.partition, (*known, point)))
        records.append(changed.record(loss.topic_id, loss.partition))
    return ControllerResult(response=LossPointsResponse(), records=records)
