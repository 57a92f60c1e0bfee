"""The columns of a topic of JSON objects without a schema.

A few odd objects must not cost the others their columns. The fields that cannot have a column share one of JSON text.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from itertools import chain
from typing import Any, Final

from msgspec.structs import replace

from ottla._columns.inference import FIELDS_MAX, inferred
from ottla._schemas.types import ANY, NULL, Field, Type
from ottla._schemas.values import exact_json, has_surrogate, json_text

_OVERFLOW: Final = replace(ANY, logical="overflow")
"""The type of the column that has, as one object, the fields without a column."""


def inferred_row(objects: list[dict[str, Any]], known: Type = NULL) -> Type:
    """Return a row that holds these objects and those of `known`. It is JSON text if their names are all data."""
    if known.kind == "any":
        return known
    overflow = overflow_name(known)
    names = {field.name for field in known.fields} - {overflow}
    new_names = set(chain.from_iterable(objects)) - names
    if overflow is None:
        names |= _with_columns(objects, new_names, FIELDS_MAX - len(names))
    else:
        names |= new_names & {"value"}  # the column for JSON that is no object
    if new_names <= names:
        return _with_bounded_fields(inferred(objects, known, escapes=True))
    if not names:
        return ANY
    kept = [{name: value for name, value in entries.items() if name in names} for entries in objects]
    row = _with_bounded_fields(inferred(kept, known, escapes=True))
    if overflow is not None or not row.fields:
        return row
    overflow = "_other"
    while overflow in names:
        overflow += "_"
    return replace(row, fields=(*row.fields, Field(overflow, _OVERFLOW)))


def _with_columns(objects: list[dict[str, Any]], new_names: set[str], count_max: int) -> set[str]:
    """Choose the names that get a column: all, or else those of the narrow objects, or else those of most objects."""
    usable = {name for name in new_names if not has_surrogate(name)}
    if len(usable) <= count_max:
        return usable
    narrow = [entries for entries in objects if len(entries) <= FIELDS_MAX // 2]
    of_narrow = usable.intersection(chain.from_iterable(narrow))
    if len(of_narrow) <= count_max:
        return of_narrow
    counts = Counter(name for name in chain.from_iterable(objects) if name in usable)
    return {name for name, count in counts.most_common(count_max) if 2 * count >= len(objects)}


def _with_bounded_fields(row: Type) -> Type:
    """Turn a nested object into JSON text once its names from all batches exceed the limit."""

    def bounded(type_: Type) -> Type:
        if len(type_.fields) > FIELDS_MAX:
            return ANY
        return replace(_with_bounded_fields(type_), parts=tuple(map(bounded, type_.parts)))

    return replace(row, fields=tuple(replace(field, type=bounded(field.type)) for field in row.fields))


def overflow_name(row: Type) -> str | None:
    """Return the name of the column for the fields that have none, if the row has it."""
    return next((field.name for field in row.fields if field.type.logical == _OVERFLOW.logical), None)


def with_overflow(payload: bytes, names: Collection[str], overflow: str) -> bytes:
    """Move the fields of an object that are not among `names` into the field `overflow`. May raise `ValueError`."""
    entries = exact_json(payload)
    if not isinstance(entries, dict):
        return payload
    others = {name: value for name, value in entries.items() if name not in names}
    if not others:
        return payload
    kept = {name: value for name, value in entries.items() if name in names}
    return json_text(kept | {overflow: others}).encode()
