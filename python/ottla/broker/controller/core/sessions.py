"""When each broker was heard, and how far it has the metadata.

This is soft state: it is in no record. A new controller gives every unfenced broker a fresh session, and hears from
each within a heartbeat how far it is.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from ottla.broker.metadata.core.image import BrokerRegistration

_NOWHERE = -1


@dataclass(slots=True)
class _Session:
    heard_ms: int
    incarnation_id: uuid.UUID | None
    """None: this controller was not told by the broker itself, so that this defends no broker id."""
    metadata_offset: int = _NOWHERE
    shutdown_offset: int | None = None
    """Where the metadata says that the broker leads nothing any more, once it is on its way out."""


class BrokerSessions:
    """One a broker. A broker that is silent for the session timeout has none any more, whoever asks."""

    def __init__(self, brokers: Iterable[BrokerRegistration], *, timeout_ms: int, now_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self._sessions = {
            broker.broker_id: _Session(heard_ms=now_ms, incarnation_id=None) for broker in brokers if not broker.fenced
        }

    def hear(self, broker_id: int, incarnation_id: uuid.UUID | None, *, metadata_offset: int, now_ms: int) -> None:
        """Take in a sign of life."""
        session = self._sessions.get(broker_id)
        if session is None or session.incarnation_id not in (None, incarnation_id):
            self._sessions[broker_id] = _Session(now_ms, incarnation_id, metadata_offset)
            return
        session.heard_ms, session.incarnation_id = now_ms, incarnation_id
        session.metadata_offset = max(session.metadata_offset, metadata_offset)

    def backdate(self, broker_id: int, *, heard_ms: int, left_ms_min: int) -> None:
        """Count a fresh session from `heard_ms`, since when the broker is known to be silent.

        Args: left_ms_min: How long the broker has in any case to find this controller.
        """
        if (session := self._sessions.get(broker_id)) is not None:
            session.heard_ms = min(session.heard_ms, max(heard_ms, session.heard_ms - self._timeout_ms + left_ms_min))

    def end(self, broker_id: int) -> None:
        """The broker is gone: nobody need wait for its session to run out."""
        self._sessions.pop(broker_id, None)

    def release_id(self, broker_id: int) -> None:
        """The broker may be gone: another may take its id, but its session goes on."""
        if broker_id in self._sessions:
            self._sessions[broker_id].incarnation_id = None

    def holds_id(self, broker: BrokerRegistration, *, now_ms: int) -> bool:
        """Whether this very incarnation is known to live, so that no other may take its id."""
        session = self._sessions.get(broker.broker_id)
        return (
            session is not None
            and session.incarnation_id == broker.incarnation_id
            and now_ms - session.heard_ms < self._timeout_ms
        )

    def stale(self, brokers: Iterable[BrokerRegistration], *, now_ms: int) -> Iterator[BrokerRegistration]:
        """The unfenced brokers that were not heard for the session timeout."""
        return (b for b in brokers if not b.fenced and now_ms - self._heard_ms(b) >= self._timeout_ms)

    def next_deadline_ms(self, brokers: Iterable[BrokerRegistration]) -> int | None:
        """When the next of them goes stale if nothing is heard."""
        heard = [self._heard_ms(broker) for broker in brokers if not broker.fenced]
        return min(heard) + self._timeout_ms if heard else None

    def _heard_ms(self, broker: BrokerRegistration) -> int:
        session = self._sessions.get(broker.broker_id)
        return 0 if session is None else session.heard_ms

    def begin_shutdown(self, broker_id: int, *, offset: int) -> None:
        """The broker is on its way out. Args: offset: Where the others read that it leads nothing any more."""
        session = self._sessions[broker_id]
        if session.shutdown_offset is None:
            session.shutdown_offset = offset

    def may_go(self, broker_id: int, others: Iterable[BrokerRegistration]) -> bool:
        """Whether all others that serve know that the broker leads nothing any more."""
        offset = self._sessions[broker_id].shutdown_offset
        return offset is not None and all(self._offset(other) >= offset for other in others)

    def _offset(self, broker: BrokerRegistration) -> int:
        session = self._sessions.get(broker.broker_id)
        return _NOWHERE if session is None else session.metadata_offset
