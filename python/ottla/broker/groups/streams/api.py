"""Streams groups (KIP-1071): StreamsGroupHeartbeat and StreamsGroupDescribe.

Source: Kafka's `KafkaApis` (handleStreamsGroupHeartbeat, handleStreamsGroupDescribe).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import cast

from msgspec.structs import replace

from ottla._protocol.messages.streams_group_describe import (
    DescribedGroup,
    StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse,
)
from ottla._protocol.messages.streams_group_heartbeat import StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse
from ottla.broker.groups.requests import GROUP_OPERATIONS, caller_of
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.metadata.core.features import STREAMS_VERSION_FEATURE
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.network.time_slices import pause
from ottla.errors import ErrorCode, KafkaError


@dataclass(slots=True)
class StreamsGroupApi:
    metadata: MetadataPublisher
    coordinator: GroupCoordinator

    def _is_enabled(self) -> bool:
        """Return whether both the cluster and this broker's configuration enable streams groups."""
        level = self.metadata.image.features.get(STREAMS_VERSION_FEATURE, 0)
        return level > 0 and self.coordinator.serves_streams_groups

    def handle_streams_group_heartbeat(
        self, context: RequestContext, request: StreamsGroupHeartbeatRequest
    ) -> StreamsGroupHeartbeatResponse | PendingReply:
        if not self._is_enabled():
            return StreamsGroupHeartbeatResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
        response = self.coordinator.runtime.write_nowait(
            self.coordinator.partition_for(request.group_id),
            lambda machine, token, now: machine.streams_heartbeats.heartbeat(
                request, caller_of(context, token, is_named=True), now
            ),
        )
        return cast("StreamsGroupHeartbeatResponse | PendingReply", response)

    async def handle_streams_group_describe(
        self, context: RequestContext, request: StreamsGroupDescribeRequest
    ) -> StreamsGroupDescribeResponse:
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
                    lambda machine, _, group_id=group_id: machine.streams_heartbeats.describe(group_id),  # type: ignore[misc]
                )
            except KafkaError as failure:
                group = DescribedGroup(group_id=group_id, error_code=failure.code)
            if request.include_authorized_operations and group.error_code is ErrorCode.NONE:
                group = replace(group, authorized_operations=GROUP_OPERATIONS)
            described.append(group)
        return StreamsGroupDescribeResponse(groups=tuple(described))
