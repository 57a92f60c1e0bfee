"""An incremental fetch session (KIP-227): each request lists only what has changed since the previous one."""

from __future__ import annotations

import uuid
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic
from ottla.errors import ErrorCode

LOST = frozenset(
    {
        ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        ErrorCode.INVALID_FETCH_SESSION_EPOCH,
        ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
        ErrorCode.INCONSISTENT_TOPIC_ID,
    }
)


class FetchPosition(NamedTuple):
    """The offset to fetch, and the leader epoch and topic id that the client knows."""

    offset: int
    leader_epoch: int
    topic_id: uuid.UUID | None = None


@dataclass(slots=True)
class FetchSession:
    """The session with one broker, which has at most one request in flight."""

    session_id: int = 0
    epoch: int = 0
    """The session epoch. At 0, the next request opens a session and lists all partitions."""
    known: dict[TopicPartition, FetchPosition] = field(default_factory=dict)
    """The partitions in the session, including those of the request in flight."""
    names: dict[uuid.UUID | None, str] = field(default_factory=dict)
    """The topics that the session has had, by id. None is a key if any topic has no id."""
    _ids: dict[str, uuid.UUID | None] = field(default_factory=dict)

    def request(
        self,
        wanted: Mapping[TopicPartition, FetchPosition],
        changed: Collection[TopicPartition] | None = None,
        *,
        max_wait_ms: int,
        min_bytes: int,
        max_bytes: int,
        partition_bytes_max: int,
        read_committed: bool,
        rack: str | None,
    ) -> FetchRequest:
        """Build the request for `wanted`. If `changed` is given, no other partition differs from the last request."""
        if changed is None:
            changed = {**wanted, **self.known}
        named: list[TopicPartition] = []
        forgotten: dict[str, list[int]] = {}
        for at in changed:
            place, before = wanted.get(at), self.known.get(at)
            if place is None and before is not None:
                forgotten.setdefault(at.topic, []).append(at.partition)
                del self.known[at]
            elif place is not None and place != before:
                named.append(at)
                if self._ids.get(at.topic, place.topic_id) not in (place.topic_id,):
                    self.epoch = 0  # a topic was recreated, and the session still has its old partitions
        if self.epoch == 0:
            self.on_lost()
            named, forgotten = list(wanted), {}
        rows: dict[str, list[FetchPartition]] = {}
        for at in named:
            place = self.known[at] = wanted[at]
            if self._ids.get(at.topic, at) is not place.topic_id:
                self._ids[at.topic], self.names[place.topic_id] = place.topic_id, at.topic
            row = FetchPartition(
                partition=at.partition,
                current_leader_epoch=place.leader_epoch,
                fetch_offset=place.offset,
                last_fetched_epoch=-1,
                log_start_offset=-1,
                partition_max_bytes=partition_bytes_max,
            )
            rows.setdefault(at.topic, []).append(row)
        topics, gone = [], []
        for topic, partitions in rows.items():
            topics.append(FetchTopic(topic=topic, topic_id=self._ids[topic], partitions=tuple(partitions)))
        for topic, indexes in forgotten.items():
            gone.append(ForgottenTopic(topic=topic, topic_id=self._ids[topic], partitions=tuple(indexes)))
        return FetchRequest(
            replica_id=-1,
            max_wait_ms=max_wait_ms,
            min_bytes=min_bytes,
            max_bytes=max_bytes,
            isolation_level=int(read_committed),
            session_id=self.session_id,
            session_epoch=self.epoch,
            topics=tuple(topics),
            forgotten_topics_data=tuple(gone),
            rack_id=rack or "",
        )

    def on_response(self, response: FetchResponse) -> None:
        """Advance the epoch. Session id 0 means that the broker has no capacity for a session."""
        if response.error_code in LOST:
            self.on_lost()
        elif response.error_code is ErrorCode.NONE:
            self.session_id = response.session_id
            self.epoch = 0 if response.session_id == 0 else 1 if self.epoch == 2**31 - 1 else self.epoch + 1

    def on_lost(self) -> None:
        """Start over. The next request also closes the old session if the broker still has it."""
        self.epoch, self.known, self.names, self._ids = 0, {}, {}, {}
