"""Internal events of the transaction coordinator's state machine, triggered by its timers and its writes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias


@dataclass(frozen=True, slots=True)
class TransactionTimesOut:
    """A transaction has reached its producer's transaction timeout."""

    transactional_id: str


@dataclass(frozen=True, slots=True)
class CompletionDue:
    """The timer event that rechecks whether a prepared transaction needs markers, after a failed or timed-out write."""

    transactional_id: str


@dataclass(frozen=True, slots=True)
class WaitTimesOut:
    """Requests that wait for a transaction to complete may have timed out."""

    transactional_id: str


@dataclass(frozen=True, slots=True)
class ExpiryCheckDue:
    """The periodic scan for expired transactional ids is due."""


@dataclass(frozen=True, slots=True)
class IdExpires:
    """A transactional id has been unused for transactional.id.expiration.ms."""

    transactional_id: str


@dataclass(frozen=True, slots=True)
class Prepared:
    """The decision to commit or abort a transaction was written."""

    transactional_id: str


@dataclass(frozen=True, slots=True)
class Settled:
    """A transaction's completion, or a step after it, was written. Waiting requests can proceed."""

    transactional_id: str


TimerEvent: TypeAlias = TransactionTimesOut | CompletionDue | WaitTimesOut | ExpiryCheckDue | IdExpires
WriteEvent: TypeAlias = Prepared | Settled
