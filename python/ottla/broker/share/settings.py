"""Share group settings: the broker's defaults and per-group overrides."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from ottla.broker.config import BrokerConfig
from ottla.broker.config.dead_letters import SHARE_VERSION_MIN
from ottla.broker.config.group import COPY_HEADERS, DEAD_LETTER_TOPIC, GROUP_KEYS, RETRY_BACKOFF, RETRY_BACKOFF_MAX
from ottla.broker.config.group_overrides import GROUP_RESOURCE, group_settings
from ottla.broker.metadata.core.features import SHARE_VERSION_FEATURE
from ottla.broker.metadata.core.image import ConfigResource, MetadataImage
from ottla.broker.metadata.runtime import Published
from ottla.broker.share.core.partition import ShareSettings

_KEYS: Final = {
    "record_lock_duration_ms": (
        "group.share.record.lock.duration.ms",
        "group.share.min.record.lock.duration.ms",
        "group.share.max.record.lock.duration.ms",
    ),
    "delivery_count_limit": (
        "group.share.delivery.count.limit",
        "group.share.min.delivery.count.limit",
        "group.share.max.delivery.count.limit",
    ),
    "partition_max_record_locks": (
        "group.share.partition.max.record.locks",
        "group.share.min.partition.max.record.locks",
        "group.share.max.partition.max.record.locks",
    ),
}
_DURATION: Final = re.compile(r"by_duration:P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d+)?)S)?)?\Z", re.I)
LATEST: Final = -1
"""Start after the last record."""
EARLIEST: Final = -2
"""Start at the first record."""


class ShareGroupSettings(NamedTuple):
    """The effective settings of one share group."""

    partitions: ShareSettings = ShareSettings()
    committed_only: bool = False
    """`share.isolation.level`."""
    start: int = LATEST
    """`share.auto.offset.reset`: LATEST, EARLIEST, or how many milliseconds before now."""
    dead_letter_topic: str = ""
    """`errors.deadletterqueue.topic.name`; empty if unset, or if share.version does not support dead letters."""
    copies_dead_letters: bool = False
    """`errors.deadletterqueue.copy.record.enable`."""
    copies_headers: bool = False
    """`ottla.deadletterqueue.copy.headers.enable`."""


class ShareSettingsTable:
    """The current settings of every share group."""

    def __init__(self, config: BrokerConfig, image: Callable[[], MetadataImage]) -> None:
        self._config = config
        self._image = image
        self._known: dict[str, ShareGroupSettings] = {}

    def on_published(self, published: Published) -> None:
        """Invalidate the cache if a configuration or a feature level has changed."""
        is_other_version = published.delta.base.features is not published.image.features
        if published.config is not self._config or published.delta.changed_configs or is_other_version:
            self._config = published.config
            self._known.clear()

    def of(self, group_id: str) -> ShareGroupSettings:
        """Return the settings of a group."""
        if (found := self._known.get(group_id)) is not None:
            return found
        image = self._image()
        texts = image.configs.get(ConfigResource(GROUP_RESOURCE, group_id))
        # Groups without overrides share one entry, so arbitrary group ids cannot grow the cache.
        known = group_id if texts else ""
        found = self._known.get(known)
        if found is None:
            found = self._known[known] = share_group_settings(
                self._config, texts or {}, share_version=image.features.get(SHARE_VERSION_FEATURE, 0)
            )
        return found


def share_group_settings(
    config: BrokerConfig, texts: Mapping[str, str], *, share_version: int = 0
) -> ShareGroupSettings:
    """Combine the broker configuration with a group's overrides, at the finalized level of share.version."""
    dead_letter_topic = texts.get(DEAD_LETTER_TOPIC, "") if share_version >= SHARE_VERSION_MIN else ""
    return ShareGroupSettings(
        ShareSettings(
            **group_settings(config, _KEYS, texts),
            renew_acknowledge_enable=texts.get("share.renew.acknowledge.enable", "true").lower() == "true",
            has_dead_letters=bool(dead_letter_topic),
            retry_backoff_ms=_value(texts, RETRY_BACKOFF),
            retry_backoff_max_ms=_value(texts, RETRY_BACKOFF_MAX),
        ),
        committed_only=texts.get("share.isolation.level", "").lower() == "read_committed",
        start=_start(texts.get("share.auto.offset.reset", "latest")),
        dead_letter_topic=dead_letter_topic,
        copies_dead_letters=texts.get("errors.deadletterqueue.copy.record.enable", "").lower() == "true",
        copies_headers=_value(texts, COPY_HEADERS),
    )


def _value(texts: Mapping[str, str], name: str) -> Any:
    key = GROUP_KEYS[name]
    return key.parse(texts.get(name, key.default))


def _start(text: str) -> int:
    if text.lower() in ("latest", "earliest"):
        return EARLIEST if text.lower() == "earliest" else LATEST
    match = _DURATION.match(text)
    assert match is not None, f"{text!r} passed configuration validation"
    days, hours, minutes, seconds = match.groups(default="0")
    return (int(days) * 24 * 60 + int(hours) * 60 + int(minutes)) * 60_000 + int(float(seconds) * 1000)
