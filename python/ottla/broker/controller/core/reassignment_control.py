"""Partition reassignment (KIP-455).

A reassignment first adds the new replicas to the partition. Once all target replicas are in sync, the same change
removes the others (`change_partition`). Until then, the reassignment can be replaced or cancelled.
"""

from __future__ import annotations

from collections.abc import Sequence

from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from ottla._protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from ottla.broker.controller.core.partition_change import RECOVERING, Election, Target, change_partition, without
from ottla.broker.controller.core.partition_control import PartitionControl
from ottla.broker.controller.core.placement import check_replicas
from ottla.broker.controller.core.result import RECORDS_MAX, ControllerResult, Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import PartitionRegistration, TopicImage
from ottla.broker.metadata.core.records import PartitionChangeRecord
from ottla.errors import ErrorCode, KafkaError


class ReassignmentControl:
    """Handler of AlterPartitionReassignments and ListPartitionReassignments. Each partition gets its own result."""

    def __init__(self, metadata: MetadataDelta, partitions: PartitionControl) -> None:
        self._metadata = metadata
        self._partitions = partitions

    def alter(
        self, request: AlterPartitionReassignmentsRequest
    ) -> ControllerResult[AlterPartitionReassignmentsResponse]:
        records: dict[tuple[str, int], PartitionChangeRecord | None] = {}
        topics = []
        for topic in request.topics:
            partitions = []
            for wanted in topic.partitions:
                index = wanted.partition_index
                code, text = ErrorCode.NONE, None
                try:
                    if len(records) >= RECORDS_MAX:
                        raise Rejected(
                            ErrorCode.POLICY_VIOLATION, f"One request may move at most {RECORDS_MAX} partitions."
                        )
                    if records.get((topic.name, index)) is not None:
                        raise Rejected(ErrorCode.INVALID_REQUEST, f"{topic.name}-{index} is named more than once.")
                    records[topic.name, index] = self._alter_one(
                        topic.name, index, wanted.replicas, may_change_factor=request.allow_replication_factor_change
                    )
                except KafkaError as rejected:
                    code, text = rejected.code, rejected.message
                partitions.append(
                    ReassignablePartitionResponse(partition_index=index, error_code=code, error_message=text)
                )
            topics.append(ReassignableTopicResponse(name=topic.name, partitions=tuple(partitions)))
        return ControllerResult(
            response=AlterPartitionReassignmentsResponse(
                responses=tuple(topics), allow_replication_factor_change=request.allow_replication_factor_change
            ),
            records=[record for record in records.values() if record is not None],
        )

    def _alter_one(
        self, name: str, index: int, replicas: Sequence[int] | None, *, may_change_factor: bool
    ) -> PartitionChangeRecord | None:
        """Start a reassignment, or cancel it if `replicas` is None. Raise `Rejected` if that is not possible."""
        topic = self._metadata.topic(name)
        partition = None if topic is None else topic.partitions.get(index)
        if topic is None or partition is None:
            raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no partition {name}-{index}.")
        if replicas is None:
            return self._cancel(topic, index, partition)
        check_replicas(replicas, brokers=self._metadata.brokers)
        live = self._partitions.change_context(topic, partition).diskless_on
        if live is not None and (len(replicas) > 1 or replicas[0] not in live):
            text = f"{name}-{index} is diskless: assign it exactly one broker, which must be live."
            raise Rejected(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)
        factor = len(without(partition.replicas, partition.removing_replicas))
        if not may_change_factor and len(replicas) != factor:
            raise Rejected(
                ErrorCode.INVALID_REPLICATION_FACTOR,
                f"{name}-{index} has {factor} replicas and would get {len(replicas)}, which the request forbids.",
            )
        return self._begin(topic, index, partition, tuple(replicas))

    def _begin(
        self, topic: TopicImage, index: int, partition: PartitionRegistration, wanted: tuple[int, ...]
    ) -> PartitionChangeRecord | None:
        """Start a reassignment: the target replicas come first, in the requested order, then the ones to remove.

        Replicas that an earlier reassignment was adding still count as added, so cancelling restores the replicas from
        before both.
        """
        removing = tuple(sorted(without(partition.replicas, wanted)))
        originally = without(partition.replicas, partition.adding_replicas)
        adding = tuple(sorted(without((*wanted, *removing), originally)))
        return change_partition(
            topic.topic_id,
            index,
            partition,
            self._partitions.change_context(topic, partition),
            Target(replicas=(*wanted, *removing), adding_replicas=adding, removing_replicas=removing),
        )

    def _cancel(self, topic: TopicImage, index: int, partition: PartitionRegistration) -> PartitionChangeRecord | None:
        name = f"{topic.name}-{index}"
        if not (partition.adding_replicas or partition.removing_replicas):
            raise Rejected(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, f"{name} is not being reassigned.")
        context = self._partitions.change_context(topic, partition)
        replicas = without(partition.replicas, partition.adding_replicas)
        isr = without(partition.isr, partition.adding_replicas)
        recovery = None
        has_eligible = not partition.isr and not set(partition.eligible_leader_replicas).isdisjoint(replicas)
        if not isr and not has_eligible:
            if self._partitions.election(topic) is not Election.UNCLEAN:
                raise Rejected(
                    ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                    f"Only replicas that were added are in sync in {name}: cancelling could lose records, and "
                    "unclean.leader.election.enable is false.",
                )
            isr = (next(filter(context.can_lead, replicas), replicas[0]),)
            recovery = RECOVERING
        target = Target(
            isr=isr, replicas=replicas, adding_replicas=(), removing_replicas=(), leader_recovery_state=recovery
        )
        return change_partition(topic.topic_id, index, partition, context, target)

    def list_ongoing(self, request: ListPartitionReassignmentsRequest) -> ListPartitionReassignmentsResponse:
        wanted = (
            [(topic.name, sorted(topic.partitions)) for topic in self._metadata.topics.values()]
            if request.topics is None
            else [(topic.name, list(topic.partition_indexes)) for topic in request.topics]
        )
        topics = []
        for name, indexes in wanted:
            topic = self._metadata.topic(name)
            ongoing = [
                OngoingPartitionReassignment(
                    partition_index=index,
                    replicas=partition.replicas,
                    adding_replicas=partition.adding_replicas,
                    removing_replicas=partition.removing_replicas,
                )
                for index in indexes
                if topic is not None and (partition := topic.partitions.get(index)) is not None
                if partition.adding_replicas or partition.removing_replicas
            ]
            if ongoing:
                topics.append(OngoingTopicReassignment(name=name, partitions=tuple(ongoing)))
        return ListPartitionReassignmentsResponse(topics=tuple(topics))
