"""StreamsGroupHeartbeat and StreamsGroupDescribe (KIP-1071).

A joining member supplies the topology, which together with the existing topics determines the group's tasks. Missing
internal topics appear in `take_topics`, and the runtime creates them.

Source: Kafka's `GroupMetadataManager` (streamsGroupHeartbeat and what it calls).
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ottla._protocol.messages import streams_group_describe as described
from ottla._protocol.messages import streams_group_heartbeat as wire
from ottla._protocol.messages.streams_group_heartbeat import StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply
from ottla.broker.coordinator.core.timers import Timers
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.events import TimerEvent
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_group import LEAVE_EPOCH, ModernGroupState, Rejected
from ottla.broker.groups.core.modern_heartbeats import ModernHeartbeats
from ottla.broker.groups.core.records import group_metadata_tombstone
from ottla.broker.groups.streams.core.group import (
    StreamsGroup,
    StreamsMember,
    StreamsTarget,
    TaskSet,
    assign_tasks,
    reconciled,
    task_ids,
    task_set,
)
from ottla.broker.groups.streams.core.records import (
    CopartitionGroup,
    Endpoint,
    Pair,
    StreamsMemberValue,
    StreamsTopologyKey,
    StreamsTopologyValue,
    Subtopology,
    Topic,
)
from ottla.broker.groups.streams.core.topology import Configured, Status, configure, input_topics, topics_of
from ottla.errors import ErrorCode

TOPIC_RETRY_MS = 5_000
"""The creation of an internal topic is requested again if it is still missing after this time."""


class StreamsHeartbeats(ModernHeartbeats[StreamsGroup, StreamsMember, StreamsGroupHeartbeatRequest]):
    """Handles the heartbeats of streams groups, and describes these groups."""

    def __init__(self, table: GroupTable, rebalancing: Rebalancing, timers: Timers[TimerEvent]) -> None:
        super().__init__(table, table.streams, rebalancing, timers)
        self._revoke_by_ms: dict[tuple[str, str], int] = {}
        """Revocation deadlines by group id and member id. Heartbeats do not extend a session beyond them."""
        self._missing: list[Topic] = []

    def take_topics(self) -> list[Topic]:
        """Return and clear the internal topics that the runtime must create."""
        found, self._missing = self._missing, []
        return found

    def _validate(self, request: StreamsGroupHeartbeatRequest, caller: Caller) -> None:
        problem = None
        if not request.member_id.strip():
            problem = "There is no member id."
        elif not request.group_id.strip():
            problem = "There is no group id."
        elif request.instance_id is not None:
            raise Rejected(ErrorCode.UNSUPPORTED_VERSION, "Static members are not supported in streams groups.")
        elif request.member_epoch == 0:
            if request.topology is None:
                problem = "A member that joins has to bring the topology."
            elif request.rebalance_timeout_ms <= 0:
                problem = "A member that joins has to say its rebalance timeout."
            elif request.active_tasks or request.standby_tasks or request.warmup_tasks:
                problem = "A member that joins has no tasks."
            elif not request.process_id:
                problem = "A member that joins has to name its process."
        elif request.member_epoch < LEAVE_EPOCH:
            problem = f"There is no member epoch {request.member_epoch}."
        if problem is not None:
            raise Rejected(ErrorCode.INVALID_REQUEST, problem)

    def _bare_response(self, caller: Caller, **fields: Any) -> StreamsGroupHeartbeatResponse:
        omitted = ("status", "active_tasks", "standby_tasks", "warmup_tasks", "partitions_by_user_endpoint")
        fields |= dict.fromkeys(omitted)
        return StreamsGroupHeartbeatResponse(acceptable_recovery_lag=-1, **fields)

    def _session_timeout_ms(self, group_id: str, member: StreamsMember) -> int:
        return self._rebalancing.config.streams_group(group_id).session_timeout_ms

    def find_group(self, group_id: str, *, create: bool = False) -> StreamsGroup:
        """Return the group, or with `create` a blank one.

        Raises:
            Rejected: GROUP_ID_NOT_FOUND.
        """
        group = self._groups.get(group_id)
        if group is not None:
            return group
        classic = self._table.groups.get(group_id)
        is_other = (classic and (classic.members or classic.pending_members)) or self._table.get_modern(group_id)
        if is_other or not create:
            reason = "is not a streams group" if is_other else "not found"
            raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id} {reason}.")
        return self._groups.get_or_blank(group_id)

    # Joining and regular heartbeats

    def _heartbeat(self, request: StreamsGroupHeartbeatRequest, caller: Caller, now: Instant, out: Outcome) -> None:
        joins, config = request.member_epoch == 0, self._rebalancing.config
        group = self.find_group(request.group_id, create=joins)
        old = group.find_member(request.member_id, create=joins)
        if old.member_id not in group.members and len(group.members) >= config.streams_group_max_size:
            raise Rejected(ErrorCode.GROUP_MAX_SIZE_REACHED, f"The group has {len(group.members)} members already.")
        owned = None if request.active_tasks is None else task_set(request.active_tasks)
        old.check_epoch(request.member_epoch, lambda: owned is None or owned <= old.active | old.revoking)
        records: list[CoordinatorRecord] = []
        if group.group_id in self._table.metadata:  # an empty classic group is replaced
            records.append(group_metadata_tombstone(group.group_id))
        topology = _update_topology(group, request, records)
        metadata = _updated(old.metadata, request, caller, topology.epoch)
        new = old.with_metadata(metadata)
        if joins:
            new = replace(new, active=frozenset(), standby=frozenset(), revoking=frozenset())
        if metadata != old.metadata:
            records.append(group.metadata_record(new))
        configured = configure(topology.subtopologies, self._table.topics)
        configured = self._request_topics(group, configured, caller, now)
        if request.shutdown_application:
            group.shutdown_requested_by = request.member_id

        topics_hash = self._table.topics.hash_of(topics_of(topology.subtopologies))
        epoch = group.update_epoch(topics_hash, records, force=bool(records), validated_topology_epoch=topology.epoch)

        target_epoch, target = group.assignment_epoch, group.target_of(new.member_id)
        if target_epoch < epoch:
            targets = self._compute_targets(group, topology, configured, new)
            records += group.target_records(targets, epoch, now.wall_ms)
            target_epoch, target = epoch, targets[new.member_id]

        others = (each for member_id, each in group.members.items() if member_id != new.member_id)
        taken = frozenset(task for each in others for task in each.active | each.revoking)
        new = reconciled(new, target_epoch, target, owned, taken)
        if _current_assignment(new) != _current_assignment(old):
            records.append(group.assignment_record(new))
        self._renew_session(group.group_id, old, new, now, rebalance_timeout_ms=metadata.rebalance_timeout_ms)
        missed_response = request.member_epoch != old.member_epoch
        with_tasks = joins or missed_response or (new.active, new.standby) != (old.active, old.standby)
        knows_endpoints = request.endpoint_information_epoch == group.endpoint_epoch
        response = StreamsGroupHeartbeatResponse(
            member_id=new.member_id,
            member_epoch=new.member_epoch,
            heartbeat_interval_ms=config.streams_group(group.group_id).heartbeat_interval_ms,
            acceptable_recovery_lag=config.streams_acceptable_recovery_lag,
            acceptable_recovery_lag_legacy=config.streams_acceptable_recovery_lag,
            task_offset_interval_ms=config.streams_task_offset_interval_ms,
            status=_statuses(group, metadata.topology_epoch, topology.epoch, configured) or None,
            active_tasks=task_ids(new.active, wire.StreamsGroupHeartbeatResponseTaskIds) if with_tasks else None,
            standby_tasks=task_ids(new.standby, wire.StreamsGroupHeartbeatResponseTaskIds) if with_tasks else None,
            warmup_tasks=() if with_tasks else None,
            endpoint_information_epoch=group.endpoint_epoch,
            partitions_by_user_endpoint=None if knows_endpoints else self._endpoints(group, topology),
        )
        out.write(records, Reply(caller.token, response))

    def _renew_session(
        self, group_id: str, old: StreamsMember, new: StreamsMember, now: Instant, *, rebalance_timeout_ms: int
    ) -> None:
        at_ms, key = now.now_ms + self._session_timeout_ms(group_id, new), (group_id, new.member_id)
        if new.revoking != old.revoking:
            self._revoke_by_ms.pop(key, None)
        if new.revoking:
            at_ms = min(at_ms, max(now.now_ms, self._revoke_by_ms.setdefault(key, now.now_ms + rebalance_timeout_ms)))
        self.timers.schedule("session", *key, at_ms)

    def _request_topics(self, group: StreamsGroup, configured: Configured, caller: Caller, now: Instant) -> Configured:
        """Request the missing topics that the caller may create, and add the others to the reported problem."""
        denied = []
        for topic in configured.missing:
            if not caller.may_create(topic.name):
                denied.append(topic.name)
                continue
            requested_ms = group.requested_ms.get(topic.name)
            if requested_ms is None or now.now_ms - requested_ms >= TOPIC_RETRY_MS:
                group.requested_ms[topic.name] = now.now_ms
                self._missing.append(topic)
        if not denied or configured.problem is None:
            return configured
        status, text = configured.problem
        return replace(configured, problem=(status, f"{text}; unauthorized to CREATE on topics {', '.join(denied)}."))

    def _compute_targets(
        self, group: StreamsGroup, topology: StreamsTopologyValue, configured: Configured, updated: StreamsMember
    ) -> dict[str, StreamsTarget]:
        members = {
            member_id: ("" if each.metadata is None else each.metadata.process_id, group.target_of(member_id))
            for member_id, each in {**dict(group.members.items()), updated.member_id: updated}.items()
        }
        stateful = [sub.subtopology_id for sub in topology.subtopologies if sub.state_changelog_topics]
        replicas = self._rebalancing.config.streams_group(group.group_id).standby_replicas
        return assign_tasks(configured.tasks, stateful, members, standby_replicas=replicas)

    def _endpoints(self, group: StreamsGroup, topology: StreamsTopologyValue) -> tuple[wire.EndpointToPartitions, ...]:
        """List the partitions that each member's endpoint serves, for interactive queries."""
        names = {sub.subtopology_id: input_topics(sub) for sub in topology.subtopologies}

        def partitions(tasks: TaskSet) -> tuple[wire.TopicPartition, ...]:
            found: dict[str, list[int]] = {}
            for subtopology, partition in sorted(tasks):
                for name in names.get(subtopology, ()):
                    if partition < self._table.topics.partition_count_of(name):
                        found.setdefault(name, []).append(partition)
            return tuple(wire.TopicPartition(topic=name, partitions=tuple(each)) for name, each in found.items())

        return tuple(
            wire.EndpointToPartitions(
                user_endpoint=wire.StreamsGroupHeartbeatResponseEndpoint(host=endpoint.host, port=endpoint.port),
                active_partitions=partitions(member.active),
                standby_partitions=partitions(member.standby),
            )
            for _, member in group.members.items()
            if member.metadata is not None and (endpoint := member.metadata.user_endpoint) is not None
        )

    # Leaving

    def _leave(self, request: StreamsGroupHeartbeatRequest, caller: Caller, now: Instant, out: Outcome) -> None:
        super()._leave(request, caller, now, out)
        if request.shutdown_application:
            self.find_group(request.group_id).shutdown_requested_by = request.member_id

    def _on_removed(self, group_id: str, member_id: str) -> None:
        super()._on_removed(group_id, member_id)
        self._revoke_by_ms.pop((group_id, member_id), None)

    # Describing

    def describe(self, group_id: str) -> described.DescribedGroup:
        """Describe the committed state of a group."""
        group = self._groups.get_committed(group_id)
        if group is None:
            return described.DescribedGroup(
                group_id=group_id,
                error_code=ErrorCode.GROUP_ID_NOT_FOUND,
                error_message=f"Group {group_id} not found.",
                group_state=ModernGroupState.DEAD,
            )
        return described.DescribedGroup(
            group_id=group_id,
            group_state=group.committed_state(self._table.topics),
            group_epoch=group.committed_epoch,
            assignment_epoch=group.committed_assignment_epoch,
            topology=None if group.committed_topology is None else _described_topology(group.committed_topology),
            members=tuple(
                _described_member(member, group.targets.get_committed(member_id) or StreamsTarget())
                for member_id, member in group.members.committed_items()
            ),
            assignor_name="sticky",
        )


def _current_assignment(member: StreamsMember) -> tuple[object, ...]:
    return member.member_epoch, member.state, member.active, member.standby, member.revoking


def _update_topology(
    group: StreamsGroup, request: StreamsGroupHeartbeatRequest, records: list[CoordinatorRecord]
) -> StreamsTopologyValue:
    """Return the group's topology. The request's replaces it if the group is empty or its epoch is higher."""
    before = group.topology
    if request.topology is None:
        if before is None:
            raise Rejected(ErrorCode.STREAMS_INVALID_TOPOLOGY, "The group has no topology.")
        return before
    new = _topology_value(request.topology)
    if before is not None and len(group.members) and new.epoch <= before.epoch:
        if new.epoch == before.epoch and new != before:
            text = f"The topology is not the one that the group has at epoch {new.epoch}."
            raise Rejected(ErrorCode.STREAMS_INVALID_TOPOLOGY_EPOCH, text)
        return before
    if new != before:
        records.append(group.group_record(StreamsTopologyKey, new))
    return new


def _statuses(group: StreamsGroup, epoch: int, latest_epoch: int, configured: Configured) -> tuple[wire.Status, ...]:
    """List the conditions to report to a member whose topology has `epoch`."""
    found = []
    if epoch < latest_epoch:
        text = f"The member's topology epoch {epoch} is behind the group's {latest_epoch}."
        found.append(wire.Status(status_code=Status.STALE_TOPOLOGY, status_detail=text))
    if configured.problem is not None:
        found.append(wire.Status(status_code=configured.problem[0], status_detail=configured.problem[1]))
    if group.shutdown_requested_by is not None:
        text = f"Streams group member {group.shutdown_requested_by} encountered a fatal error and requested a shutdown."
        found.append(wire.Status(status_code=Status.SHUTDOWN_APPLICATION, status_detail=text))
    return tuple(found)


def _updated(
    before: StreamsMemberValue | None, request: StreamsGroupHeartbeatRequest, caller: Caller, topology_epoch: int
) -> StreamsMemberValue:
    """Return the member's metadata after the request. Fields that the request omits keep their values."""
    timeout_ms = request.rebalance_timeout_ms
    endpoint, tags = request.user_endpoint, request.client_tags
    known = before or StreamsMemberValue(
        instance_id=None,
        rack_id=None,
        client_id=caller.client_id,
        client_host=caller.client_host,
        rebalance_timeout_ms=timeout_ms,
        topology_epoch=topology_epoch,
        process_id="",
        user_endpoint=None,
        client_tags=(),
    )
    return StreamsMemberValue(
        instance_id=None,
        rack_id=known.rack_id if request.rack_id is None else request.rack_id,
        client_id=caller.client_id,
        client_host=caller.client_host,
        rebalance_timeout_ms=timeout_ms if timeout_ms > 0 else known.rebalance_timeout_ms,
        topology_epoch=known.topology_epoch if request.topology is None else request.topology.epoch,
        process_id=request.process_id or known.process_id,
        user_endpoint=known.user_endpoint if endpoint is None else Endpoint(host=endpoint.host, port=endpoint.port),
        client_tags=known.client_tags if tags is None else tuple(Pair(key=t.key, value=t.value) for t in tags),
    )


def _topology_value(topology: wire.Topology) -> StreamsTopologyValue:
    def topic(found: wire.TopicInfo) -> Topic:
        return Topic(
            name=found.name,
            partitions=found.partitions,
            replication_factor=found.replication_factor,
            topic_configs=tuple(Pair(key=each.key, value=each.value) for each in found.topic_configs),
        )

    return StreamsTopologyValue(
        epoch=topology.epoch,
        subtopologies=tuple(
            Subtopology(
                subtopology_id=sub.subtopology_id,
                source_topics=sub.source_topics,
                source_topic_regex=sub.source_topic_regex,
                state_changelog_topics=tuple(topic(each) for each in sub.state_changelog_topics),
                repartition_sink_topics=sub.repartition_sink_topics,
                repartition_source_topics=tuple(topic(each) for each in sub.repartition_source_topics),
                copartition_groups=tuple(
                    CopartitionGroup(
                        source_topics=group.source_topics,
                        source_topic_regex=group.source_topic_regex,
                        repartition_source_topics=group.repartition_source_topics,
                    )
                    for group in sub.copartition_groups
                ),
            )
            for sub in topology.subtopologies
        ),
    )


def _described_tasks(tasks: StreamsMember | StreamsTarget) -> described.Assignment:
    active, standby = task_ids(tasks.active, described.TaskIds), task_ids(tasks.standby, described.TaskIds)
    return described.Assignment(active_tasks=active, standby_tasks=standby)


def _described_member(member: StreamsMember, target: StreamsTarget) -> described.Member:
    metadata = member.metadata
    assert metadata is not None
    endpoint = metadata.user_endpoint
    return described.Member(
        member_id=member.member_id,
        member_epoch=member.member_epoch,
        rack_id=metadata.rack_id,
        client_id=metadata.client_id,
        client_host=metadata.client_host,
        topology_epoch=metadata.topology_epoch,
        process_id=metadata.process_id,
        user_endpoint=None if endpoint is None else described.Endpoint(host=endpoint.host, port=endpoint.port),
        client_tags=tuple(described.KeyValue(key=tag.key, value=tag.value) for tag in metadata.client_tags),
        assignment=_described_tasks(member),
        target_assignment=_described_tasks(target),
    )


def _described_topology(topology: StreamsTopologyValue) -> described.Topology:
    def topic(found: Topic) -> described.TopicInfo:
        return described.TopicInfo(
            name=found.name,
            partitions=found.partitions,
            replication_factor=found.replication_factor,
            topic_configs=tuple(described.KeyValue(key=each.key, value=each.value) for each in found.topic_configs),
        )

    return described.Topology(
        epoch=topology.epoch,
        subtopologies=tuple(
            described.Subtopology(
                subtopology_id=sub.subtopology_id,
                source_topics=sub.source_topics,
                repartition_sink_topics=sub.repartition_sink_topics,
                state_changelog_topics=tuple(topic(each) for each in sub.state_changelog_topics),
                repartition_source_topics=tuple(topic(each) for each in sub.repartition_source_topics),
            )
            for sub in topology.subtopologies
        ),
    )
