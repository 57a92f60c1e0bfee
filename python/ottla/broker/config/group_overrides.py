"""Numeric settings that a single group may override, within bounds that the broker sets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla.broker.config import BrokerConfig

GROUP_RESOURCE: Final = 32
"""The config resource type of a group."""


def group_settings(
    config: BrokerConfig, keys: Mapping[str, tuple[str, str, str]], texts: Mapping[str, str]
) -> dict[str, int]:
    """Return a group's settings by field name. Overrides are clamped to the broker's current bounds."""
    fields = {}
    for field, (key, low, high) in keys.items():
        text = texts.get(key.removeprefix("group."))
        value = config.integer(key)
        if text is not None:
            value = min(max(int(text), config.integer(low)), config.integer(high))
        fields[field] = value
    return fields
