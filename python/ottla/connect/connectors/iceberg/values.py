"""The Arrow types of Connect values: from their schema, or inferred."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import lru_cache
from itertools import zip_longest
from typing import Any, Final, cast

import pyarrow as pa

from ottla.connect.api import DataError, Schema, SchemaType
from ottla.connect.connectors.iceberg.columns import merged
from ottla.connect.convert.json_values import write_json
from ottla.connect.convert.logical import decimal_of, scale_of
from ottla.connect.schema import DATE_NAME, DECIMAL_NAME, TIME_NAME, TIMESTAMP_NAME

Convert = Callable[[Any], Any]
Typed = tuple[Any, Convert | None]
"""An Arrow type, and the function that prepares a non-null value for it, if it needs one."""

DEPTH_MAX: Final = 30
_ZONED: Final = pa.timestamp("us", "UTC")
_INFINITE: Final = {"infinity": 9_223_372_036_825_200_000, "-infinity": -9_223_372_036_832_400_000}
"""PostgreSQL's infinite times, as the microseconds that Debezium writes for a timestamp without a time zone."""
_INFERRED: Final[Mapping[type, Any]] = {
    type(None): pa.null(),
    bool: pa.bool_(),
    int: pa.int64(),
    float: pa.float64(),
    str: pa.string(),
    bytes: pa.binary(),
    datetime: _ZONED,
    date: pa.date32(),
    time: pa.time64("us"),
}
_PLAIN: Final = {
    SchemaType.INT8: pa.int32(),
    SchemaType.INT16: pa.int32(),
    SchemaType.INT32: pa.int32(),
    SchemaType.INT64: pa.int64(),
    SchemaType.FLOAT32: pa.float32(),
    SchemaType.FLOAT64: pa.float64(),
    SchemaType.BOOLEAN: pa.bool_(),
    SchemaType.STRING: pa.string(),
    SchemaType.BYTES: pa.binary(),
}


def _time_of_day(microseconds: int) -> int:
    if not 0 <= microseconds < 86_400_000_000:
        raise DataError(f"{microseconds} µs is not a time of day, which Iceberg's type time needs")
    return microseconds


def _utc(text: str) -> datetime | int:
    if text in _INFINITE:
        return _INFINITE[text]
    moment = datetime.fromisoformat(text)
    return moment.astimezone(UTC) if moment.tzinfo else moment


_TIME: Final = "io.debezium.time."
_LOGICAL: Final[Mapping[str | None, Typed]] = {
    DATE_NAME: (pa.date32(), None),
    TIME_NAME: (pa.time64("us"), None),
    TIMESTAMP_NAME: (_ZONED, None),
    _TIME + "Date": (pa.date32(), None),
    _TIME + "IsoDate": (pa.date32(), lambda text: date.fromisoformat(text[:10])),
    _TIME + "Time": (pa.time64("us"), lambda ms: _time_of_day(ms * 1000)),
    _TIME + "MicroTime": (pa.time64("us"), _time_of_day),
    _TIME + "IsoTime": (pa.time64("us"), lambda text: time.fromisoformat(text.rstrip("Z"))),
    _TIME + "Timestamp": (pa.timestamp("us"), lambda ms: ms * 1000),
    _TIME + "MicroTimestamp": (pa.timestamp("us"), None),
    _TIME + "IsoTimestamp": (pa.timestamp("us"), _utc),
    _TIME + "ZonedTimestamp": (_ZONED, _utc),
    "io.debezium.data.VariableScaleDecimal": (pa.string(), lambda v: f"{decimal_of(v['value'], v['scale']):f}"),
}
"""Times in nanoseconds stay integers, because Iceberg's format version 2 would round them."""


def _nullable(convert: Convert | None) -> Convert:
    return lambda value: value if value is None or convert is None else convert(value)


def declared(schema: Schema | None, depth: int = 0) -> Typed:
    """Return the column type for a schema. A part without a schema becomes JSON text."""
    if depth > DEPTH_MAX:
        raise DataError(f"the schema has more than {DEPTH_MAX} levels")
    if schema is None:
        return pa.string(), lambda value: write_json(value).decode()
    if schema.name in _LOGICAL:
        return _LOGICAL[schema.name]
    if schema.name == DECIMAL_NAME:
        if (scale := scale_of(schema)) > 38 or int(schema.parameters.get("connect.decimal.precision", 0)) > 38:
            return pa.string(), lambda value: f"{value:f}"
        return pa.decimal128(38, max(0, scale)), None
    if schema.type is SchemaType.STRUCT:
        fields = {field.name: declared(field.schema, depth + 1) for field in schema.fields}
        converts = [(name, _nullable(convert)) for name, (_, convert) in fields.items() if convert]
        kind = pa.struct([(name, kind) for name, (kind, _) in fields.items()])
        return kind, (lambda row: row | {name: each(row.get(name)) for name, each in converts}) if converts else None
    if schema.type not in (SchemaType.ARRAY, SchemaType.MAP):
        return _PLAIN[schema.type], None
    kind, convert = declared(schema.element, depth + 1)
    element = _nullable(convert)
    if schema.type is SchemaType.ARRAY:
        return pa.list_(kind), (lambda values: list(map(element, values))) if convert else None
    key_kind, convert = declared(schema.key, depth + 1)
    key = _nullable(convert)
    return pa.map_(key_kind, kind), lambda entries: [(key(k), element(v)) for k, v in entries.items()]


def shape_of(value: Any, depth: int = 0) -> Hashable:
    """Return what determines the inferred type of a value. Values of the same shape have the same type."""
    kind = type(value)
    if kind in _INFERRED:
        return cast(Hashable, kind)
    if depth > DEPTH_MAX:
        raise DataError(f"the value has more than {DEPTH_MAX} levels")
    if isinstance(value, dict):
        parts = [type(part) if type(part) in _INFERRED else shape_of(part, depth + 1) for part in value.values()]
        return tuple(value), tuple(parts)
    if isinstance(value, list | tuple):
        return None, tuple(dict.fromkeys([shape_of(part, depth + 1) for part in value]))
    if isinstance(value, Decimal) and value.is_finite():
        return cast(Hashable, pa.decimal128(38, max(0, -int(value.as_tuple().exponent))))
    raise DataError(f"a value of the type {kind.__name__} has no column type")


@lru_cache(maxsize=256)
def inferred(shape: Any, path: str = "") -> Any:
    """Return the Arrow type for a shape, or raise `DataError`."""
    if not isinstance(shape, tuple):
        return _INFERRED.get(shape, shape)
    names, parts = shape
    if names is None:
        kinds = [inferred(part, path) for part in parts] or [pa.null()]
        while len(kinds) > 1:  # in pairs, since merging each into one growing struct takes quadratic time
            kinds = [merged(old, new, path) for old, new in zip_longest(kinds[::2], kinds[1::2], fillvalue=pa.null())]
        return pa.list_(kinds[0])
    return pa.struct([(name, inferred(part, f"{path}.{name}")) for name, part in zip(names, parts, strict=True)])
