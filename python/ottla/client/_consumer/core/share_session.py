"""A share session with one leader: the fetched partitions and pending acknowledgements (KIP-932).

The leader numbers the requests, and releases all acquired records when the session ends. So only one request is in
flight at a time, and a lost response ends the session.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages import share_acknowledge, share_fetch
from ottla._protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla._protocol.messages.share_fetch import ShareFetchRequest
from ottla.client._network.core.cluster import ClusterView

LAST_EPOCH: Final = -1
BATCH_OPTIMIZED: Final = 0
RECORD_LIMIT: Final = 1
"""The acquire mode in which a leader does not exceed `max_records` to complete a batch (KIP-1206)."""
Place = tuple[uuid.UUID, int]
"""A topic's id and a partition."""


class Acknowledgement(IntEnum):
    """Acknowledgement types, numbered as in the protocol."""

    GAP = 0
    """There is no record at this offset."""
    ACCEPT = 1
    RELEASE = 2
    """Make the record available for redelivery."""
    REJECT = 3
    """Archive the record without redelivery."""
    RENEW = 4
    """Extend the record's lock."""


class ShareRoutes:
    """The assigned partitions by leader. They are computed again only when the assignment or the metadata changes."""

    def __init__(self) -> None:
        self.names: dict[uuid.UUID, str] = {}
        """Topic names by id."""
        self.by_leader: dict[int, frozenset[Place]] = {}
        self.is_complete = True
        """Whether every assigned partition has a known leader."""
        self._topics: object = None
        self._assignment: object = None

    def update(self, view: ClusterView, assignment: tuple[Place, ...]) -> None:
        if view.topics is self._topics and assignment is self._assignment:
            return
        self._topics, self._assignment = view.topics, assignment
        self.names = {topic.topic_id: topic.name for topic in view.topics.values() if topic.topic_id is not None}
        found: dict[int | None, list[Place]] = {}
        for place in assignment:
            found.setdefault(view.leader(TopicPartition(self.names.get(place[0], ""), place[1])), []).append(place)
        self.by_leader = {leader: frozenset(places) for leader, places in found.items() if leader is not None}
        self.is_complete = None not in found


@dataclass(slots=True, kw_only=True)
class ShareSession:
    """The session with one leader. Each request carries the pending acknowledgements."""

    group_id: str
    member_id: str
    epoch: int = 0
    """The session epoch of the next request. 0 opens a session."""
    _fetched: frozenset[Place] = frozenset()
    """The partitions in the leader's copy of the session."""
    _pending: dict[Place, dict[int, Acknowledgement]] = field(default_factory=dict)

    def acknowledge(self, place: Place, offsets: Iterable[int], kind: Acknowledgement) -> None:
        if new := dict.fromkeys(offsets, kind):
            self._pending.setdefault(place, {}).update(new)

    @property
    def has_acknowledgements(self) -> bool:
        return bool(self._pending)

    def fetch_request(
        self,
        wanted: Collection[Place],
        *,
        max_wait_ms: int,
        min_bytes: int,
        max_bytes: int,
        max_records: int,
        is_limit_strict: bool = False,
    ) -> ShareFetchRequest:
        """Build a fetch for exactly these partitions. Passing the same `frozenset` again avoids comparing them."""
        wanted = frozenset(wanted)
        pending, self._pending = self._pending if self.epoch else {}, {}
        before = self._fetched if self.epoch else frozenset()
        new, gone = (frozenset[Place](),) * 2 if wanted is before else (wanted - before, before - wanted)
        self._fetched = wanted
        partitions = {
            (topic_id, index): share_fetch.FetchPartition(
                partition_index=index,
                acknowledgement_batches=_batches(share_fetch.AcknowledgementBatch, pending.get((topic_id, index), {})),
            )
            for topic_id, index in sorted(new | pending.keys())
        }
        return ShareFetchRequest(
            group_id=self.group_id,
            member_id=self.member_id,
            share_session_epoch=self.epoch,
            max_wait_ms=max_wait_ms,
            min_bytes=min_bytes,
            max_bytes=max_bytes,
            max_records=max_records,
            batch_size=max_records,
            share_acquire_mode=RECORD_LIMIT if is_limit_strict else BATCH_OPTIMIZED,
            topics=tuple(
                share_fetch.FetchTopic(topic_id=topic_id, partitions=tuple(rows))
                for topic_id, rows in _by_topic(partitions).items()
            ),
            forgotten_topics_data=tuple(
                share_fetch.ForgottenTopic(topic_id=topic_id, partitions=tuple(rows))
                for topic_id, rows in _by_topic({place: place[1] for place in sorted(gone)}).items()
            ),
        )

    def acknowledge_request(self, *, is_last: bool = False) -> ShareAcknowledgeRequest | None:
        """Build a request that only acknowledges, or `None` if there is no session or nothing to send.

        `is_last` closes the session, which releases unacknowledged records.
        """
        if not self.epoch or not (self._pending or is_last):
            return None
        pending, self._pending = self._pending, {}
        return self._request_with(pending, LAST_EPOCH if is_last else self.epoch)

    def renew_request(self, offsets: Mapping[Place, Iterable[int]]) -> ShareAcknowledgeRequest | None:
        """Build a request that only extends locks, or `None` if there is no session or nothing to renew.

        It carries no pending acknowledgement, because a leader rejects those of a partition together.
        """
        renewals = {place: dict.fromkeys(some, Acknowledgement.RENEW) for place, some in offsets.items()}
        return self._request_with(renewals, self.epoch) if self.epoch and renewals else None

    def _request_with(
        self, pending: Mapping[Place, Mapping[int, Acknowledgement]], epoch: int
    ) -> ShareAcknowledgeRequest:
        partitions = {
            place: share_acknowledge.AcknowledgePartition(
                partition_index=place[1],
                acknowledgement_batches=_batches(share_acknowledge.AcknowledgementBatch, pending[place]),
            )
            for place in sorted(pending)
        }
        return ShareAcknowledgeRequest(
            group_id=self.group_id,
            member_id=self.member_id,
            share_session_epoch=epoch,
            topics=tuple(
                share_acknowledge.AcknowledgeTopic(topic_id=topic_id, partitions=tuple(rows))
                for topic_id, rows in _by_topic(partitions).items()
            ),
            is_renew_ack=any(Acknowledgement.RENEW in offsets.values() for offsets in pending.values()),
        )

    def on_response(self) -> None:
        """Advance the epoch after a successful request."""
        self.epoch = 1 if self.epoch == 2**31 - 1 else self.epoch + 1

    def on_lost(self) -> None:
        """Reset the session. Acquired records may already belong to other members."""
        self.epoch, self._fetched, self._pending = 0, frozenset(), {}


def _by_topic(rows: Mapping[Place, Any]) -> dict[uuid.UUID, list[Any]]:
    found: dict[uuid.UUID, list[Any]] = {}
    for (topic_id, _), row in rows.items():
        found.setdefault(topic_id, []).append(row)
    return found


def _batches(batch_class: Any, pending: Mapping[int, Acknowledgement]) -> tuple[Any, ...]:
    """Merge consecutive offsets with the same acknowledgement type into ranges."""
    runs: list[tuple[int, int, Acknowledgement]] = []
    for offset, kind in sorted(pending.items()):
        if runs and runs[-1][1] == offset - 1 and runs[-1][2] is kind:
            runs[-1] = (runs[-1][0], offset, kind)
        else:
            runs.append((offset, offset, kind))
    return tuple(batch_class(first_offset=a, last_offset=b, acknowledge_types=(int(kind),)) for a, b, kind in runs)
