"""The APIs for the metadata quorum (KIP-595, KIP-836, KIP-853), feature levels and unregistration."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from ottla._common.topics import METADATA_TOPIC
from ottla._protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumRequestTopicData,
    DescribeQuorumResponse,
    DescribeQuorumResponsePartitionData,
    DescribeQuorumResponseTopicData,
)
from ottla._protocol.messages.unregister_controller import UnregisterControllerRequest, UnregisterControllerResponse
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.network.context import RequestContext
from ottla.errors import ErrorCode


@dataclass(slots=True)
class QuorumApi:
    controller: ControllerChannel

    async def handle_add_raft_voter(self, context: RequestContext, request: Any) -> Any:
        """Forward the request to the controller. Its timeout is not enforced here, as for UpdateFeatures in Kafka."""
        return await self.controller.handle(request)

    handle_remove_raft_voter = handle_update_features = handle_unregister_broker = handle_add_raft_voter

    async def handle_describe_quorum(
        self, context: RequestContext, request: DescribeQuorumRequest
    ) -> DescribeQuorumResponse:
        return await describe_quorum(self.controller, request)

    async def handle_unregister_controller(
        self, context: RequestContext, request: UnregisterControllerRequest
    ) -> UnregisterControllerResponse:
        """Always return an error: controllers are tracked by their connections and never register."""
        if request.controller_id == self.controller.leader_id:
            error, why = ErrorCode.INVALID_REQUEST, "is the active controller and cannot be unregistered"
        else:
            error, why = ErrorCode.CONTROLLER_ID_NOT_REGISTERED, "is not registered"
        return UnregisterControllerResponse(
            error_code=error, error_message=f"Controller {request.controller_id} {why}."
        )


async def describe_quorum(controller: ControllerChannel, request: DescribeQuorumRequest) -> DescribeQuorumResponse:
    """Describe `__cluster_metadata-0`. As in Kafka, a request that names any other partition fails entirely."""
    wanted = [
        (topic.topic_name, partition.partition_index) for topic in request.topics for partition in topic.partitions
    ]
    if wanted != [(METADATA_TOPIC, 0)]:
        return DescribeQuorumResponse(error_message="", topics=tuple(map(_unknown, request.topics)))
    response: DescribeQuorumResponse = await controller.handle(request)
    return response


def _unknown(topic: DescribeQuorumRequestTopicData) -> DescribeQuorumResponseTopicData:
    code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return DescribeQuorumResponseTopicData(
        topic_name=topic.topic_name,
        partitions=tuple(
            DescribeQuorumResponsePartitionData(
                partition_index=partition.partition_index,
                error_code=code,
                error_message="only the metadata partition can be described",
            )
            for partition in topic.partitions
        ),
    )
