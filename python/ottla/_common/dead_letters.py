"""Reading the headers in which a dead letter names its original record.

Share groups write `__dlq.errors.*` (KIP-1191). Connect and the client write `__connect.errors.*` (KIP-298).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from ottla._common.queues import COPIED_HEADERS

SHARE_PREFIX: Final = "__dlq.errors."
CONNECT_PREFIX: Final = "__connect.errors."
CONNECT_TOPIC_ID: Final = "__ottla.errors.topic.id"

Header = tuple[str, bytes | None]


class Origin(NamedTuple):
    """What a dead letter says about its original record. Any producer of its topic can forge all of it."""

    topic: str
    partition: int | None
    offset: int | None
    """None for a record of a source connector, which has never been in its topic."""
    reason: str
    attempts: int | None
    headers: Sequence[Header] | None
    """The original headers. None unless the letter is known to be a complete copy of key, value and headers."""


def origin_of(headers: Sequence[Header]) -> Origin | None:
    """Return the origin of a dead letter, or None if these are not the headers of one."""
    # A dead letter that has died again has the headers of both writers, and the later ones count.
    named = [name for name, _ in headers if name in (f"{SHARE_PREFIX}topic", f"{CONNECT_PREFIX}topic")]
    if not named:
        return None
    prefix = named[-1].removesuffix("topic")
    texts = {name: (value or b"").decode(errors="replace") for name, value in headers}

    def number(name: str) -> int | None:
        return int(text) if (text := texts.get(name, "")).isascii() and text.isdigit() and len(text) < 19 else None

    original: Sequence[Header] | None = None
    if prefix == CONNECT_PREFIX:
        original = [(name, value) for name, value in headers if not name.startswith((prefix, CONNECT_TOPIC_ID))]
    elif headers[-1][0] == COPIED_HEADERS and (count := number(COPIED_HEADERS)) is not None:
        original = headers[:count]
    return Origin(
        topic=texts[f"{prefix}topic"],
        partition=number(f"{prefix}partition"),
        offset=number(f"{prefix}offset"),
        reason=texts.get(f"{prefix}message") or texts.get(f"{prefix}exception.message", ""),
        attempts=number(f"{prefix}delivery.count"),
        headers=original,
    )
