"""The offset and admin APIs that all group types share.

The handlers do the checks that need cluster metadata, and map errors to each API's response. The coordinator's state
machine does the rest.

Source: Kafka's `KafkaApis` and `GroupCoordinatorService`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

from msgspec.structs import replace

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._native import DataPlane
from ottla._protocol.messages.delete_groups import DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse
from ottla._protocol.messages.describe_groups import DescribedGroup, DescribeGroupsRequest, DescribeGroupsResponse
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
from ottla.broker.config import ResourceType
from ottla.broker.config.bucket import is_diskless
from ottla.broker.coordinator.core.shard import Instant, Outcome
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.core.offsets import commit_error
from ottla.broker.groups.entries import merged
from ottla.broker.groups.forks import before_loss, is_recent, within_shared_past, without_earlier_epochs
from ottla.broker.groups.requests import GROUP_OPERATIONS, caller_of, write_to_group
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.groups.share.runtime import ShareGroups
from ottla.broker.metadata.core.history import FORK_POINTS
from ottla.broker.metadata.core.image import TopicImage
from ottla.broker.metadata.core.loss_points import has_loss_points
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import Get, PendingReply, finished
from ottla.broker.network.time_slices import offload, pause
from ottla.errors import ErrorCode, KafkaError

NO_OPERATIONS: Final = -(2**31)
_GROUPS_VERSION: Final = 8
_TOPIC_IDS_VERSION: Final = 10


@dataclass(slots=True)
class GroupApi:
    metadata: MetadataPublisher
    coordinator: GroupCoordinator
    share_groups: ShareGroups
    plane: DataPlane

    async def _write_and_wait(
        self, context: RequestContext, group_id: str, decide: Callable[[GroupMachine, Caller, Instant], Outcome]
    ) -> Any:
        """Like `write_to_group`, but for async handlers, in which `context.now` may be stale."""
        return await self.coordinator.runtime.write(
            self.coordinator.partition_for(group_id),
            lambda machine, token, now: decide(machine, caller_of(context, token, is_named=True), now),
        )

    # Offsets

    def handle_offset_commit(
        self, context: RequestContext, request: OffsetCommitRequest
    ) -> OffsetCommitResponse | PendingReply:
        image = self.metadata.image
        uses_ids = context.version >= _TOPIC_IDS_VERSION
        rejected: list[OffsetCommitResponseTopic] = []
        accepted: list[OffsetCommitRequestTopic] = []
        topics: list[TopicImage] = []
        # A restore removes all members. Any other client may commit an old position at any time, so it gets no grant.
        has_forks, is_member = FORK_POINTS in image.configs, request.generation_id_or_member_epoch >= 0
        needs_checks = has_forks and not is_member
        end = self._log_end_offset if needs_checks and is_recent(image, context.now.wall_ms) else None
        for requested in request.topics:
            if uses_ids:
                topic = None if requested.topic_id is None else image.topics.get(requested.topic_id)
            else:
                topic = image.topic(requested.name)
            existing = {} if topic is None else topic.partitions
            known = requested.partitions
            unknown = [p.partition_index for p in known if p.partition_index not in existing]
            if unknown or topic is None:
                missing = ErrorCode.UNKNOWN_TOPIC_ID if uses_ids else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                error = missing if topic is None else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                rejected.append(
                    OffsetCommitResponseTopic(
                        name=requested.name,
                        topic_id=requested.topic_id,
                        partitions=tuple(
                            OffsetCommitResponsePartition(partition_index=p, error_code=error) for p in unknown
                        ),
                    )
                )
                known = tuple(p for p in known if p.partition_index in existing)
            if known:
                assert topic is not None
                if has_forks:
                    checked = tuple(within_shared_past(image, request.group_id, topic, p, end) for p in known)
                    needs_checks, known = needs_checks or checked != known, checked
                if has_loss_points(image.configs, topic.topic_id):
                    wall_ms = context.now.wall_ms
                    checked = tuple(before_loss(image, topic, p, wall_ms, self._log_end_offset) for p in known)
                    needs_checks, known = needs_checks or checked != known, checked
                topics.append(topic)
                accepted.append(OffsetCommitRequestTopic(name=topic.name, topic_id=topic.topic_id, partitions=known))

        def merge(found: Sequence[OffsetCommitResponseTopic]) -> OffsetCommitResponse:
            return OffsetCommitResponse(topics=merged(rejected, found, lambda t: t.topic_id if uses_ids else t.name))

        def finish(get: Get) -> OffsetCommitResponse:
            try:
                response = cast(OffsetCommitResponse, get())
            except KafkaError as failure:
                response = commit_error(accepted, failure.code)
            return merge(response.topics) if rejected else response

        def commit(machine: GroupMachine, caller: Caller, now: Instant) -> Outcome:
            # In a diskless topic each write is a PUT, and idle consumers repeat their commits every five seconds.
            is_costly = is_diskless(image.config(ResourceType.TOPIC, CONSUMER_OFFSETS))
            if context.is_immediate and not is_costly and not needs_checks:
                partition = self.coordinator.partition_for(request.group_id)
                self.coordinator.commit_grants.add(
                    context.connection, request, topics, partition=partition, machine=machine, caller=caller
                )
            return machine.offsets.commit(request, caller, now, accepted, skips_repeats=is_costly)

        return (
            finished(partial(write_to_group, self.coordinator, context, request.group_id, commit), finish)
            if accepted
            else merge(())
        )

    def _log_end_offset(self, topic: TopicImage, index: int) -> int | None:
        """Return where a partition ends, if this broker leads it. Just after a restore, it leads all of them."""
        if (partition := self.plane.partition(topic.name, index)) is not None:
            with suppress(KafkaError):
                return partition.end_offset_for_epoch(topic.partitions[index].leader_epoch)[1]
        return None

    async def handle_offset_fetch(self, context: RequestContext, request: OffsetFetchRequest) -> OffsetFetchResponse:
        if context.version >= _GROUPS_VERSION:
            groups = [await self._fetch(context, group, is_stable=request.require_stable) for group in request.groups]
            return OffsetFetchResponse(groups=tuple(groups))
        topics = None
        if request.topics is not None:
            topics = tuple(
                OffsetFetchRequestTopics(name=t.name, partition_indexes=t.partition_indexes) for t in request.topics
            )
        requested = OffsetFetchRequestGroup(group_id=request.group_id, topics=topics)
        group = await self._fetch(context, requested, is_stable=request.require_stable)
        return await offload(partial(_single_group_response, context, group))

    async def _fetch(
        self, context: RequestContext, requested: OffsetFetchRequestGroup, *, is_stable: bool
    ) -> OffsetFetchResponseGroup:
        await pause()
        unknown: list[OffsetFetchResponseTopics] = []
        if requested.topics is not None:
            requested, unknown = await offload(partial(self._with_names_and_ids, context, requested))
        try:
            partition = self.coordinator.partition_for(requested.group_id)
            if is_stable:
                result = await self._write_and_wait(
                    context,
                    requested.group_id,
                    lambda machine, caller, _: machine.offsets.fetch_stable(requested, caller),
                )
                self.coordinator.check_leadership(partition)
            else:
                result = self.coordinator.runtime.read(partition, lambda machine, _: machine.offsets.fetch(requested))
        except KafkaError as failure:
            return _fetch_error(context, requested, failure.code)
        found, image = cast(OffsetFetchResponseGroup, result), self.metadata.image
        if FORK_POINTS in image.configs:
            found = replace(found, topics=tuple(without_earlier_epochs(image, topic) for topic in found.topics))
        if context.version >= _TOPIC_IDS_VERSION and found.error_code is ErrorCode.NONE:
            topic_ids = image.topic_ids
            topics = [replace(t, topic_id=topic_ids[t.name]) for t in found.topics if t.name in topic_ids]
            found = replace(found, topics=(*topics, *unknown))
        return found

    def _with_names_and_ids(
        self, context: RequestContext, requested: OffsetFetchRequestGroup
    ) -> tuple[OffsetFetchRequestGroup, list[OffsetFetchResponseTopics]]:
        """Resolve topic ids to names and vice versa. Also return the response entries for unknown ids."""
        image = self.metadata.image
        if context.version < _TOPIC_IDS_VERSION:
            topic_ids = image.topic_ids
            return replace(
                requested, topics=tuple(replace(t, topic_id=topic_ids.get(t.name)) for t in requested.topics or ())
            ), []
        known: list[OffsetFetchRequestTopics] = []
        unknown: list[OffsetFetchResponseTopics] = []
        for wanted in requested.topics or ():
            topic = None if wanted.topic_id is None else image.topics.get(wanted.topic_id)
            if topic is not None:
                known.append(replace(wanted, name=topic.name))
            else:
                unknown.append(_fetched_error(wanted, ErrorCode.UNKNOWN_TOPIC_ID))
        return replace(requested, topics=tuple(known)), unknown

    async def handle_offset_delete(self, context: RequestContext, request: OffsetDeleteRequest) -> OffsetDeleteResponse:
        image = self.metadata.image
        rejected: list[OffsetDeleteResponseTopic] = []
        accepted: list[OffsetDeleteRequestTopic] = []
        for requested in request.topics:
            topic = image.topic(requested.name)
            existing = {} if topic is None else topic.partitions
            unknown = tuple(
                OffsetDeleteResponsePartition(
                    partition_index=p.partition_index, error_code=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                )
                for p in requested.partitions
                if p.partition_index not in existing
            )
            if unknown or topic is None:
                rejected.append(OffsetDeleteResponseTopic(name=requested.name, partitions=unknown))
            known = tuple(p for p in requested.partitions if p.partition_index in existing)
            if known:
                accepted.append(replace(requested, partitions=known))
        passed_on = replace(request, topics=tuple(accepted))
        response = cast(
            OffsetDeleteResponse,
            await self._write_and_wait(
                context, request.group_id, lambda machine, caller, _: machine.offsets.delete(passed_on, caller)
            ),
        )
        if response.error_code is not ErrorCode.NONE:
            return response
        return replace(response, topics=merged(rejected, response.topics, lambda topic: topic.name))

    # Administration

    async def handle_describe_groups(
        self, context: RequestContext, request: DescribeGroupsRequest
    ) -> DescribeGroupsResponse:
        described = []
        for group_id in request.groups:
            await pause()
            try:
                group = self.coordinator.runtime.read(
                    self.coordinator.partition_for(group_id),
                    lambda machine, _, group_id=group_id: machine.directory.describe(  # type: ignore[misc]
                        group_id, api_version=context.version
                    ),
                )
                if request.include_member_events and len(request.groups) == 1:
                    events = self.coordinator.runtime.read(
                        self.coordinator.partition_for(group_id),
                        lambda machine, _: machine.history.of_group(request.groups[0]),
                    )
                    group = replace(group, has_member_events=True, member_events=events)
            except KafkaError as failure:
                group = DescribedGroup(group_id=group_id, error_code=failure.code)
            if request.include_authorized_operations and group.error_code is ErrorCode.NONE:
                group = replace(group, authorized_operations=GROUP_OPERATIONS)
            described.append(group)
        return DescribeGroupsResponse(groups=tuple(described))

    async def handle_list_groups(self, context: RequestContext, request: ListGroupsRequest) -> ListGroupsResponse:
        runtime = self.coordinator.runtime
        groups: list[ListedGroup] = []
        try:
            for partition in runtime.partitions():
                groups += runtime.read(
                    partition, lambda machine, _: machine.directory.list(request.states_filter, request.types_filter)
                )
        except KafkaError as failure:
            return ListGroupsResponse(error_code=failure.code)
        return ListGroupsResponse(groups=tuple(groups))

    async def handle_delete_groups(self, context: RequestContext, request: DeleteGroupsRequest) -> DeleteGroupsResponse:
        results: list[DeletableGroupResult] = []
        for group_id in dict.fromkeys(request.groups_names):
            await pause()
            try:
                error = await self._delete_share_state(context, group_id)
                if error is not ErrorCode.NONE:
                    results.append(DeletableGroupResult(group_id=group_id, error_code=error))
                    continue
                results += await self._write_and_wait(
                    context,
                    group_id,
                    lambda machine, caller, _, group_id=group_id: machine.directory.delete([group_id], caller),  # type: ignore[misc]
                )
            except KafkaError as failure:
                results.append(DeletableGroupResult(group_id=group_id, error_code=failure.code))
        return DeleteGroupsResponse(results=tuple(results))

    async def _delete_share_state(self, context: RequestContext, group_id: str) -> ErrorCode:
        """Delete a share group's state from the share coordinator, before the group itself is deleted."""
        partition = self.coordinator.partition_for(group_id)
        if self.coordinator.runtime.read(partition, lambda machine, _: machine.table.shares.get(group_id)) is None:
            return ErrorCode.NONE
        return await self.share_groups.delete_state(group_id, caller_of(context, 0))


def _single_group_response(context: RequestContext, group: OffsetFetchResponseGroup) -> OffsetFetchResponse:
    """Convert to the single-group response of versions before 8. Version 1 reports errors only per partition."""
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


def _fetched_error(wanted: OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics:
    return OffsetFetchResponseTopics(
        name=wanted.name,
        topic_id=wanted.topic_id,
        partitions=tuple(
            OffsetFetchResponsePartitions(partition_index=p, committed_offset=-1, metadata="", error_code=error)
            for p in wanted.partition_indexes
        ),
    )


def _fetch_error(
    context: RequestContext, requested: OffsetFetchRequestGroup, error: ErrorCode
) -> OffsetFetchResponseGroup:
    """Build a group's error response. Version 1 reports errors per partition, so it repeats the requested topics."""
    topics = requested.topics if context.version < 2 else None
    return OffsetFetchResponseGroup(
        group_id=requested.group_id,
        error_code=error,
        topics=tuple(_fetched_error(t, ErrorCode.NONE) for t in topics or ()),
    )
