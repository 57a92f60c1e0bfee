"""The APIs of consumer groups (KIP-848).

Source: Kafka's `KafkaApis` (handleConsumerGroupHeartbeat, handleConsumerGroupDescribe).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import cast

from msgspec.structs import replace

from ottla._protocol.messages.consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
)
from ottla._protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from ottla.broker.groups.heartbeat_cache import GroupMember
from ottla.broker.groups.requests import GROUP_OPERATIONS, caller_of
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.metadata.core.features import GROUP_VERSION_FEATURE
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.network.time_slices import pause
from ottla.errors import ErrorCode, KafkaError


@dataclass(slots=True)
class ConsumerGroupApi:
    metadata: MetadataPublisher
    coordinator: GroupCoordinator

    def _is_enabled(self) -> bool:
        """Return whether both the cluster and this broker's configuration enable consumer groups."""
        level = self.metadata.image.features.get(GROUP_VERSION_FEATURE, 0)
        return level > 0 and self.coordinator.serves_consumer_groups

    def handle_consumer_group_heartbeat(
        self, context: RequestContext, request: ConsumerGroupHeartbeatRequest
    ) -> ConsumerGroupHeartbeatResponse | PendingReply:
        if not self._is_enabled():
            return ConsumerGroupHeartbeatResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
        is_named = bool(request.member_id)
        partition = self.coordinator.partition_for(request.group_id)
        response = self.coordinator.runtime.write_nowait(
            partition,
            lambda machine, token, now: machine.heartbeats.heartbeat(
                request, caller_of(context, token, is_named=is_named), now
            ),
            context.now,
        )
        if not isinstance(response, PendingReply) and self.coordinator.runtime.read(
            partition, lambda machine, _: machine.heartbeats.is_settled(request, caller_of(context, 0, is_named=True))
        ):
            context.on_response = partial(
                self.coordinator.heartbeat_cache.add, GroupMember(partition, request.group_id, request.member_id)
            )
        return cast("ConsumerGroupHeartbeatResponse | PendingReply", response)

    async def handle_consumer_group_describe(
        self, context: RequestContext, request: ConsumerGroupDescribeRequest
    ) -> ConsumerGroupDescribeResponse:
        described = []
        for group_id in request.group_ids:
            await pause()
            try:
                if not self._is_enabled():
                    raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
                if not group_id:
                    raise KafkaError(ErrorCode.INVALID_GROUP_ID)
                group = self.coordinator.runtime.read(
                    self.coordinator.partition_for(group_id),
                    lambda machine, _, group_id=group_id: machine.describe_consumers(group_id),  # type: ignore[misc]
                )
            except KafkaError as failure:
                group = DescribedGroup(group_id=group_id, error_code=failure.code)
            if request.include_authorized_operations and group.error_code is ErrorCode.NONE:
                group = replace(group, authorized_operations=GROUP_OPERATIONS)
            described.append(group)
        return ConsumerGroupDescribeResponse(groups=tuple(described))
