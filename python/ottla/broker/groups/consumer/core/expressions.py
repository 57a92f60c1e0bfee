"""Subscriptions by regular expression: how and when an expression is resolved to topics.

As in Kafka, a member with a new expression first gets the topics that it lists by name, and the matching topics in a
later heartbeat. If it has no partitions meanwhile, it gets a short heartbeat interval. All expressions of a group are
refreshed together, which causes a single rebalance. That happens periodically and when topics were created, but at most
every ten seconds, because it scans all topics.

Source: Kafka's `GroupMetadataManager.maybeUpdateRegularExpressions` and `TopicRegexResolver`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ottla._common.expressions import InvalidExpression, compiled
from ottla.broker.groups.consumer.core.records import RegularExpressionValue
from ottla.broker.groups.core.modern_group import Rejected
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.errors import ErrorCode

REFRESH_INTERVAL_MIN_MS: Final = 10_000
LOOKUP_INTERVAL_MS: Final = 100
"""The heartbeat interval of a member that is idle until its expression is resolved."""


def check(regex: str) -> None:
    """Validate the syntax of an expression.

    Raises:
        Rejected: INVALID_REGULAR_EXPRESSION.
    """
    try:
        compiled([regex])
    except InvalidExpression as error:
        raise Rejected(ErrorCode.INVALID_REGULAR_EXPRESSION, f"{regex!r} cannot be read: {error}.") from None


def due(
    known: Mapping[str, RegularExpressionValue | None], topics: Topics, *, wall_ms: int, refresh_interval_ms: int
) -> list[str]:
    """Return the expressions of a group that must be resolved now.

    Args:
        known: The last result for each expression, or None if it was never resolved.
    """
    unknown = [regex for regex, found in known.items() if found is None]
    resolved = [found for found in known.values() if found is not None]
    if unknown or not resolved:
        return unknown
    last_ms = min(found.timestamp_ms for found in resolved)
    is_outdated = min(found.version for found in resolved) < topics.newest_topics_offset
    if wall_ms > last_ms + refresh_interval_ms or (is_outdated and wall_ms > last_ms + REFRESH_INTERVAL_MIN_MS):
        return list(known)
    return []


def resolve(regexes: Sequence[str], names: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return, for each expression, the sorted `names` that it matches in full."""
    if not regexes:
        return {}
    together = compiled(regexes)
    found: list[list[str]] = [[] for _ in regexes]
    for name in names:
        for index in together.matching(name):
            found[index].append(name)
    return {regex: tuple(sorted(matching)) for regex, matching in zip(regexes, found, strict=True)}
