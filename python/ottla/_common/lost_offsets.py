"""The topic setting with which an operator accepts the loss of corrupt records."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

ACCEPT_LOST_OFFSETS: Final = "ottla.accept.lost.offsets"
ENTRY: Final = re.compile(r"([0-9]{1,10}):([0-9]{1,19})-([0-9]{1,19})")


def accepted_offsets(overrides: Mapping[str, str], partition: int) -> list[range]:
    """Return the offsets of a partition whose loss a topic's configuration accepts."""
    entries = ENTRY.findall(overrides.get(ACCEPT_LOST_OFFSETS, ""))
    return [range(int(first), int(last) + 1) for index, first, last in entries if int(index) == partition]
