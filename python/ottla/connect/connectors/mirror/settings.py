"""The settings of a topic's copy, under which it retains the records that the source retains."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final

from ottla.client import ConfigEntry, ConfigSource

Settings = Mapping[str, str | None]

POLICY: Final = "cleanup.policy"
SIZE_LIMIT: Final = "retention.bytes"
TIME_LIMIT: Final = "retention.ms"
TIMESTAMP_TYPE: Final = "message.timestamp.type"
RETENTION: Final = (POLICY, SIZE_LIMIT, TIME_LIMIT)
INHERITED: Final = (
    *RETENTION,
    "delete.retention.ms",
    "max.message.bytes",
    TIMESTAMP_TYPE,
    "min.compaction.lag.ms",
    "segment.bytes",
    "segment.ms",
)
"""The settings that are copied even if the source topic has them from its broker: the target's defaults may differ."""
PRODUCER_DEFAULTS: Final = {"compression.type": "gzip"}
"""A producer has one codec for all topics, and gzip is the only one that every consumer reads without an add-on."""


def values_of(entries: Sequence[ConfigEntry]) -> dict[str, str | None]:
    return {entry.name: entry.value for entry in entries}


def _number(text: str | None) -> float:
    return math.inf if text is None or int(text) < 0 else int(text)


def policies(settings: Settings) -> set[str]:
    return set((settings.get(POLICY) or "").replace(",", " ").split())


def limit(settings: Settings, name: str) -> float:
    """Return the retention limit that is in effect, which may be infinite."""
    return _number(settings.get(name)) if "delete" in policies(settings) else math.inf


def is_stricter(name: str, target: Settings, source: Settings) -> bool:
    if name == POLICY:
        return bool(policies(target) - policies(source))
    return name == TIMESTAMP_TYPE or _number(target[name]) < _number(source[name])


def changes_for(
    source: Sequence[ConfigEntry], target: Sequence[ConfigEntry], *, is_new: bool, is_exact: bool = False
) -> dict[str, str]:
    """Return the settings to change in a topic's copy.

    MirrorSource's copy gets no size limit. Its batches and segments differ from the source's, so under any limit it may
    delete records that the source retains. `Retention` bounds its size instead.

    Args:
        source: The source topic's settings.
        target: The copy's settings. Empty if it is about to be created.
        is_new: Whether the copy was just created. Otherwise a built-in default never shortens its retention.
        is_exact: Whether the copy has the source's own batches, as after `ottla migrate`, and so gets its size limit.
            It also returns to a default when the source does, unless that would shorten its retention.
    """
    here, there, changes = values_of(source), values_of(target), {}
    overrides = values_of([entry for entry in target if entry.source is ConfigSource.TOPIC_CONFIG])
    for entry in source:
        name, value = entry.name, entry.value
        if name == SIZE_LIMIT and not is_exact and limit(here, name) < math.inf:
            value, is_wanted = "-1", overrides.get(name) != "-1"
        elif entry.source is ConfigSource.TOPIC_CONFIG:
            is_wanted = overrides.get(name) != value
        elif name not in INHERITED or there.get(name) == value:
            is_wanted = False
        elif is_exact and name in overrides and name not in RETENTION:
            is_wanted = True
        else:
            is_wanted = not entry.is_default or (name in there and (is_new or is_stricter(name, there, here)))
        if is_wanted and value is not None:
            changes[name] = value
    return changes
