"""CreateMirrorTopics, an Ottla API: create read-only copies of another cluster's topics, or add partitions to them.

The request is idempotent. See docs/decisions/mirroring.md.
"""

from __future__ import annotations

import uuid

from msgspec import Struct

from ottla._protocol.messages.create_topics import CreatableTopicConfig
from ottla._protocol.schema import Int16, Int32, Millis32
from ottla.errors import ErrorCode


class CreatableMirrorTopic(Struct, frozen=True, kw_only=True):
    """A topic of the source. For an existing copy, only `num_partitions` can change."""

    name: str = ""
    source_topic_id: uuid.UUID | None = None
    source_leader_epoch: Int32 = 0
    """The highest leader epoch of the source's partitions."""
    num_partitions: Int32 = 1
    replication_factor: Int16 = -1
    configs: tuple[CreatableTopicConfig, ...] = ()


class CreateMirrorTopicsRequest(Struct, frozen=True, kw_only=True):
    source_cluster_id: str = ""
    topics: tuple[CreatableMirrorTopic, ...] = ()
    timeout_ms: Millis32 = 30_000
    validate_only: bool = False


class MirrorTopicResult(Struct, frozen=True, kw_only=True):
    name: str = ""
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None


class CreateMirrorTopicsResponse(Struct, frozen=True, kw_only=True):
    throttle_time_ms: Millis32 = 0
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None
    topics: tuple[MirrorTopicResult, ...] = ()


REQUEST_FLEXIBLE_FROM = 0
RESPONSE_FLEXIBLE_FROM = 0
