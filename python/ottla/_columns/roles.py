"""Decides which columns of a table are fields of the value, and which are other parts of the record."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ottla._columns.column_names import column_names

_RECORD_PARTS: Final = ("key", "partition", "timestamp", "headers", "topic")
_UNDERSCORED: Final = {"_key": "key", "_timestamp": "timestamp", "_headers": "headers"}
_POSITION: Final = ("_partition", "_offset")
"""Where a scan has read a row. That says nothing about its place in another topic."""


@dataclass(frozen=True)
class Roles:
    """What the columns of a table stand for.

    Attributes:
        of_record: The column for each of the record's key, partition, timestamp, headers and topic that has one.
        of_value: The column for each field of the value, or None if the column `value` is the whole value.
        is_decoded: The table is the result of a decoding scan.
        is_undecoded: The table has records as a scan or a consumer returns them without a schema.
    """

    of_record: dict[str, str]
    of_value: dict[str, str] | None
    is_decoded: bool
    is_undecoded: bool


def roles_of(names: Sequence[str], fields: Sequence[str]) -> Roles:
    """Assign the columns of a table. The `fields` of the topic's values come first, whatever their names."""
    declared = _declared_columns(names, fields)
    left = [name for name in names if name not in declared.values()]
    is_decoded = any(name in _POSITION for name in left)
    of_record = _record_columns(left, is_decoded=is_decoded)
    left = [name for name in left if name not in of_record.values() and name not in _POSITION]

    # Undecoded records have their `offset` next to their `value`.
    has_offset = "offset" in left and not is_decoded
    if fields:
        has_fields = bool(declared)
    else:
        has_fields = len(left) > (2 if has_offset else 1)
    if "value" in left and not has_fields:
        return Roles(of_record, None, is_decoded, is_undecoded=has_offset)
    return Roles(of_record, {name: name for name in left} | declared, is_decoded, is_undecoded=False)


def _declared_columns(names: Sequence[str], fields: Sequence[str]) -> dict[str, str]:
    """Return the column of each field that has one. A scan renames a field such as `_key`, and that name wins."""
    found = {}
    for field, renamed in zip(fields, column_names(fields), strict=True):
        if renamed in names:
            found[field] = renamed
        elif field in names:
            found[field] = field
    return found


def _record_columns(names: Sequence[str], *, is_decoded: bool) -> dict[str, str]:
    underscored = {part: name for name, part in _UNDERSCORED.items() if name in names}
    if is_decoded:  # every name without an underscore is a field of the value
        return underscored
    return {part: part for part in _RECORD_PARTS if part in names} | underscored
