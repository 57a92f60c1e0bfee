"""Broker sessions: the time of each broker's last heartbeat, and its metadata offset.

This is soft state, which is not written to the log. A new controller gives every unfenced broker a new session, and
learns the offsets from the next heartbeats.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Iterator

from msgspec import Struct

from ottla.broker.metadata.core.image import BrokerRegistration

_UNKNOWN_OFFSET = -1


class _Session(Struct):
    heard_ms: int
    incarnation_id: uuid.UUID | None
    """None if this controller has not heard from the broker itself. Such a session does not reserve the broker id."""
    metadata_offset: int = _UNKNOWN_OFFSET
    shutdown_offset: int | None = None
    """During controlled shutdown, the metadata offset at which the broker no longer leads any partition."""


class BrokerSessions:
    """The sessions of all brokers. A session expires after the session timeout without a heartbeat."""

    def __init__(self, brokers: Iterable[BrokerRegistration], *, timeout_ms: int, now_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self._sessions = {
            broker.broker_id: _Session(heard_ms=now_ms, incarnation_id=None) for broker in brokers if not broker.fenced
        }

    def touch(self, broker_id: int, incarnation_id: uuid.UUID | None, *, metadata_offset: int, now_ms: int) -> None:
        """Record a heartbeat or a registration."""
        session = self._sessions.get(broker_id)
        if session is None or session.incarnation_id not in (None, incarnation_id):
            self._sessions[broker_id] = _Session(now_ms, incarnation_id, metadata_offset)
            return
        session.heard_ms, session.incarnation_id = now_ms, incarnation_id
        session.metadata_offset = max(session.metadata_offset, metadata_offset)

    def backdate(self, broker_id: int, *, heard_ms: int, left_ms_min: int) -> None:
        """Move the start of a broker's session back to `heard_ms`, the time of its last known message.

        Args:
            left_ms_min: The minimum session time to leave, so that the broker can still find this controller.
        """
        if (session := self._sessions.get(broker_id)) is not None:
            session.heard_ms = min(session.heard_ms, max(heard_ms, session.heard_ms - self._timeout_ms + left_ms_min))

    def end(self, broker_id: int) -> None:
        """End the session of a stopped broker without waiting for it to expire."""
        self._sessions.pop(broker_id, None)

    def release_id(self, broker_id: int) -> None:
        """Let another incarnation take the id of a broker that may be down. The session continues."""
        if broker_id in self._sessions:
            self._sessions[broker_id].incarnation_id = None

    def holds_id(self, broker: BrokerRegistration, *, now_ms: int) -> bool:
        """Return whether this incarnation is known to be alive, so that no other may take its id."""
        session = self._sessions.get(broker.broker_id)
        return (
            session is not None
            and session.incarnation_id == broker.incarnation_id
            and now_ms - session.heard_ms < self._timeout_ms
        )

    def stale(self, brokers: Iterable[BrokerRegistration], *, now_ms: int) -> Iterator[BrokerRegistration]:
        """Yield the unfenced brokers whose session has expired."""
        return (b for b in brokers if not b.fenced and now_ms - self._heard_ms(b) >= self._timeout_ms)

    def next_deadline_ms(self, brokers: Iterable[BrokerRegistration]) -> int | None:
        """Return the time at which the next session expires unless a heartbeat arrives."""
        heard = [self._heard_ms(broker) for broker in brokers if not broker.fenced]
        return min(heard) + self._timeout_ms if heard else None

    def _heard_ms(self, broker: BrokerRegistration) -> int:
        session = self._sessions.get(broker.broker_id)
        return 0 if session is None else session.heard_ms

    def begin_shutdown(self, broker_id: int, *, offset: int) -> None:
        """Record the start of a controlled shutdown. From metadata `offset` on, the broker leads no partition."""
        session = self._sessions[broker_id]
        if session.shutdown_offset is None:
            session.shutdown_offset = offset

    def may_shut_down(self, broker_id: int, others: Iterable[BrokerRegistration]) -> bool:
        """Return whether all other live brokers have seen that this broker no longer leads any partition."""
        offset = self._sessions[broker_id].shutdown_offset
        return offset is not None and all(self._offset(other) >= offset for other in others)

    def _offset(self, broker: BrokerRegistration) -> int:
        session = self._sessions.get(broker.broker_id)
        return _UNKNOWN_OFFSET if session is None else session.metadata_offset
