"""Which settings are secrets, and configurations and texts without them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from ottla.connect.plugins import UnknownPlugin, find
from ottla.connect.settings import HIDDEN, ConfigType, keys_of

_NAME: Final = re.compile(
    r"(password|passphrase|secret|token|(access|api|keystore)\.key|jaas\.config|user\.info)$|^headers$", re.IGNORECASE
)
_URL: Final = re.compile(r"://[^/@:]*:(?!\$\{)[^/@]+@|[?&;]password=(?!\$\{)", re.IGNORECASE)
LENGTH_MIN: Final = 4
"""Shorter secrets are not looked for in texts: they would match ordinary words."""


def secrets_of(config: Mapping[str, str]) -> set[str]:
    """The keys that hold secrets: by their names, by their types, or because they are URLs with passwords."""
    found = {name for name, text in config.items() if _NAME.search(name) or _URL.search(text)}
    try:
        connector = find(config.get("connector.class", ""), "source", "sink").load()
    except UnknownPlugin:
        return found
    return found | ({key.name for key in keys_of(connector.config_type) if key.type is ConfigType.PASSWORD} & {*config})


def masked(config: Mapping[str, str]) -> dict[str, str]:
    """The configuration with `[hidden]` for its secrets. A reference to a config provider is not a secret."""
    hidden = secrets_of(config)
    return {k: HIDDEN if k in hidden and not v.startswith("${") else v for k, v in config.items()}


def scrubbed(text: str, secrets: Iterable[str]) -> str:
    """An error's text with `[hidden]` wherever a secret stands as a word."""
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= LENGTH_MIN:
            text = re.sub(rf"(?<![\w.]){re.escape(secret)}(?!\.?\w)", HIDDEN, text)
    return text
