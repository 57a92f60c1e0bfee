"""What a member of a share group has been given by one leader, and what it says became of it (KIP-932).

The leader keeps the session: it knows what it was told before, numbers the requests, and gives everything back to the
group when the session ends. So there is one request at a time, and an answer lost is the session's end.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final

from ottla._protocol.messages import share_acknowledge, share_fetch
from ottla._protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla._protocol.messages.share_fetch import ShareFetchRequest

LAST_EPOCH: Final = -1
Place = tuple[uuid.UUID, int]
"""A topic's id and a partition."""


class Acknowledgement(IntEnum):
    """What became of a record, by Kafka's numbers."""

    GAP = 0
    """There is none at this offset."""
    ACCEPT = 1
    RELEASE = 2
    """Somebody shall get it once more."""
    REJECT = 3
    """Nobody shall get it any more."""
    RENEW = 4
    """It is being worked on: the lock is to last longer."""


@dataclass(slots=True, kw_only=True)
class ShareSession:
    """With one leader. A request takes the acknowledgements along that were given before it."""

    group_id: str
    member_id: str
    epoch: int = 0
    """Of the next request; 0 opens a session."""
    _fetched: set[Place] = field(default_factory=set)
    """What the leader knows that this member fetches."""
    _pending: dict[Place, dict[int, Acknowledgement]] = field(default_factory=dict)

    def acknowledge(self, place: Place, offsets: Iterable[int], kind: Acknowledgement) -> None:
        self._pending.setdefault(place, {}).update(dict.fromkeys(offsets, kind))

    @property
    def has_acknowledgements(self) -> bool:
        return bool(self._pending)

    def fetch_request(
        self, wanted: Collection[Place], *, max_wait_ms: int, min_bytes: int, max_bytes: int, max_records: int
    ) -> ShareFetchRequest:
        """Ask for records of these partitions, and for none of others any more."""
        wanted = set(wanted)
        pending, self._pending = self._pending if self.epoch else {}, {}
        new = wanted - self._fetched if self.epoch else wanted
        gone = self._fetched - wanted if self.epoch else set()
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
        """Say what became of records, without asking for more. None: there is nothing to say, and no session.

        Args:
            is_last: End the session: records that nothing was said about are free for others.
        """
        if not self.epoch or not (self._pending or is_last):
            return None
        pending, self._pending = self._pending, {}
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
            share_session_epoch=LAST_EPOCH if is_last else self.epoch,
            topics=tuple(
                share_acknowledge.AcknowledgeTopic(topic_id=topic_id, partitions=tuple(rows))
                for topic_id, rows in _by_topic(partitions).items()
            ),
            is_renew_ack=any(Acknowledgement.RENEW in offsets.values() for offsets in pending.values()),
        )

    def on_response(self) -> None:
        """The leader took the request."""
        self.epoch = 1 if self.epoch == 2**31 - 1 else self.epoch + 1

    def on_lost(self) -> None:
        """The session is over: the next request opens another one, and what was acquired may be others' by now."""
        self.epoch, self._fetched, self._pending = 0, set(), {}


def _by_topic(rows: Mapping[Place, Any]) -> dict[uuid.UUID, list[Any]]:
    found: dict[uuid.UUID, list[Any]] = {}
    for (topic_id, _), row in rows.items():
        found.setdefault(topic_id, []).append(row)
    return found


def _batches(batch_class: Any, pending: Mapping[int, Acknowledgement]) -> tuple[Any, ...]:
    """Neighbours of which the same is said, together."""
    runs: list[tuple[int, int, Acknowledgement]] = []
    for offset, kind in sorted(pending.items()):
        if runs and runs[-1][1] == offset - 1 and runs[-1][2] is kind:
            runs[-1] = (runs[-1][0], offset, kind)
        else:
            runs.append((offset, offset, kind))
    return tuple(batch_class(first_offset=a, last_offset=b, acknowledge_types=(int(kind),)) for a, b, kind in runs)
