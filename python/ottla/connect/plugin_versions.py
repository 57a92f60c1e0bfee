"""Version requirements such as `connector.plugin.version` (KIP-891), in Maven's syntax."""

from __future__ import annotations

import re
from typing import Final

_RANGE: Final = re.compile(r"([\[(])([^,\[\]()]*)(?:,([^,\[\]()]*))?([\])])")


def _key(version: str) -> tuple[list[int], str]:
    release, qualifier = re.split(r"(?![\d.])", version.strip(), maxsplit=1)
    numbers = [int(part[:18]) for part in release.split(".") if part]
    while numbers and not numbers[-1]:
        numbers.pop()
    return numbers, qualifier or "~"  # "~" sorts a release after its release candidates


def _includes(bounds: re.Match[str], version: str) -> bool:
    opening, low, high, closing = bounds.groups()
    key, high = _key(version), low if high is None else high
    is_above = not low or _key(low) < key or (opening == "[" and _key(low) == key)
    return is_above and (not high or key < _key(high) or (closing == "]" and key == _key(high)))


def version_problem(wanted: str, installed: str) -> str | None:
    """Return why the installed version does not meet a requirement, or None if it does.

    Args:
        wanted: Empty, `latest`, a version, or ranges such as `[1.0,2.0)`.
        installed: The plugin's version.
    """
    wanted = "".join(wanted.split())
    if wanted.lower() in ("", "latest") or _key(wanted) == _key(installed):
        return None
    if not _RANGE.sub("", wanted).strip(",") and any(_includes(found, installed) for found in _RANGE.finditer(wanted)):
        return None
    return f"the installed version is {installed}: require that one, or none"
