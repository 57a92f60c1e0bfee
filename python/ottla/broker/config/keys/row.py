"""Helpers for the tables of broker keys."""

from __future__ import annotations

from functools import partial
from typing import Final

from ottla._config.definition import ANYTHING, ConfigKey, ConfigType, Importance, UpdateMode, Valid

HIGH: Final = "HIGH"
MEDIUM: Final = "MEDIUM"
LOW: Final = "LOW"
PER_BROKER: Final = UpdateMode.PER_BROKER
CLUSTER_WIDE: Final = UpdateMode.CLUSTER_WIDE


def key(
    name: str,
    kind: ConfigType,
    default: str | None,
    importance: Importance,
    documentation: str,
    *,
    valid: Valid = ANYTHING,
    mode: UpdateMode = UpdateMode.READ_ONLY,
    synonyms: tuple[str, ...] = (),
    honoured: bool = True,
) -> ConfigKey:
    """Define a key that has an effect."""
    pairs = tuple((synonym, 1) for synonym in synonyms)
    return ConfigKey(
        name, kind, default, importance, documentation, valid, mode=mode, synonyms=pairs, honoured=honoured
    )


unused: Final = partial(ConfigKey, honoured=False)
"""Defines a Kafka key that is stored and described, but has no effect."""
internal: Final = partial(ConfigKey, honoured=False, internal=True)
"""Defines a key for Kafka's own tests, which is accepted but never described."""
