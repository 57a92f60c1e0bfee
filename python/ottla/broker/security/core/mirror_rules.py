"""The permissions of Ottla's own APIs, which `ottla migrate` uses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from ottla._auth.acl import Operation, ResourceType
from ottla._protocol.versions import ApiKey
from ottla.broker.security.core.authorization import (
    AuthorizationContext,
    Rule,
    Verdict,
    both,
    cluster,
    each,
    respond,
    shown,
)
from ottla.broker.security.core.rejections import rejected_entries
from ottla.errors import ErrorCode


def _write_all_topics(context: AuthorizationContext, request: Any) -> Verdict:
    """Allow all topics or none, because a promotion is atomic."""
    denied = {t.name for t in request.topics if not context.allows(Operation.WRITE, ResourceType.TOPIC, t.name)}
    if not denied:
        return Verdict(request)
    rejections = context.reject_entries("topics", sorted(denied), ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    rest = [topic.name for topic in request.topics if topic.name not in denied]
    skipped = rejected_entries(context.api, context.version, "topics", rest, ErrorCode.OPERATION_NOT_ATTEMPTED)
    return respond(replace(context.nothing(), topics=(*rejections, *skipped)))


def _describe(context: AuthorizationContext, request: Any) -> Verdict:
    """Show the topics that the client may describe. The notes list ACLs, so they need what DescribeAcls needs."""
    rule = shown(Operation.DESCRIBE, ResourceType.TOPIC, "topics", "name")
    return (rule if request.notes_of_cluster_id is None else both(cluster(Operation.DESCRIBE), rule))(context, request)


_COPY: Final = both(cluster(Operation.ALTER), each(Operation.WRITE, ResourceType.TOPIC, "topics", name="name"))

MIRROR_RULES: Final[Mapping[ApiKey, Rule]] = {
    ApiKey.CREATE_MIRROR_TOPICS: _COPY,
    ApiKey.APPEND_MIRROR_BATCHES: _COPY,
    ApiKey.ALTER_MIRROR_STATE: _COPY,
    ApiKey.PROMOTE_MIRROR_TOPICS: both(cluster(Operation.ALTER), _write_all_topics),
    ApiKey.DESCRIBE_MIRRORS: _describe,
}
