"""The names of a decoded topic's columns, for the readers that create them and for `send_arrow`."""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Sequence
from typing import Final

METADATA: Final = {"_partition": "partition", "_offset": "offset", "_timestamp": "timestamp", "_key": "key"}
"""The columns that follow those of the value, and their sources in a batch of undecoded records."""
RAW: Final = {"_headers": "headers", "_value": "value"}
"""More such columns, which only SQL has."""
COMPANION: Final = "__json"
"""The suffix of the column that has, as JSON, the values that a field's own column cannot hold."""


def substitute_name(name: str, bytes_max: int = 63) -> str:
    """Return a column's name for a field whose own name a target does not allow, or cannot tell from another.

    It ends with a checksum, so it depends on no other field and stays the same in each task, file and run.
    """
    checksum = f"_{zlib.crc32(name.encode(errors='surrogatepass')) >> 8:06x}"
    stem = re.sub(r"[^A-Za-z0-9_]", "_", name)[: bytes_max - len(checksum)]
    return stem + checksum


def case_substitutes(names: Sequence[str]) -> dict[str, str]:
    """Return other names for those that DuckDB cannot tell apart, because it ignores the case of ASCII letters.

    None of them keeps its name, or a query of another would silently get its values.
    """
    counts = Counter(name.encode().lower() for name in names)
    return {name: substitute_name(name) for name in names if counts[name.encode().lower()] > 1}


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
