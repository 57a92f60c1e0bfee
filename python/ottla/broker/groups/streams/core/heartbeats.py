"""StreamsGroupHeartbeat and StreamsGroupDescribe (KIP-1071).

A member that joins brings the topology. The group's tasks follow from it and from the topics that there are; topics of
the application's own that are missing appear in `take_topics`, and whoever runs the machine has them made.

Source: Kafka's `GroupMetadataManager` (streamsGroupHeartbeat and what it calls).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from ottla._protocol.messages import streams_group_describe as described
from ottla._protocol.messages import streams_group_heartbeat as wire
from ottla._protocol.messages.streams_group_heartbeat import StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply
from ottla.broker.coordinator.core.timers import Deadline, Timers
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.consumer.core.group import LEAVE_EPOCH, Refused
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.events import MembersPutOut, StreamsSessionEnds, TimerEvent
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.records import group_metadata_tombstone
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.streams.core import records as streams_records
from ottla.broker.groups.streams.core.group import (
    StreamsGroup,
    StreamsGroupState,
    StreamsMember,
    StreamsTarget,
    TaskSet,
    assign_tasks,
    by_subtopology,
    reconciled,
    streams_member_tombstones,
    task_set,
)
from ottla.broker.groups.streams.core.records import (
    CopartitionGroup,
    Endpoint,
    Pair,
    StreamsGroupEpochValue,
    StreamsGroupKey,
    StreamsMemberValue,
    StreamsTargetMemberKey,
    StreamsTargetMetadataKey,
    StreamsTargetMetadataValue,
    StreamsTopologyKey,
    StreamsTopologyValue,
    Subtopology,
    Topic,
)
from ottla.broker.groups.streams.core.topology import Configured, Status, configure, topics_of
from ottla.errors import ErrorCode

TOPIC_RETRY_MS = 5_000
"""A topic that is still missing after so long is asked for again."""


class StreamsHeartbeats:
    """Serves members of streams groups. Its durable state is the table's; sessions live in memory alone."""

    def __init__(self, table: GroupTable, rebalancing: Rebalancing, timers: Timers[TimerEvent]) -> None:
        self._table = table
        self._rebalancing = rebalancing
        self._timers = timers
        self._sessions: dict[tuple[str, str], Deadline[TimerEvent]] = {}
        self._release_by_ms: dict[tuple[str, str], int] = {}
        """A member that has not let go of revoked tasks by then is put out, though it sends heartbeats."""
        self._missing: list[Topic] = []
        self.topics = Topics()

    def follow(self, topics: Topics) -> None:
        """The cluster's topics are these from now on."""
        self.topics = topics

    def take_topics(self) -> list[Topic]:
        """Topics that are to be made now."""
        found, self._missing = self._missing, []
        return found

    def heartbeat(self, request: StreamsGroupHeartbeatRequest, caller: Caller, now: Instant) -> Outcome:
        """Serve one request. The reply waits until what it tells of is committed."""
        out = Outcome()
        try:
            _check_request(request)
            if request.member_epoch == LEAVE_EPOCH:
                self._leave(request, caller, out)
            else:
                self._beat(request, caller, now, out)
        except Refused as refused:
            response = StreamsGroupHeartbeatResponse(
                error_code=refused.code, error_message=refused.message, **_nothing(caller.api_version)
            )
            return Outcome().reply(caller.token, response)
        self._rebalancing.history.on_heartbeat(request.group_id, request.member_id, request.member_epoch, caller, now)
        return out

    # Staying

    def _beat(self, request: StreamsGroupHeartbeatRequest, caller: Caller, now: Instant, out: Outcome) -> None:
        joins = request.member_epoch == 0
        group = self._group(request.group_id, joins=joins)
        old = group.members.get(request.member_id)
        config = self._rebalancing.config.streams_group(group.group_id)
        if old is None:
            if not joins:
                raise Refused(ErrorCode.UNKNOWN_MEMBER_ID, f"{request.member_id} is no member of {group.group_id}.")
            if len(group.members) >= self._rebalancing.config.streams_group_max_size:
                raise Refused(ErrorCode.GROUP_MAX_SIZE_REACHED, f"The group has {len(group.members)} members already.")
        member = old or StreamsMember(member_id=request.member_id)
        owned = None if request.active_tasks is None else task_set(request.active_tasks)
        _check_epoch(member, request.member_epoch, owned)
        if joins:
            member = replace(member, active=frozenset(), standby=frozenset(), revoking=frozenset())
        records: list[CoordinatorRecord] = []
        if group.group_id in self._table.metadata:  # an empty classic group makes way
            records.append(group_metadata_tombstone(group.group_id))
        topology = self._topology(group, request, records)
        metadata = _described(member.metadata, request, caller, topology.epoch)
        is_due = metadata != member.metadata
        member = replace(member, metadata=metadata)
        if is_due:
            records.append(member.metadata_record(group.group_id))
        statuses = []
        if metadata.topology_epoch < topology.epoch:
            text = f"The member's topology epoch {metadata.topology_epoch} is behind the group's {topology.epoch}."
            statuses.append(wire.Status(status_code=Status.STALE_TOPOLOGY, status_detail=text))
        configured = self._configured(topology)
        self._ask_for(group, configured, now)
        if configured.problem is not None:
            statuses.append(wire.Status(status_code=configured.problem[0], status_detail=configured.problem[1]))
        if request.shutdown_application:
            group.stopped_by = request.member_id
        if group.stopped_by is not None:
            text = f"Streams group member {group.stopped_by} encountered a fatal error and requested a shutdown."
            statuses.append(wire.Status(status_code=Status.SHUTDOWN_APPLICATION, status_detail=text))

        epoch = self._next_epoch(group, topology, records, is_due=is_due or bool(records))
        target_epoch, target = self._targets(group, topology, configured, member, epoch, now, records)
        member = reconciled(member, target_epoch, target, owned, self._others(group, member.member_id))
        before = old or StreamsMember(member_id=member.member_id)
        if _place(member) != _place(before):
            records.append(member.assignment_record(group.group_id))
        tells = joins or (member.active, member.standby) != (before.active, before.standby)
        tells |= request.member_epoch != before.member_epoch  # the member has missed an answer
        timeout_ms, at = config.session_timeout_ms, (group.group_id, member.member_id)
        if member.revoking != before.revoking:
            self._release_by_ms.pop(at, None)
        if member.revoking:
            by_ms = self._release_by_ms.setdefault(at, now.now_ms + metadata.rebalance_timeout_ms)
            timeout_ms = min(timeout_ms, max(0, by_ms - now.now_ms))
        self._renew(*at, now, timeout_ms=timeout_ms)
        lag = self._rebalancing.config.streams_acceptable_recovery_lag
        response = StreamsGroupHeartbeatResponse(
            member_id=member.member_id,
            member_epoch=member.member_epoch,
            heartbeat_interval_ms=config.heartbeat_interval_ms,
            acceptable_recovery_lag=lag,
            task_offset_interval_ms=self._rebalancing.config.streams_task_offset_interval_ms,
            status=tuple(statuses) or None,
            active_tasks=_wire_tasks(member.active) if tells else None,
            standby_tasks=_wire_tasks(member.standby) if tells else None,
            warmup_tasks=() if tells else None,
            endpoint_information_epoch=group.endpoint_epoch,
            partitions_by_user_endpoint=(
                self._endpoints(group, topology) if request.endpoint_information_epoch != group.endpoint_epoch else None
            ),
        )
        out.write(records, Reply(caller.token, response))

    def _group(self, group_id: str, *, joins: bool) -> StreamsGroup:
        """Raises: Refused (GROUP_ID_NOT_FOUND)."""
        group = self._table.streams.get(group_id)
        if group is not None:
            return group
        classic = self._table.groups.get(group_id)
        is_other = (
            (classic is not None and (classic.members or classic.pending_members))
            or self._table.consumers.get(group_id) is not None
            or self._table.shares.get(group_id) is not None
        )
        if is_other or not joins:
            reason = "is not a streams group" if is_other else "not found"
            raise Refused(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id} {reason}.")
        return self._table.streams.get_or_blank(group_id)

    def _topology(
        self, group: StreamsGroup, request: StreamsGroupHeartbeatRequest, records: list[CoordinatorRecord]
    ) -> StreamsTopologyValue:
        """The group's topology: the first that a member brings, or one with a newer epoch."""
        before = group.topology()
        if request.topology is None:
            if before is None:
                raise Refused(ErrorCode.STREAMS_INVALID_TOPOLOGY, "The group has no topology.")
            return before
        new = _recorded(request.topology)
        if before is not None and len(group.members) and new.epoch <= before.epoch:
            if new.epoch == before.epoch and new != before:
                text = f"The topology is not the one that the group has at epoch {new.epoch}."
                raise Refused(ErrorCode.STREAMS_INVALID_TOPOLOGY_EPOCH, text)
            return before
        if new != before:
            records.append(streams_records.record(StreamsTopologyKey(group=group.group_id), new))
        return new

    def _configured(self, topology: StreamsTopologyValue) -> Configured:
        image = self.topics.image

        def count_of(name: str) -> int:
            topic_id = image.topic_ids.get(name)
            return 0 if topic_id is None else self.topics.partition_count(topic_id)

        return configure(topology.subtopologies, count_of)

    def _ask_for(self, group: StreamsGroup, configured: Configured, now: Instant) -> None:
        for topic in configured.missing:
            asked_ms = group.asked_ms.get(topic.name)
            if asked_ms is None or now.now_ms - asked_ms >= TOPIC_RETRY_MS:
                group.asked_ms[topic.name] = now.now_ms
                self._missing.append(topic)

    def _next_epoch(
        self, group: StreamsGroup, topology: StreamsTopologyValue, records: list[CoordinatorRecord], *, is_due: bool
    ) -> int:
        """The group's epoch: a new one if a member or the topology changed (`is_due`), or the topics."""
        value = group.epoch_value()
        metadata_hash = self.topics.hash_of(topics_of(topology.subtopologies))
        if not is_due and metadata_hash == value.metadata_hash:
            return value.epoch
        new = StreamsGroupEpochValue(
            epoch=value.epoch + 1, metadata_hash=metadata_hash, validated_topology_epoch=topology.epoch
        )
        records.append(streams_records.record(StreamsGroupKey(group=group.group_id), new))
        return new.epoch

    def _targets(
        self,
        group: StreamsGroup,
        topology: StreamsTopologyValue,
        configured: Configured,
        member: StreamsMember,
        epoch: int,
        now: Instant,
        records: list[CoordinatorRecord],
    ) -> tuple[int, StreamsTarget]:
        """The epoch of the targets and the member's, computed anew for a new group epoch."""
        if group.assignment_epoch() >= epoch:
            return group.assignment_epoch(), group.target_of(member.member_id)
        members = {**dict(group.members.items()), member.member_id: member}
        found = assign_tasks(
            configured.tasks,
            [sub.subtopology_id for sub in topology.subtopologies if sub.state_changelog_topics],
            {
                name: ("" if each.metadata is None else each.metadata.process_id, group.target_of(name))
                for name, each in members.items()
            },
            standby_replicas=self._rebalancing.config.streams_group(group.group_id).standby_replicas,
        )
        for name, target in found.items():
            if group.targets.get(name) != target:
                key = StreamsTargetMemberKey(group=group.group_id, member=name)
                records.append(streams_records.record(key, target.value()))
        value = StreamsTargetMetadataValue(assignment_epoch=epoch, assignment_timestamp_ms=now.wall_ms)
        records.append(streams_records.record(StreamsTargetMetadataKey(group=group.group_id), value))
        return epoch, found[member.member_id]

    @staticmethod
    def _others(group: StreamsGroup, member_id: str) -> TaskSet:
        """What other members run, or have not let go of."""
        return frozenset(
            task for name, each in group.members.items() if name != member_id for task in each.active | each.revoking
        )

    def _endpoints(self, group: StreamsGroup, topology: StreamsTopologyValue) -> tuple[wire.EndpointToPartitions, ...]:
        """Which partitions are read where, for queries."""
        names = {
            sub.subtopology_id: [*sub.source_topics, *(t.name for t in sub.repartition_source_topics)]
            for sub in topology.subtopologies
        }

        def partitions(tasks: TaskSet) -> tuple[wire.TopicPartition, ...]:
            found: dict[str, list[int]] = {}
            for subtopology, partition in sorted(tasks):
                for name in names.get(subtopology, ()):
                    topic_id = self.topics.image.topic_ids.get(name)
                    if topic_id is not None and partition < self.topics.partition_count(topic_id):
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

    def _leave(self, request: StreamsGroupHeartbeatRequest, caller: Caller, out: Outcome) -> None:
        group = self._group(request.group_id, joins=False)
        member = group.members.get(request.member_id)
        if member is None:
            raise Refused(ErrorCode.UNKNOWN_MEMBER_ID, f"{request.member_id} is no member of {group.group_id}.")
        if request.shutdown_application:
            group.stopped_by = request.member_id
        response = StreamsGroupHeartbeatResponse(
            member_id=request.member_id, member_epoch=request.member_epoch, **_nothing(caller.api_version)
        )
        out.write(self._removal(group, [member]), Reply(caller.token, response))

    def _removal(self, group: StreamsGroup, members: Iterable[StreamsMember]) -> list[CoordinatorRecord]:
        found: list[CoordinatorRecord] = []
        for member in members:
            found += streams_member_tombstones(group.group_id, member.member_id)
            self._release_by_ms.pop((group.group_id, member.member_id), None)
            session = self._sessions.pop((group.group_id, member.member_id), None)
            if session is not None:
                self._timers.cancel(session)
        value = group.epoch_value()
        found.append(
            streams_records.record(StreamsGroupKey(group=group.group_id), replace(value, epoch=value.epoch + 1))
        )
        return found

    # Time

    def _renew(self, group_id: str, member_id: str, now: Instant, *, timeout_ms: int) -> None:
        at = (group_id, member_id)
        session = self._sessions.get(at)
        if session is None:
            session = self._sessions[at] = Deadline(StreamsSessionEnds(group_id, member_id))
        self._timers.schedule(session, now.now_ms + timeout_ms)

    def adopt(self, now: Instant) -> None:
        """Give a session to every member that has none: nobody knows when those of the log were last heard of."""
        for group in self._table.streams:
            timeout_ms = self._rebalancing.config.streams_group(group.group_id).session_timeout_ms
            for member_id, _ in group.members.items():
                if (group.group_id, member_id) not in self._sessions:
                    self._renew(group.group_id, member_id, now, timeout_ms=timeout_ms)

    def on_overdue(self, events: Iterable[StreamsSessionEnds], out: Outcome) -> None:
        """Members were not heard of in time: all of one tick."""
        gone: dict[str, dict[str, StreamsMember]] = {}
        for event in events:
            self._sessions.pop((event.group_id, event.member_id), None)
            group = self._table.streams.get(event.group_id)
            member = None if group is None else group.members.get(event.member_id)
            if member is not None:
                gone.setdefault(event.group_id, {})[event.member_id] = member
        for group_id, members in gone.items():
            removal = self._removal(self._table.streams.get_or_blank(group_id), members.values())
            out.write(removal, then=MembersPutOut(group_id))

    # Describing

    def describe(self, group_id: str) -> described.DescribedGroup:
        """A group as it is committed."""
        group = self._table.streams.get_committed(group_id)
        if group is None:
            return described.DescribedGroup(
                group_id=group_id,
                error_code=ErrorCode.GROUP_ID_NOT_FOUND,
                error_message=f"Group {group_id} not found.",
                group_state=StreamsGroupState.DEAD,
            )
        topology = group.topology(committed=True)
        return described.DescribedGroup(
            group_id=group_id,
            group_state=self.state_of(group),
            group_epoch=group.epoch_value(committed=True).epoch,
            assignment_epoch=group.assignment_epoch(committed=True),
            topology=None if topology is None else _described_topology(topology),
            members=tuple(
                _described_member(member, group.targets.get_committed(member_id) or StreamsTarget())
                for member_id, member in group.members.committed_items()
            ),
            assignor_name="sticky",
        )

    def state_of(self, group: StreamsGroup) -> StreamsGroupState:
        topology = group.topology(committed=True)
        return group.state(is_ready=topology is not None and self._configured(topology).problem is None)


def _nothing(api_version: int) -> Mapping[str, Any]:
    """What an answer leaves out that has nothing to tell."""
    left_out = ("status", "active_tasks", "standby_tasks", "warmup_tasks", "partitions_by_user_endpoint")
    return dict.fromkeys(left_out) | {"acceptable_recovery_lag": -1 if api_version else 0}


def _place(member: StreamsMember) -> tuple[object, ...]:
    return member.member_epoch, member.state, member.active, member.standby, member.revoking


def _check_request(request: StreamsGroupHeartbeatRequest) -> None:
    wrong = None
    if not request.member_id.strip():
        wrong = "There is no member id."
    elif not request.group_id.strip():
        wrong = "There is no group id."
    elif request.instance_id is not None:
        raise Refused(ErrorCode.UNSUPPORTED_VERSION, "Static members are not supported in streams groups.")
    elif request.member_epoch == 0:
        if request.topology is None:
            wrong = "A member that joins has to bring the topology."
        elif request.rebalance_timeout_ms <= 0:
            wrong = "A member that joins has to say its rebalance timeout."
        elif request.active_tasks or request.standby_tasks or request.warmup_tasks:
            wrong = "A member that joins has no tasks."
        elif not request.process_id:
            wrong = "A member that joins has to name its process."
    elif request.member_epoch < LEAVE_EPOCH:
        wrong = f"There is no member epoch {request.member_epoch}."
    if wrong is not None:
        raise Refused(ErrorCode.INVALID_REQUEST, wrong)


def _check_epoch(member: StreamsMember, epoch: int, owned: TaskSet | None) -> None:
    """The epoch before is accepted from a member that may have missed the answer with the new one."""
    if epoch in (0, member.member_epoch):
        return
    if epoch == member.previous_member_epoch and (owned is None or owned <= member.active | member.revoking):
        return
    raise Refused(
        ErrorCode.FENCED_MEMBER_EPOCH,
        f"The member is at epoch {member.member_epoch}, not {epoch}. It has to start over with nothing.",
    )


def _described(
    before: StreamsMemberValue | None, request: StreamsGroupHeartbeatRequest, caller: Caller, topology_epoch: int
) -> StreamsMemberValue:
    """The member with what the request says of it; what the request leaves out stays."""
    endpoint, tags = request.user_endpoint, request.client_tags
    known = before or StreamsMemberValue(
        instance_id=None,
        rack_id=None,
        client_id=caller.client_id,
        client_host=caller.client_host,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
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
        rebalance_timeout_ms=max(request.rebalance_timeout_ms, -1)
        if request.rebalance_timeout_ms > 0
        else known.rebalance_timeout_ms,
        topology_epoch=known.topology_epoch if request.topology is None else request.topology.epoch,
        process_id=request.process_id or known.process_id,
        user_endpoint=known.user_endpoint if endpoint is None else Endpoint(host=endpoint.host, port=endpoint.port),
        client_tags=known.client_tags if tags is None else tuple(Pair(key=t.key, value=t.value) for t in tags),
    )


def _recorded(topology: wire.Topology) -> StreamsTopologyValue:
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


def _wire_tasks(tasks: TaskSet) -> tuple[wire.StreamsGroupHeartbeatResponseTaskIds, ...]:
    return tuple(
        wire.StreamsGroupHeartbeatResponseTaskIds(subtopology_id=sub, partitions=partitions)
        for sub, partitions in by_subtopology(tasks).items()
    )


def _described_tasks(active: TaskSet, standby: TaskSet) -> described.Assignment:
    def ids(tasks: TaskSet) -> tuple[described.TaskIds, ...]:
        return tuple(described.TaskIds(subtopology_id=s, partitions=p) for s, p in by_subtopology(tasks).items())

    return described.Assignment(active_tasks=ids(active), standby_tasks=ids(standby))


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
        assignment=_described_tasks(member.active, member.standby),
        target_assignment=_described_tasks(target.active, target.standby),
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
