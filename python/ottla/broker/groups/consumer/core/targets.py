"""Batches the target assignment computations of a consumer group.

Members that start together join within milliseconds of each other. Computing the assignment for each join would give
the first member partitions that it must revoke for the later ones. So a heartbeat that needs a new target assignment is
deferred until no other has arrived for a short quiet period, and one computation serves all of them. Heartbeats that
arrive while a target assignment is being written are deferred until that write is committed.

Kafka differs: it computes the assignment in each heartbeat, or at most once per interval.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec import Struct

from ottla.broker.coordinator.core.shard import Instant
from ottla.broker.coordinator.core.timers import Deadline, Timers
from ottla.broker.groups.consumer.core.group import Assignment
from ottla.broker.groups.consumer.core.reconciliation import Owned
from ottla.broker.groups.core.events import TargetsDue, TimerEvent

QUIET_PERIODS_MAX: Final = 10
"""A batch closes after this many quiet periods, even if heartbeats keep arriving."""


class DeferredHeartbeat(Struct, frozen=True, kw_only=True):
    """A heartbeat that is processed up to the group epoch, and waits for the next target assignment."""

    token: int
    member_id: str
    owned: Owned | None
    """As in `reconciliation.Goal`."""
    subscription_changed: bool
    assigned: Assignment
    """The member's assignment before the heartbeat."""
    is_full_request: bool
    """Whether the response must carry the assignment even if it is unchanged."""


class _QuietTimer(NamedTuple):
    due: Deadline[TimerEvent]
    quiet_ms: int
    latest_ms: int


class TargetBatches:
    """The deferred heartbeats of each group. Not durable.

    A batch opens either with the first deferred heartbeat and closes after the quiet period (`TargetsDue`), or with the
    write of a target assignment and closes when that is committed or has failed (`TargetsWritten`).
    """

    def __init__(self, timers: Timers[TimerEvent]) -> None:
        self._timers = timers
        self._deferred: dict[str, list[DeferredHeartbeat]] = {}
        self._quiet: dict[str, _QuietTimer] = {}

    def is_open(self, group_id: str) -> bool:
        return group_id in self._deferred

    def open(self, group_id: str) -> None:
        """Open a batch. The caller must make sure that `close` follows."""
        assert group_id not in self._deferred
        self._deferred[group_id] = []

    def defer(self, group_id: str, heartbeat: DeferredHeartbeat, now: Instant, *, quiet_ms: int) -> None:
        """Add a heartbeat to the open batch, or open one that closes after `quiet_ms` without further arrivals."""
        if group_id not in self._deferred:
            self.open(group_id)
            latest_ms = now.now_ms + QUIET_PERIODS_MAX * quiet_ms
            self._quiet[group_id] = _QuietTimer(Deadline(TargetsDue(group_id)), quiet_ms, latest_ms)
        self._deferred[group_id].append(heartbeat)
        timer = self._quiet.get(group_id)
        if timer is not None:
            self._timers.schedule(timer.due, min(now.now_ms + timer.quiet_ms, timer.latest_ms))

    def discard(self, group_id: str, token: int) -> bool:
        """Remove a heartbeat from the open batch; return whether it was there."""
        deferred = self._deferred.get(group_id, [])
        count = len(deferred)
        deferred[:] = [each for each in deferred if each.token != token]
        return len(deferred) < count

    def close(self, group_id: str) -> list[DeferredHeartbeat]:
        """Close the batch and return its heartbeats in order of arrival."""
        self._quiet.pop(group_id, None)
        return self._deferred.pop(group_id)
