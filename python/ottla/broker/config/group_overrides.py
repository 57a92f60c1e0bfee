"""Numeric settings that a single group may override, within bounds that the broker sets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla.broker.config import BrokerConfig

GROUP_RESOURCE: Final = 32
"""The type of a group's configuration."""


def group_settings(
    config: BrokerConfig, keys: Mapping[str, tuple[str, str, str]], texts: Mapping[str, str]
) -> dict[str, int]:
    """A group's settings by field. The bounds may have been moved since they were set: they count."""
    fields = {}
    for field, (key, low, high) in keys.items():
        text = texts.get(key.removeprefix("group."))
        value = config.integer(key)
        if text is not None:
            value = min(max(int(text), config.integer(low)), config.integer(high))
        fields[field] = value
    return fields
