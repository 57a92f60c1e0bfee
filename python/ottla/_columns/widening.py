"""Wider types for valid values that their declared type has no column for.

A JSON Schema accepts more than its `Type` says. An `integer` has any size, `format` and `contentEncoding` are only
annotations, and an open alternative may give any value to the field of another. A `google.type.Date` may lack its year.
"""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Decimal
from itertools import chain
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from ottla._columns.cells import Budget, Cells, is_json_text
from ottla._schemas.logical import LOGICAL, logical_type
from ottla._schemas.resolution import is_tagged
from ottla._schemas.types import ANY, TIMES, Field, Type, branch_names
from ottla._schemas.values import EXACT_MAX, Mismatch, TooFine, fits_double, has_surrogate

WIDENED: Final = "widened"
"""The `logical` of a type that has replaced a declared one."""
_TEXT: Final = Type("string", nullable=True, logical=WIDENED)
_DIGITS: Final = Type("decimal", nullable=True, scale=0, logical=WIDENED)
_DOUBLE: Final = Type("double", nullable=True, logical=WIDENED)
_JSON_TEXT: Final = replace(ANY, logical=WIDENED)
_BOUNDS: Final = {"int": range(-(2**31), 2**31), "long": range(-(2**63), 2**63), "unsigned": range(2**64)}
_DIGITS_MAX: Final = 10**38 - 1
_PLAIN_CLASSES: Final = {"boolean": bool, "enum": str, "json": str, "string": str, "uuid": str}


def widened(type_: Type, values: Iterable[Any]) -> Type:
    """Return a type whose columns hold these decoded values exactly. It is `type_` itself if that holds them.

    Only the innermost part changes: an integer becomes a decimal of 38 digits, annotated text becomes plain text, and
    anything else becomes JSON text. Fields that the type lacks are the subject of `extension`.
    """
    present = [value for value in values if value is not None]
    if not present or is_json_text(type_) or _is_stored_by_connect(type_):
        return type_
    if is_tagged(type_):
        return _union(type_, present)
    match type_.kind:
        case "record":
            return _record(type_, present) if _are_all(present, dict) else _JSON_TEXT
        case "array":
            return _collection(type_, chain.from_iterable(present)) if _are_all(present, list) else _JSON_TEXT
        case "map":
            if not _are_all(present, dict) or _have_surrogates(chain.from_iterable(present)):
                return _JSON_TEXT
            return _collection(type_, _entries(present))
    if type_.wire:
        return _of_binary_format(type_, present)
    return _of_json(type_, present)


def can_widen(type_: Type) -> bool:
    """Return whether an Avro or Protobuf type has a part for which `widened` can return another."""
    if type_.kind in (*TIMES, "decimal"):
        return True
    return any(map(can_widen, (*type_.parts, *(field.type for field in type_.fields))))


def may_need_widening(type_: Type) -> bool:
    """Return whether an Avro or Protobuf type is likely enough to widen that a reader should hold back its output.

    Avro's timestamps do not count. Most topics have one, and it fails to fit only beyond the year 294,000.
    """
    if type_.kind == "time" or (type_.wire == "message" and type_.kind != "record"):
        return True
    return any(map(may_need_widening, (*type_.parts, *(field.type for field in type_.fields))))


def _is_stored_by_connect(type_: Type) -> bool:
    """The values of Connect's and Debezium's logical types are in their stored form, which has no meaning as JSON."""
    return type_.is_connect or type_.connect_name in LOGICAL or logical_type(type_) is not type_


def _are_all(values: list[Any], kind: type) -> bool:
    return all(isinstance(value, kind) for value in values)


def _have_surrogates(values: Iterable[Any]) -> bool:
    return any(isinstance(value, str) and has_surrogate(value) for value in values)


def _entries(maps: list[dict[Any, Any]]) -> Iterable[Any]:
    return chain.from_iterable(entries.values() for entries in maps)


def _record(record: Type, rows: list[dict[str, Any]]) -> Type:
    fields = tuple(_field(field, rows) for field in record.fields)
    if all(new is old for new, old in zip(fields, record.fields, strict=True)):
        return record
    return replace(record, fields=fields)


def _field(field: Field, rows: list[dict[str, Any]]) -> Field:
    if field.is_inferred:
        return field
    values = [row.get(field.name) for row in rows]
    wider = widened(field.type, values)
    if wider is field.type:
        return field
    if field.default is not UNSET and not field.number:  # the wider type must hold the default too
        wider = widened(wider, [field.default])
    return replace(field, type=wider)


def _union(union: Type, values: list[Any]) -> Type:
    """Widen each branch for the values that name it, as those of `Codec.read_branches` do."""
    tagged = [value for value in values if type(value) is tuple]
    parts = []
    for name, part in zip(branch_names(union), union.parts, strict=True):
        tags = (name, part.name or part.wire)
        wider = widened(part, (value for tag, value in tagged if tag in tags))
        if wider.kind != part.kind:
            wider = replace(wider, name=part.name or part.kind)  # the branch's column keeps its name
        parts.append(wider)
    if all(new is old for new, old in zip(parts, union.parts, strict=True)):
        return union
    return replace(union, parts=tuple(parts))


def _collection(type_: Type, elements: Iterable[Any]) -> Type:
    element = widened(type_.parts[0], elements)
    return type_ if element is type_.parts[0] else replace(type_, parts=(element,))


def _of_binary_format(type_: Type, values: list[Any]) -> Type:
    """A codec returns a date or a time as it is stored if Python's classes cannot hold it."""
    if type_.kind not in (*TIMES, "decimal") or _fit(type_, values):
        return type_
    return _JSON_TEXT


def _of_json(type_: Type, values: list[Any]) -> Type:
    if _have_surrogates(values):
        return _JSON_TEXT
    if type_.kind in _PLAIN_CLASSES:
        return type_ if _are_all(values, _PLAIN_CLASSES[type_.kind]) else _JSON_TEXT
    if all(map(is_number, values)):
        return _of_numbers(type_, values)
    if _are_all(values, str) and type_.kind in (*TIMES, "bytes", "decimal") and type_.logical != WIDENED:
        return type_ if _fit(type_, values) else _TEXT
    return _JSON_TEXT


def is_number(value: Any) -> bool:
    return type(value) in (int, float, Decimal)


def _of_numbers(type_: Type, numbers: list[Any]) -> Type:
    if type_.kind in ("double", "float"):
        return type_ if all(map(_is_exact_as_double, numbers)) else _JSON_TEXT
    if type_.kind == "decimal" and _fit(type_, numbers):
        return type_
    if type_.kind not in _BOUNDS:
        return _JSON_TEXT
    if not all(map(_is_whole, numbers)):
        return _DOUBLE if all(map(_is_exact_as_double, numbers)) else _JSON_TEXT
    least, greatest = int(min(numbers)), int(max(numbers))
    if least in _BOUNDS[type_.kind] and greatest in _BOUNDS[type_.kind]:
        return type_
    return _DIGITS if max(-least, greatest) <= _DIGITS_MAX else _JSON_TEXT


def _is_whole(number: Any) -> bool:
    """A large float is not whole in this sense: its digits after the 17th were never written."""
    if type(number) is float and not abs(number) <= EXACT_MAX:
        return False
    if type(number) is Decimal and not (number.is_finite() and number.adjusted() < 38):
        return False  # no column of integers holds it, and its exponent may be too large to expand
    return bool(number == int(number))


def _is_exact_as_double(number: Any) -> bool:
    if type(number) is Decimal:
        return fits_double(number)
    return type(number) is float or (abs(number) < 1e308 and float(number) == number)


def _fit(type_: Type, values: list[Any]) -> bool:
    convert = Cells(type_, Budget(), lossless=True)
    for value in values:
        try:
            convert(value)
        except TooFine:  # nanoseconds get a separate column
            continue
        except Mismatch:
            return False
    return True
