"""An incremental fetch session (KIP-227): each request lists only what has changed since the previous one."""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable, Mapping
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
        named = {at: place for at in changed if (place := wanted.get(at)) and place != self.known.get(at)}
        if any(self._ids.get(at.topic, place.topic_id) != place.topic_id for at, place in named.items()):
            self.on_lost()  # a topic was recreated, and the session still has its old partitions
        if self.epoch == 0:
            self.on_lost()
            named = dict(wanted)
        forgotten = [at for at in changed if at not in wanted and self.known.pop(at, None) is not None]
        self.known.update(named)
        ids = {at.topic: place.topic_id for at, place in named.items()}
        self._ids.update(ids)
        self.names.update((topic_id, topic) for topic, topic_id in ids.items())
        return FetchRequest(
            replica_id=-1,
            max_wait_ms=max_wait_ms,
            min_bytes=min_bytes,
            max_bytes=max_bytes,
            isolation_level=int(read_committed),
            session_id=self.session_id,
            session_epoch=self.epoch,
            topics=tuple(
                FetchTopic(
                    topic=topic,
                    topic_id=ids[topic],
                    partitions=tuple(
                        FetchPartition(
                            partition=at.partition,
                            current_leader_epoch=named[at].leader_epoch,
                            fetch_offset=named[at].offset,
                            last_fetched_epoch=-1,
                            log_start_offset=-1,
                            partition_max_bytes=partition_bytes_max,
                        )
                        for at in places
                    ),
                )
                for topic, places in _by_topic(named).items()
            ),
            forgotten_topics_data=tuple(
                ForgottenTopic(topic=topic, topic_id=self._ids[topic], partitions=tuple(at.partition for at in places))
                for topic, places in _by_topic(forgotten).items()
            ),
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


def _by_topic(places: Iterable[TopicPartition]) -> dict[str, list[TopicPartition]]:
    found: dict[str, list[TopicPartition]] = {}
    for at in places:
        found.setdefault(at.topic, []).append(at)
    return found
