"""Connect schemas, which describe values independently of their serialization format.

Values are plain Python objects, and their schema is passed separately:

| type | value |
|---|---|
| int8, int16, int32, int64 | `int` |
| float, double | `float` |
| boolean, string, bytes | `bool`, `str`, `bytes` |
| array, map, struct | `list`, `dict`, `dict` by field name |
| `DECIMAL(scale)` (bytes) | `decimal.Decimal` |
| `DATE` (int32: days), `TIME` (int32: ms) | `datetime.date`, `datetime.time` |
| `TIMESTAMP` (int64: ms) | `datetime.datetime` with a time zone |

A schemaless value (schema `None`) is any JSON value: a string, number, boolean, list, dictionary or `None`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from typing import Any, Final, Generic, TypeVar


class SchemaType(StrEnum):
    """The type of a schema. The values are the type names that `JsonConverter` writes."""

    INT8 = "int8"
    INT16 = "int16"
    INT32 = "int32"
    INT64 = "int64"
    FLOAT32 = "float"
    FLOAT64 = "double"
    BOOLEAN = "boolean"
    STRING = "string"
    BYTES = "bytes"
    ARRAY = "array"
    MAP = "map"
    STRUCT = "struct"


@dataclass(frozen=True)
class Field:
    """A field of a struct.

    Attributes:
        name: The field name.
        schema: The schema of the field's values.
    """

    name: str
    schema: Schema


@dataclass(frozen=True)
class Schema:
    """The description of a value, like Kafka Connect's `Schema`. Schemas compare by content.

    Attributes:
        type: The physical type.
        optional: Whether the value may be `None`.
        name: The name of a logical type or of a struct.
        version: The version of a logical type or of a struct.
        doc: The documentation string.
        default: The default value, or `None` if there is none.
        parameters: The parameters of a logical type, such as a decimal's `scale`.
        fields: The fields of a struct, in order.
        key: The schema of a map's keys.
        element: The schema of an array's elements or of a map's values.
    """

    type: SchemaType
    optional: bool = False
    name: str | None = None
    version: int | None = None
    doc: str | None = None
    default: Any = field(default=None, hash=False)
    parameters: Mapping[str, str] = field(default_factory=dict, hash=False)
    fields: tuple[Field, ...] = ()
    key: Schema | None = None
    element: Schema | None = None

    @cached_property
    def field_schemas(self) -> dict[str, Schema]:
        """The schemas of a struct's fields, by name and in order."""
        return {f.name: f.schema for f in self.fields}

    @cached_property
    def field_defaults(self) -> dict[str, Any]:
        """The defaults of those fields of a struct that have one, by name."""
        return {f.name: f.schema.default for f in self.fields if f.schema.default is not None}


INT8: Final = Schema(SchemaType.INT8)
INT16: Final = Schema(SchemaType.INT16)
INT32: Final = Schema(SchemaType.INT32)
INT64: Final = Schema(SchemaType.INT64)
FLOAT32: Final = Schema(SchemaType.FLOAT32)
FLOAT64: Final = Schema(SchemaType.FLOAT64)
BOOLEAN: Final = Schema(SchemaType.BOOLEAN)
STRING: Final = Schema(SchemaType.STRING)
BYTES: Final = Schema(SchemaType.BYTES)

_LOGICAL: Final = "org.apache.kafka.connect.data."
DECIMAL_NAME: Final = _LOGICAL + "Decimal"
DATE_NAME: Final = _LOGICAL + "Date"
TIME_NAME: Final = _LOGICAL + "Time"
TIMESTAMP_NAME: Final = _LOGICAL + "Timestamp"
SCALE: Final = "scale"
PRECISION: Final = "connect.decimal.precision"
UNIT: Final = "unit"
"""The parameter that is `us` for a `TIME` or a `TIMESTAMP` whose values have microseconds."""

DATE: Final = Schema(SchemaType.INT32, name=DATE_NAME, version=1)
TIME: Final = Schema(SchemaType.INT32, name=TIME_NAME, version=1)
TIMESTAMP: Final = Schema(SchemaType.INT64, name=TIMESTAMP_NAME, version=1)


def DECIMAL(scale: int) -> Schema:  # upper case to match DATE, TIME and TIMESTAMP
    """Return the schema of `decimal.Decimal` values with `scale` digits after the decimal point."""
    return Schema(SchemaType.BYTES, name=DECIMAL_NAME, version=1, parameters={SCALE: str(scale)})


def array(element: Schema | None) -> Schema:
    """Return an array schema.

    Args:
        element: The schema of the elements. `None` allows any type, as in headers.
    """
    return Schema(SchemaType.ARRAY, element=element)


def map_of(key: Schema, element: Schema | None) -> Schema:
    """Return a map schema.

    Args:
        key: The schema of the keys.
        element: The schema of the values. `None` allows any type.
    """
    return Schema(SchemaType.MAP, key=key, element=element)


def struct(fields: Mapping[str, Schema], *, name: str | None = None, version: int | None = None) -> Schema:
    """Return a struct schema, such as `struct({"id": INT64, "email": optional(STRING)}, name="shop.customers")`.

    Args:
        fields: The field schemas by name, in field order.
        name: The name of the struct.
        version: The version of the struct.
    """
    return Schema(SchemaType.STRUCT, name=name, version=version, fields=tuple(Field(n, s) for n, s in fields.items()))


def optional(schema: Schema, *, default: Any = None) -> Schema:
    """Return a copy of a schema that also allows `None`.

    Args:
        schema: The schema to copy.
        default: The default value of the copy.
    """
    return replace(schema, optional=True, default=default)


T = TypeVar("T")


class PerSchema(Generic[T]):
    """A cache of objects derived from a schema, so that they are not rebuilt for each record."""

    def __init__(self, make: Callable[[Schema], T], *, size_max: int = 1_000) -> None:
        self._make, self._size_max = make, size_max
        self._found: dict[int, tuple[Schema, T]] = {}
        """Keyed by identity, because hashing a large schema takes longer than converting a record."""

    def __call__(self, schema: Schema) -> T:
        """Return the object for a schema, and create it on first use."""
        found = self._found.get(id(schema))
        if found is None:
            if len(self._found) >= self._size_max:
                self._found.clear()
            found = self._found[id(schema)] = (schema, self._make(schema))
        return found[1]
