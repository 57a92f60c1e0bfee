"""The leader election and partition reassignment APIs, which are forwarded to the controller."""

from __future__ import annotations

from dataclasses import dataclass

import trio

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
)
from ottla._protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.network.context import RequestContext
from ottla.errors import ErrorCode, KafkaError


@dataclass(slots=True)
class ElectionApi:
    controller: ControllerChannel

    async def handle_elect_leaders(self, context: RequestContext, request: ElectLeadersRequest) -> ElectLeadersResponse:
        if request.topic_partitions == ():
            return ElectLeadersResponse()  # nothing to do, so no error applies
        failed: KafkaError = KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        with trio.move_on_after(max(request.timeout_ms, 0) / 1000):
            try:
                response: ElectLeadersResponse = await self.controller.handle(request)
                return response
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
