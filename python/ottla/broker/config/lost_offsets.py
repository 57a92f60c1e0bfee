"""Validation of `ottla.accept.lost.offsets`."""

from __future__ import annotations

from typing import Final

from ottla._common.lost_offsets import ENTRY
from ottla._config.definition import Valid


def _problem(entries: tuple[str, ...]) -> str | None:
    found = [ENTRY.fullmatch(entry) for entry in entries]
    if all(match is not None and int(match[2]) <= int(match[3]) for match in found):
        return None
    return "Value must be a list of partition:first-last, such as 0:100-199"


LOST_OFFSETS: Final = Valid(_problem, "[partition]:[first]-[last],...")
