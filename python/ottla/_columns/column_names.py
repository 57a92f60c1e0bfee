"""The names of a decoded topic's columns, for the readers that create them and for `send_arrow`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

METADATA: Final = {"_partition": "partition", "_offset": "offset", "_timestamp": "timestamp", "_key": "key"}
"""The columns that follow those of the value, and their sources in a batch of undecoded records."""
RAW: Final = {"_headers": "headers", "_value": "value"}
"""More such columns, which only SQL has."""


def column_names(fields: Sequence[str]) -> list[str]:
    """Rename the fields that have a reserved name, or a NUL, at which Arrow's C interface ends a name."""
    taken, found = {name.lower() for name in (*fields, *METADATA, *RAW)}, []
    counts: dict[str, int] = {}
    for field in fields:
        name = stem = f"value{field}" if field.lower() in METADATA or field.lower() in RAW else field.replace("\0", "_")
        while stem != field and name.lower() in taken:
            counts[stem] = counts.get(stem, 0) + 1
            name = f"{stem}_{counts[stem]}"
        taken.add(name.lower())
        found.append(name)
    return found
