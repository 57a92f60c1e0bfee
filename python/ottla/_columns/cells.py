"""Checks Python values, and converts them to what pyarrow takes for the column of their type."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Context, Decimal, Inexact, InvalidOperation
from typing import Any, Final
from uuid import UUID

from msgspec import UNSET

from ottla._schemas.logical import DAY, INFINITE, logical_type, nanoseconds_of, parse_moment
from ottla._schemas.resolution import is_tagged
from ottla._schemas.types import TIMES, US, Field, Type, branch_names, decimal_of
from ottla._schemas.values import (
    EXPANDED_BYTES_MAX,
    Convert,
    Converter,
    Mismatch,
    TooFine,
    fits_double,
    json_text,
    key_text,
    of_class,
    to_decimal,
    to_json,
)

_CLASSES: Final[Mapping[type, tuple[str, ...]]] = {
    bytes: ("bytes",),
    date: ("date",),
    datetime: ("timestamp", "local-timestamp"),
    Decimal: ("decimal",),
    float: ("double", "float"),
    int: ("int", "long"),
    str: ("enum", "string"),
    UUID: ("uuid",),
}
_DATE: Final = r"\d{4}-\d\d-\d\d"
_CLOCK: Final = r"\d\d:\d\d(:\d\d([.,]\d+)?)?([Zz]|[+-]\d\d(:?\d\d)?)?"
_TIME_SHAPES: Final = {
    "date": re.compile(_DATE),
    "local-timestamp": re.compile(f"{_DATE}[Tt ]{_CLOCK}"),
    "time": re.compile(_CLOCK),
    "timestamp": re.compile(f"{_DATE}[Tt ]{_CLOCK}"),
}
"""RFC 3339, and what common writers make of it: Python omits the offset, and Java its colon or zero seconds."""
_ZEROS_MAX: Final = 100
"""A decimal in a column of text keeps its exponent if writing it out would add more zeros."""
_BYTES: Final = Converter(Type("bytes"))


def is_text_decimal(type_: Type) -> bool:
    """Return whether a decimal is too wide for DuckDB, Polars and Iceberg, or has no fixed scale."""
    return type_.kind == "decimal" and (not 0 < type_.precision <= 38 or type_.scale > 38)


def is_json_text(type_: Type) -> bool:
    """Return whether the column of a type holds JSON text."""
    is_untyped = type_.kind in ("any", "union", "recursion") and not is_tagged(type_)
    return is_untyped or (type_.kind == "record" and not type_.fields)


def column_unit_ns(type_: Type) -> int:
    return DAY if type_.kind == "date" else min(type_.unit_ns, US)


def row_bytes(type_: Type) -> int:
    """Return the most that a value takes in its column, without lists and the text that a record itself holds."""
    size_bytes = 16 + type_.size + max(map(len, type_.symbols), default=0)
    for field in type_.fields:
        size_bytes += row_bytes(field.type) + (0 if field.default in (UNSET, None) else len(to_json(field.default)))
    return size_bytes + (sum(map(row_bytes, type_.parts)) if type_.kind == "union" else 0)


class TooLarge(Mismatch):
    """Values expand to more than their budget. Fewer of them may fit."""


class Undeclared(Mismatch):
    def __init__(self) -> None:
        super().__init__("is not in the schema")


class Budget:
    """The bytes that values may expand to. Nulls, defaults and symbols take space in a column, but not in a record."""

    def __init__(self, size_bytes: int = EXPANDED_BYTES_MAX) -> None:
        self._limit, self.spent = size_bytes, 0

    @property
    def left(self) -> int:
        return self._limit - self.spent

    def spend(self, size_bytes: int) -> None:
        self.spent += size_bytes
        if self.spent > self._limit:
            raise TooLarge(f"expands to more than {self._limit} bytes")


class Cells(Converter):
    """Takes a value in its Python, JSON or stored form. A missing field has its default, or is null.

    With `lossless`, a value of JSON is a `Mismatch` if its column would hold only an approximation of it.
    """

    def __init__(self, type_: Type, budget: Budget, *, strict: bool = False, lossless: bool = False) -> None:
        self._budget, self._strict = budget, strict
        self._lossless = lossless
        super().__init__(type_)

    def _allows_null(self, type_: Type) -> bool:
        return True

    def _build(self, type_: Type) -> Convert:
        convert = super()._build(logical_type(type_))
        # A binary format or one of Connect's logical types prescribes what a value means, and cannot widen for JSON.
        if not self._lossless or type_.wire or type_.is_connect or logical_type(type_) is not type_:
            return convert
        if type_.kind in ("double", "float"):
            return lambda value: convert(_unrounded(value))
        if type_.kind in TIMES:
            return lambda value: convert(_time_text(value, type_.kind))
        return convert

    def _not_null(self, type_: Type) -> Convert:
        if is_json_text(type_):
            return self._json
        if type_.kind in TIMES:
            return _moment(type_)
        match type_.kind:
            case "string" | "enum" | "uuid" | "json":
                return lambda value: value if type(value) is str else _text(value)
            case "decimal":
                return _decimal(type_, self._budget)
            case "double" | "float":
                number = super()._not_null(type_)
                return lambda value: value if type(value) is float else number(value)
            case "null":
                return lambda value: of_class(value, ())
            case "array" | "map":
                return self._collection(type_)
        return super()._not_null(type_)

    def _json(self, value: Any) -> str:
        self._budget.spend(len(text := json_text(value)))
        return text

    def _collection(self, type_: Type) -> Convert:
        element, key = self._build(type_.parts[0]), self._build(type_.key) if type_.key else key_text
        element_bytes, is_map = row_bytes(type_.parts[0]), type_.kind == "map"

        def convert(value: Any) -> Any:
            self._budget.spend(len(value) * element_bytes)
            if is_map:
                return [(key(name), element(part)) for name, part in of_class(value, Mapping).items()]
            return list(map(element, of_class(value, list | tuple)))

        return convert

    def _union(self, type_: Type) -> Convert:
        branches = list(zip(branch_names(type_), type_.parts, map(self._build, type_.parts), strict=True))
        by_tag = {tag: one for one in branches for tag in (one[0], one[1].name or one[1].wire)}

        def convert(value: Any) -> Any:
            tag, part = value if type(value) is tuple else (getattr(value, "name", None), value)
            if tag in by_tag:
                return {by_tag[tag][0]: by_tag[tag][2](part)}
            for name, _, branch in sorted(branches, key=lambda one: not _is_own(part, one[1])):
                with suppress(Mismatch):
                    return {name: branch(part)}
            raise TypeError

        return convert

    def _record(self, type_: Type) -> Convert:
        fields = [(field.name, self._build(field.type), field) for field in type_.fields]
        names = {name for field in type_.fields for name in (field.name, *field.aliases)} if self._strict else None

        def convert(value: Any) -> dict[str, Any]:
            found, name, value = {}, "", of_class(value, dict)
            try:
                if names is not None and not names.issuperset(value):
                    for name in (str(k)[:100] for k, part in value.items() if k not in names and part is not None):  # noqa: B007
                        raise Undeclared
                for name, convert_field, field in fields:
                    found[name] = convert_field(value[name] if name in value else _missing(field, value))
            except Mismatch as error:
                error.path.insert(0, name)
                raise
            return found

        return convert


def _unrounded(value: Any) -> Any:
    if type(value) is Decimal and not fits_double(value):
        raise Mismatch(f"is {value!s:.100}, which a double would round")
    return value


def _time_text(value: Any, kind: str) -> Any:
    """Reject what would only become a time by a guess, such as a number, "infinity", or a date for a timestamp."""
    if type(value) is int or (type(value) is str and not _TIME_SHAPES[kind].fullmatch(value)):
        raise Mismatch(f"is {value!r:.100}, which is not a {kind} in the form of RFC 3339")
    return value


def _is_own(value: Any, branch: Type) -> bool:
    if isinstance(value, dict):
        return branch.kind == "record" and value.keys() == {field.name for field in branch.fields}
    return branch.kind in _CLASSES.get(type(value), ()) and (branch.kind != "enum" or value in branch.symbols)


def _missing(field: Field, value: Mapping[str, Any]) -> Any:
    for alias in field.aliases:
        if alias in value:
            return value[alias]
    return None if field.default is UNSET else field.default


def _text(value: Any) -> str:
    return to_json(of_class(value, UUID | date | time | str)).decode()[1:-1]


def _decimal(type_: Type, budget: Budget) -> Convert:
    unit, exact = Decimal(1).scaleb(-min(38, max(0, type_.scale))), Context(prec=38, traps=[Inexact, InvalidOperation])
    is_text = is_text_decimal(type_)
    whole_digits_max = 38 - max(0, type_.scale)
    # The places that a binary schema prescribes are written out, as the native builder does.
    zeros_max = max(_ZEROS_MAX, abs(type_.scale)) if type_.wire else _ZEROS_MAX

    def convert(value: Any) -> Any:
        if isinstance(value, dict):
            value = decimal_of(_BYTES(value.get("value")), of_class(value.get("scale"), int))
        number = decimal_of(value, type_.scale) if isinstance(value, bytes) else to_decimal(value, type_)
        if not is_text:
            if number and number.adjusted() >= whole_digits_max:
                raise Mismatch(f"is {number!s:.100}, which has more than {whole_digits_max} digits before the point")
            return number.quantize(unit, context=exact)
        zeros = max(int(number.as_tuple().exponent), -number.adjusted())
        text = f"{number:f}" if zeros <= zeros_max else str(number)
        budget.spend(len(text))
        return text

    return convert


def _moment(type_: Type) -> Convert:
    """Return the conversion to a number in the column's unit, which also holds times outside Python's range."""
    kind, unit_ns = type_.kind, column_unit_ns(type_)
    factor = 1 if kind == "date" else type_.unit_ns // unit_ns
    bits = 31 if kind == "date" else 63
    bounds = range(DAY // unit_ns) if kind == "time" else range(-(2**bits), 2**bits)
    infinite = (
        {"infinity": bounds[-1], "-infinity": bounds[0]} if kind == "date" else {} if kind == "time" else INFINITE
    )
    classes = {"date": date, "time": time}.get(kind, datetime)

    def convert(value: Any) -> int:
        if type(value) is int:
            number = value if value in infinite.values() else value * factor
        elif type(value) is str and value in infinite:
            number = infinite[value]
        else:
            moment = parse_moment(kind, value) if type(value) is str else of_class(value, classes)
            number, rest = divmod(nanoseconds_of(moment), unit_ns)
            if rest and kind != "date":
                raise TooFine(value)
        if number not in bounds or (kind == "date" and isinstance(value, datetime)):
            raise TypeError
        return number

    return convert
