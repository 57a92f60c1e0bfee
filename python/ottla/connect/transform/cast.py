"""Cast, which converts fields or the whole value to another primitive type."""

from __future__ import annotations

import base64
import math
import re
import struct
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import date, datetime
from datetime import time as time_of_day
from decimal import Decimal
from typing import Annotated, Any, Final

from ottla.connect.api import ConnectRecord, DataError, Setting
from ottla.connect.convert.logical import days_of, ms_of
from ottla.connect.convert.text import header_text, text_of, to_float32
from ottla.connect.schema import (
    BOOLEAN,
    FLOAT32,
    FLOAT64,
    INT8,
    INT16,
    INT32,
    INT64,
    STRING,
    Field,
    PerSchema,
    Schema,
    SchemaType,
)
from ottla.connect.settings import parsed_by
from ottla.connect.transform import KeepNulls, PartTransform, copied, need_map, need_struct

TARGETS: Final[Mapping[str, Schema]] = {
    "int8": INT8,
    "int16": INT16,
    "int32": INT32,
    "int64": INT64,
    "float32": FLOAT32,
    "float64": FLOAT64,
    "boolean": BOOLEAN,
    "string": STRING,
}
_BITS: Final = {"int8": 8, "int16": 16, "int32": 32, "int64": 64}


def _spec(parts: tuple[str, ...]) -> dict[str | None, str]:
    """Parse `spec` into target types by field. The key None means the whole value.

    Raises:
        ValueError: The spec is invalid.
    """
    found: dict[str | None, str] = {}
    for part in parts:
        name, colon, kind = part.rpartition(":")
        if kind.lower() not in TARGETS:
            raise ValueError(f"{kind!r} is not a valid target type: {', '.join(TARGETS)}")
        found[name if colon else None] = kind.lower()
    if not found or (None in found and len(found) > 1):
        raise ValueError("it must be either one type for the whole value, or pairs of field:type")
    return found


@dataclass(frozen=True, kw_only=True)
class CastConfig(KeepNulls):
    spec: Annotated[
        tuple[str, ...], Setting("`field:type,...`, or one type for the whole value.", check=parsed_by(_spec))
    ]


def _wrap(value: int, bits: int) -> int:
    half = 1 << (bits - 1)
    return (value + half) % (1 << bits) - half


def _to_int(value: Any, bits: int) -> int:
    if isinstance(value, bool):
        return int(value)
    if isinstance(value, float):
        if math.isnan(value):
            return 0
        bound = 1 << (63 if bits == 64 else 31)
        whole = int(value) if math.isfinite(value) else int(math.copysign(bound, value))
        return _wrap(min(max(whole, -bound), bound - 1), bits)
    if isinstance(value, str):
        if not re.fullmatch(r"[+-]?[0-9]{1,4000}", value) or not -(1 << (bits - 1)) <= int(value) < 1 << (bits - 1):
            raise DataError(f"{value!r} is not a valid int{bits}")
        return int(value)
    if isinstance(value, int | Decimal):
        return _wrap(int(value), bits)
    raise DataError(f"{type(value).__name__} cannot be cast to int{bits}")


def _to_float(value: Any) -> float:
    if isinstance(value, str):
        try:
            return float(value.replace("_", "?"))
        except ValueError:
            raise DataError(f"{value!r} is not a number") from None
    if isinstance(value, int | float | Decimal):
        return float(value)
    raise DataError(f"{type(value).__name__} cannot be cast to a floating-point number")


def _to_text(value: Any) -> str:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return header_text(value) if isinstance(value, date | time_of_day) else text_of(value)


def cast(value: Any, target: str) -> Any:
    """Cast a value to another type. None stays None.

    Raises:
        DataError: The value cannot be cast.
    """
    if value is None:
        return None
    if target == "string":
        return _to_text(value)
    if isinstance(value, datetime | time_of_day):
        value = ms_of(value)
    elif isinstance(value, date):
        value = days_of(value)
    if target == "boolean":
        if isinstance(value, str):
            return value.lower() == "true"
        if isinstance(value, bool | int | float | Decimal):
            return int(value) != 0 if not isinstance(value, float) or math.isfinite(value) else not math.isnan(value)
        raise DataError(f"{type(value).__name__} cannot be cast to boolean")
    if target == "float32":
        return to_float32(_to_float(value))
    return _to_float(value) if target == "float64" else _to_int(value, _BITS[target])


class Cast(PartTransform[CastConfig]):
    """Casts the key or value or some of its fields."""

    config_type = CastConfig

    def __init__(self, config: CastConfig) -> None:
        super().__init__(config)
        self._types = _spec(config.spec)
        self._schemas = PerSchema(self._changed)

    def _changed(self, schema: Schema) -> Schema:
        if None in self._types:
            return self._target(schema, self._types[None])

        def field(old: Field) -> Field:
            return Field(old.name, self._target(old.schema, self._types[old.name])) if old.name in self._types else old

        return replace(schema, fields=tuple(field(f) for f in schema.fields))

    def _target(self, old: Schema, kind: str) -> Schema:
        return replace(TARGETS[kind], optional=old.optional, default=cast(old.default, kind))

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if None in self._types:
            kind = self._types[None]
            if schema is not None and schema.type in (SchemaType.STRUCT, SchemaType.MAP, SchemaType.ARRAY):
                raise DataError(f"Cast cannot convert a whole {schema.type} to {kind}")
            if isinstance(value, dict | list):
                raise DataError(f"Cast cannot convert {type(value).__name__} to {kind}")
            return schema and self._schemas(schema), cast(value, kind)
        if value is None:
            return schema, value
        if schema is None:
            found = need_map(value, "Cast")
            changed = {name: cast(found.get(name), kind) for name, kind in self._types.items() if name is not None}
            return None, {**value, **changed}
        need_struct(schema, value, "Cast")
        made = self._schemas(schema)
        keep = self.config.replace_null_with_default
        fields = copied(schema, value, replace_null=keep)
        for name, kind in self._types.items():
            if name in fields:
                if (
                    kind == "float64"
                    and schema.field_schemas[name].type is SchemaType.FLOAT32
                    and fields[name] is not None
                ):
                    fields[name] = struct.unpack(">f", struct.pack(">f", fields[name]))[0]
                fields[name] = cast(fields[name], kind)
        return made, fields
