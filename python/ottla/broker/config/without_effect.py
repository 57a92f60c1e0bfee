"""Dynamic keys that are stored for compatibility, but have no effect."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from ottla._config.definition import ConfigKey
from ottla.broker.config.effective import ResourceType, listener_key
from ottla.broker.config.group import GROUP_KEYS
from ottla.broker.config.keys import SETTABLE_BROKER_KEYS
from ottla.broker.config.topic import TOPIC_KEYS

_STATIC_ONLY: Final = frozenset({"config.providers", "listener.security.protocol.map"})
"""Keys that may be set dynamically, as in Kafka, although only their static value is used."""


def dynamic_keys_without_effect(resource_type: int, names: Iterable[str]) -> list[str]:
    """Return those of a broker's, topic's or group's dynamic keys that are stored but have no effect, sorted."""
    if resource_type == ResourceType.BROKER:  # which, as in Kafka, also stores unknown keys
        keys = {name: SETTABLE_BROKER_KEYS.get(name) or listener_key(name) for name in names}
        return sorted(name for name, key in keys.items() if not key or not key.honoured or key.name in _STATIC_ONLY)
    known: Mapping[int, Mapping[str, ConfigKey]] = {ResourceType.TOPIC: TOPIC_KEYS, ResourceType.GROUP: GROUP_KEYS}
    defined = known.get(resource_type, {})
    return sorted(name for name in names if name in defined and not defined[name].honoured)
