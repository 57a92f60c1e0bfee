"""Column types for decoded values: from a `Type`, from an Arrow schema, and inferred from JSON."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from ottla._schemas.json_types import CONNECT_KINDS
from ottla._schemas.types import ANY, Expansion, Field, Kind, Type
from ottla._schemas.values import is_json_column
from ottla.client._consumer.arrow import load_pyarrow

_ALIASES: Final[dict[Kind, str]] = {
    "boolean": "bool",
    "bytes": "binary",
    "date": "date32",
    "double": "float64",
    "float": "float32",
    "int": "int32",
    "local-timestamp": "timestamp[us]",
    "long": "int64",
    "time": "time64[us]",
    "unsigned": "uint64",
}
_OF_ARROW: Final[dict[str, Kind]] = {
    "binary": "bytes",
    "boolean": "boolean",
    "date": "date",
    "floating": "double",
    "large_binary": "bytes",
    "signed_integer": "long",
    "time": "time",
    "timestamp": "timestamp",
    "unsigned_integer": "unsigned",
}
_OF_CONNECT: Final[dict[str, Kind]] = {
    "boolean": "boolean",
    "bytes": "bytes",
    "double": "double",
    "float": "float",
    "int8": "int",
    "int16": "int",
    "int32": "int",
    "int64": "long",
    "string": "string",
}


def arrow_type(type_: Type) -> Any:
    """Return the type of the column that `RowConverter` fills."""
    pa = load_pyarrow()
    if is_json_column(type_):
        return pa.string()
    match type_.kind:
        case "record":
            return pa.struct([(field.name, arrow_type(field.type)) for field in type_.fields])
        case "array":
            return pa.list_(arrow_type(type_.parts[0]))
        case "map":
            return pa.map_(pa.string(), arrow_type(type_.parts[0]))
        case "decimal":  # the largest that DuckDB and Polars support
            return pa.decimal128(38, type_.scale)
        case "timestamp":
            return pa.timestamp("us", tz="UTC")
    return pa.type_for_alias(_ALIASES.get(type_.kind, "string"))


def type_of_arrow(arrow: Any) -> Type:
    """Return the type for which `RowConverter` fills such a column."""
    types = load_pyarrow().types
    if types.is_struct(arrow):
        return Type("record", fields=tuple(Field(field.name, type_of_arrow(field.type)) for field in arrow))
    if types.is_map(arrow):
        return Type("map", parts=(type_of_arrow(arrow.item_type),))
    if types.is_list(arrow) or types.is_large_list(arrow):
        return Type("array", parts=(type_of_arrow(arrow.value_type),))
    if types.is_decimal(arrow):
        return Type("decimal", scale=arrow.scale)
    return Type(next((kind for name, kind in _OF_ARROW.items() if getattr(types, f"is_{name}")(arrow)), "string"))


def inferred(values: Sequence[Any], expansion: Expansion, depth: int = 0) -> Type:
    """Return a type that all these JSON values have."""
    known = [value for value in values if value is not None]
    kinds = set(map(type, known))
    if expansion.is_exhausted(depth) or not kinds:
        return ANY
    if kinds == {dict}:
        by_name: dict[str, list[Any]] = {}
        for value in known:
            for name, part in value.items():
                by_name.setdefault(name, []).append(part)
        if len(by_name) > 1000:  # the keys are data
            return ANY
        fields = [Field(name, inferred(parts, expansion, depth + 1)) for name, parts in by_name.items()]
        return Type("record", fields=tuple(fields))
    if kinds == {list}:
        return Type("array", parts=(inferred([part for value in known for part in value], expansion, depth + 1),))
    if kinds == {int}:
        return Type("long") if all(-(2**63) <= value < 2**63 for value in known) else ANY
    if kinds <= {int, float}:
        return Type("double")
    return Type("string") if kinds == {str} else Type("boolean") if kinds == {bool} else ANY


def is_envelope(value: Any) -> bool:
    """Return whether this is JSON with a schema, as Connect's `JsonConverter` writes it."""
    if not isinstance(value, dict) or value.keys() != {"schema", "payload"}:
        return False
    return isinstance(value["schema"], dict) and "type" in value["schema"]


def type_of_envelope(schema: Any, expansion: Expansion, depth: int = 0) -> Type:
    """Translate the schema of an envelope. A malformed part becomes `ANY`."""
    if expansion.is_exhausted(depth):
        return ANY
    try:
        if (logical := CONNECT_KINDS.get(schema.get("name"))) is not None:
            return Type(logical, scale=int((schema.get("parameters") or {}).get("scale", 0)), is_connect=True)
        match schema["type"]:
            case "struct":
                fields = {str(part["field"]): type_of_envelope(part, expansion, depth + 1) for part in schema["fields"]}
                return Type("record", fields=tuple(Field(*entry) for entry in fields.items()))
            case "array":
                return Type("array", parts=(type_of_envelope(schema["items"], expansion, depth + 1),))
            case "map" if schema["keys"]["type"] == "string":
                return Type("map", parts=(type_of_envelope(schema["values"], expansion, depth + 1),))
        return Type(_OF_CONNECT[schema["type"]])
    except (AttributeError, LookupError, TypeError, ValueError, OverflowError):
        return ANY


def widened(old: Type, new: Type) -> Type:
    """Return the newer type, with the fields and the decimal places that only the older one has."""
    if old.kind != new.kind:
        return new
    types = {field.name: field.type for field in old.fields}
    types |= {field.name: widened(types.get(field.name, ANY), field.type) for field in new.fields}
    fields, parts = tuple(Field(*entry) for entry in types.items()), tuple(map(widened, old.parts, new.parts))
    return replace(new, fields=fields, parts=parts, scale=max(old.scale, new.scale))
