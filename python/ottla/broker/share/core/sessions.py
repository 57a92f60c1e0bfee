"""Share sessions: the partitions that a member fetches from this broker, so that requests need not repeat them.

See Kafka's `SharePartitionManager` (newContext, acknowledgeSessionUpdate) and `ShareSessionCache` (KIP-932).
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from itertools import filterfalse
from typing import Final, NamedTuple

from msgspec import Struct, field

from ottla.errors import ErrorCode, KafkaError

INITIAL_EPOCH: Final = 0
FINAL_EPOCH: Final = -1
EPOCH_MAX: Final = 2**31 - 1
PARTITIONS_MAX: Final = 1_000_000
"""The maximum number of partitions in all sessions together."""
TOO_MANY: Final = "There are more partitions in the session than in the cluster."

TopicPartition = tuple[uuid.UUID | None, int]
"""Topic id (None: all zeros) and partition."""


class ShareKey(NamedTuple):
    """A partition as one share group reads it."""

    group_id: str
    topic_id: uuid.UUID
    partition: int


class SessionKey(NamedTuple):
    group_id: str
    member_id: str


class ShareSession(Struct):
    """The share session of one member."""

    connection_id: int
    """The connection whose closing ends the session."""
    owner: str = ""
    """The principal that opened the session."""
    epoch: int = 1
    """The epoch expected in the next request."""
    fetch_count: int = 0
    """The fetches since the first one."""
    partitions: dict[TopicPartition, int] = field(default_factory=dict)
    """The partitions, numbered from 0 in the order in which they were added."""
    unchecked: set[TopicPartition] = field(default_factory=set)
    """The partitions that the next fetch must authorize and load: they are new, were evicted, or had an error."""
    checked_for: object = None
    """What the other partitions were checked for. If it changes, all are checked again."""

    def update(self, added: Iterable[TopicPartition], forgotten: Iterable[TopicPartition]) -> None:
        """Add partitions, and then remove others."""
        for at in added:
            if at not in self.partitions:
                self.partitions[at] = len(self.partitions)
                self.unchecked.add(at)
        if gone := {at for at in forgotten if self.partitions.pop(at, None) is not None}:
            self.unchecked -= gone
            self.partitions = {at: number for number, at in enumerate(self.partitions)}

    def rotated(self, among: Iterable[TopicPartition] | None = None) -> list[TopicPartition]:
        """Return the partitions, rotated with each fetch so that none starves when they do not all fit into a response.

        The epoch would not do: it also rises with each ShareAcknowledge, and would then skip the same partitions.

        Args:
            among: Return only those of these partitions that are in the session.
        """
        numbers = self.partitions
        found = list(numbers if among is None else filter(numbers.__contains__, among))
        if len(found) > 1:
            found.sort(key=lambda at: (numbers[at] - self.fetch_count) % len(numbers))
        return found


class ShareSessions:
    """All share sessions of a broker.

    At a limit, the principal with the most sessions or partitions loses its oldest session to one that has fewer.
    Otherwise one user could lock out all share consumers, because they cannot fetch without a session.
    """

    def __init__(self, sessions_max: int, *, total_partitions_max: int = PARTITIONS_MAX) -> None:
        self.sessions_max = sessions_max
        self.on_displaced: Callable[[SessionKey], object] = lambda _key: None
        """Called after a session was ended in favor of another principal's."""
        self._total_partitions_max = total_partitions_max
        self._partition_count = 0
        self._sessions: dict[SessionKey, ShareSession] = {}
        self._of_connections: dict[int, set[SessionKey]] = {}
        self._of_groups: dict[str, dict[SessionKey, ShareSession]] = {}

    def has_group(self, group_id: str) -> bool:
        """Return whether any member of the group has a session."""
        return group_id in self._of_groups

    def on_evicted(self, key: ShareKey) -> None:
        """Make the sessions that have a share partition load it again."""
        at = key.topic_id, key.partition
        for session in self._of_groups.get(key.group_id, {}).values():
            if at in session.partitions:
                session.unchecked.add(at)

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, key: SessionKey) -> ShareSession | None:
        return self._sessions.get(key)

    def fetch(
        self,
        key: SessionKey,
        epoch: int,
        *,
        connection_id: int,
        owner: str,
        wanted: Collection[TopicPartition],
        forgotten: Collection[TopicPartition],
        acknowledges: bool,
        partitions_max: int,
    ) -> ShareSession:
        """Open, continue or finalize a session for a ShareFetch. After responding to a final request, call `end`.

        Args:
            partitions_max: The maximum size of a session. Unknown partitions stay in it, since they may appear later.

        Raises:
            KafkaError: SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH, SHARE_SESSION_LIMIT_REACHED, or
                INVALID_REQUEST if an initial request has acknowledgements or there are too many partitions.
        """
        if epoch == INITIAL_EPOCH:
            if acknowledges:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST, "The first request of a session cannot acknowledge records."
                )
            begun = ShareSession(connection_id, owner)
            begun.update(wanted, ())
            if len(begun.partitions) > partitions_max:
                raise KafkaError(ErrorCode.INVALID_REQUEST, TOO_MANY)
            return self._begin(key, begun)
        session = self._checked(key, epoch)
        if epoch == FINAL_EPOCH:
            return session
        added, before = dict.fromkeys(filterfalse(session.partitions.__contains__, wanted)), len(session.partitions)
        if before + len(added) > partitions_max:
            raise KafkaError(ErrorCode.INVALID_REQUEST, TOO_MANY)
        if added or forgotten:
            self._free_partitions(session.owner, len(added))
            session.update(added, forgotten)
            self._partition_count += len(session.partitions) - before
        self._bump_epoch(session)
        session.fetch_count += 1
        return session

    def acknowledge(self, key: SessionKey, epoch: int) -> ShareSession:
        """Continue or finalize a session for a ShareAcknowledge.

        Raises:
            KafkaError: SHARE_SESSION_NOT_FOUND or INVALID_SHARE_SESSION_EPOCH.
        """
        if epoch == INITIAL_EPOCH:
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH)
        session = self._checked(key, epoch)
        if epoch != FINAL_EPOCH:
            self._bump_epoch(session)
        return session

    def end(self, key: SessionKey) -> None:
        """Remove a session, if it exists."""
        session = self._sessions.pop(key, None)
        if session is not None:
            self._partition_count -= len(session.partitions)
            del self._of_groups[key.group_id][key]
            if not self._of_groups[key.group_id]:
                del self._of_groups[key.group_id]
            keys = self._of_connections[session.connection_id]
            keys.discard(key)
            if not keys:
                del self._of_connections[session.connection_id]

    def on_connection_closed(self, connection_id: int) -> list[SessionKey]:
        """End the sessions of a connection and return their keys."""
        keys = list(self._of_connections.get(connection_id, ()))
        for key in keys:
            self.end(key)
        return keys

    def _begin(self, key: SessionKey, session: ShareSession) -> ShareSession:
        self.end(key)
        if len(self._sessions) >= self.sessions_max:
            self._displace(session.owner, 1, lambda _: 1)
        self._free_partitions(session.owner, len(session.partitions))
        self._partition_count += len(session.partitions)
        self._sessions[key] = session
        self._of_groups.setdefault(key.group_id, {})[key] = session
        self._of_connections.setdefault(session.connection_id, set()).add(key)
        return session

    def _free_partitions(self, owner: str, needed: int) -> None:
        while self._partition_count + needed > self._total_partitions_max:
            self._displace(owner, needed, lambda session: len(session.partitions))

    def _displace(self, owner: str, needed: int, size: Callable[[ShareSession], int]) -> None:
        """End the oldest session of the principal that uses the most, if that is more than `owner` would use."""
        used: Counter[str] = Counter()
        for session in self._sessions.values():
            used[session.owner] += size(session)
        largest = max(used, key=used.__getitem__, default=owner)
        if used[largest] <= used[owner] + needed:
            raise KafkaError(ErrorCode.SHARE_SESSION_LIMIT_REACHED)
        key = next(key for key, session in self._sessions.items() if session.owner == largest and size(session))
        self.end(key)
        self.on_displaced(key)

    def _checked(self, key: SessionKey, epoch: int) -> ShareSession:
        session = self._sessions.get(key)
        if session is None:
            raise KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND)
        if epoch not in (session.epoch, FINAL_EPOCH):
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH)
        return session

    @staticmethod
    def _bump_epoch(session: ShareSession) -> None:
        session.epoch = 1 if session.epoch == EPOCH_MAX else session.epoch + 1
