"""What Connect's values mean, for sinks: as rows of a `Type`, and as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from datetime import date, time
from decimal import Decimal
from functools import partial
from math import isfinite
from typing import Any, Final

from msgspec.structs import replace

from ottla._columns.extension import extended, with_nanos_apart
from ottla._columns.inference import inferred
from ottla._schemas.logical import DAY, INFINITE, logical_type, moment_of
from ottla._schemas.resolution import has_columns, is_tagged, row_type
from ottla._schemas.types import MS, NULL, TIMES, US, Field, Type, decimal_of
from ottla._schemas.values import Convert, nullable, parse_json_text, same
from ottla.connect.api import DataError, Schema, SchemaType
from ottla.connect.connectors.changes.types import clock_text
from ottla.connect.convert.typed import to_type, typed_values
from ottla.connect.schema import PerSchema

UNKNOWN: Final = Field("_", NULL)
"""The only field of an object that has had none so far. It gets no column."""
_INFINITE: Final = {number: text for text, number in INFINITE.items()}
_typed_values: Final = PerSchema(typed_values)


def inferred_type(values: Iterable[Any], known: Type = NULL, *, strict: bool = True) -> Type:
    """Return the type of values without a schema. It is `known` itself if that holds them.

    Values that have no common type raise `Mismatch`, or without `strict` become JSON text.
    """
    found = inferred(values, known, strict=strict)
    return known if found is known else _with_unknown_fields(found)


def _with_unknown_fields(type_: Type) -> Type:
    """Give each record without fields `UNKNOWN`. Its column would else be JSON text, and could not gain fields."""
    if type_.kind == "array":
        return replace(type_, parts=(_with_unknown_fields(type_.parts[0]),))
    if type_.kind != "record":
        return type_
    fields = tuple(replace(field, type=_with_unknown_fields(field.type)) for field in type_.fields)
    return replace(type_, fields=fields or (UNKNOWN,))


def typed_rows(values: Sequence[Any], schema: Schema) -> tuple[Type, Sequence[Any]]:
    """Return the record type of values with a schema, and the values as its rows. A scalar is the field `value`."""
    if (convert := _typed_values(schema)) is not None:
        values = [None if value is None else convert(value) for value in values]
    rows = values if has_columns(type_ := to_type(schema)) else [{"value": value} for value in values]
    return (row := extended(row_type(type_), rows)), list(with_nanos_apart(rows, row))


def meaning_of(schema: Schema) -> Type:
    """Return the type of a schema, by its logical name if it has one."""
    return logical_type(to_type(schema))


def is_untyped(schema: Schema) -> bool:
    """Return whether a schema's values are the JSON text of values that may have several types."""
    type_ = to_type(schema)
    return type_.kind in ("any", "recursion", "union") and not is_tagged(type_)


def decimal(value: Any) -> Decimal:
    """Return the number in a value whose meaning is a decimal."""
    return decimal_of(value["value"], value["scale"]) if isinstance(value, dict) else Decimal(value)


def time_text(type_: Type, value: Any) -> str:
    """Write a date or a time in ISO 8601, or raise `ValueError`. MySQL's TIME can be a duration such as -100:00."""
    if isinstance(value, str):
        return value
    if isinstance(value, date | time):
        return str(value.isoformat()).replace("+00:00", "Z")
    if value in _INFINITE:
        return _INFINITE[value]
    microseconds, rest = divmod(value * type_.unit_ns, US)
    if type_.kind == "time" and (rest or not 0 <= value * type_.unit_ns < DAY):
        return clock_text(microseconds) + f"{rest:03}" * bool(rest)
    if type_.kind in ("date", "time"):
        return str(moment_of(type_.kind, US, microseconds).isoformat())
    text: str = moment_of("local-timestamp", US, microseconds).isoformat(
        "T", "milliseconds" if type_.unit_ns == MS else "microseconds"
    )
    return text + f"{rest:03}" * bool(rest) + "Z" * (type_.kind == "timestamp")


def json_form(schema: Schema | None, number: Callable[[Decimal], Any] | None = None, path: str = "") -> Convert | None:
    """Return the conversion of a schema's non-null values for JSON, or None if they need none.

    Times become text, a union becomes an object with one entry for its branch, and decimals pass through `number`.
    Without `number`, NaN and infinity become text too, and an untyped value is itself instead of its JSON text. The
    conversion raises `DataError`.
    """
    if schema is None:
        return None
    if (type_ := meaning_of(schema)).kind in TIMES:
        return named(path, partial(time_text, type_))
    if type_.kind == "decimal" and (number is not None or schema.fields):
        return named(path, lambda value: number(decimal(value)) if number else decimal(value))
    if is_untyped(schema) and number is None:
        return parse_json_text
    if type_.kind in ("float", "double") and number is None:
        return lambda value: value if isfinite(value) else json.dumps(value)
    if schema.type is SchemaType.STRUCT:
        parts = [(f.name, form) for f in schema.fields if (form := json_form(f.schema, number, f"{path}.{f.name}"))]

        def record(row: dict[str, Any]) -> dict[str, Any]:
            return row | {name: form(part) for name, form in parts if (part := row.get(name)) is not None}

        if is_tagged(type_):
            return lambda row: {name: part for name, part in record(row).items() if part is not None}
        return record if parts else None
    element, key = (nullable(json_form(part, number, path)) for part in (schema.element, schema.key))
    if schema.type is SchemaType.MAP:
        return lambda entries: {str(key(name)): element(part) for name, part in entries.items()}
    return None if element is same else lambda values: list(map(element, values))


_json_forms: Final = PerSchema(lambda schema: nullable(json_form(schema)))


def as_json(value: Any, schema: Schema | None) -> Any:
    """Convert a value by `json_form`."""
    return value if schema is None else _json_forms(schema)(value)


def named(path: str, convert: Convert) -> Convert:
    """Return a conversion that raises `DataError` with the name of its field."""

    def checked(value: Any) -> Any:
        try:
            return convert(value)
        except (ValueError, ArithmeticError) as error:
            raise DataError(f"the field {path.lstrip('.') or 'value'!r} cannot be written: {error}") from None

    return checked
