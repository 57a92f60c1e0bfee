"""AlterMirrorState, an Ottla API: store what `ottla migrate` needs to resume, and its progress, in the metadata.

See docs/decisions/mirroring.md.
"""

from __future__ import annotations

import uuid

from msgspec import Struct

from ottla._protocol.messages.create_mirror_topics import MirrorTopicResult
from ottla._protocol.schema import Int32, Int64, Millis32
from ottla.errors import ErrorCode


class SourceEpoch(Struct, frozen=True, kw_only=True):
    """A leader epoch of the source, and the first offset that was read in it."""

    epoch: Int32 = 0
    start_offset: Int64 = 0


class MirrorPartitionUpdate(Struct, frozen=True, kw_only=True):
    partition_index: Int32 = 0
    source_epochs: tuple[SourceEpoch, ...] = ()
    """Epochs to add. An epoch keeps its lowest start offset, so concurrent commands cannot undo each other."""
    source_end_offset: Int64 = -1
    """The source's high watermark, as just read. With -1, the stored offsets and their time stay."""
    copied_offset: Int64 = -1
    """The offset below which everything is copied."""
    error: str | None = None
    """Why the copy has stopped. An empty string clears the stored reason, and None keeps it."""


class MirrorTopicUpdate(Struct, frozen=True, kw_only=True):
    name: str = ""
    topic_id: uuid.UUID | None = None
    partitions: tuple[MirrorPartitionUpdate, ...] = ()


class MirrorNote(Struct, frozen=True, kw_only=True):
    """A value that the broker stores for the command, such as an ACL that it has copied. None removes the key."""

    key: str = ""
    value: str | None = None


class AlterMirrorStateRequest(Struct, frozen=True, kw_only=True):
    source_cluster_id: str = ""
    topics: tuple[MirrorTopicUpdate, ...] = ()
    notes: tuple[MirrorNote, ...] = ()
    timeout_ms: Millis32 = 30_000
    now_ms: Int64 = -1
    """The Unix time of the report. The broker that receives the request sets it."""


class AlterMirrorStateResponse(Struct, frozen=True, kw_only=True):
    throttle_time_ms: Millis32 = 0
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None
    topics: tuple[MirrorTopicResult, ...] = ()


REQUEST_FLEXIBLE_FROM = 0
RESPONSE_FLEXIBLE_FROM = 0
