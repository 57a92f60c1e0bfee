"""The type of values that have no schema."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from functools import reduce
from typing import Any, Final

from ottla._schemas.resolution import EXACT, merged
from ottla._schemas.types import ANY, NULL, US, Expansion, Field, Kind, Type
from ottla._schemas.values import EXACT_MAX, Mismatch

FIELDS_MAX: Final = 1000
"""An object with more names has data as its keys."""
_KINDS: Final[Mapping[type, Kind]] = {
    bool: "boolean",
    bytes: "bytes",
    date: "date",
    datetime: "timestamp",
    float: "double",
    str: "string",
    time: "time",
}


def inferred(values: Iterable[Any], known: Type = NULL, *, strict: bool = False) -> Type:
    """Return a type that holds these values and those of `known`, without changing any. It may be `known` itself.

    A part that was null in all values has the kind `null`. Values that have no common type, such as 9007199254740993
    and 0.5, become JSON text, or with `strict` raise `Mismatch`.
    """
    return merged(known, _inferred(values, Expansion(), 0, strict), strict=strict)


def _inferred(values: Iterable[Any], expansion: Expansion, depth: int, strict: bool) -> Type:
    if expansion.is_exhausted(depth):
        if strict:
            raise Mismatch("has too many fields or levels")
        return ANY
    by_class: dict[type, list[Any]] = {}
    for value in values:
        if value is not None:
            by_class.setdefault(type(value), []).append(value)
    types = (_of_class(found, expansion, depth + 1, strict) for found in by_class.values())
    return reduce(lambda old, new: merged(old, new, strict=strict), types, NULL)


def _of_class(values: list[Any], expansion: Expansion, depth: int, strict: bool) -> Type:
    first = values[0]
    if type(first) in _KINDS:
        return Type(_KINDS[type(first)], unit_ns=US)
    if isinstance(first, int):
        if min(values) >= -(2**63) and max(values) < 2**63:
            return Type("long", wire=EXACT if max(map(abs, values)) > EXACT_MAX else "")
        return _decimal(list(map(Decimal, values)))
    if isinstance(first, Decimal) and all(value.is_finite() for value in values):
        return _decimal(values)
    if isinstance(first, list | tuple):
        return Type("array", parts=(_inferred((part for one in values for part in one), expansion, depth, strict),))
    if not isinstance(first, dict):
        if strict:
            raise Mismatch(f"is a {type(first).__name__}, which has no column type")
        return ANY
    by_name: dict[str, list[Any]] = {}
    for value in values:
        for name, part in value.items():
            by_name.setdefault(name, []).append(part)
    if not all(isinstance(name, str) for name in by_name) or (len(by_name) > FIELDS_MAX and not strict):
        return ANY
    fields = []
    for name, parts in by_name.items():
        try:
            fields.append(Field(name, _inferred(parts, expansion, depth, strict)))
        except Mismatch as error:
            error.path.insert(0, name[:100])
            raise
    return Type("record", fields=tuple(fields))


def _decimal(values: list[Decimal]) -> Type:
    scale = max(0, *(-int(value.as_tuple().exponent) for value in values))
    return Type("decimal", precision=max(38, max(value.adjusted() for value in values) + 1 + scale), scale=scale)
