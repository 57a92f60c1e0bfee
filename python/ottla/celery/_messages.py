"""kombu's messages as records: the body is the value, and one header holds the rest as JSON."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from kombu.utils import json

from ottla._adapters import ms_until
from ottla.client import ConsumerRecord

HEADER: Final = "kombu"
WORKER_TIMER_S: Final = 5.0
"""A task that is due within this time is not delayed by the brokers. The worker's timer is more precise."""
AHEAD_S: Final = 2.0
"""A delayed task is released this long before its time, because the brokers may be as late."""


class Envelope(NamedTuple):
    """A message without its body."""

    content_type: str | None
    content_encoding: str | None
    headers: dict[str, Any]
    properties: dict[str, Any]
    exchange: str
    routing_key: str
    expires_s: float | None = None
    """The Unix time after which the message is dropped."""
    redelivered: bool = False

    @property
    def is_task(self) -> bool:
        return "task" in self.headers

    @property
    def is_expired(self) -> bool:
        return self.expires_s is not None and self.expires_s < time.time()

    @property
    def delay_ms(self) -> int:
        return ms_until(self.release_s)

    @property
    def release_s(self) -> float | None:
        """The Unix time at which a task with a countdown or an ETA goes to a worker; None for at once."""
        if not self.is_task or not (eta := self.headers.get("eta")):
            return None
        try:
            due = eta if isinstance(eta, datetime) else datetime.fromisoformat(eta)
        except (TypeError, ValueError):
            return None  # the worker reports it
        if due.tzinfo is None:
            return None  # it is in the time zone of the application, which only the worker knows
        due_s = (due - datetime.fromtimestamp(0, UTC)).total_seconds()
        return due_s - AHEAD_S if due_s > time.time() + WORKER_TIMER_S else None

    def record_headers(self) -> list[tuple[str, bytes]]:
        return [(HEADER, json.dumps(self._asdict()).encode())]


def envelope_of(record: ConsumerRecord[Any, Any]) -> Envelope:
    """Read a record's envelope. Raises `ValueError` if it has no valid one."""
    try:
        fields = json.loads(dict(record.headers)[HEADER])
        envelope = Envelope(*(fields[name] for name in Envelope._fields))
    except Exception as error:  # kombu's decoders of dates, UUIDs and decimals raise many types
        raise ValueError(f"its header {HEADER!r} is missing or invalid: {error!r}") from None
    if not (
        isinstance(envelope.headers, dict)
        and isinstance(envelope.properties, dict)
        and isinstance(envelope.routing_key, str)
        and isinstance(envelope.expires_s, float | int | None)
    ):
        raise ValueError(f"its header {HEADER!r} has a field of the wrong type")
    if envelope.is_task and not record.value:
        raise ValueError("it is a task without a body")
    return envelope


class Received(NamedTuple):
    """A message that this process has read."""

    record: ConsumerRecord[Any, Any]
    envelope: Envelope
    arrived_s: float
    """On the monotonic clock."""
