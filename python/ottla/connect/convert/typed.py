"""Connect schemas for the types that the serdes and SQL read, so that a table gets the same columns as a query.

Connect has no unions and no microseconds. A union becomes JSON text, and a time gets one of Debezium's logical types.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final

import msgspec

from ottla._schemas import types
from ottla._schemas.types import ANY, Kind, Type
from ottla._schemas.values import EPOCH, Convert, Converter, is_json_column, to_text
from ottla.connect.schema import (
    BOOLEAN,
    BYTES,
    DATE,
    DECIMAL,
    FLOAT32,
    FLOAT64,
    INT32,
    INT64,
    STRING,
    TIME,
    TIMESTAMP,
    Schema,
    array,
    map_of,
    struct,
)

Form = tuple[Schema, Convert | None]
"""A schema, and the function that converts a non-null value to it, if it needs one."""


def _microseconds(value: datetime | time) -> int:
    moment = datetime.combine(EPOCH.date(), value) if isinstance(value, time) else value
    return (moment.replace(tzinfo=UTC) - EPOCH) // timedelta(microseconds=1)


def _zoned(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat().replace("+00:00", "Z")


_PLAIN: Final[Mapping[Kind, Schema]] = {
    "boolean": BOOLEAN,
    "bytes": BYTES,
    "double": FLOAT64,
    "enum": STRING,
    "float": FLOAT32,
    "int": INT32,
    "long": INT64,
    "string": STRING,
}
_LOGICAL: Final[Mapping[Kind, Form]] = {
    "date": (DATE, None),
    "local-timestamp": (replace(INT64, name="io.debezium.time.MicroTimestamp"), _microseconds),
    "time": (replace(INT64, name="io.debezium.time.MicroTime"), _microseconds),
    "timestamp": (replace(STRING, name="io.debezium.time.ZonedTimestamp"), _zoned),
    "unsigned": (DECIMAL(0), Decimal),
    "uuid": (STRING, str),
}
_MILLISECONDS: Final = {("time", TIME.name): TIME, ("timestamp", TIMESTAMP.name): TIMESTAMP}


def connect_form(type_: Type, *, is_json: bool) -> tuple[Schema | None, Convert]:
    """Return the schema for a codec's type, and the conversion of the values that it reads.

    Args:
        type_: The type. A union of records, as in a topic with several kinds of event, has the fields of all of them.
        is_json: The values are JSON, so times and decimals are text, and fields may be missing.

    The conversion raises `ValueError` or `OverflowError` for a value that does not fit.
    """
    if type_.kind == "any":
        return None, lambda value: value
    if type_.kind == "union" and all(part.kind == "record" for part in type_.parts):
        type_, is_json = _merged(type_), True
    schema, convert = _record(type_, is_json) if type_.kind == "record" else _form(type_, is_json)
    return schema, _nullable(convert)


def _merged(union: Type) -> Type:
    found: dict[str, Type] = {}
    for field in (field for part in union.parts for field in part.fields):
        type_ = Type("string") if field.type.kind == "enum" else field.type
        type_ = msgspec.structs.replace(type_, nullable=True)
        found[field.name] = type_ if found.get(field.name, type_) == type_ else ANY
    return Type("record", union.nullable, fields=tuple(types.Field(*entry) for entry in found.items()))


def _nullable(convert: Convert | None) -> Convert:
    return lambda value: value if value is None or convert is None else convert(value)


def _form(type_: Type, is_json: bool) -> Form:
    if is_json_column(type_) and type_.kind != "decimal":
        return replace(STRING, optional=True), _text
    if type_.kind == "record":
        return _record(type_, is_json)
    schema, convert = _collection(type_, is_json) if type_.parts else _scalar(type_, is_json)
    name, parameters = schema.name or type_.connect_name or None, dict(type_.connect_parameters)
    return replace(schema, optional=type_.nullable, name=name, parameters={**parameters, **schema.parameters}), convert


def _text(value: Any) -> str:
    return to_text(value).decode()


def _collection(type_: Type, is_json: bool) -> Form:
    schema, convert = _form(type_.parts[0], is_json)
    element = _nullable(convert)
    if type_.kind == "map":
        return map_of(STRING, schema), lambda entries: {_text(key): element(part) for key, part in entries.items()}
    return array(schema), None if convert is None else lambda values: list(map(element, values))


def _scalar(type_: Type, is_json: bool) -> Form:
    schema, convert = _LOGICAL.get(type_.kind) or (_PLAIN.get(type_.kind) or DECIMAL(type_.scale), None)
    if (connect_schema := _MILLISECONDS.get((type_.kind, type_.connect_name))) is not None:
        schema, convert = connect_schema, None
    if not is_json or type_.kind in ("boolean", "enum", "string", "uuid"):
        return schema, convert
    parse, finish = Converter(type_), _nullable(convert)
    return schema, lambda value: finish(parse(value))


def _record(type_: Type, is_json: bool) -> Form:
    fields: dict[str, Schema] = {}
    converts: dict[str, Callable[[Any], Any]] = {}
    for field in type_.fields:
        schema, convert = _form(field.type, is_json)
        fields[field.name] = replace(schema, optional=True) if is_json else schema
        if convert is not None or is_json:
            converts[field.name] = _nullable(convert)

    def convert_row(row: dict[str, Any]) -> dict[str, Any]:
        converted = {name: each(row.get(name)) for name, each in converts.items()}
        return converted if is_json else row | converted

    made = replace(struct(fields, name=type_.connect_name or type_.name or None), optional=type_.nullable)
    return made, convert_row if converts else None
