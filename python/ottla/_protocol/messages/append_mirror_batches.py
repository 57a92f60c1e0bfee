"""AppendMirrorBatches, an Ottla API: append batches at their own offsets to the leaders of read-only partitions.

See docs/decisions/mirroring.md.
"""

from __future__ import annotations

import uuid

from msgspec import Struct

from ottla._protocol.schema import Int32, Int64, Millis32, Records
from ottla.errors import ErrorCode


class MirrorAppend(Struct, frozen=True, kw_only=True):
    """One conditional append. Nothing of it is appended if any check fails."""

    partition_index: Int32 = 0
    expected_end_offset: Int64 = -1
    """The append is rejected with OFFSET_OUT_OF_RANGE unless the log ends here."""
    end_offset: Int64 = -1
    """The log end offset after the append. An empty batch covers the offsets after the last of `records`."""
    log_start_offset: Int64 = -1
    """The log start offset advances to this, but not beyond `end_offset`."""
    records: Records = b""
    """Whole v2 batches without producer fields or markers, in ascending order. Gaps are allowed."""


class MirrorAppendTopic(Struct, frozen=True, kw_only=True):
    name: str = ""
    topic_id: uuid.UUID | None = None
    partitions: tuple[MirrorAppend, ...] = ()


class AppendMirrorBatchesRequest(Struct, frozen=True, kw_only=True):
    topics: tuple[MirrorAppendTopic, ...] = ()
    timeout_ms: Millis32 = 30_000


class MirrorAppendResult(Struct, frozen=True, kw_only=True):
    """Without an error, all in-sync replicas have everything below the request's `end_offset`.

    The offsets are set without an error and with OFFSET_OUT_OF_RANGE.
    """

    partition_index: Int32 = 0
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None
    log_start_offset: Int64 = -1
    high_watermark: Int64 = -1
    log_end_offset: Int64 = -1


class MirrorAppendTopicResult(Struct, frozen=True, kw_only=True):
    name: str = ""
    partitions: tuple[MirrorAppendResult, ...] = ()


class AppendMirrorBatchesResponse(Struct, frozen=True, kw_only=True):
    throttle_time_ms: Millis32 = 0
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None
    topics: tuple[MirrorAppendTopicResult, ...] = ()


REQUEST_FLEXIBLE_FROM = 0
RESPONSE_FLEXIBLE_FROM = 0
