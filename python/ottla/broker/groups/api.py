"""The APIs of groups: membership, offsets, and what administrators ask.

What is decided here is what the coordinator's machine cannot know (which topics exist, who leads what) and how an
error is put into each API's response; the rest is the machine's.

Source: Kafka's `KafkaApis` and `GroupCoordinatorService`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from ottla._protocol.messages.delete_groups import DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse
from ottla._protocol.messages.describe_groups import DescribedGroup, DescribeGroupsRequest, DescribeGroupsResponse
from ottla._protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupResponse
from ottla._protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse
from ottla._protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from ottla._protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from ottla._protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from ottla._protocol.versions import ApiKey
from ottla.broker.controller.entries import merged
from ottla.broker.coordinator.core.shard import Instant, Outcome
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.core.offsets import commit_error
from ottla.broker.groups.heartbeat_cache import Beating
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import Get, PendingReply, finished
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.groups.runtime import GroupCoordinator

NO_OPERATIONS: Final = -(2**31)
GROUP_OPERATIONS: Final = sum(1 << bit for bit in (3, 6, 8, 10, 11))
"""Everything that can be done to a group: the answer without an authorizer (bits are Kafka's `AclOperation`)."""

_MANDATORY_PROTOCOL_VERSION: Final = 5
_GROUPS_VERSION: Final = 8
_TOPIC_IDS_VERSION: Final = 10


def _coordinator(context: RequestContext) -> GroupCoordinator:
    return cast("GroupCoordinator", context.broker.coordinator)


def caller_of(context: RequestContext, token: int, *, is_named: bool = False) -> Caller:
    """Who asks, for the machine. A member that names itself (`is_named`) needs no name from here."""
    unique_id = "" if is_named else _random_uuid()
    return Caller(
        token,
        context.version,
        context.client_id or "",
        f"/{context.connection.peer[0]}",
        unique_id,
        context.may_describe,
    )


def _random_uuid() -> str:
    """A UUID of version 4 in text (RFC 9562), in a third of the time that the `uuid` module takes for one."""
    digits = os.urandom(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-a{digits[17:20]}-{digits[20:]}"


def _ask(
    context: RequestContext,
    group_id: str,
    decide: Callable[[GroupMachine, Caller, Instant], Outcome],
    *,
    is_named: bool = True,
) -> object | PendingReply:
    """Let the machine of the group's partition decide, for a handler that has waited for nothing yet.

    `is_named`: see `caller_of`. Raises: KafkaError.
    """
    coordinator = _coordinator(context)
    return coordinator.runtime.write_nowait(
        coordinator.partition_for(group_id),
        lambda machine, token, now: decide(machine, caller_of(context, token, is_named=is_named), now),
        context.now,
    )


async def _ask_and_wait(
    context: RequestContext, group_id: str, decide: Callable[[GroupMachine, Caller, Instant], Outcome]
) -> Any:
    """As `_ask`, for handlers that wait for more than one thing: the request may have come long ago."""
    coordinator = _coordinator(context)
    return await coordinator.runtime.ask(
        coordinator.partition_for(group_id),
        lambda machine, token, now: decide(machine, caller_of(context, token, is_named=True), now),
    )


# Membership


def handle_join_group(context: RequestContext, request: JoinGroupRequest) -> JoinGroupResponse | PendingReply:
    return cast(
        "JoinGroupResponse | PendingReply",
        _ask(
            context,
            request.group_id,
            lambda machine, caller, now: machine.membership.join(request, caller, now),
            is_named=bool(request.member_id),
        ),
    )


def handle_sync_group(context: RequestContext, request: SyncGroupRequest) -> SyncGroupResponse | PendingReply:
    if context.version >= _MANDATORY_PROTOCOL_VERSION and (
        request.protocol_type is None or request.protocol_name is None
    ):
        return SyncGroupResponse(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    return cast(
        "SyncGroupResponse | PendingReply",
        _ask(context, request.group_id, lambda machine, caller, now: machine.membership.sync(request, caller, now)),
    )


def handle_heartbeat(context: RequestContext, request: HeartbeatRequest) -> HeartbeatResponse:
    coordinator = _coordinator(context)

    def beat(machine: GroupMachine, now: Instant) -> ErrorCode:
        membership = machine.membership
        error = membership.heartbeat(
            request.group_id, request.member_id, request.group_instance_id, request.generation_id, now
        )
        if error is ErrorCode.NONE and membership.is_settled(request.group_id):
            context.stands = Beating(partition, request.group_id, request.member_id)
        return error

    try:
        partition = coordinator.partition_for(request.group_id)
        error = coordinator.runtime.read(partition, beat)
    except KafkaError as failure:
        # Members get a whole session when loading is over: no reason to alarm them before.
        is_loading = failure.code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        error = ErrorCode.NONE if is_loading else failure.code
    return HeartbeatResponse(error_code=error)


def handle_leave_group(context: RequestContext, request: LeaveGroupRequest) -> LeaveGroupResponse | PendingReply:
    return cast(
        "LeaveGroupResponse | PendingReply",
        _ask(context, request.group_id, lambda machine, caller, now: machine.membership.leave(request, caller, now)),
    )


# Offsets


def handle_offset_commit(context: RequestContext, request: OffsetCommitRequest) -> OffsetCommitResponse | PendingReply:
    image = context.broker.metadata.image
    uses_ids = context.version >= _TOPIC_IDS_VERSION
    refused: list[OffsetCommitResponseTopic] = []
    accepted: list[OffsetCommitRequestTopic] = []
    for asked in request.topics:
        if uses_ids:
            topic = None if asked.topic_id is None else image.topics.get(asked.topic_id)
        else:
            topic = image.topic(asked.name)
        existing = {} if topic is None else topic.partitions
        known = asked.partitions
        unknown = [p.partition_index for p in known if p.partition_index not in existing]
        if unknown or topic is None:
            missing = ErrorCode.UNKNOWN_TOPIC_ID if uses_ids else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            error = missing if topic is None else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            refused.append(
                OffsetCommitResponseTopic(
                    name=asked.name,
                    topic_id=asked.topic_id,
                    partitions=tuple(
                        OffsetCommitResponsePartition(partition_index=p, error_code=error) for p in unknown
                    ),
                )
            )
            known = tuple(p for p in known if p.partition_index in existing)
        if known:
            assert topic is not None
            accepted.append(OffsetCommitRequestTopic(name=topic.name, topic_id=topic.topic_id, partitions=known))

    def merge(found: Sequence[OffsetCommitResponseTopic]) -> OffsetCommitResponse:
        return OffsetCommitResponse(topics=merged(refused, found, lambda t: t.topic_id if uses_ids else t.name))

    def finish(get: Get) -> OffsetCommitResponse:
        try:
            response = cast(OffsetCommitResponse, get())
        except KafkaError as failure:
            response = commit_error(accepted, failure.code)
        return merge(response.topics) if refused else response

    def commit(machine: GroupMachine, caller: Caller, now: Instant) -> Outcome:
        return machine.offsets.commit(request, caller, now, accepted)

    return finished(partial(_ask, context, request.group_id, commit), finish) if accepted else merge(())


async def handle_offset_fetch(context: RequestContext, request: OffsetFetchRequest) -> OffsetFetchResponse:
    if context.version >= _GROUPS_VERSION:
        groups = [await _fetch(context, group, is_stable=request.require_stable) for group in request.groups]
        return OffsetFetchResponse(groups=tuple(groups))
    topics = None
    if request.topics is not None:
        topics = tuple(
            OffsetFetchRequestTopics(name=t.name, partition_indexes=t.partition_indexes) for t in request.topics
        )
    asked = OffsetFetchRequestGroup(group_id=request.group_id, topics=topics)
    return _as_before_groups(context, await _fetch(context, asked, is_stable=request.require_stable))


def _as_before_groups(context: RequestContext, group: OffsetFetchResponseGroup) -> OffsetFetchResponse:
    """Versions before 8 are about one group, and version 1 has no place for its error but the partitions."""
    is_in_partitions = context.version < 2 and group.error_code is not ErrorCode.NONE

    def partition(p: OffsetFetchResponsePartitions) -> OffsetFetchResponsePartition:
        if is_in_partitions:
            return OffsetFetchResponsePartition(
                partition_index=p.partition_index, committed_offset=-1, metadata="", error_code=group.error_code
            )
        return OffsetFetchResponsePartition(
            partition_index=p.partition_index,
            committed_offset=p.committed_offset,
            committed_leader_epoch=p.committed_leader_epoch,
            metadata=p.metadata,
            error_code=p.error_code,
        )

    return OffsetFetchResponse(
        error_code=group.error_code,
        topics=tuple(
            OffsetFetchResponseTopic(name=t.name, partitions=tuple([partition(p) for p in t.partitions]))
            for t in group.topics
        ),
    )


async def _fetch(
    context: RequestContext, asked: OffsetFetchRequestGroup, *, is_stable: bool
) -> OffsetFetchResponseGroup:
    unknown: list[OffsetFetchResponseTopics] = []
    if asked.topics is not None:
        asked, unknown = _with_names_and_ids(context, asked)
    coordinator = _coordinator(context)
    try:
        partition = coordinator.partition_for(asked.group_id)
        if is_stable:
            answered = await _ask_and_wait(
                context, asked.group_id, lambda machine, caller, _: machine.offsets.fetch_stable(asked, caller)
            )
        else:
            answered = coordinator.runtime.read(partition, lambda machine, _: machine.offsets.fetch(asked))
    except KafkaError as failure:
        return _fetch_error(context, asked, failure.code)
    found = cast(OffsetFetchResponseGroup, answered)
    if context.version >= _TOPIC_IDS_VERSION and found.error_code is ErrorCode.NONE:
        topic_ids = context.broker.metadata.image.topic_ids
        topics = [replace(t, topic_id=topic_ids[t.name]) for t in found.topics if t.name in topic_ids]
        found = replace(found, topics=(*topics, *unknown))
    return found


def _with_names_and_ids(
    context: RequestContext, asked: OffsetFetchRequestGroup
) -> tuple[OffsetFetchRequestGroup, list[OffsetFetchResponseTopics]]:
    """Complete names by ids and the other way round; returns the answer for ids that do not exist beside."""
    image = context.broker.metadata.image
    if context.version < _TOPIC_IDS_VERSION:
        topic_ids = image.topic_ids
        return replace(asked, topics=tuple(replace(t, topic_id=topic_ids.get(t.name)) for t in asked.topics or ())), []
    known: list[OffsetFetchRequestTopics] = []
    unknown: list[OffsetFetchResponseTopics] = []
    for wanted in asked.topics or ():
        topic = None if wanted.topic_id is None else image.topics.get(wanted.topic_id)
        if topic is not None:
            known.append(replace(wanted, name=topic.name))
        else:
            unknown.append(_fetched_error(wanted, ErrorCode.UNKNOWN_TOPIC_ID))
    return replace(asked, topics=tuple(known)), unknown


def _fetched_error(wanted: OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics:
    return OffsetFetchResponseTopics(
        name=wanted.name,
        topic_id=wanted.topic_id,
        partitions=tuple(
            OffsetFetchResponsePartitions(partition_index=p, committed_offset=-1, metadata="", error_code=error)
            for p in wanted.partition_indexes
        ),
    )


def _fetch_error(context: RequestContext, asked: OffsetFetchRequestGroup, error: ErrorCode) -> OffsetFetchResponseGroup:
    """The group's error. Version 1 puts it into the topics, which are repeated for that."""
    topics = asked.topics if context.version < 2 else None
    return OffsetFetchResponseGroup(
        group_id=asked.group_id,
        error_code=error,
        topics=tuple(_fetched_error(t, ErrorCode.NONE) for t in topics or ()),
    )


async def handle_offset_delete(context: RequestContext, request: OffsetDeleteRequest) -> OffsetDeleteResponse:
    image = context.broker.metadata.image
    refused: list[OffsetDeleteResponseTopic] = []
    accepted: list[OffsetDeleteRequestTopic] = []
    for asked in request.topics:
        topic = image.topic(asked.name)
        existing = {} if topic is None else topic.partitions
        unknown = tuple(
            OffsetDeleteResponsePartition(
                partition_index=p.partition_index, error_code=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            )
            for p in asked.partitions
            if p.partition_index not in existing
        )
        if unknown or topic is None:
            refused.append(OffsetDeleteResponseTopic(name=asked.name, partitions=unknown))
        known = tuple(p for p in asked.partitions if p.partition_index in existing)
        if known:
            accepted.append(replace(asked, partitions=known))
    passed_on = replace(request, topics=tuple(accepted))
    response = cast(
        OffsetDeleteResponse,
        await _ask_and_wait(
            context, request.group_id, lambda machine, caller, _: machine.offsets.delete(passed_on, caller)
        ),
    )
    if response.error_code is not ErrorCode.NONE:
        return response
    return replace(response, topics=merged(refused, response.topics, lambda topic: topic.name))


# Administration


async def handle_describe_groups(context: RequestContext, request: DescribeGroupsRequest) -> DescribeGroupsResponse:
    coordinator = _coordinator(context)
    described = []
    for group_id in request.groups:
        try:
            group = coordinator.runtime.read(
                coordinator.partition_for(group_id),
                lambda machine, _, group_id=group_id: machine.directory.describe(  # type: ignore[misc]
                    group_id, api_version=context.version
                ),
            )
            if request.include_member_events and len(request.groups) == 1:
                events = coordinator.runtime.read(
                    coordinator.partition_for(group_id), lambda machine, _: machine.history.of_group(request.groups[0])
                )
                group = replace(group, has_member_events=True, member_events=events)
        except KafkaError as failure:
            group = DescribedGroup(group_id=group_id, error_code=failure.code)
        if request.include_authorized_operations and group.error_code is ErrorCode.NONE:
            group = replace(group, authorized_operations=GROUP_OPERATIONS)
        described.append(group)
    return DescribeGroupsResponse(groups=tuple(described))


async def handle_list_groups(context: RequestContext, request: ListGroupsRequest) -> ListGroupsResponse:
    runtime = _coordinator(context).runtime
    groups: list[ListedGroup] = []
    try:
        for partition in runtime.partitions():
            groups += runtime.read(
                partition, lambda machine, _: machine.directory.list(request.states_filter, request.types_filter)
            )
    except KafkaError as failure:
        return ListGroupsResponse(error_code=failure.code)
    return ListGroupsResponse(groups=tuple(groups))


async def handle_delete_groups(context: RequestContext, request: DeleteGroupsRequest) -> DeleteGroupsResponse:
    results: list[DeletableGroupResult] = []
    for group_id in dict.fromkeys(request.groups_names):
        try:
            error = await _forget_states(context, group_id)
            if error is not ErrorCode.NONE:
                results.append(DeletableGroupResult(group_id=group_id, error_code=error))
                continue
            results += await _ask_and_wait(
                context,
                group_id,
                lambda machine, caller, _, group_id=group_id: machine.directory.delete([group_id], caller),  # type: ignore[misc]
            )
        except KafkaError as failure:
            results.append(DeletableGroupResult(group_id=group_id, error_code=failure.code))
    return DeleteGroupsResponse(results=tuple(results))


async def _forget_states(context: RequestContext, group_id: str) -> ErrorCode:
    """Before a share group is deleted, have the share coordinator forget where it is. Raises: KafkaError."""
    coordinator = _coordinator(context)
    partition = coordinator.partition_for(group_id)
    if coordinator.runtime.read(partition, lambda machine, _: machine.table.shares.get(group_id)) is None:
        return ErrorCode.NONE
    return await context.broker.share_groups.forget(group_id, caller_of(context, 0))


HANDLERS: Final = {
    ApiKey.JOIN_GROUP: handle_join_group,
    ApiKey.SYNC_GROUP: handle_sync_group,
    ApiKey.HEARTBEAT: handle_heartbeat,
    ApiKey.LEAVE_GROUP: handle_leave_group,
    ApiKey.OFFSET_COMMIT: handle_offset_commit,
    ApiKey.OFFSET_FETCH: handle_offset_fetch,
    ApiKey.OFFSET_DELETE: handle_offset_delete,
    ApiKey.DESCRIBE_GROUPS: handle_describe_groups,
    ApiKey.LIST_GROUPS: handle_list_groups,
    ApiKey.DELETE_GROUPS: handle_delete_groups,
}
