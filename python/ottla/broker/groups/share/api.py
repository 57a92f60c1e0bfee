"""Share groups (KIP-932): ShareGroupHeartbeat, ShareGroupDescribe, and the offsets of share groups.

Source: Kafka's `KafkaApis` (handleShareGroupHeartbeat and related handlers).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, cast

from msgspec.structs import replace

from ottla._protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
)
from ottla._protocol.messages.delete_share_group_offsets import (
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
)
from ottla._protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup,
)
from ottla._protocol.messages.share_group_describe import (
    DescribedGroup,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
)
from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from ottla.broker.groups.requests import GROUP_OPERATIONS, caller_of
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.groups.share.runtime import ShareGroups
from ottla.broker.metadata.core.features import SHARE_VERSION_FEATURE
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.network.time_slices import pause
from ottla.errors import ErrorCode, KafkaError

NO_GROUP: Final = "The group id is empty."


@dataclass(slots=True)
class ShareGroupApi:
    metadata: MetadataPublisher
    coordinator: GroupCoordinator
    share_groups: ShareGroups

    def _is_enabled(self) -> bool:
        """Return whether the cluster enables share groups."""
        return self.metadata.image.features.get(SHARE_VERSION_FEATURE, 0) > 0

    def handle_share_group_heartbeat(
        self, context: RequestContext, request: ShareGroupHeartbeatRequest
    ) -> ShareGroupHeartbeatResponse | PendingReply:
        if not self._is_enabled():
            return ShareGroupHeartbeatResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
        is_named = bool(request.member_id)
        response = self.coordinator.runtime.write_nowait(
            self.coordinator.partition_for(request.group_id),
            lambda machine, token, now: machine.share_heartbeats.heartbeat(
                request, caller_of(context, token, is_named=is_named), now
            ),
        )
        return cast("ShareGroupHeartbeatResponse | PendingReply", response)

    async def handle_share_group_describe(
        self, context: RequestContext, request: ShareGroupDescribeRequest
    ) -> ShareGroupDescribeResponse:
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
                    lambda machine, _, group_id=group_id: machine.share_states.describe(group_id),  # type: ignore[misc]
                )
            except KafkaError as failure:
                group = DescribedGroup(group_id=group_id, error_code=failure.code)
            if request.include_authorized_operations and group.error_code is ErrorCode.NONE:
                group = replace(group, authorized_operations=GROUP_OPERATIONS)
            described.append(group)
        return ShareGroupDescribeResponse(groups=tuple(described))

    async def handle_describe_share_group_offsets(
        self, context: RequestContext, request: DescribeShareGroupOffsetsRequest
    ) -> DescribeShareGroupOffsetsResponse:
        described = []
        for requested in request.groups:
            await pause()
            try:
                if not self._is_enabled():
                    raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
                group = await self.share_groups.describe_offsets(requested)
                described.append(
                    await self.share_groups.with_deliveries(group) if request.include_deliveries else group
                )
            except KafkaError as failure:
                described.append(
                    DescribeShareGroupOffsetsResponseGroup(group_id=requested.group_id, error_code=failure.code)
                )
        return DescribeShareGroupOffsetsResponse(groups=tuple(described))

    async def handle_alter_share_group_offsets(
        self, context: RequestContext, request: AlterShareGroupOffsetsRequest
    ) -> AlterShareGroupOffsetsResponse:
        if not self._is_enabled():
            return AlterShareGroupOffsetsResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
        if not request.group_id:
            return AlterShareGroupOffsetsResponse(error_code=ErrorCode.INVALID_GROUP_ID, error_message=NO_GROUP)
        return await self.share_groups.alter_offsets(request, caller_of(context, 0))

    async def handle_delete_share_group_offsets(
        self, context: RequestContext, request: DeleteShareGroupOffsetsRequest
    ) -> DeleteShareGroupOffsetsResponse:
        if not self._is_enabled():
            return DeleteShareGroupOffsetsResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
        if not request.group_id:
            return DeleteShareGroupOffsetsResponse(error_code=ErrorCode.INVALID_GROUP_ID, error_message=NO_GROUP)
        return await self.share_groups.delete_offsets(request, caller_of(context, 0))
