"""Membership in classic groups: JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

Source: Kafka's `KafkaApis` and `GroupCoordinatorService`.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final

from ottla._protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla._protocol.messages.join_group import JoinGroupRequest
from ottla._protocol.messages.leave_group import LeaveGroupRequest
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from ottla.broker.coordinator.core.shard import Instant
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.heartbeat_cache import GroupMember
from ottla.broker.groups.requests import write_to_group
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.network.context import RequestContext
from ottla.errors import ErrorCode, KafkaError

_MANDATORY_PROTOCOL_VERSION: Final = 5


@dataclass(slots=True)
class ClassicGroupApi:
    coordinator: GroupCoordinator

    def handle_join_group(self, context: RequestContext, request: JoinGroupRequest) -> object:
        return write_to_group(
            self.coordinator,
            context,
            request.group_id,
            lambda machine, caller, now: machine.membership.join(request, caller, now),
            is_named=bool(request.member_id),
        )

    def handle_sync_group(self, context: RequestContext, request: SyncGroupRequest) -> object:
        if context.version >= _MANDATORY_PROTOCOL_VERSION and (
            request.protocol_type is None or request.protocol_name is None
        ):
            return SyncGroupResponse(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        return write_to_group(
            self.coordinator,
            context,
            request.group_id,
            lambda machine, caller, now: machine.membership.sync(request, caller, now),
        )

    def handle_heartbeat(self, context: RequestContext, request: HeartbeatRequest) -> HeartbeatResponse:
        def beat(machine: GroupMachine, now: Instant) -> ErrorCode:
            membership = machine.membership
            error = membership.heartbeat(
                request.group_id, request.member_id, request.group_instance_id, request.generation_id, now
            )
            if error is ErrorCode.NONE and membership.is_settled(request.group_id):
                context.on_response = partial(
                    self.coordinator.heartbeat_cache.add, GroupMember(partition, request.group_id, request.member_id)
                )
            return error

        try:
            partition = self.coordinator.partition_for(request.group_id)
            error = self.coordinator.runtime.read(partition, beat)
        except KafkaError as failure:
            # Member sessions restart when the coordinator finishes loading, so members need not see an error.
            is_loading = failure.code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
            error = ErrorCode.NONE if is_loading else failure.code
        return HeartbeatResponse(error_code=error)

    def handle_leave_group(self, context: RequestContext, request: LeaveGroupRequest) -> object:
        return write_to_group(
            self.coordinator,
            context,
            request.group_id,
            lambda machine, caller, now: machine.membership.leave(request, caller, now),
        )
