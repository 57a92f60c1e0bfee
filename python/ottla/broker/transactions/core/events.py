"""Internal events of the transaction coordinator's state machine, triggered by its timers and its writes."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct


class TransactionTimesOut(Struct, frozen=True, gc=False):
    """A transaction has reached its producer's transaction timeout."""

    transactional_id: str


class CompletionDue(Struct, frozen=True, gc=False):
    """The timer event that rechecks whether a prepared transaction needs markers, after a failed or timed-out write."""

    transactional_id: str


class WaitTimesOut(Struct, frozen=True, gc=False):
    """Requests that wait for a transaction to complete may have timed out."""

    transactional_id: str


class ExpiryCheckDue(Struct, frozen=True, gc=False):
    """The periodic scan for expired transactional ids is due."""


class IdExpires(Struct, frozen=True, gc=False):
    """A transactional id has been unused for transactional.id.expiration.ms."""

    transactional_id: str


class Prepared(Struct, frozen=True, gc=False):
    """The decision to commit or abort a transaction was written."""

    transactional_id: str


class Settled(Struct, frozen=True, gc=False):
    """A transaction's completion, or a step after it, was written. Waiting requests can proceed."""

    transactional_id: str


TimerEvent: TypeAlias = TransactionTimesOut | CompletionDue | WaitTimesOut | ExpiryCheckDue | IdExpires
WriteEvent: TypeAlias = Prepared | Settled
