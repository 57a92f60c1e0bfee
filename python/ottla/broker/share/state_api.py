"""The share coordinator's inter-broker APIs: initialize, read, write and delete share group state.

Without an authorizer, any client may call them, as in Kafka.

Source: Kafka's `KafkaApis` (handleInitializeShareGroupStateRequest and related handlers).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from ottla._protocol.messages import initialize_share_group_state, read_share_group_state, write_share_group_state
from ottla._protocol.messages.delete_share_group_state import (
    DeleteShareGroupStateRequest,
    DeleteShareGroupStateResponse,
)
from ottla._protocol.messages.initialize_share_group_state import (
    InitializeShareGroupStateRequest,
    InitializeShareGroupStateResponse,
)
from ottla._protocol.messages.read_share_group_state import ReadShareGroupStateRequest, ReadShareGroupStateResponse
from ottla._protocol.messages.read_share_group_state_summary import (
    ReadShareGroupStateSummaryRequest,
    ReadShareGroupStateSummaryResponse,
)
from ottla._protocol.messages.write_share_group_state import WriteShareGroupStateRequest, WriteShareGroupStateResponse
from ottla.broker.network.context import RequestContext
from ottla.broker.share.coordinator import ShareCoordinator
from ottla.broker.share.deliveries import Deliveries
from ottla.errors import ErrorCode


@dataclass(slots=True)
class ShareStateApi:
    share_coordinator: ShareCoordinator
    deliveries: Deliveries

    async def handle_initialize_share_group_state(
        self, context: RequestContext, request: InitializeShareGroupStateRequest
    ) -> InitializeShareGroupStateResponse:
        call, module = self.share_coordinator.initialize_share_group_state, initialize_share_group_state
        response: InitializeShareGroupStateResponse = await _with_epochs(
            "state_epoch", request, call, module.InitializeStateResult, module.PartitionResult
        )
        return response

    async def handle_read_share_group_state(
        self, context: RequestContext, request: ReadShareGroupStateRequest
    ) -> ReadShareGroupStateResponse:
        call, module = self.share_coordinator.read_share_group_state, read_share_group_state
        response: ReadShareGroupStateResponse = await _with_epochs(
            "leader_epoch", request, call, module.ReadStateResult, module.PartitionResult
        )
        return response

    async def handle_write_share_group_state(
        self, context: RequestContext, request: WriteShareGroupStateRequest
    ) -> WriteShareGroupStateResponse:
        call, module = self.share_coordinator.write_share_group_state, write_share_group_state
        response: WriteShareGroupStateResponse = await _with_epochs(
            "leader_epoch", request, call, module.WriteStateResult, module.PartitionResult
        )
        return response

    async def handle_delete_share_group_state(
        self, context: RequestContext, request: DeleteShareGroupStateRequest
    ) -> DeleteShareGroupStateResponse:
        return await self.share_coordinator.delete_share_group_state(request)

    async def handle_read_share_group_state_summary(
        self, context: RequestContext, request: ReadShareGroupStateSummaryRequest
    ) -> ReadShareGroupStateSummaryResponse:
        if request.include_deliveries:
            return await self.deliveries.respond(request)
        return await self.share_coordinator.read_share_group_state_summary(request)


async def _with_epochs(
    epoch: str, request: Any, call: Callable[[Any], Awaitable[Any]], topic_result: type, partition_result: type
) -> Any:
    """Reject partitions with a negative epoch, which only local callers may use, and pass the rest to `call`.

    Args:
        epoch: The field that must not be negative.
        topic_result, partition_result: The classes of the response.
    """
    accepted = []
    results: dict[Any, list[Any]] = {}
    why = {"error_code": ErrorCode.INVALID_REQUEST, "error_message": f"{epoch} cannot be negative."}
    for topic in request.topics:
        known = tuple(p for p in topic.partitions if getattr(p, epoch) >= 0)
        if len(known) < len(topic.partitions):
            rejected = [p.partition for p in topic.partitions if getattr(p, epoch) < 0]
            results.setdefault(topic.topic_id, []).extend(partition_result(partition=p, **why) for p in rejected)
        if known or not topic.partitions:
            accepted.append(replace(topic, partitions=known))
    if not results:
        return await call(request)
    response = await call(replace(request, topics=tuple(accepted)))
    for topic in response.results:
        results.setdefault(topic.topic_id, []).extend(topic.partitions)
    topic_results = (
        topic_result(topic_id=topic_id, partitions=tuple(of_topic)) for topic_id, of_topic in results.items()
    )
    return replace(response, results=tuple(topic_results))
