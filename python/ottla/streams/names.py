"""Validates the names of nodes and stores, which become part of topic names."""

from __future__ import annotations

import re
from typing import Final

from ottla.streams.errors import TopologyError

_ALLOWED: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")


def checked_name(name: str) -> str:
    """Return the name. Raises TopologyError if it is not legal in a topic name."""
    if not _ALLOWED.fullmatch(name) or name in (".", ".."):
        raise TopologyError(
            f"{name!r} cannot be a name: 1 to 249 ASCII letters, digits, dots, underscores and hyphens expected, and "
            "not just dots"
        )
    return name
