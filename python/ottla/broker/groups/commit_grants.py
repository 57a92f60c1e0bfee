"""Offset commits that the data plane serves without calling Python.

Once the state machine has accepted a commit, it would accept the same member's later ones until the group changes. So
the connection gets a grant for them. The heartbeat cache withdraws grants together with its responses, and reports
their use. See docs/decisions/coordinator-batches.md.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from ottla._protocol.versions import ApiKey
from ottla.broker.groups.heartbeat_cache import GroupMember, HeartbeatCache
from ottla.broker.network.decoding import STRING_BYTES_MAX

if TYPE_CHECKING:
    from ottla._native import CachedResponseHandle, CommitGate
    from ottla._protocol.messages.offset_commit import OffsetCommitRequest
    from ottla.broker.groups.core.caller import Caller
    from ottla.broker.groups.core.machine import GroupMachine
    from ottla.broker.metadata.core.image import TopicImage
    from ottla.broker.network.connection import Connection

TOPICS_MAX = 1_000
"""A grant with more topics starts over with those of the latest request."""


class _Grant(NamedTuple):
    handle: CachedResponseHandle
    committer: tuple[int, str, int, str, str | None]
    topics: Mapping[str, tuple[str, bytes, int]]
    """The name, id and partition count of each topic, by name."""


class CommitGrants:
    """The latest grant of each connection."""

    def __init__(self, cache: HeartbeatCache, gate: Callable[[int], CommitGate], *, timeout_ms: int) -> None:
        """Initialize with no grants. `gate` returns the gate of a partition whose state machine is running."""
        self._cache = cache
        self._gate = gate
        self._timeout_ms = timeout_ms
        self._grants: dict[int, _Grant] = {}
        """By session id. Some are withdrawn."""

    def add(
        self,
        connection: Connection,
        request: OffsetCommitRequest,
        topics: Sequence[TopicImage],
        *,
        partition: int,
        machine: GroupMachine,
        caller: Caller,
    ) -> None:
        """Grant commits like `request`, if the group allows that. Call it while the state machine handles the request.

        Args:
            topics: The request's topics. The current ACLs must allow them, and the group.
        """
        group_id, generation = request.group_id, request.generation_id_or_member_epoch
        committer = caller.api_version, group_id, generation, request.member_id, request.group_instance_id
        granted: dict[str, tuple[str, bytes, int]] = {}
        old = self._grants.get(connection.session_id)
        if old is not None and old.committer == committer and old.handle in self._cache:
            if all(topic.name in old.topics for topic in topics):
                return
            if len(old.topics) < TOPICS_MAX:  # some clients commit only the partitions that have advanced
                granted.update(old.topics)
        if not machine.offsets.is_settled(request, caller):
            return
        granted.update({topic.name: (topic.name, topic.topic_id.bytes, len(topic.partitions)) for topic in topics})
        connection.evict(ApiKey.OFFSET_COMMIT)
        handle = self._gate(partition).grant(
            connection.session_id,
            committer,
            list(granted.values()),
            metadata_bytes_max=min(max(machine.offsets.metadata_bytes_max, 0), STRING_BYTES_MAX),
            timeout_ms=self._timeout_ms,
        )
        self._grants[connection.session_id] = _Grant(handle, committer, granted)
        # Only in a classic group does a commit renew the session of its member.
        member_id = request.member_id if machine.table.get_modern(group_id) is None else None
        self._cache.track(handle, GroupMember(partition, group_id, member_id))
        connection.on_evict[ApiKey.OFFSET_COMMIT] = partial(self._evict, connection.session_id)

    def _evict(self, session_id: int) -> None:
        self._cache.withdraw((self._grants.pop(session_id).handle,))
