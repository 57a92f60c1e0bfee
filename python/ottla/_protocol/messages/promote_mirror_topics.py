"""PromoteMirrorTopics, an Ottla API: make read-only copies writable, in one metadata change.

The request is idempotent. If any topic is rejected, none is promoted. See docs/decisions/mirroring.md.
"""

from __future__ import annotations

import uuid

from msgspec import Struct

from ottla._protocol.messages.create_mirror_topics import MirrorTopicResult
from ottla._protocol.schema import Millis32
from ottla.errors import ErrorCode


class PromotableTopic(Struct, frozen=True, kw_only=True):
    name: str = ""
    topic_id: uuid.UUID | None = None


class PromoteMirrorTopicsRequest(Struct, frozen=True, kw_only=True):
    topics: tuple[PromotableTopic, ...] = ()
    timeout_ms: Millis32 = 30_000


class PromoteMirrorTopicsResponse(Struct, frozen=True, kw_only=True):
    throttle_time_ms: Millis32 = 0
    error_code: ErrorCode = ErrorCode.NONE
    error_message: str | None = None
    topics: tuple[MirrorTopicResult, ...] = ()


REQUEST_FLEXIBLE_FROM = 0
RESPONSE_FLEXIBLE_FROM = 0
