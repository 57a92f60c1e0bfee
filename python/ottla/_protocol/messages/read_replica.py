"""ReadReplica, an Ottla API: one broker reads verified batches from another's replica, whether or not that one leads.

See docs/decisions/repair.md.
"""

from __future__ import annotations

import uuid

from msgspec import Struct

from ottla._protocol.schema import Int32, Int64, Millis32, Records
from ottla.errors import ErrorCode


class ReadReplicaRequest(Struct, frozen=True, kw_only=True):
    """Read the batches that have offsets in `first_offset` to `end_offset` - 1. An empty range only describes."""

    topic_id: uuid.UUID | None = None
    partition_index: Int32 = 0
    first_offset: Int64 = 0
    end_offset: Int64 = 0
    max_bytes: Int32 = 0
    """The most bytes to return, unless the first batch is larger."""
    must_verify: bool = False
    """Whether to verify the whole segment of `first_offset` first, because a follower got a corrupt batch from it."""


class EpochStart(Struct, frozen=True, kw_only=True):
    leader_epoch: Int32 = 0
    start_offset: Int64 = 0


class OffsetRange(Struct, frozen=True, kw_only=True):
    first_offset: Int64 = 0
    end_offset: Int64 = 0
    """The offset after the last."""


class ReplicaLog(Struct, frozen=True, kw_only=True):
    """What a replica has on its disk."""

    start_offset: Int64 = 0
    high_watermark: Int64 = 0
    end_offset: Int64 = 0
    epochs: tuple[EpochStart, ...] = ()
    corrupt: tuple[OffsetRange, ...] = ()
    """The offsets that it should have and does not, in ascending order."""


class ReadReplicaResponse(Struct, frozen=True, kw_only=True):
    throttle_time_ms: Millis32 = 0
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None
    log: ReplicaLog | None = None
    """The log that `records` are from."""
    next_offset: Int64 = -1
    """`records` has every batch of the log from the request's `first_offset` to here. Compaction made any gaps."""
    records: Records = b""


REQUEST_FLEXIBLE_FROM = 0
RESPONSE_FLEXIBLE_FROM = 0
