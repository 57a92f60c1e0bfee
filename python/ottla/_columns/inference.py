"""The type of values that have no schema."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from itertools import chain
from typing import Any, Final

from ottla._schemas.resolution import EXACT, merged
from ottla._schemas.types import ANY, NULL, US, Expansion, Field, Kind, Type
from ottla._schemas.values import EXACT_MAX, Mismatch, has_surrogate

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


def inferred(values: Iterable[Any], known: Type = NULL, *, strict: bool = False, escapes: bool = False) -> Type:
    """Return a type that holds these values and those of `known`, without changing any. It may be `known` itself.

    A part that was null in all values has the kind `null`. Values that have no common type, such as 9007199254740993
    and 0.5, become JSON text. With `strict` they raise `Mismatch` instead, unless that part of `known` is JSON text.
    With `escapes`, text that has a lone surrogate becomes JSON text, which can hold its escape.
    """
    return merged(known, _Inference(strict=strict, escapes=escapes).of_values(values, known, 0), strict=strict)


class _Inference:
    """The methods take the part of the known type that corresponds to their values, and the depth of that part."""

    def __init__(self, *, strict: bool, escapes: bool) -> None:
        self._escapes = escapes
        self._strict = strict
        self._expansion = Expansion()

    def of_values(self, values: Iterable[Any], known: Type, depth: int) -> Type:
        if known.kind == "any":
            return known
        if self._expansion.is_exhausted(depth):
            return self._untyped("has too many fields or levels")
        by_class: dict[type, list[Any]] = {}
        for value in values:
            if value is not None:
                by_class.setdefault(type(value), []).append(value)
        found = NULL
        for alike in by_class.values():
            found = merged(found, self._of_one_class(alike, known, depth + 1), strict=self._strict)
        return found

    def _untyped(self, reason: str) -> Type:
        if self._strict:
            raise Mismatch(reason)
        return ANY

    def _of_one_class(self, values: list[Any], known: Type, depth: int) -> Type:
        first = values[0]
        if self._escapes and type(first) is str and any(map(has_surrogate, values)):
            return self._untyped("has a lone surrogate, which a column of text cannot hold")
        if type(first) in _KINDS:
            return Type(_KINDS[type(first)], unit_ns=US)
        if isinstance(first, int):
            return _of_integers(values)
        if isinstance(first, Decimal) and all(value.is_finite() for value in values):
            return _of_decimals(values)
        if isinstance(first, list | tuple):
            known_element = known.parts[0] if known.kind == "array" else NULL
            return Type("array", parts=(self.of_values(chain.from_iterable(values), known_element, depth),))
        if isinstance(first, dict):
            return self._of_objects(values, known, depth)
        return self._untyped(f"is a {type(first).__name__}, which has no column type")

    def _of_objects(self, objects: list[dict[Any, Any]], known: Type, depth: int) -> Type:
        by_name: dict[str, list[Any]] = {}
        for entries in objects:
            for name, value in entries.items():
                by_name.setdefault(name, []).append(value)
        if not all(isinstance(name, str) for name in by_name):
            return ANY
        if self._escapes and any(map(has_surrogate, by_name)):
            return ANY
        if len(by_name) > FIELDS_MAX and not self._strict:
            return ANY
        known_types = {field.name: field.type for field in known.fields}
        fields = []
        for name, values in by_name.items():
            try:
                fields.append(Field(name, self.of_values(values, known_types.get(name, NULL), depth)))
            except Mismatch as error:
                error.path.insert(0, name[:100])
                raise
        return Type("record", fields=tuple(fields))


def _of_integers(values: list[int]) -> Type:
    least, greatest = min(values), max(values)
    if least < -(2**63) or greatest >= 2**63:
        return _of_decimals([Decimal(least), Decimal(greatest)])
    if max(-least, greatest) > EXACT_MAX:
        return Type("long", wire=EXACT)
    return Type("long")


def _of_decimals(values: list[Decimal]) -> Type:
    scale = max(0, *(-int(value.as_tuple().exponent) for value in values))
    whole_digits = max(value.adjusted() for value in values) + 1
    return Type("decimal", precision=max(38, whole_digits + scale), scale=scale)
