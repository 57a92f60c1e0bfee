"""The rules for the dead-letter topics of share groups (KIP-1191)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla._common.topics import check_topic_name
from ottla.broker.config import BrokerConfig
from ottla.errors import KafkaError

DEAD_LETTER_PREFIX: Final = "errors.deadletterqueue.topic.name.prefix"
DEAD_LETTER_CREATION: Final = "errors.deadletterqueue.auto.create.topics.enable"
DEAD_LETTERS_ENABLED: Final = "errors.deadletterqueue.group.enable"
SHARE_VERSION_MIN: Final = 2
"""The lowest `share.version` that supports dead-letter topics."""


def dead_letter_fault(
    name: str, overrides: Mapping[str, str] | None, *, config: BrokerConfig, share_version: int
) -> str | None:
    """Return why a topic cannot be a share group's dead-letter topic, or None if it can.

    Args:
        overrides: The topic's overrides, or None if the topic does not exist.
        config: The current broker configuration.
    """
    if name.startswith("__"):
        return f"{name} would be an internal topic"
    try:
        check_topic_name(name)
    except KafkaError as error:
        return str(error).rstrip(".")
    prefix = config.text(DEAD_LETTER_PREFIX) or ""
    if not name.startswith(prefix):
        return f"{name} does not begin with {prefix!r}, as {DEAD_LETTER_PREFIX} requires"
    if share_version < SHARE_VERSION_MIN:
        return f"share.version is {share_version}, but dead-letter topics require {SHARE_VERSION_MIN}"
    if overrides is None:
        is_created = config.boolean(DEAD_LETTER_CREATION)
        return None if is_created else f"there is no topic {name}, and {DEAD_LETTER_CREATION} is false"
    if overrides.get(DEAD_LETTERS_ENABLED, "false").lower() != "true":
        return f"{DEAD_LETTERS_ENABLED} is not true on {name}"
    return None
