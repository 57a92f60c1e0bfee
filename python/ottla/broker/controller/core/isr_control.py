"""AlterPartition: a leader proposes who is in sync, the controller decides.

The leader names the epochs that it knows. Whatever changed since makes the proposal void, and the metadata that says
so is on its way to the leader. A replica may join only as the very incarnation that the leader saw fetching, and only
while it serves: else a broker that lost its tail in a crash could count as in sync (KIP-903).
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
from ottla.broker.controller.core.partition_change import RECOVERED, RECOVERING, Target, change_partition, without
from ottla.broker.controller.core.partition_control import PartitionControl
from ottla.broker.controller.core.result import ControllerResult
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import PartitionRegistration, TopicImage
from ottla.broker.metadata.core.records import DIRECTORY_FAILED, DIRECTORY_LOST, NO_LEADER_CHANGE, PartitionChangeRecord
from ottla.errors import ErrorCode, KafkaError


class IsrControl:
    """Answers for each partition by itself. Source of checks and codes: Kafka's ReplicationControlManager."""

    def __init__(self, metadata: MetadataDelta, cluster: ClusterControl, partitions: PartitionControl) -> None:
        self._metadata = metadata
        self._cluster = cluster
        self._partitions = partitions

    def alter_partition(self, request: AlterPartitionRequest) -> ControllerResult[AlterPartitionResponse]:
        try:
            self._cluster.check_broker_epoch(request.broker_id, request.broker_epoch)
        except KafkaError as refused:
            return ControllerResult(response=AlterPartitionResponse(error_code=refused.code))
        changed: dict[tuple[uuid.UUID | None, int], PartitionRegistration] = {}
        records: list[PartitionChangeRecord] = []
        topics = []
        for wanted_topic in request.topics:
            topic_id = wanted_topic.topic_id
            topic = None if topic_id is None else self._metadata.topics.get(topic_id)
            answers = []
            for wanted in wanted_topic.partitions:
                at = (topic_id, wanted.partition_index)
                if topic is None:
                    answers.append(_refused(wanted, ErrorCode.UNKNOWN_TOPIC_ID))
                    continue
                partition = changed.get(at, topic.partitions.get(wanted.partition_index))
                if partition is None:
                    answers.append(_refused(wanted, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
                    continue
                error = self._fault(request.broker_id, partition, wanted)
                if error is ErrorCode.INELIGIBLE_REPLICA:
                    # The replica may be eligible again soon, and a copy of this proposal may still be on its way, when
                    # the leader has long stopped counting with it: a new partition epoch makes it void.
                    void = PartitionChangeRecord(partition_id=wanted.partition_index, topic_id=topic.topic_id)
                    records.append(void)
                    changed[at] = partition.merge(void)
                if error is not ErrorCode.NONE:
                    answers.append(_refused(wanted, error))
                    continue
                change = self._change(topic, partition, wanted)
                if change is not None:
                    records.append(change)
                    partition = changed[at] = partition.merge(change)
                    if change.leader not in (NO_LEADER_CHANGE, request.broker_id):
                        # The new ISR completed a reassignment that takes this leader away.
                        answers.append(_refused(wanted, ErrorCode.NEW_LEADER_ELECTED))
                        continue
                answers.append(_state(wanted.partition_index, partition))
            topics.append(AlterPartitionResponseTopicData(topic_id=topic_id, partitions=tuple(answers)))
        return ControllerResult(response=AlterPartitionResponse(topics=tuple(topics)), records=records)

    def _change(
        self, topic: TopicImage, partition: PartitionRegistration, wanted: AlterPartitionRequestPartitionData
    ) -> PartitionChangeRecord | None:
        return change_partition(
            topic.topic_id,
            wanted.partition_index,
            partition,
            self._partitions.surroundings(topic, partition),
            Target(
                isr=tuple(replica.broker_id for replica in _new_isr(wanted)),
                leader_recovery_state=wanted.leader_recovery_state,
            ),
            election=self._partitions.election(topic),
        )

    def _fault(
        self, broker_id: int, partition: PartitionRegistration, wanted: AlterPartitionRequestPartitionData
    ) -> ErrorCode:
        if wanted.leader_epoch > partition.leader_epoch or wanted.partition_epoch > partition.partition_epoch:
            return ErrorCode.NOT_CONTROLLER  # the leader knows more: another controller has taken over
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
        if any(
            partition.directory_of(new) in (DIRECTORY_FAILED, DIRECTORY_LOST) for new in without(isr, partition.isr)
        ):
            return ErrorCode.INELIGIBLE_REPLICA  # its log may come back shorter than the leader last saw it
        return ErrorCode.NONE

    def _may_be_in_sync(self, replica: BrokerState) -> bool:
        broker = self._cluster.brokers.get(replica.broker_id)
        return broker is not None and broker.is_live and replica.broker_epoch in (-1, broker.broker_epoch)


def _new_isr(wanted: AlterPartitionRequestPartitionData) -> Sequence[BrokerState]:
    """Version 2 says no epochs."""
    return wanted.new_isr_with_epochs or tuple(BrokerState(broker_id=broker_id) for broker_id in wanted.new_isr)


def _refused(wanted: AlterPartitionRequestPartitionData, code: ErrorCode) -> AlterPartitionResponsePartitionData:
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
