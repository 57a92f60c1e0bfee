"""AlterPartition: a partition leader proposes a new ISR, and the controller accepts or rejects it.

The request carries the epochs that the leader knows. Any later change invalidates the proposal, and the leader learns
of that change from the metadata log. A replica may join the ISR only while its broker is live, and only with the broker
epoch that the leader saw in its fetches. Otherwise a broker that lost its log tail in a crash could count as in sync
(KIP-903).
"""

from __future__ import annotations

import uuid
from collections.abc import Sequence

from ottla._protocol.messages.alter_partition import (
    AlterPartitionRequest,
    AlterPartitionRequestPartitionData,
    AlterPartitionResponse,
    AlterPartitionResponsePartitionData,
    AlterPartitionResponseTopicData,
    BrokerState,
)
from ottla.broker.controller.core.cluster_control import ClusterControl
from ottla.broker.controller.core.partition_change import RECOVERED, RECOVERING, Target, change_partition
from ottla.broker.controller.core.partition_control import PartitionControl
from ottla.broker.controller.core.result import ControllerResult
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import PartitionRegistration, TopicImage
from ottla.broker.metadata.core.records import NO_LEADER_CHANGE, PartitionChangeRecord
from ottla.errors import ErrorCode, KafkaError


class IsrControl:
    """Handler of AlterPartition, with the per-partition checks and codes of Kafka's ReplicationControlManager."""

    def __init__(self, metadata: MetadataDelta, cluster: ClusterControl, partitions: PartitionControl) -> None:
        self._metadata = metadata
        self._cluster = cluster
        self._partitions = partitions

    def alter_partition(self, request: AlterPartitionRequest) -> ControllerResult[AlterPartitionResponse]:
        try:
            self._cluster.check_broker_epoch(request.broker_id, request.broker_epoch)
        except KafkaError as rejected:
            return ControllerResult(response=AlterPartitionResponse(error_code=rejected.code))
        changed: dict[tuple[uuid.UUID | None, int], PartitionRegistration] = {}
        records: list[PartitionChangeRecord] = []
        topics = []
        for wanted_topic in request.topics:
            topic_id = wanted_topic.topic_id
            topic = None if topic_id is None else self._metadata.topics.get(topic_id)
            results = []
            for wanted in wanted_topic.partitions:
                at = (topic_id, wanted.partition_index)
                if topic is None:
                    results.append(_error_result(wanted, ErrorCode.UNKNOWN_TOPIC_ID))
                    continue
                partition = changed.get(at, topic.partitions.get(wanted.partition_index))
                if partition is None:
                    results.append(_error_result(wanted, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
                    continue
                error = self._validate(request.broker_id, topic, partition, wanted)
                if error is ErrorCode.INELIGIBLE_REPLICA:
                    # The replica may become eligible again while a duplicate of this proposal is in flight and the
                    # leader no longer expects it to succeed. Bumping the partition epoch invalidates the duplicate.
                    bump = PartitionChangeRecord(partition_id=wanted.partition_index, topic_id=topic.topic_id)
                    records.append(bump)
                    changed[at] = partition.merge(bump)
                if error is not ErrorCode.NONE:
                    results.append(_error_result(wanted, error))
                    continue
                change = self._change(topic, partition, wanted)
                if change is not None:
                    records.append(change)
                    partition = changed[at] = partition.merge(change)
                    if change.leader not in (NO_LEADER_CHANGE, request.broker_id):
                        # The ISR change elected a new leader: it completed a reassignment that removes the current
                        # leader, or the current leader's disk is full.
                        results.append(_error_result(wanted, ErrorCode.NEW_LEADER_ELECTED))
                        continue
                results.append(_state(wanted.partition_index, partition))
            topics.append(AlterPartitionResponseTopicData(topic_id=topic_id, partitions=tuple(results)))
        return ControllerResult(response=AlterPartitionResponse(topics=tuple(topics)), records=records)

    def _change(
        self, topic: TopicImage, partition: PartitionRegistration, wanted: AlterPartitionRequestPartitionData
    ) -> PartitionChangeRecord | None:
        return change_partition(
            topic.topic_id,
            wanted.partition_index,
            partition,
            self._partitions.change_context(topic, partition),
            Target(
                isr=tuple(replica.broker_id for replica in _new_isr(wanted)),
                leader_recovery_state=wanted.leader_recovery_state,
            ),
            election=self._partitions.election(topic),
        )

    def _validate(
        self,
        broker_id: int,
        topic: TopicImage,
        partition: PartitionRegistration,
        wanted: AlterPartitionRequestPartitionData,
    ) -> ErrorCode:
        if wanted.leader_epoch > partition.leader_epoch or wanted.partition_epoch > partition.partition_epoch:
            return ErrorCode.NOT_CONTROLLER  # the leader has newer epochs: another controller has taken over
        if wanted.leader_epoch < partition.leader_epoch:
            return ErrorCode.FENCED_LEADER_EPOCH
        if broker_id != partition.leader:
            return ErrorCode.INVALID_REQUEST
        if wanted.partition_epoch < partition.partition_epoch:
            return ErrorCode.INVALID_UPDATE_VERSION
        isr = [replica.broker_id for replica in _new_isr(wanted)]
        state = wanted.leader_recovery_state
        if (
            len(set(isr)) != len(isr)
            or not set(isr) <= set(partition.replicas)
            or partition.leader not in isr
            or state not in (RECOVERED, RECOVERING)
            or (state == RECOVERING and len(isr) > 1)
            or (state == RECOVERING and partition.leader_recovery_state == RECOVERED)
        ):
            return ErrorCode.INVALID_REQUEST
        if not all(map(self._may_be_in_sync, _new_isr(wanted))):
            return ErrorCode.INELIGIBLE_REPLICA
        if not partition.directories_allow(isr, topic=topic.name, min_isr=self._partitions.min_isr(topic)):
            return ErrorCode.INELIGIBLE_REPLICA
        return ErrorCode.NONE

    def _may_be_in_sync(self, replica: BrokerState) -> bool:
        broker = self._cluster.brokers.get(replica.broker_id)
        return broker is not None and broker.is_live and replica.broker_epoch in (-1, broker.broker_epoch)


def _new_isr(wanted: AlterPartitionRequestPartitionData) -> Sequence[BrokerState]:
    """Return the proposed ISR. Version 2 carries no broker epochs."""
    return wanted.new_isr_with_epochs or tuple(BrokerState(broker_id=broker_id) for broker_id in wanted.new_isr)


def _error_result(wanted: AlterPartitionRequestPartitionData, code: ErrorCode) -> AlterPartitionResponsePartitionData:
    return AlterPartitionResponsePartitionData(partition_index=wanted.partition_index, error_code=code)


def _state(index: int, partition: PartitionRegistration) -> AlterPartitionResponsePartitionData:
    return AlterPartitionResponsePartitionData(
        partition_index=index,
        leader_id=partition.leader,
        leader_epoch=partition.leader_epoch,
        isr=partition.isr,
        leader_recovery_state=partition.leader_recovery_state,
        partition_epoch=partition.partition_epoch,
    )
