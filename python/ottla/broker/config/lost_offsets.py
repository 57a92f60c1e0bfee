"""The topic setting with which an operator accepts the loss of corrupt records."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from ottla._config.definition import Valid

ACCEPT_LOST_OFFSETS: Final = "ottla.accept.lost.offsets"
_ENTRY: Final = re.compile(r"([0-9]{1,10}):([0-9]{1,19})-([0-9]{1,19})")


def _problem(entries: tuple[str, ...]) -> str | None:
    found = [_ENTRY.fullmatch(entry) for entry in entries]
    if all(match is not None and int(match[2]) <= int(match[3]) for match in found):
        return None
    return "Value must be a list of partition:first-last, such as 0:100-199"


LOST_OFFSETS: Final = Valid(_problem, "[partition]:[first]-[last],...")


def accepted_offsets(overrides: Mapping[str, str], partition: int) -> list[range]:
    """Return the offsets of a partition whose loss a topic's configuration accepts."""
    entries = _ENTRY.findall(overrides.get(ACCEPT_LOST_OFFSETS, ""))
    return [range(int(first), int(last) + 1) for index, first, last in entries if int(index) == partition]
