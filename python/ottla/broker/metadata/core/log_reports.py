"""What a broker reports to the controller about its replicas of partitions that have no leader."""

from __future__ import annotations

import uuid
from enum import Enum

from msgspec import Struct

from ottla.errors import ErrorCode


class LogState(Enum):
    SOUND = 0
    REPAIRING = 1
    """The log is corrupt, and an intact copy may still be found."""
    CORRUPT = 2
    """The log is corrupt, and its repair makes no progress."""
    OFFLINE = 3
    """The log is not open, so its offsets are unknown."""


class EpochStart(Struct, frozen=True, array_like=True):
    """A leader epoch, and the offset of its first record."""

    epoch: int
    offset: int


class LogReport(Struct, frozen=True, kw_only=True, array_like=True):
    """The end of one replica's log. It cannot change until the partition has a leader, and thus a new leader epoch."""

    topic_id: uuid.UUID
    partition: int
    leader_epoch: int
    """The partition's current epoch, in which it has no leader."""
    state: LogState
    end_offset: int = 0
    epochs: tuple[EpochStart, ...] = ()
    """The newest epochs that have records in the log, in ascending order."""
    durable_offset: int = 0
    """The records below it were committed and synced, so a log that lacks them was not in sync. 0 if unknown."""

    @property
    def last_epoch(self) -> int:
        """The leader epoch of the last record, or -1 if there is none."""
        return self.epochs[-1].epoch if self.epochs else -1


class LogReportsRequest(Struct, frozen=True, kw_only=True):
    broker_id: int
    broker_epoch: int
    reports: tuple[LogReport, ...]


class LogReportsResponse(Struct, frozen=True, kw_only=True):
    error_code: ErrorCode = ErrorCode.NONE
