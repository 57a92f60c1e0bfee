"""DescribeMirrors, an Ottla API: list the topics that are or were copies of another cluster's.

See docs/decisions/mirroring.md.
"""

from __future__ import annotations

import uuid

from msgspec import Struct

from ottla._protocol.messages.alter_mirror_state import MirrorNote, SourceEpoch
from ottla._protocol.schema import Int32, Int64, Millis32
from ottla.errors import ErrorCode


class DescribeMirrorsRequest(Struct, frozen=True, kw_only=True):
    names: tuple[str, ...] | None = None
    """None lists all. Topics that are not copies, or that the client may not describe, are omitted."""
    notes_of_cluster_id: str | None = None
    """The source cluster whose notes to return."""
    is_consistent: bool = False
    """Whether to wait until the broker has every committed metadata change. That needs an active controller."""


class DescribedMirrorPartition(Struct, frozen=True, kw_only=True):
    """What `ottla migrate` last stored. The offsets and times are -1 before its first report."""

    partition_index: Int32 = 0
    source_epochs: tuple[SourceEpoch, ...] = ()
    source_end_offset: Int64 = -1
    copied_offset: Int64 = -1
    reported_ms: Int64 = -1
    """The Unix time at which the source had `source_end_offset`."""
    error: str = ""


class DescribedMirrorTopic(Struct, frozen=True, kw_only=True):
    name: str = ""
    topic_id: uuid.UUID | None = None
    source_cluster_id: str = ""
    base_epoch: Int32 = 0
    """The first local leader epoch. Lower epochs are the source's."""
    is_promoted: bool = False
    partitions: tuple[DescribedMirrorPartition, ...] = ()


class DescribeMirrorsResponse(Struct, frozen=True, kw_only=True):
    throttle_time_ms: Millis32 = 0
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None
    now_ms: Int64 = -1
    """The broker's Unix time, for the age of `reported_ms`."""
    topics: tuple[DescribedMirrorTopic, ...] = ()
    notes: tuple[MirrorNote, ...] = ()


REQUEST_FLEXIBLE_FROM = 0
RESPONSE_FLEXIBLE_FROM = 0
