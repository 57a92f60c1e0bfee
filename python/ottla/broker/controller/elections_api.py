"""The leader election and partition reassignment APIs, which are forwarded to the controller."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import trio
from msgspec.structs import replace

from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from ottla._protocol.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
    TopicPartitions,
)
from ottla._protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.network.context import RequestContext
from ottla.errors import ErrorCode, KafkaError

ELECTION_RETRY_S: Final = 0.1


@dataclass(slots=True)
class ElectionApi:
    controller: ControllerChannel

    async def handle_elect_leaders(self, context: RequestContext, request: ElectLeadersRequest) -> ElectLeadersResponse:
        if request.topic_partitions == ():
            return ElectLeadersResponse()  # nothing to do, so no error applies
        failed: KafkaError = KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        with trio.move_on_after(max(request.timeout_ms, 0) / 1000):
            try:
                return await self._elect(request)
            except KafkaError as error:
                failed = error
        wanted = () if request.topic_partitions is None else request.topic_partitions
        return ElectLeadersResponse(
            error_code=failed.code,
            replica_election_results=tuple(
                ReplicaElectionResult(
                    topic=topic.topic,
                    partition_result=tuple(
                        PartitionResult(partition_id=index, error_code=failed.code, error_message=failed.message)
                        for index in topic.partitions
                    ),
                )
                for topic in wanted
            ),
        )

    async def _elect(self, request: ElectLeadersRequest) -> ElectLeadersResponse:
        """Hold the elections, and repeat those that wait for the replicas' reports or for a repair."""
        results: dict[str, dict[int, PartitionResult]] = {}
        response: ElectLeadersResponse = await self.controller.handle(request)
        pending = _merge(response, into=results)
        if not pending:
            return response
        while pending:
            await trio.sleep(ELECTION_RETRY_S)
            response = await self.controller.handle(replace(request, topic_partitions=pending))
            pending = _merge(response, into=results)
        return ElectLeadersResponse(
            replica_election_results=tuple(
                ReplicaElectionResult(topic=topic, partition_result=tuple(of_topic.values()))
                for topic, of_topic in results.items()
            ),
        )

    async def handle_alter_partition_reassignments(
        self, context: RequestContext, request: AlterPartitionReassignmentsRequest
    ) -> AlterPartitionReassignmentsResponse:
        if not request.topics:
            return AlterPartitionReassignmentsResponse(error_message="")
        failed: KafkaError = KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        with trio.move_on_after(max(request.timeout_ms, 0) / 1000):
            try:
                response: AlterPartitionReassignmentsResponse = await self.controller.handle(request)
                return response
            except KafkaError as error:
                failed = error
        return AlterPartitionReassignmentsResponse(
            error_code=failed.code,
            error_message=failed.message,
            responses=tuple(
                ReassignableTopicResponse(
                    name=topic.name,
                    partitions=tuple(
                        ReassignablePartitionResponse(
                            partition_index=partition.partition_index,
                            error_code=failed.code,
                            error_message=failed.message,
                        )
                        for partition in topic.partitions
                    ),
                )
                for topic in request.topics
            ),
        )

    async def handle_list_partition_reassignments(
        self, context: RequestContext, request: ListPartitionReassignmentsRequest
    ) -> ListPartitionReassignmentsResponse:
        response: ListPartitionReassignmentsResponse = await self.controller.handle(request)
        return response


def _merge(
    response: ElectLeadersResponse, *, into: dict[str, dict[int, PartitionResult]]
) -> tuple[TopicPartitions, ...]:
    """Add a response's results to those by topic and partition, and return the partitions that are still pending."""
    pending = []
    for topic in response.replica_election_results:
        results = topic.partition_result
        into.setdefault(topic.topic, {}).update((result.partition_id, result) for result in results)
        indexes = [result.partition_id for result in results if result.error_code is ErrorCode.REPLICA_NOT_AVAILABLE]
        if indexes:
            pending.append(TopicPartitions(topic=topic.topic, partitions=tuple(indexes)))
    return tuple(pending)
