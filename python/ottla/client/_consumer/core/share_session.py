"""A share session with one leader: the records that this member holds, and their acknowledgements (KIP-932).

Ottla checks the epoch of a request only when it arrives. So a ShareAcknowledge on a second connection can follow a
ShareFetch that is still waiting for records. If it overtakes the fetch, the leader rejects it, and it is sent again.

A leader accepts or rejects the acknowledgements of a partition together. When it rejects several, each is sent again
alone, so that one expired lock does not make the other records be delivered twice.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages import share_acknowledge, share_fetch
from ottla._protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla._protocol.messages.share_fetch import ShareFetchRequest
from ottla.client._network.core.cluster import ClusterView
from ottla.errors import ErrorCode

LAST_EPOCH: Final = -1
EPOCH_MAX: Final = 2**31 - 1
BATCH_OPTIMIZED: Final = 0
RECORD_LIMIT: Final = 1
"""The acquire mode in which a leader does not exceed `max_records` to complete a batch (KIP-1206)."""
RENEW_AFTER: Final = 0.1
"""A lock is renewed after this fraction of its duration."""
Place = tuple[uuid.UUID, int]
"""A topic's id and a partition."""
MOVED: Final = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
    }
)
"""The broker no longer leads the partition, so its locks are gone."""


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


@dataclass(slots=True, eq=False)
class Acquired:
    """One delivery of a record to this member. Times are on the monotonic clock."""

    session: ShareSession
    place: Place
    topic: str
    offset: int
    delivery_count: int
    lock_ends_s: float
    renew_until_s: float = math.inf
    """Until when the lock is renewed automatically. 0 for a record that the application renews."""
    record: Any = None
    """The `ConsumerRecord`, once it is read from its batch."""
    outcome: Acknowledgement | None = None
    renewal_error: ErrorCode = ErrorCode.NONE
    is_suspect: bool = False
    """Whether a rejected request has named this record."""
    is_ended: bool = False
    """Whether the member no longer holds the record: its outcome is confirmed, or its lock is known to be gone."""

    def __str__(self) -> str:
        return f"{self.topic}-{self.place[1]} at offset {self.offset}"


Sent = dict[Place, list[Acquired]]
"""The records that one request acknowledges or renews."""


class ShareRoutes:
    """The assigned partitions of the subscribed topics, by leader. They are computed again only after a change."""

    def __init__(self) -> None:
        self.names: dict[uuid.UUID, str] = {}
        """Topic names by id."""
        self.by_leader: dict[int, frozenset[Place]] = {}
        self.is_complete = True
        """Whether every assigned partition has a known leader."""
        self._inputs: tuple[object, object, object] = None, None, None

    def update(self, view: ClusterView, assignment: tuple[Place, ...], topics: tuple[str, ...]) -> None:
        before = self._inputs
        if view.topics is before[0] and assignment is before[1] and topics is before[2]:
            return
        self._inputs = view.topics, assignment, topics
        self.names = {topic.topic_id: topic.name for topic in view.topics.values() if topic.topic_id is not None}
        found: dict[int | None, list[Place]] = {}
        for place in assignment:
            if (name := self.names.get(place[0])) is None or name in topics:
                found.setdefault(view.leader(TopicPartition(name or "", place[1])), []).append(place)
        self.by_leader = {leader: frozenset(places) for leader, places in found.items() if leader is not None}
        self.is_complete = None not in found


class ShareSession:
    """The session with one leader. At most one ShareFetch and one ShareAcknowledge are in flight."""

    def __init__(self, group_id: str, member_id: str, on_failed: Callable[[list[Acquired], ErrorCode], None]) -> None:
        """Create a session that is not open yet. `on_failed` receives records whose acknowledgement has failed."""
        self._group_id, self._member_id, self._on_failed = group_id, member_id, on_failed
        self.epoch = 0
        """The session epoch of the next request. 0 opens a session."""
        self.lock_duration_s = math.inf
        self.held: dict[tuple[Place, int], Acquired] = {}
        """The records that are acquired, until their acknowledgement is confirmed or their lock is lost."""
        self.pending: list[Acquired] = []
        """The records whose outcome has yet to be sent."""
        self.pending_since_s = 0.0
        self.renewals: list[Acquired] = []
        """The records whose renewal has yet to be sent."""
        self.in_fetch: Sent | None = None
        """What the ShareFetch in flight acknowledges. None if there is no such request."""
        self.in_acknowledge: Sent | None = None
        self.is_renewing = False
        """Whether the ShareAcknowledge in flight renews locks."""
        self._fetched: frozenset[Place] = frozenset()
        """The partitions in the leader's copy of the session."""

    @property
    def has_unconfirmed(self) -> bool:
        """Whether acknowledgements are waiting or in flight."""
        return bool(self.pending or self.in_fetch or (self.in_acknowledge and not self.is_renewing))

    def add(self, place: Place, topic: str, ranges: Iterable[Any], now_s: float) -> list[Acquired]:
        """Hold the records of a response's `acquired_records`, and return them."""
        ends_s, held = now_s + self.lock_duration_s, self.held
        found = [
            Acquired(self, place, topic, offset, one.delivery_count, ends_s)
            for one in ranges
            for offset in range(one.first_offset, one.last_offset + 1)
        ]
        for new in found:
            if (old := held.setdefault((place, new.offset), new)) is not new:
                old.is_ended, held[place, new.offset] = True, new
        return found

    def discard(self, one: Acquired) -> None:
        """Stop holding a record."""
        if not one.is_ended:
            one.is_ended = True
            del self.held[one.place, one.offset]

    def acknowledge(self, one: Acquired, outcome: Acknowledgement, now_s: float) -> None:
        """Queue the outcome of a record, unless it has one."""
        if one.outcome is not None:
            return
        one.outcome = outcome
        if one.is_ended:
            self._on_failed([one], ErrorCode.INVALID_RECORD_STATE)
            return
        if not self.pending:
            self.pending_since_s = now_s
        self.pending.append(one)

    def due_renewals(self, now_s: float) -> list[Acquired]:
        """Return the records whose locks are renewed automatically, and are old enough for that."""
        due_s = now_s + (1 - RENEW_AFTER) * self.lock_duration_s
        return [
            one
            for one in self.held.values()
            if one.outcome is None
            and one.lock_ends_s < due_s
            and now_s < one.renew_until_s
            and (one.renewal_error is ErrorCode.NONE or one.renewal_error.retriable)
        ]

    # Requests

    def fetch_request(
        self,
        wanted: frozenset[Place],
        now_s: float,
        *,
        max_wait_ms: int,
        min_bytes: int,
        max_bytes: int,
        max_records: int,
        is_limit_strict: bool,
    ) -> ShareFetchRequest:
        """Build a fetch for exactly these partitions. It carries pending acknowledgements, unless it is the first."""
        sent: Sent = {}
        if self.epoch and self.pending:
            sent, self.pending = self._select(self.pending, now_s)
        self.in_fetch = sent
        before, self._fetched = self._fetched if self.epoch else frozenset(), wanted
        named: Collection[Place] = sent
        forgotten: tuple[share_fetch.ForgottenTopic, ...] = ()
        if wanted is not before or not wanted.issuperset(sent):  # naming a partition adds it to the session
            named = sorted((wanted - before).union(sent))
            gone = _by_topic(sorted(before.union(sent) - wanted)).items()
            forgotten = tuple(share_fetch.ForgottenTopic(topic_id=key, partitions=tuple(rows)) for key, rows in gone)
        return ShareFetchRequest(
            group_id=self._group_id,
            member_id=self._member_id,
            share_session_epoch=self._next_epoch(),
            max_wait_ms=max_wait_ms,
            min_bytes=min_bytes,
            max_bytes=max_bytes,
            max_records=max_records,
            batch_size=max_records,
            share_acquire_mode=RECORD_LIMIT if is_limit_strict else BATCH_OPTIMIZED,
            topics=_topics(
                share_fetch.FetchTopic, share_fetch.FetchPartition, share_fetch.AcknowledgementBatch, named, sent
            ),
            forgotten_topics_data=forgotten,
        )

    def acknowledge_request(self, now_s: float, *, may_close: bool = False) -> ShareAcknowledgeRequest:
        """Build a request with the queued renewals, or else with the pending acknowledgements.

        With `may_close`, the request ends the session if no acknowledgement remains. That releases the other records.
        """
        self.is_renewing = bool(self.renewals)
        if self.is_renewing:
            # The due renewals join in, or an application that renews one record often would starve the others.
            wanted = {*self.renewals, *self.due_renewals(now_s)}
            sent, self.renewals = self._select([one for one in wanted if one.outcome is None], now_s)
        else:
            sent, self.pending = self._select(self.pending, now_s)
        self.in_acknowledge, epoch = sent, self._next_epoch()
        if may_close and not self.is_renewing and not self.pending:
            epoch, self.epoch = LAST_EPOCH, 0
        classes = share_acknowledge.AcknowledgeTopic, share_acknowledge.AcknowledgePartition
        return ShareAcknowledgeRequest(
            group_id=self._group_id,
            member_id=self._member_id,
            share_session_epoch=epoch,
            topics=_topics(*classes, share_acknowledge.AcknowledgementBatch, sent, sent),
            is_renew_ack=self.is_renewing,
        )

    def _next_epoch(self) -> int:
        epoch, self.epoch = self.epoch, self.epoch % EPOCH_MAX + 1
        return epoch

    def _select(self, queue: list[Acquired], now_s: float) -> tuple[Sent, list[Acquired]]:
        """Split records into those for the next request, and the rest. Those of a partition must share their fate."""
        if len(queue) == 1 and not queue[0].is_ended:
            return {queue[0].place: queue}, []

        def fate(one: Acquired) -> object:
            return "expired" if one.lock_ends_s <= now_s else one if one.is_suspect else None

        self._fail([one for one in queue if one.is_ended], ErrorCode.INVALID_RECORD_STATE)
        sent: Sent = {}
        rest: list[Acquired] = []
        for one in sorted(queue, key=lambda one: (not one.is_suspect, one.offset)):
            if not one.is_ended:
                chosen = sent.setdefault(one.place, [])
                (chosen if not chosen or fate(chosen[0]) == fate(one) else rest).append(one)
        for chosen in sent.values():
            chosen.sort(key=lambda one: one.offset)
        return sent, rest

    # Responses

    def on_fetched(self, errors: Mapping[Place, ErrorCode], now_s: float) -> None:
        """Apply the acknowledgement errors of a ShareFetch response. Call it before `add`."""
        sent, self.in_fetch = self.in_fetch, None
        if sent:
            self._on_outcomes(sent, errors, now_s)

    def on_acknowledged(self, errors: Mapping[Place, ErrorCode], now_s: float) -> None:
        """Apply the partitions' errors of a ShareAcknowledge response."""
        sent, self.in_acknowledge = self.in_acknowledge or {}, None
        if not self.is_renewing:
            self._on_outcomes(sent, errors, now_s)
            return
        for place, records in sent.items():
            code = errors.get(place, ErrorCode.NONE)
            for one in records:
                one.renewal_error = code
                if code is ErrorCode.NONE:
                    one.lock_ends_s, one.is_suspect = now_s + self.lock_duration_s, False
                elif code in MOVED:
                    self.discard(one)
                elif not code.retriable:  # the lock may still hold: a group can disable renewal
                    one.is_suspect = True
                    if len(records) > 1 and now_s < one.lock_ends_s:  # expired ones would be sent together again
                        self.renewals.append(one)

    def _on_outcomes(self, sent: Sent, errors: Mapping[Place, ErrorCode], now_s: float) -> None:
        for place, records in sent.items():
            if not errors or (code := errors.get(place)) is None:
                for one in records:
                    self.discard(one)
            elif code in MOVED or records[0].lock_ends_s <= now_s or not (code.retriable or len(records) > 1):
                self._fail(records, code)
            else:
                for one in records:
                    one.is_suspect |= not code.retriable
                self.pending += records

    def on_fetch_failed(self) -> None:
        """Handle a fetch with an unknown effect. The member keeps its locks, and the next fetch opens a new session."""
        sent, self.in_fetch, self.epoch = self.in_fetch or {}, None, 0
        self.pending += [one for records in sent.values() for one in records]

    def on_acknowledge_failed(self, *, was_early: bool) -> None:
        """Like `on_fetch_failed`. The session continues if the request `was_early`: it has overtaken a fetch."""
        sent, self.in_acknowledge = self.in_acknowledge or {}, None
        self.epoch = (self.epoch - 2) % EPOCH_MAX + 1 if was_early and self.epoch else 0
        (self.renewals if self.is_renewing else self.pending).extend(one for some in sent.values() for one in some)

    def on_lost(self, code: ErrorCode) -> None:
        """Handle the end of the session at the leader, which has released all records."""
        unconfirmed, self.pending, self.renewals, self.epoch = self.pending, [], [], 0
        for one in list(self.held.values()):
            self.discard(one)
        self._fail(unconfirmed, code)

    def _fail(self, records: list[Acquired], code: ErrorCode) -> None:
        for one in records:
            self.discard(one)
        if acknowledged := [one for one in records if one.outcome is not None]:
            self._on_failed(acknowledged, code)


def _by_topic(places: Iterable[Place]) -> dict[uuid.UUID, list[int]]:
    found: dict[uuid.UUID, list[int]] = {}
    for topic_id, index in places:
        found.setdefault(topic_id, []).append(index)
    return found


def _topics(topic: Any, partition: Any, batch: Any, places: Iterable[Place], sent: Sent) -> tuple[Any, ...]:
    """Build the `topics` of a request from its three message classes. A record without an outcome is renewed."""
    topics = []
    for key, indexes in _by_topic(places).items():
        rows = []
        for index in indexes:
            batches, records, first = [], sent.get((key, index), ()), 0
            for end, one in enumerate(records, 1):  # consecutive offsets with the same outcome form one range
                if end == len(records) or (records[end].offset, records[end].outcome) != (one.offset + 1, one.outcome):
                    kinds = (int(Acknowledgement.RENEW if one.outcome is None else one.outcome),)
                    start, first = records[first].offset, end
                    batches.append(batch(first_offset=start, last_offset=one.offset, acknowledge_types=kinds))
            rows.append(partition(partition_index=index, acknowledgement_batches=tuple(batches)))
        topics.append(topic(topic_id=key, partitions=tuple(rows)))
    return tuple(topics)
