"""Share group operations that involve both the group coordinator and the share coordinator (KIP-932).

The group coordinator decides which partitions a group consumes, and the share coordinator stores its progress in them.
For each change, the group coordinator logs the intent, the share coordinator executes it, and the group coordinator
logs the result. After a crash in between, the next heartbeat or request repeats the logged intent.

Source: Kafka's `GroupCoordinatorService` (persisterInitialize and related methods).
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, cast

import trio
from msgspec.structs import asdict, replace

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponseTopic,
)
from ottla._protocol.messages.delete_share_group_offsets import (
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic,
)
from ottla._protocol.messages.delete_share_group_state import DeleteShareGroupStateRequest, DeleteStateData
from ottla._protocol.messages.delete_share_group_state import PartitionData as DeletedPartition
from ottla._protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsResponseGroup,
    DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
    ShareDeliveries,
)
from ottla._protocol.messages.initialize_share_group_state import InitializeShareGroupStateRequest, InitializeStateData
from ottla._protocol.messages.initialize_share_group_state import PartitionData as InitializedPartition
from ottla._protocol.messages.read_share_group_state_summary import PartitionData as SummarizedPartition
from ottla._protocol.messages.read_share_group_state_summary import (
    PartitionResult,
    ReadShareGroupStateSummaryRequest,
    ReadStateSummaryData,
)
from ottla.broker.config import ResourceType
from ottla.broker.coordinator.core.shard import Reply
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.loss_points import has_loss_points
from ottla.broker.network.decoding import SMALL_ITEMS_MAX
from ottla.broker.network.time_slices import pause
from ottla.broker.observability.event_log import EventLog
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.share.core.coordinator.state import NO_OFFSET
from ottla.broker.share.core.sessions import ShareKey
from ottla.broker.share.truncation import read_summary
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.groups.core.events import StatesInitializing
    from ottla.broker.groups.share.core.admin import AlteredOffsets, StateDeletion
    from ottla.broker.groups.share.core.group import NamedSet
    from ottla.broker.share.deliveries import Deliveries
    from ottla.broker.share.routing import ShareStateRouter

log = EventLog("share_groups")

Errors = dict[tuple[uuid.UUID, int], ErrorCode]
"""Errors by topic id and partition index."""


class ShareGroups:
    """Keeps the group coordinator and the share coordinator consistent."""

    def __init__(
        self,
        leaders: PartitionLeaders,
        groups: GroupCoordinator,
        states: ShareStateRouter,
        deliveries: Deliveries,
        *,
        image: Callable[[], MetadataImage],
        on_moved: Callable[[str, Collection[uuid.UUID]], None],
    ) -> None:
        """Attach to the group coordinator.

        Args:
            image: Returns the current metadata.
            on_moved: Called with a group and the topics in which its state was reinitialized or deleted.
        """
        self._on_moved = on_moved
        self._leaders = leaders
        self._groups = groups
        self._states = states
        self._deliveries = deliveries
        self._image = image
        self._nursery: trio.Nursery | None = None
        groups.initialize_states = self._start_initializing

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    # State initialization

    def _start_initializing(self, partition: int, requested: StatesInitializing) -> None:
        if self._nursery is not None:
            start_unless_stopped(self._nursery, self._initialize_and_report, partition, requested)

    async def _initialize_and_report(self, partition: int, requested: StatesInitializing) -> None:
        # Prefer -1 where it means the same: the share coordinator recognizes a delayed duplicate only of that.
        reset = self._image().config(ResourceType.GROUP, requested.group_id).get("share.auto.offset.reset")
        offsets = {
            topic_id: dict.fromkeys(
                topic.partitions, 0 if topic_id in requested.followed and reset != "earliest" else -1
            )
            for topic_id, topic in requested.topics.items()
        }
        errors: Errors
        try:
            kept = await self._surviving_states(requested)
        except KafkaError as error:
            errors = {(topic_id, index): error.code for topic_id, starts in offsets.items() for index in starts}
        else:
            for topic_id, index in kept:
                del offsets[topic_id][index]
            offsets = {topic_id: starts for topic_id, starts in offsets.items() if starts}
            errors = await self._initialize(requested.group_id, requested.state_epoch, offsets) if offsets else {}
        self._report(partition, requested.group_id, requested.topics, errors)

    async def _surviving_states(self, requested: StatesInitializing) -> list[tuple[uuid.UUID, int]]:
        """Return the partitions whose state has outlived the group's record of it. May raise `KafkaError`.

        That takes a power failure and an unsynced `__consumer_offsets`. Initializing them again would repeat or skip
        records, or be fenced for as long as the group's new epoch is below the state's.
        """
        image = self._image()
        offsets_id = image.topic_ids.get(CONSUMER_OFFSETS)
        if offsets_id is None or not has_loss_points(image.configs, offsets_id) or not self._states.has_topic():
            return []
        found = []
        for topic_id, topic in requested.topics.items():
            for index in topic.partitions:
                summary = await read_summary(self._states, ShareKey(requested.group_id, topic_id, index))
                if summary.start_offset != NO_OFFSET or summary.state_epoch > requested.state_epoch:
                    found.append((topic_id, index))
        return found

    async def _initialize(
        self, group_id: str, state_epoch: int, offsets: Mapping[uuid.UUID, Mapping[int, int]]
    ) -> Errors:
        """Initialize share partitions at the given offsets. -1 means the group's `share.auto.offset.reset`."""
        topics = tuple(
            InitializeStateData(
                topic_id=topic_id,
                partitions=tuple(
                    InitializedPartition(partition=i, state_epoch=state_epoch, start_offset=offset)
                    for i, offset in starts.items()
                ),
            )
            for topic_id, starts in offsets.items()
        )
        try:
            await self._states.ensure_topic()
            request = InitializeShareGroupStateRequest(group_id=group_id, topics=topics)
            response = await self._states.initialize_share_group_state(request)
        except KafkaError as error:
            return {(topic_id, i): error.code for topic_id, starts in offsets.items() for i in starts}
        return _errors(response.results)

    def _report(self, partition: int, group_id: str, topics: Mapping[uuid.UUID, NamedSet], errors: Errors) -> None:
        """Report to the group coordinator which share partitions were initialized."""
        begun, failed = _split_by_result(group_id, topics, errors)
        self._groups.runtime.command(
            partition, lambda machine, _: machine.share_heartbeats.initialized(group_id, begun, failed)
        )

    async def _report_and_wait(
        self, partition: int, group_id: str, topics: Mapping[uuid.UUID, NamedSet], errors: Errors
    ) -> None:
        """Report the result to the group coordinator, and wait until it is committed."""
        begun, failed = _split_by_result(group_id, topics, errors)
        await self._groups.runtime.write(
            partition,
            lambda machine, token, _: machine.share_heartbeats.initialized(group_id, begun, failed).write(
                (), Reply(token)
            ),
        )

    # Altering offsets

    async def alter_offsets(
        self, request: AlterShareGroupOffsetsRequest, caller: Caller
    ) -> AlterShareGroupOffsetsResponse:
        """Set the start offsets of a share group. May raise `KafkaError`."""
        partition = self._groups.partition_for(request.group_id)
        moved = cast(
            "AlteredOffsets",
            await self._groups.runtime.write(
                partition, lambda machine, token, _: machine.share_states.alter(request, replace(caller, token=token))
            ),
        )
        if not moved.topics:
            return moved.response
        errors = await self._initialize(request.group_id, moved.state_epoch, moved.offsets)
        self._on_moved(request.group_id, moved.offsets.keys())
        await self._report_and_wait(partition, request.group_id, moved.topics, errors)
        return replace(
            moved.response, responses=tuple(_with_errors(topic, errors) for topic in moved.response.responses)
        )

    # Deleting offsets

    async def delete_offsets(
        self, request: DeleteShareGroupOffsetsRequest, caller: Caller
    ) -> DeleteShareGroupOffsetsResponse:
        """Delete a share group's offsets in the requested topics. May raise `KafkaError`."""
        group_id = request.group_id
        partition = self._groups.partition_for(group_id)
        names = list(dict.fromkeys(topic.topic_name for topic in request.topics))
        found = cast(
            "StateDeletion",
            await self._groups.runtime.write(
                partition,
                lambda machine, token, _: machine.share_states.begin_offset_deletion(
                    group_id, names, replace(caller, token=token)
                ),
            ),
        )
        if found.error is not ErrorCode.NONE:
            return DeleteShareGroupOffsetsResponse(error_code=found.error, error_message=found.message)
        errors = await self._delete(group_id, found.topics)
        by_topic = {topic_id: error for (topic_id, _), error in errors.items()}
        await self._groups.runtime.write(
            partition,
            lambda machine, token, _: machine.share_states.end_offset_deletion(
                group_id, found.topics.keys() - by_topic.keys(), replace(caller, token=token)
            ),
        )
        responses = [
            DeleteShareGroupOffsetsResponseTopic(
                topic_name=topic.name,
                topic_id=topic_id,
                error_code=by_topic.get(topic_id, ErrorCode.NONE),
                error_message=by_topic[topic_id].name if topic_id in by_topic else None,
            )
            for topic_id, topic in found.topics.items()
        ]
        return DeleteShareGroupOffsetsResponse(responses=(*responses, *found.rejected))

    async def delete_state(self, group_id: str, caller: Caller) -> ErrorCode:
        """Delete the share state, if any, of a group that is being deleted. May raise `KafkaError`."""
        found = cast(
            "StateDeletion",
            await self._groups.runtime.write(
                self._groups.partition_for(group_id),
                lambda machine, token, _: machine.share_states.begin_deletion(group_id, replace(caller, token=token)),
            ),
        )
        if found.error is not ErrorCode.NONE or not found.topics:
            return found.error
        errors = await self._delete(group_id, found.topics)
        return next(iter(errors.values()), ErrorCode.NONE)

    async def _delete(self, group_id: str, topics: Mapping[uuid.UUID, NamedSet]) -> Errors:
        data = tuple(
            DeleteStateData(
                topic_id=topic_id, partitions=tuple(DeletedPartition(partition=i) for i in sorted(topic.partitions))
            )
            for topic_id, topic in topics.items()
            if topic.partitions
        )
        if not data:
            return {}
        request = DeleteShareGroupStateRequest(group_id=group_id, topics=data)
        response = await self._states.delete_share_group_state(request)
        self._on_moved(group_id, topics.keys())
        return _errors(response.results)

    # Describing offsets

    async def describe_offsets(
        self, requested: DescribeShareGroupOffsetsRequestGroup
    ) -> DescribeShareGroupOffsetsResponseGroup:
        """Describe a group's offsets in the requested partitions (default: all). May raise `KafkaError`."""
        image = self._image()
        wanted: dict[uuid.UUID, list[int]] = {}
        unknown = []
        if requested.topics is None:
            group_id = requested.group_id
            found = self._groups.runtime.read(
                self._groups.partition_for(group_id), lambda machine, _: machine.share_states.initialized(group_id)
            )
            wanted = {topic_id: sorted(topic.partitions) for topic_id, topic in found.items()}
        for topic in requested.topics or ():
            await pause()
            topic_id = image.topic_ids.get(topic.topic_name)
            if topic_id is not None:
                wanted.setdefault(topic_id, []).extend(topic.partitions)
            else:
                nowhere = tuple(
                    DescribeShareGroupOffsetsResponsePartition(partition_index=i, start_offset=-1)
                    for i in topic.partitions
                )
                unknown.append(DescribeShareGroupOffsetsResponseTopic(topic_name=topic.topic_name, partitions=nowhere))
        data = tuple(
            ReadStateSummaryData(
                topic_id=topic_id,
                partitions=tuple(SummarizedPartition(partition=i, leader_epoch=-1) for i in partitions),
            )
            for topic_id, partitions in wanted.items()
            if partitions
        )
        described: dict[uuid.UUID, list[DescribeShareGroupOffsetsResponsePartition]] = {}
        for part in _in_parts(data):
            await pause()
            request = ReadShareGroupStateSummaryRequest(group_id=requested.group_id, topics=part)
            for result in (await self._states.read_share_group_state_summary(request)).results:
                assert result.topic_id is not None
                name = image.topics[result.topic_id].name
                partitions = [await self._described(name, partition) for partition in result.partitions]
                described.setdefault(result.topic_id, []).extend(partitions)
        topics = [
            DescribeShareGroupOffsetsResponseTopic(
                topic_name=image.topics[topic_id].name, topic_id=topic_id, partitions=tuple(of)
            )
            for topic_id, of in described.items()
        ]
        return DescribeShareGroupOffsetsResponseGroup(group_id=requested.group_id, topics=(*topics, *unknown))

    async def with_deliveries(
        self, group: DescribeShareGroupOffsetsResponseGroup
    ) -> DescribeShareGroupOffsetsResponseGroup:
        """Add what the leaders of a group's described partitions report about their unfinished records."""
        partitions = [(t.topic_id, p.partition_index) for t in group.topics if t.topic_id for p in t.partitions]
        reports = await self._deliveries.of_group(group.group_id, partitions)
        found = {key[1:]: (ShareDeliveries(**asdict(report)),) for key, report in reports.items()}

        def completed(topic: Any) -> Any:
            rows = (replace(p, deliveries=found.get((topic.topic_id, p.partition_index), ())) for p in topic.partitions)
            return replace(topic, partitions=tuple(rows))

        return replace(group, topics=tuple(map(completed, group.topics)))

    async def _described(self, topic: str, result: PartitionResult) -> DescribeShareGroupOffsetsResponsePartition:
        found = DescribeShareGroupOffsetsResponsePartition(partition_index=result.partition, start_offset=-1)
        if result.error_code is not ErrorCode.NONE:
            return found
        found = replace(found, start_offset=result.start_offset, leader_epoch=result.leader_epoch)
        if result.start_offset == -1 or result.delivery_complete_count == -1:
            return found
        try:
            end = await self._leaders.high_watermark(topic, result.partition)
        except KafkaError as error:
            return DescribeShareGroupOffsetsResponsePartition(partition_index=result.partition, error_code=error.code)
        return replace(found, lag=end - result.start_offset - result.delivery_complete_count)


def _in_parts(topics: tuple[ReadStateSummaryData, ...]) -> list[tuple[ReadStateSummaryData, ...]]:
    """Divide the partitions of a request into parts that each take about one time slice."""
    size = SMALL_ITEMS_MAX
    if sum(len(topic.partitions) for topic in topics) <= size:
        return [topics]
    return [
        (replace(t, partitions=t.partitions[at : at + size]),)
        for t in topics
        for at in range(0, len(t.partitions), size)
    ]


def _split_by_result(
    group_id: str, topics: Mapping[uuid.UUID, NamedSet], errors: Errors
) -> tuple[dict[uuid.UUID, NamedSet], dict[uuid.UUID, NamedSet]]:
    """Split the partitions into initialized and failed ones, and log the failures."""
    failed = {
        topic_id: topic._replace(partitions=bad)
        for topic_id, topic in topics.items()
        if (bad := frozenset(i for i in topic.partitions if (topic_id, i) in errors))
    }
    begun = {
        topic_id: topic._replace(partitions=good)
        for topic_id, topic in topics.items()
        if (good := frozenset(i for i in topic.partitions if (topic_id, i) not in errors))
    }
    if failed:
        codes = sorted({error.name for error in errors.values()})
        log.warning("share_states_not_initialized", group=group_id, partitions=len(errors), errors=codes)
    return begun, failed


def _errors(results: Any) -> Errors:
    return {
        (result.topic_id, partition.partition): partition.error_code
        for result in results
        for partition in result.partitions
        if partition.error_code is not ErrorCode.NONE
    }


def _with_errors(topic: AlterShareGroupOffsetsResponseTopic, errors: Errors) -> AlterShareGroupOffsetsResponseTopic:
    def one(partition: Any) -> Any:
        error = None if topic.topic_id is None else errors.get((topic.topic_id, partition.partition_index))
        if error is None or partition.error_code is not ErrorCode.NONE:
            return partition
        return replace(partition, error_code=error, error_message=error.name)

    return replace(topic, partitions=tuple(one(partition) for partition in topic.partitions))
