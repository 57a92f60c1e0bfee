"""A group coordinator on an in-memory log, with helpers that send requests.

Replies are matched by token. `join`, `sync` and so on expect an immediate reply; `begin_join` and `begin_sync` return a
token for `reply_to`. `advance` moves both clocks and fires deadlines one by one. The log commits immediately unless
`holding_commits`, and rejects appends while `append_error` is set.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from ottla._protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from ottla._protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from ottla._protocol.messages.offset_fetch import (
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponseGroup,
)
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from ottla.broker.coordinator.core.shard import Batch, CoordinatorRecord, Instant, LoadedRecord, Outcome, Reply, Shard
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.config import GroupConfig
from ottla.broker.groups.core.machine import GroupMachine
from ottla.errors import ErrorCode
from tests.kit.groups.cached_heartbeats import CachedHeartbeats, Key
from tests.kit.groups.grants import Grants

WALL_START_MS = 1_750_000_000_000
WRITE_TIMEOUT_MS = 5_000
SESSION_MS = 10_000
REBALANCE_MS = 30_000
GROUP = "group"


def subscription(*topics: str) -> bytes:
    """A consumer's metadata, as version 0 of its protocol."""
    return (
        b"\0\0"
        + len(topics).to_bytes(4, "big")
        + b"".join(len(t).to_bytes(2, "big") + t.encode() for t in topics)
        + b"\xff\xff\xff\xff"
    )


def protocols(**named: bytes) -> tuple[JoinGroupRequestProtocol, ...]:
    return tuple(JoinGroupRequestProtocol(name=n, metadata=m) for n, m in named.items())


RANGE = protocols(range=subscription("topic"))


class GroupContext:
    def __init__(self, log: Iterable[CoordinatorRecord] = (), *, config: GroupConfig | None = None) -> None:
        self.log = list(log)
        self.config = config or GroupConfig()
        self.now_ms = 1_000
        self.wall_ms = WALL_START_MS
        self.holding = False
        self.gathering = False
        """While set, the records of requests are batched until `flush`."""
        self.high_watermark = len(self.log)
        self.append_error: ErrorCode | None = None
        self.appends = 0
        self.batch_ends: list[int] = []
        """The end offset of each append. An append is one batch, which is committed or lost as a whole."""
        self.replies: dict[int, Reply] = {}
        self.responded: set[int] = set()
        self._tokens = 0
        self.machine = GroupMachine(self.config)
        self.cached = CachedHeartbeats(self.machine)
        self.grants = Grants(self.machine, GROUP)
        self.shard = Shard(self.machine, write_timeout_ms=WRITE_TIMEOUT_MS)
        self.shard.load(
            [LoadedRecord(offset, r.key, r.value) for offset, r in enumerate(self.log)],
            end_offset=len(self.log),
            high_watermark=len(self.log),
        )
        self._take(self.shard.finish_loading(self.now))

    @property
    def now(self) -> Instant:
        return Instant(self.now_ms, self.wall_ms)

    # Time, log

    def advance(self, ms: int) -> None:
        end_ms = self.now_ms + ms
        while (deadline_ms := self.shard.next_deadline_ms()) is not None and deadline_ms <= end_ms:
            self._move_to(max(self.now_ms, deadline_ms))
            self.tick()
        self._move_to(end_ms)

    def jump(self, ms: int) -> None:
        """Advance the clock without firing deadlines."""
        self._move_to(self.now_ms + ms)

    def tick(self) -> None:
        self.cached.report_heartbeats()
        self._take(self.shard.on_tick(self.now))

    def _move_to(self, now_ms: int) -> None:
        self.wall_ms += now_ms - self.now_ms
        self.now_ms = now_ms

    def restarted(self) -> GroupContext:
        """Return a new coordinator that has loaded the committed records."""
        other = GroupContext(self.log[: self.high_watermark], config=self.config)
        other.wall_ms = self.wall_ms
        return other

    @contextmanager
    def holding_commits(self) -> Iterator[None]:
        self.holding = True
        yield
        self.holding = False
        self.commit()

    def commit(self, up_to: int | None = None) -> None:
        self.high_watermark = len(self.log) if up_to is None else up_to
        self._take(self.shard.on_high_watermark(self.high_watermark, self.now))

    def commit_batches(self, count: int) -> None:
        """Commit the given number of pending batches, or all of them."""
        waiting = [end for end in self.batch_ends if self.high_watermark < end < len(self.log)]
        self.commit([*waiting, len(self.log)][:count][-1])

    def lose_uncommitted(self, error: ErrorCode = ErrorCode.KAFKA_STORAGE_ERROR) -> None:
        del self.log[self.high_watermark :]
        self.batch_ends = [end for end in self.batch_ends if end <= self.high_watermark]
        self._take(self.shard.on_rolled_back(self.high_watermark, error, self.now))

    def flush(self) -> None:
        """Append the batched records."""
        self.gathering = False
        self._take([])

    def _note_reply(self, reply: Reply) -> None:
        assert reply.token not in self.responded, "a request got two responses"
        self.responded.add(reply.token)
        self.replies[reply.token] = reply

    def _take(self, replies: list[Reply]) -> None:
        while True:
            for reply in replies:
                self._note_reply(reply)
            batch = self.shard.next_batch()
            if batch is None or (self.gathering and not self.shard.is_due):
                changed = self.machine.table.take_changed()
                self.cached.withdraw(changed)
                self.grants.on_decided(changed)
                return
            if self.append_error is not None:
                replies = self.shard.on_append_failed(self.append_error, self.now)
                continue
            assert batch.base_offset == len(self.log)
            self._append(batch)
            self.appends += 1
            self.shard.on_appended()
            replies = []
            if not self.holding:
                self.high_watermark = len(self.log)
                replies = self.shard.on_high_watermark(self.high_watermark, self.now)

    def _append(self, batch: Batch) -> None:
        self.log += batch.records
        self.batch_ends.append(len(self.log))

    def run(self, outcome: Outcome) -> None:
        self._take(self.shard.submit(outcome, self.now))

    # Requests

    def caller(self, *, version: int, client_id: str = "client") -> Caller:
        self._tokens += 1
        return Caller(
            token=self._tokens,
            api_version=version,
            client_id=client_id,
            client_host="/127.0.0.1",
            unique_id=f"uuid{self._tokens}",
        )

    def is_parked(self, token: int) -> bool:
        return token not in self.replies

    def reply_to(self, token: int) -> Any:
        reply = self.replies.pop(token)
        assert reply.error is ErrorCode.NONE, reply
        return reply.response

    def error_of(self, token: int) -> ErrorCode:
        """Return the error of a failed write, for the caller to put into a response."""
        return self.replies.pop(token).error

    def begin_join(
        self,
        member_id: str = "",
        *,
        group_id: str = GROUP,
        instance_id: str | None = None,
        using: tuple[JoinGroupRequestProtocol, ...] = RANGE,
        protocol_type: str = "consumer",
        session_ms: int = SESSION_MS,
        rebalance_ms: int = REBALANCE_MS,
        version: int = 9,
        client_id: str = "client",
    ) -> int:
        caller = self.caller(version=version, client_id=client_id)
        request = JoinGroupRequest(
            group_id=group_id,
            member_id=member_id,
            group_instance_id=instance_id,
            session_timeout_ms=session_ms,
            rebalance_timeout_ms=rebalance_ms,
            protocol_type=protocol_type,
            protocols=using,
        )
        self.run(self.machine.membership.join(request, caller, self.now))
        return caller.token

    def join(self, member_id: str = "", **options: Any) -> JoinGroupResponse:
        response = self.reply_to(self.begin_join(member_id, **options))
        assert isinstance(response, JoinGroupResponse)
        return response

    def request_member_id(self, **options: Any) -> str:
        """Join as a dynamic member without an id, and return the assigned id."""
        response = self.join(**options)
        assert response.error_code is ErrorCode.MEMBER_ID_REQUIRED
        return response.member_id

    def begin_joining(self, **options: Any) -> tuple[str, int]:
        """Request a member id and join with it. Return the id and the token of the parked request."""
        member_id = self.request_member_id(**options)
        return member_id, self.begin_join(member_id, **options)

    def begin_sync(
        self,
        member_id: str,
        generation_id: int,
        assignments: Mapping[str, bytes] | None = None,
        *,
        group_id: str = GROUP,
        instance_id: str | None = None,
        protocol_type: str | None = None,
        protocol_name: str | None = None,
        version: int = 5,
    ) -> int:
        caller = self.caller(version=version)
        request = SyncGroupRequest(
            group_id=group_id,
            member_id=member_id,
            group_instance_id=instance_id,
            generation_id=generation_id,
            protocol_type=protocol_type,
            protocol_name=protocol_name,
            assignments=tuple(
                SyncGroupRequestAssignment(member_id=m, assignment=a) for m, a in (assignments or {}).items()
            ),
        )
        self.run(self.machine.membership.sync(request, caller, self.now))
        return caller.token

    def sync(self, member_id: str, generation_id: int, *args: Any, **options: Any) -> SyncGroupResponse:
        response = self.reply_to(self.begin_sync(member_id, generation_id, *args, **options))
        assert isinstance(response, SyncGroupResponse)
        return response

    def heartbeat(
        self, member_id: str, generation_id: int, *, group_id: str = GROUP, instance_id: str | None = None
    ) -> ErrorCode:
        return self.machine.membership.heartbeat(group_id, member_id, instance_id, generation_id, self.now)

    def cached_heartbeat(
        self, member_id: str, generation_id: int, *, group_id: str = GROUP, instance_id: str | None = None
    ) -> ErrorCode:
        """Like `heartbeat`, but a cached response bypasses the state machine."""
        key = Key("classic", (group_id, member_id, instance_id, generation_id))
        if self.cached.respond(key, self.now_ms):
            return ErrorCode.NONE
        error = self.heartbeat(member_id, generation_id, group_id=group_id, instance_id=instance_id)

        def is_right() -> bool:
            group = self.machine.table.groups.get(group_id)
            return (
                group is not None
                and self.machine.membership.is_settled(group_id)
                and group.check_member(member_id, instance_id) is ErrorCode.NONE
                and group.generation_id == generation_id
            )

        if error is ErrorCode.NONE and self.machine.membership.is_settled(group_id):
            self.cached.cache_response(key, group_id, member_id, is_right)
        return error

    def begin_leave(self, *members: str | MemberIdentity, group_id: str = GROUP, version: int = 5) -> int:
        caller = self.caller(version=version)
        identities = tuple(MemberIdentity(member_id=m) if isinstance(m, str) else m for m in members)
        request = LeaveGroupRequest(group_id=group_id, members=identities)
        if version < 3:
            request = LeaveGroupRequest(group_id=group_id, member_id=identities[0].member_id)
        self.run(self.machine.membership.leave(request, caller, self.now))
        return caller.token

    def leave(self, *members: str | MemberIdentity, **options: Any) -> LeaveGroupResponse:
        response = self.reply_to(self.begin_leave(*members, **options))
        assert isinstance(response, LeaveGroupResponse)
        return response

    def begin_commit(
        self,
        offsets: Mapping[tuple[str, int], int],
        *,
        member_id: str = "",
        generation_id: int = -1,
        group_id: str = GROUP,
        instance_id: str | None = None,
        metadata: str | None = "",
        leader_epoch: int = -1,
        retention_ms: int = -1,
        topic_id: uuid.UUID | None = None,
        version: int = 9,
        skips_repeats: bool = False,
    ) -> int:
        topics: dict[str, list[OffsetCommitRequestPartition]] = {}
        for (topic, partition), offset in offsets.items():
            topics.setdefault(topic, []).append(
                OffsetCommitRequestPartition(
                    partition_index=partition,
                    committed_offset=offset,
                    committed_metadata=metadata,
                    committed_leader_epoch=leader_epoch,
                )
            )
        request = OffsetCommitRequest(
            group_id=group_id,
            member_id=member_id,
            group_instance_id=instance_id,
            generation_id_or_member_epoch=generation_id,
            retention_time_ms=retention_ms,
            topics=tuple(
                OffsetCommitRequestTopic(name=t, topic_id=topic_id, partitions=tuple(p)) for t, p in topics.items()
            ),
        )
        caller = self.caller(version=version)
        self.run(self.machine.offsets.commit(request, caller, self.now, skips_repeats=skips_repeats))
        return caller.token

    def commit_offsets(self, offsets: Mapping[tuple[str, int], int], **options: Any) -> set[ErrorCode]:
        """Commit; returns the errors of the partitions."""
        response = self.reply_to(self.begin_commit(offsets, **options))
        assert isinstance(response, OffsetCommitResponse)
        return {p.error_code for t in response.topics for p in t.partitions}

    def fetch_offsets(self, *partitions: tuple[str, int], group_id: str = GROUP) -> dict[tuple[str, int], int]:
        """Committed offsets; without partitions, all of the group's."""
        return _offsets(self.machine.offsets.fetch(_fetch_request(group_id, partitions)))

    def begin_fetch_stable(self, *partitions: tuple[str, int], group_id: str = GROUP) -> int:
        caller = self.caller(version=9)
        self.run(self.machine.offsets.fetch_stable(_fetch_request(group_id, partitions), caller))
        return caller.token

    def begin_delete_offsets(self, *partitions: tuple[str, int], group_id: str = GROUP) -> int:
        caller = self.caller(version=0)
        request = OffsetDeleteRequest(
            group_id=group_id,
            topics=tuple(
                OffsetDeleteRequestTopic(name=t, partitions=(OffsetDeleteRequestPartition(partition_index=p),))
                for t, p in partitions
            ),
        )
        self.run(self.machine.offsets.delete(request, caller))
        return caller.token

    def delete_offsets(self, *partitions: tuple[str, int], group_id: str = GROUP) -> OffsetDeleteResponse:
        response = self.reply_to(self.begin_delete_offsets(*partitions, group_id=group_id))
        assert isinstance(response, OffsetDeleteResponse)
        return response

    def delete_groups(self, *group_ids: str) -> dict[str, ErrorCode]:
        caller = self.caller(version=2)
        self.run(self.machine.directory.delete(group_ids, caller))
        return {r.group_id: r.error_code for r in self.reply_to(caller.token)}

    def state(self, group_id: str = GROUP) -> str:
        return self.machine.directory.describe(group_id, api_version=5).group_state

    def list(self, *, states: Iterable[str] = (), types: Iterable[str] = ()) -> dict[str, str]:
        return {g.group_id: g.group_state for g in self.machine.directory.list(list(states), list(types))}

    # Complete scenarios

    def stable_group(self, size: int, **options: Any) -> tuple[int, list[str]]:
        """A group of `size` members in one stable generation; returns it and the ids, the leader's first."""
        ids = [self.request_member_id(**options) for _ in range(size)]
        tokens = [self.begin_join(member_id, **options) for member_id in ids]
        self.advance(self.config.group_initial_rebalance_delay_ms)
        joined = [self.reply_to(token) for token in tokens]
        generation_id = joined[0].generation_id
        leader = joined[0].leader
        ids.sort(key=lambda member_id: member_id != leader)
        syncs = [self.begin_sync(m, generation_id, {i: i.encode() for i in ids} if m == leader else {}) for m in ids]
        for member_id, token in zip(ids, syncs, strict=True):
            assert self.reply_to(token).assignment == member_id.encode() or "group_id" in options
        return generation_id, ids

    def durable(self) -> tuple[dict[str, Any], dict[str, dict[tuple[str, int], Any]]]:
        """The committed state: group metadata, and offsets."""
        table = self.machine.table
        return (
            dict(table.metadata.committed_items()),
            {
                group_id: committed
                for group_id in table.offsets.group_ids() | set(table.offsets._groups)
                if (committed := dict(table.offsets.committed_items(group_id)))
            },
        )


def _fetch_request(group_id: str, partitions: tuple[tuple[str, int], ...]) -> OffsetFetchRequestGroup:
    if not partitions:
        return OffsetFetchRequestGroup(group_id=group_id, topics=None)
    return OffsetFetchRequestGroup(
        group_id=group_id,
        topics=tuple(OffsetFetchRequestTopics(name=t, partition_indexes=(p,)) for t, p in partitions),
    )


def _offsets(response: OffsetFetchResponseGroup) -> dict[tuple[str, int], int]:
    assert response.error_code is ErrorCode.NONE
    return {(t.name, p.partition_index): p.committed_offset for t in response.topics for p in t.partitions}
