"""The metadata quorum and its voters (KIP-595, KIP-836, KIP-853). The active controller answers."""

from __future__ import annotations

from typing import Any, Final

from ottla._common.topics import METADATA_TOPIC
from ottla._protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumRequestTopicData,
    DescribeQuorumResponse,
    DescribeQuorumResponsePartitionData,
    DescribeQuorumResponseTopicData,
)
from ottla._protocol.messages.unregister_controller import UnregisterControllerRequest, UnregisterControllerResponse
from ottla._protocol.versions import ApiKey
from ottla.broker.network.context import Controller, RequestContext
from ottla.errors import ErrorCode


async def handle_voter_change(context: RequestContext, request: Any) -> Any:
    return await context.broker.controller.handle(request)


async def handle_describe_quorum(context: RequestContext, request: DescribeQuorumRequest) -> DescribeQuorumResponse:
    return await describe_quorum(context.broker.controller, request)


async def describe_quorum(controller: Controller, request: DescribeQuorumRequest) -> DescribeQuorumResponse:
    """Describe `__cluster_metadata-0`. As in Kafka a request for anything beside it finds nothing at all."""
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
                error_message="only the metadata's partition can be described",
            )
            for partition in topic.partitions
        ),
    )


async def handle_unregister_controller(
    context: RequestContext, request: UnregisterControllerRequest
) -> UnregisterControllerResponse:
    """Controllers are known by their connections and do not register, so there is none to unregister."""
    if request.controller_id == context.broker.controller_id():
        error, why = ErrorCode.INVALID_REQUEST, "is the active one and cannot be unregistered"
    else:
        error, why = ErrorCode.CONTROLLER_ID_NOT_REGISTERED, "is not registered"
    return UnregisterControllerResponse(error_code=error, error_message=f"Controller {request.controller_id} {why}.")


HANDLERS: Final = {
    ApiKey.ADD_RAFT_VOTER: handle_voter_change,
    ApiKey.REMOVE_RAFT_VOTER: handle_voter_change,
    ApiKey.DESCRIBE_QUORUM: handle_describe_quorum,
    ApiKey.UNREGISTER_CONTROLLER: handle_unregister_controller,
}
