"""The translation between Connect's schemas, which plugins see, and `Type`, which codecs and columns follow.

What Connect lacks is written as in Confluent's converters or in Debezium: a union is a struct with a field for each
branch, an untyped value is JSON text, and a local time is a number. A schema that was made from a type also remembers
it, so that a sink gets field numbers, aliases and symbols back.
"""

from __future__ import annotations

import reprlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from functools import partial
from typing import Any, Final, TypeVar

import msgspec
from msgspec import UNSET

from ottla._columns.cells import Budget, Cells, Undeclared
from ottla._columns.widening import WIDENED
from ottla._schemas import types
from ottla._schemas.logical import LOGICAL, Nanos, logical_type, reader_of, writer_of
from ottla._schemas.resolution import BRANCH, flattened, has_columns, is_tagged, row_type
from ottla._schemas.types import ANY, MS, NUMBERS, TIMES, US, Kind, Type, annotated, branch_names
from ottla._schemas.values import (
    EXACT_MAX,
    Convert,
    Converter,
    Mismatch,
    TooFine,
    nullable,
    parse_json_text,
    same,
    to_json,
)
from ottla.connect.schema import (
    DATE,
    DECIMAL,
    INT64,
    PRECISION,
    SCALE,
    STRING,
    TIME,
    TIMESTAMP,
    UNIT,
    Field,
    Schema,
    SchemaType,
)

UNION: Final = "io.confluent.connect.avro.Union"
Form = tuple[Schema, Convert | None]
"""A schema, and the function that converts a non-null value to it, if it needs one."""
T = TypeVar("T", Schema, Field)

KINDS: Final[Mapping[SchemaType, Kind]] = {
    SchemaType.INT8: "int",
    SchemaType.INT16: "int",
    SchemaType.INT32: "int",
    SchemaType.INT64: "long",
    SchemaType.FLOAT32: "float",
    SchemaType.FLOAT64: "double",
    SchemaType.BOOLEAN: "boolean",
    SchemaType.STRING: "string",
    SchemaType.BYTES: "bytes",
    SchemaType.ARRAY: "array",
    SchemaType.MAP: "map",
    SchemaType.STRUCT: "record",
}
_SCHEMA_TYPES: Final = {kind: found for found, kind in KINDS.items()}
_WRITTEN: Final = {
    "int8": SchemaType.INT8,
    "int16": SchemaType.INT16,
    "int32": SchemaType.INT32,
    "float32": SchemaType.FLOAT32,
}
_NAMES: Final[Mapping[Kind, str]] = {"json": "io.debezium.data.Json", "uuid": "io.debezium.data.Uuid"}
_LOCAL: Final = {MS: "io.debezium.time.Timestamp", US: "io.debezium.time.MicroTimestamp"}
_UNDECLARED_SCALE: Final = 18
"""The scale for the writers that need one, if each decimal has its own."""
_ORIGIN: Final = "_origin"
"""The attribute with the type of a schema or a field. `dataclasses.replace` does not copy it."""


def to_type(schema: Schema | None) -> Type:
    """Return the type of a schema's values. It is cached."""
    if schema is None:
        return ANY
    if _ORIGIN not in vars(schema):
        _from(schema, _type(schema))
    found: Type = vars(schema)[_ORIGIN]
    return found


def _from(made: T, origin: Type | types.Field) -> T:
    vars(made)[_ORIGIN] = origin
    return made


def _type(schema: Schema) -> Type:
    kind = KINDS[schema.type]
    if schema.name == UNION:
        parts = tuple(msgspec.structs.replace(to_type(field.schema), nullable=False) for field in schema.fields)
        return Type("union", schema.optional, parts=parts, wire="union")
    found = Type(
        kind,
        schema.optional,
        name=(schema.name or "") if kind == "record" else "",
        fields=tuple(map(_typed_field, schema.fields)),
        parts=(to_type(schema.element),) if kind in ("array", "map") else (),
        key=None if schema.key in (None, STRING) else to_type(schema.key),
    )
    narrow = schema.type.value if schema.type in (SchemaType.INT8, SchemaType.INT16) else None
    details = {"connect.type": narrow, "connect.version": schema.version, "connect.doc": schema.doc}
    found = logical_type(annotated(found, schema.name, dict(schema.parameters), details))
    return msgspec.structs.replace(found, unit_ns=US) if schema.parameters.get(UNIT) == "us" else found


def _typed_field(field: Field) -> types.Field:
    default = field.schema.default
    default = msgspec.to_builtins(default) if default is not None else None if field.schema.optional else UNSET
    return vars(field).get(_ORIGIN) or types.Field(field.name, to_type(field.schema), default)


def to_schema(type_: Type) -> Schema | None:
    """Return the schema for a type, or None if it allows any value."""
    return None if type_.kind == "any" else _form(type_, False)[0]


def with_fields_of(schema: Schema, wider: Type) -> Schema:
    """Add the fields that an extension of a schema's type has."""
    if wider == to_type(schema):
        return schema
    if schema.element is not None:
        return replace(schema, element=with_fields_of(schema.element, wider.parts[0]))
    own = schema.field_schemas
    found = {
        f.name: with_fields_of(own[f.name], f.type) if f.name in own else _form(f.type, False)[0] for f in wider.fields
    }
    return replace(schema, fields=tuple(Field(*entry) for entry in found.items()))


def connect_form(type_: Type, *, is_json: bool) -> tuple[Schema | None, Convert | None]:
    """Return the schema for a codec's type, and the conversion of the values that it reads, if they need one.

    Args:
        type_: The type. A union of records, as in a topic with several kinds of event, has the fields of all of them.
        is_json: The values are JSON, so times and decimals are text, and fields may be missing.

    The conversion raises `ValueError` or `OverflowError` for a value that does not fit.
    """
    if type_.kind == "any":
        return None, None
    if not is_tagged(type_) or not has_columns(type_):
        schema, convert = _form(flattened(type_), is_json)
        return schema, convert and nullable(convert)
    (schema, convert), names = _form(row_type(type_), is_json), _branches(type_)
    blank, finish = dict.fromkeys(schema.field_schemas), nullable(convert)
    return schema, nullable(lambda value: finish(blank | {BRANCH: names[value[0]]} | value[1]))


def _branches(union: Type) -> dict[str, str]:
    """Return the name of each branch's field, by the name that a codec gives the branch."""
    return dict(zip((part.name or part.wire or part.kind for part in union.parts), branch_names(union), strict=True))


def _form(type_: Type, is_json: bool) -> Form:
    schema, convert = _bare_form(type_, is_json)
    details = dict(type_.connect_details)
    made = replace(
        schema,
        type=_WRITTEN.get(details.get("connect.type", ""), schema.type) if not schema.name else schema.type,
        optional=type_.nullable,
        name=schema.name or type_.connect_name or None,
        version=details.get("connect.version", schema.version),
        doc=details.get("connect.doc"),
        parameters={**dict(type_.connect_parameters), **schema.parameters},
    )
    return _from(made, type_), convert


def _bare_form(type_: Type, is_json: bool) -> Form:
    kind, logical = type_.kind, LOGICAL.get(type_.connect_name)
    if logical and type_.connect_name.startswith("io.debezium."):
        kind = logical.base if kind == logical.kind else kind  # a plugin gets Debezium's types as they are stored
    elif logical and (meant := logical_type(type_)).kind != kind:
        return _scalar(meant)[0], reader_of(logical, meant.scale)
    if kind == "record":
        return _record(type_, is_json)
    if is_tagged(type_):
        return _union(type_)
    if kind in ("any", "recursion", "union"):
        return replace(STRING, name=_NAMES["json"]), lambda value: to_json(untagged(value)).decode()
    if kind in ("array", "map"):
        schema, convert = _form(type_.parts[0], is_json)
        key, element = None if kind == "array" else _form(type_.key or Type("string"), False)[0], nullable(convert)
        made = Schema(_SCHEMA_TYPES[kind], key=key, element=schema)
        if kind == "map":
            return made, convert and (
                lambda entries: {name: element(part) for name, part in _checked(entries, dict).items()}
            )
        return made, convert and (lambda values: list(map(element, _checked(values, list))))
    schema, convert = (Schema(_SCHEMA_TYPES[kind]), None) if kind in _SCHEMA_TYPES else _scalar(type_)
    if is_json:
        return schema, _from_json(type_, kind, nullable(convert))
    if type_.wire and kind in TIMES and not type_.logical:
        return schema, _moment if convert is None else lambda value: convert(_moment(value))
    return schema, convert


def _from_json(type_: Type, kind: Kind, finish: Convert) -> Convert:
    """Return the conversion of a scalar. It rejects what only a stored form allows, such as a number for a date."""
    parse = same if kind in ("enum", "uuid") else Converter(type_)
    if type_.is_connect or type_.connect_name in LOGICAL or kind in ("boolean", "string"):
        return lambda value: finish(parse(value))
    if kind == "decimal":
        return partial(_decimal_from_json, type_, parse, Cells(type_, Budget()))
    is_text = kind not in NUMBERS

    def convert(value: Any) -> Any:
        if isinstance(value, str) != is_text:
            raise Mismatch(f"is {reprlib.repr(value)}, which is not of type {kind}")
        converted = finish(parse(value))
        # A double that holds a large integer exactly is still printed with other digits: 2^60 as 1.152921504606847e18.
        # Sinks use that text for decimal columns and for JSON, so such a value stays an integer.
        if kind == "double" and type(value) is int and abs(value) > EXACT_MAX:
            return value
        return converted

    return convert


def _decimal_from_json(type_: Type, parse: Convert, check_digits: Convert, value: Any) -> Any:
    if isinstance(value, str) and type_.logical == WIDENED:
        raise Mismatch(f"is {reprlib.repr(value)}, which is not a number")
    check_digits(value)
    return parse(value)


def _moment(value: Any) -> Any:
    """A codec returns a date or a time that Python cannot hold as its Protobuf fields, or as Avro's number."""
    if type(value) in (dict, int):
        raise Mismatch(f"is {value}, which no date or time can hold")
    return value


def _scalar(type_: Type) -> Form:
    """Return the form of a kind that is not one of Connect's physical types."""
    match type_.kind:
        case "date":
            return DATE, None
        case "time" | "timestamp":
            schema = TIME if type_.kind == "time" else TIMESTAMP
            is_ms = type_.unit_ns == MS and (type_.connect_name in LOGICAL or type_.wire in ("int", "long"))
            return schema if is_ms else replace(schema, parameters={UNIT: "us"}), None
        case "local-timestamp":
            name = _LOCAL[MS if type_.unit_ns == MS and type_.wire == "long" else US]
            return replace(INT64, name=name), partial(_whole, writer_of(LOGICAL[name]))
        case "decimal":
            parameters = {SCALE: str(type_.scale if type_.precision else _UNDECLARED_SCALE)}
            if type_.precision != 38 and type_.connect_name not in LOGICAL:
                parameters[PRECISION] = str(type_.precision)
            return replace(DECIMAL(0), parameters=parameters), None
        case "unsigned":
            return replace(DECIMAL(0), parameters={SCALE: "0", PRECISION: "20"}), Decimal
    return replace(STRING, name=_NAMES.get(type_.kind)), str if type_.kind == "uuid" else None


def _checked(value: Any, kind: type) -> Any:
    if not isinstance(value, kind):
        raise Mismatch(f"is not {'a list' if kind is list else 'an object'}")
    return value


def _whole(convert: Convert, value: Any) -> Any:
    if isinstance(value, Nanos):
        raise TooFine(value)
    return convert(value)


def _record(type_: Type, is_json: bool) -> Form:
    fields, converts = list[Field](), dict[str, Convert]()
    for field in type_.fields:
        schema, convert = _form(field.type, is_json)
        if is_json:
            schema = _from(replace(schema, optional=True), field.type)
        elif field.default not in (UNSET, None) and not field.number:  # Protobuf's zero is no declared default
            with suppress(ValueError, TypeError, LookupError):  # registries accept invalid defaults
                default = _default(field.default, field.type, schema, convert)
                schema = _from(replace(schema, default=default), field.type)
        fields.append(_from(Field(field.name, schema), field))
        if convert is not None or is_json:
            converts[field.name] = nullable(convert)

    def convert_row(row: dict[str, Any]) -> dict[str, Any]:
        converted, name = {}, ""
        try:
            if is_json and not converts.keys() >= _checked(row, dict).keys():
                for name in (key for key, part in row.items() if key not in converts and part is not None):  # noqa: B007
                    raise Undeclared
            for name, each in converts.items():
                converted[name] = each(row.get(name))
        except Mismatch as error:
            error.path[:0] = [name[:100]] if name else []
            raise
        return converted if is_json else row | converted

    name = None if is_json or type_.name.startswith("io.confluent.connect.avro.ConnectDefault") else type_.name
    made = Schema(SchemaType.STRUCT, name=type_.connect_name or name or None, fields=tuple(fields))
    return made, convert_row if converts else None


def _default(value: Any, type_: Type, schema: Schema, convert: Convert | None) -> Any:
    """Convert a default from the form of JSON input."""
    if type_.connect_name.startswith("io.debezium.") and schema.type is not SchemaType.BYTES:
        return value
    return None if type_.kind in ("any", "recursion", "union") else nullable(convert)(Converter(type_)(value))


def _union(type_: Type) -> Form:
    forms, names = [_form(part, False) for part in type_.parts], _branches(type_)
    converts = {name: nullable(convert) for name, (_, convert) in zip(names, forms, strict=True)}
    fields = [
        Field(name, _from(replace(schema, optional=True), part))
        for name, (schema, _), part in zip(names.values(), forms, type_.parts, strict=True)
    ]
    blank = dict.fromkeys(names.values())
    made = Schema(SchemaType.STRUCT, name=UNION, fields=tuple(fields))
    return made, lambda value: blank | {names[value[0]]: converts[value[0]](value[1])}


def untagged(value: Any) -> Any:
    """Write the unions in a value as JSON has them: a record under its name, and any other value alone."""
    if type(value) is tuple:
        inner = untagged(value[1])
        return {value[0].rpartition(".")[2]: inner} if isinstance(inner, dict) and value[0] != "map" else inner
    if isinstance(value, dict):
        return {name: untagged(part) for name, part in value.items()}
    return list(map(untagged, value)) if isinstance(value, list) else value


def differences(old: Type, new: Type, path: str = "") -> Iterator[str]:
    """Describe the changed fields of a new version of a type, for an error message."""
    if old.kind == new.kind == "record":
        before = {field.name: field for field in old.fields}
        for field in new.fields:
            name = path + field.name
            if (earlier := before.pop(field.name, None)) is None:
                is_required = not field.type.nullable and field.default is UNSET
                yield f"the field {name!r} is new" + ", and has neither a default nor null" * is_required
            elif earlier.number != field.number:
                yield f"the field {name!r} has another number"
            else:
                yield from differences(earlier.type, field.type, name + ".")
        yield from (f"the field {path + name!r} was removed" for name in before)
    elif old.kind == new.kind in ("array", "map"):
        yield from differences(old.parts[0], new.parts[0], path)
    elif (was := _described(old)) != (now := _described(new)):
        yield f"{f'the field {path[:-1]!r}' if path else 'the type'} was {was}, and is now {now}"


def _described(type_: Type) -> str:
    size = f"({type_.precision}, {type_.scale})" if type_.kind == "decimal" else ""
    return f"{'optional ' * type_.nullable}{type_.kind}{size}"


def typed_values(schema: Schema | None) -> Convert | None:
    """Return the conversion of a schema's values to those of `to_type`, or None if they need none.

    A union becomes `(branch name, value)`, and the text of an untyped value is parsed. Debezium's types stay as they
    are stored, since a `datetime` cannot hold all of them.
    """
    if schema is None:
        return None
    type_ = to_type(schema)
    if schema.element is not None:
        if (convert := typed_values(schema.element)) is None:
            return None
        if schema.type is SchemaType.MAP:
            return nullable(lambda entries: {key: convert(part) for key, part in entries.items()})
        return nullable(lambda values: list(map(convert, values)))
    if not schema.fields:
        is_text = type_.kind in ("any", "recursion", "union")
        return nullable(parse_json_text) if is_text else nullable(int) if type_.kind == "unsigned" else None
    converts = {field.name: typed_values(field.schema) for field in schema.fields}
    if type_.kind == "union":
        branches = list(zip(converts, branch_names(type_), map(nullable, converts.values()), strict=True))
        return nullable(
            lambda row: next(((name, each(row[f])) for f, name, each in branches if row.get(f) is not None), None)
        )
    needed = {name: each for name, each in converts.items() if each is not None}
    return nullable(lambda row: row | {name: each(row.get(name)) for name, each in needed.items()}) if needed else None
