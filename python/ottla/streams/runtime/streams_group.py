"""`group.protocol=streams` (KIP-1071): the broker assigns tasks, and a rebalance affects only threads whose tasks move.

The broker gives a task to its next owner after the previous owner has reported that it closed the task. Source: Kafka's
StreamsGroupHeartbeatRequestManager and StreamsMembershipManager.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable
from itertools import groupby
from typing import Any, Final

import anyio
from msgspec.structs import replace

from ottla._protocol.messages import streams_group_heartbeat as wire
from ottla._protocol.messages.streams_group_describe import Member, StreamsGroupDescribeRequest
from ottla._protocol.versions import ApiKey
from ottla.client import TopicPartition
from ottla.errors import ErrorCode, KafkaError
from ottla.streams.node_specs import SinkSpec
from ottla.streams.runtime.assignment import Assigned, InstanceView, Share
from ottla.streams.runtime.client import ThreadClient
from ottla.streams.runtime.environment import Environment
from ottla.streams.runtime.group import Joined
from ottla.streams.runtime.layout import TaskId

_JOIN_EPOCH: Final = 0
_LEAVE_EPOCH: Final = -1
_INCORRECTLY_PARTITIONED_TOPICS: Final = 2
_SHUTDOWN_APPLICATION: Final = 4
_NOT_READY: Final = frozenset({1, 3, 5})
"""Statuses: source topics are missing, internal topics are missing, the first assignment is delayed."""
_BACKOFF_S: Final = 0.1


class StreamsGroup:
    """Implements `Group` for the streams protocol."""

    def __init__(self, environment: Environment, client: ThreadClient) -> None:
        self._environment, self._settings, self._client = environment, environment.settings, client
        self._member_id = str(uuid.uuid4())
        self._epoch, self._endpoint_epoch = _JOIN_EPOCH, -1
        self._interval_ms = self._settings.heartbeat_interval_ms
        self._target = self._owned = Share()
        self._delivered: Share | None = None
        """The target that `join` last returned. None after the member was fenced or left."""
        self._statuses: set[int] = set()
        self._missed_response = False
        self._heartbeat_lock, self._due = anyio.Lock(), anyio.Event()

    @property
    def must_join(self) -> bool:
        return self._target != self._delivered or _SHUTDOWN_APPLICATION in self._statuses

    async def run(self) -> None:
        while True:
            with anyio.move_on_after(self._interval_ms / 1000):
                await self._due.wait()
            self._due = anyio.Event()
            try:
                if self._client.idle_ms() > self._settings.max_poll_interval_ms:
                    await self.leave(False)
                await self._heartbeat()
            except KafkaError as error:
                if not error.retriable:
                    self._client.notify(error)
            if self.must_join:
                self._client.notify(None)

    async def join(self) -> Joined:
        while self._epoch == _JOIN_EPOCH or (self._delivered is None and self._statuses & _NOT_READY):
            if self._epoch != _JOIN_EPOCH:
                await anyio.sleep(_BACKOFF_S)
            await self._client.network.retrying(lambda: self._heartbeat(may_join=True))
        is_new, self._delivered = self._delivered is None, self._target
        return Joined(
            Assigned(share=self._target, members={}, is_stopping=_SHUTDOWN_APPLICATION in self._statuses), is_new
        )

    async def identity(self, *, refresh: bool = False) -> tuple[int, str, str | None]:
        if refresh:
            await self._heartbeat()
        if self._delivered is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "this member is no longer in the group")
        return self._epoch, self._member_id, None

    async def departed(self, transactional_ids: Collection[str]) -> list[str]:
        processes = {member.process_id for member in await self._members()}
        return [each for each in transactional_ids if not any(process in each for process in processes)]

    async def leave(self, stops_application: bool) -> None:
        async with self._heartbeat_lock:
            if self._epoch != _JOIN_EPOCH:
                request = replace(self._request(), member_epoch=_LEAVE_EPOCH, shutdown_application=stops_application)
                self._on_lost()
                await self._send(ApiKey.STREAMS_GROUP_HEARTBEAT, request)

    def on_released(self, share: Share) -> None:
        if self._delivered is not None:
            self._owned = share
            self._due.set()

    def request_assignment(self) -> None:
        """Nothing to do: the broker detects new partitions."""

    def on_request_error(self, code: ErrorCode) -> None:
        self._due.set()

    def _on_lost(self) -> None:
        self._epoch, self._endpoint_epoch, self._delivered = _JOIN_EPOCH, -1, None
        self._target = self._owned = Share()

    async def _heartbeat(self, *, may_join: bool = False) -> None:
        async with self._heartbeat_lock:
            if self._epoch == _JOIN_EPOCH and not may_join:
                return
            missed, self._missed_response = self._missed_response, True
            response: wire.StreamsGroupHeartbeatResponse
            response = await self._send(ApiKey.STREAMS_GROUP_HEARTBEAT, self._request())
            lost = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND)
            if response.error_code in lost and self._epoch != _JOIN_EPOCH:
                self._on_lost()
                return
            self._check(response)
            self._epoch = response.member_epoch
            self._interval_ms = min(self._settings.heartbeat_interval_ms, response.heartbeat_interval_ms)
            self._statuses = {status.status_code for status in response.status or ()}
            for status in response.status or ():
                if status.status_code == _INCORRECTLY_PARTITIONED_TOPICS:
                    raise KafkaError(ErrorCode.STREAMS_INVALID_TOPOLOGY, status.status_detail)
            if response.active_tasks is not None:
                self._target = _share(response)
            elif missed:  # the broker sends an assignment only once, and the lost response may have contained it
                for member in await self._members():
                    if member.member_id == self._member_id:
                        self._target = _share(member.assignment)
            if response.partitions_by_user_endpoint is not None:
                self._on_endpoints(response.partitions_by_user_endpoint)
            self._endpoint_epoch = -1 if missed else response.endpoint_information_epoch
            self._missed_response = False

    def _request(self) -> wire.StreamsGroupHeartbeatRequest:
        settings = self._settings
        request = wire.StreamsGroupHeartbeatRequest(
            group_id=settings.application_id,
            member_id=self._member_id,
            member_epoch=self._epoch,
            endpoint_information_epoch=self._endpoint_epoch,
            active_tasks=_task_ids(self._owned.active),
            standby_tasks=_task_ids(self._owned.standby),
            warmup_tasks=_task_ids(self._owned.warmup),
            client_tags=None,
            task_offsets=None,
            task_end_offsets=None,
        )
        if self._epoch != _JOIN_EPOCH:
            return request
        host, _, port = settings.application_server.rpartition(":")
        return replace(
            request,
            rebalance_timeout_ms=settings.max_poll_interval_ms,
            topology=_topology(self._environment),
            process_id=self._environment.state.process_id,
            user_endpoint=wire.StreamsGroupHeartbeatRequestEndpoint(host=host, port=int(port)) if port else None,
            client_tags=tuple(wire.KeyValue(key=key, value=value) for key, value in settings.tags.items()),
        )

    def _on_endpoints(self, endpoints: Iterable[wire.EndpointToPartitions]) -> None:
        readers = {p: task for task, partitions in self._environment.layout.inputs.items() for p in partitions}

        def tasks(topics: Iterable[wire.TopicPartition]) -> tuple[TaskId, ...]:
            partitions = {TopicPartition(each.topic, partition) for each in topics for partition in each.partitions}
            return tuple(sorted({readers[partition] for partition in partitions & readers.keys()}))

        members = {
            str(number): InstanceView(
                host=f"{each.user_endpoint.host}:{each.user_endpoint.port}",
                active=tasks(each.active_partitions),
                standby=tasks(each.standby_partitions),
            )
            for number, each in enumerate(endpoints)
        }
        self._environment.assigned = Assigned(share=self._target, members=members)

    async def _members(self) -> tuple[Member, ...]:
        request = StreamsGroupDescribeRequest(group_ids=(self._settings.application_id,))
        (group,) = (await self._send(ApiKey.STREAMS_GROUP_DESCRIBE, request)).groups
        self._check(group)
        return tuple(group.members)

    async def _send(self, api: ApiKey, request: object) -> Any:
        return await self._client.network.send_to_coordinator(self._settings.application_id, api, request)

    def _check(self, response: Any) -> None:
        group_id, code = self._settings.application_id, response.error_code
        if code in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE):
            self._client.network.invalidate_coordinator(group_id)
        if code is not ErrorCode.NONE:
            raise KafkaError(code, f"streams group {group_id}: {response.error_message or code.name}")


def _share(assignment: Any) -> Share:
    active, standby, warmup = (
        sorted(TaskId(int(each.subtopology_id), partition) for each in tasks or () for partition in each.partitions)
        for tasks in (assignment.active_tasks, assignment.standby_tasks, assignment.warmup_tasks)
    )
    return Share(active=active, standby=standby, warmup=warmup)


def _task_ids(tasks: list[TaskId]) -> tuple[wire.StreamsGroupHeartbeatRequestTaskIds, ...]:
    return tuple(
        wire.StreamsGroupHeartbeatRequestTaskIds(
            subtopology_id=str(number), partitions=tuple(t.partition for t in same)
        )
        for number, same in groupby(tasks, key=lambda task: task.subtopology)
    )


def _topology(environment: Environment) -> wire.Topology:
    """Describe the topology for the broker.

    Partition counts are explicit, because the instance has already checked co-partitioning and created its topics.
    """
    topology, layout, settings = environment.topology, environment.layout, environment.settings

    def internal(names: Iterable[str]) -> tuple[wire.TopicInfo, ...]:
        return tuple(
            wire.TopicInfo(
                name=name,
                partitions=0 if plan.is_changelog else plan.partitions,
                replication_factor=max(settings.replication_factor, 0),
                topic_configs=tuple(wire.KeyValue(key=key, value=value) for key, value in sorted(plan.configs.items())),
            )
            for name in names
            if (plan := layout.internal.get(name)) is not None
        )

    subtopologies = []
    for number, names in enumerate(topology.subtopologies()):
        if (task := TaskId(number, 0)) not in layout.inputs:
            continue
        read = [partition.topic for partition in layout.inputs[task]]
        written = {
            topology.full_topic_name(spec.topic, settings.application_id)
            for name in names
            if isinstance(spec := topology.nodes[name], SinkSpec) and isinstance(spec.topic, str)
        }
        subtopologies.append(
            wire.Subtopology(
                subtopology_id=str(number),
                source_topics=tuple(topic for topic in read if topic not in layout.internal),
                state_changelog_topics=internal(partition.topic for partition in environment.changelogs(task)),
                repartition_sink_topics=tuple(sorted(written & layout.internal.keys())),
                repartition_source_topics=internal(read),
            )
        )
    return wire.Topology(subtopologies=tuple(subtopologies))
