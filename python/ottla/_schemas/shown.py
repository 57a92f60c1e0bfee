"""Connect's and Debezium's dates, times and decimals for people: in the output of the tools, and in their input.

A codec reads such a value as it is stored, such as the number of a day. One that Python cannot hold stays so.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import date, time
from decimal import Decimal
from functools import partial
from typing import Any

from ottla._schemas.logical import LOGICAL, logical_type, parse_moment, reader_of, writer_of
from ottla._schemas.types import Type, unscaled
from ottla._schemas.values import Convert


def to_shown(type_: Type) -> Convert | None:
    """Return the conversion of what a codec reads, or None if it needs none. It changes the value in place."""
    return _for_parts(type_, lambda meant: reader_of(LOGICAL[meant.connect_name], meant.scale))


def from_shown(type_: Type) -> Convert | None:
    """Return the inverse of `to_shown`, which also takes parsed JSON. Values in their stored form stay so."""

    def storing(meant: Type) -> Convert:
        logical = LOGICAL[meant.connect_name]
        write: Convert = _with_scale if logical.base == "record" else writer_of(logical, meant.scale)
        if meant.kind == "decimal":
            return lambda value: write(Decimal(str(value))) if type(value) in (int, float, Decimal) else value

        def store(value: Any) -> Any:
            moment = parse_moment(meant.kind, value) if type(value) is str else value
            return write(moment) if isinstance(moment, date | time) else value

        return store

    return _for_parts(type_, storing)


def _with_scale(value: Decimal) -> dict[str, Any]:
    scale = max(0, -int(value.as_tuple().exponent))
    return {"scale": scale, "value": unscaled(value, scale)}


def _for_parts(type_: Type, conversion: Callable[[Type], Convert]) -> Convert | None:
    meant, logical = logical_type(type_), LOGICAL.get(type_.connect_name)
    if logical and meant.kind != type_.kind and (logical.unit_ns or logical.kind == "decimal"):
        return partial(_if_possible, conversion(meant))
    fields = {field.name: found for field in type_.fields if (found := _for_parts(field.type, conversion))}
    element = _for_parts(type_.parts[0], conversion) if type_.kind in ("array", "map") else None

    def convert(value: Any) -> Any:
        for key in range(len(value)) if type(value) is list else value if type(value) is dict else ():
            if (inner := element or fields.get(str(key))) and value[key] is not None:
                value[key] = inner(value[key])
        return value

    return convert if fields or element else None


def _if_possible(convert: Convert, value: Any) -> Any:
    with suppress(ValueError, TypeError, LookupError, ArithmeticError):
        return convert(value)
    return value
