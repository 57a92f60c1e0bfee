"""TimestampConverter, which converts times between strings, numbers and Connect's logical types."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from datetime import time as time_of_day
from typing import Annotated, Any, Final

from ottla._schemas.logical import EPOCH, LOGICAL, NANOSECONDS, moment_of, nanoseconds_of
from ottla._schemas.types import US
from ottla.connect.api import ConnectRecord, DataError, Setting
from ottla.connect.convert.logical import timestamp_of
from ottla.connect.convert.typed import to_type
from ottla.connect.schema import (
    DATE,
    INT64,
    STRING,
    TIME,
    TIMESTAMP,
    UNIT,
    Field,
    PerSchema,
    Schema,
    SchemaType,
)
from ottla.connect.settings import ConfigError
from ottla.connect.transform import KeepNulls, PartTransform, copied, need_map, need_struct
from ottla.connect.transform.java_dates import JavaDateFormat

_SCHEMAS: Final[Mapping[str, Schema]] = {
    "string": STRING,
    "unix": INT64,
    "Date": DATE,
    "Time": TIME,
    "Timestamp": TIMESTAMP,
}
_PER_SECOND: Final = {"nanoseconds": 1_000_000_000, "microseconds": 1_000_000, "milliseconds": 1_000, "seconds": 1}


@dataclass(frozen=True, kw_only=True)
class TimestampConverterConfig(KeepNulls):
    field: Annotated[str, Setting("The field to convert. If empty, the whole key or value.", importance="HIGH")] = ""
    target_type: Annotated[str, Setting("The type to convert to.", choices=tuple(_SCHEMAS))]
    format: Annotated[str, Setting("The SimpleDateFormat pattern for reading and writing strings.")] = ""
    unix_precision: Annotated[
        str,
        Setting("The unit of Unix timestamps.", choices=tuple(_PER_SECOND), importance="LOW"),
    ] = "milliseconds"

    def __post_init__(self) -> None:
        if self.target_type == "string" and not self.format.strip():
            raise ConfigError("format", "TimestampConverter needs a format to write strings")
        try:
            JavaDateFormat(self.format)
        except ValueError as error:
            raise ConfigError("format", f"format: {error}") from None


class TimestampConverter(PartTransform[TimestampConverterConfig]):
    """Converts a time in the key or value."""

    config_type = TimestampConverterConfig

    def __init__(self, config: TimestampConverterConfig) -> None:
        super().__init__(config)
        self._format = JavaDateFormat(config.format)
        self._per_second = _PER_SECOND[config.unix_precision]
        self._schemas = PerSchema(self._changed)
        self._to: Callable[[datetime], Any] = {
            "string": self._format.format,
            "unix": lambda moment: nanoseconds_of(moment) * self._per_second // 1_000_000_000,
            "Date": lambda moment: moment.date(),
            "Time": lambda moment: moment.time(),
            "Timestamp": lambda moment: moment,
        }[config.target_type]

    def _changed(self, schema: Schema) -> Schema:
        if not self.config.field:
            return self._target(schema)
        fields = (Field(f.name, self._target(f.schema)) if f.name == self.config.field else f for f in schema.fields)
        return replace(schema, fields=tuple(fields))

    def _target(self, old: Schema) -> Schema:
        target = replace(_SCHEMAS[self.config.target_type], optional=old.optional)
        keeps_unit = self.config.target_type in ("Time", "Timestamp") and UNIT in old.parameters
        return replace(target, parameters={UNIT: old.parameters[UNIT]}) if keeps_unit else target

    def _moment(self, value: Any, schema: Schema | None) -> datetime:
        if isinstance(value, datetime):
            return value if value.tzinfo else value.replace(tzinfo=UTC)
        if isinstance(value, date):
            return datetime(value.year, value.month, value.day, tzinfo=UTC)
        if isinstance(value, time_of_day):
            return datetime.combine(EPOCH, value, tzinfo=UTC)
        if isinstance(value, str):
            if not self.config.format:
                raise DataError("TimestampConverter needs a format to read strings")
            return self._format.parse(value)
        if isinstance(value, int) and not isinstance(value, bool):
            if unit_ns := _unit_ns(schema):
                return _stored_moment(value * unit_ns // US)
            if self._per_second > 1_000:
                return timestamp_of(value // (self._per_second // 1_000))
            return timestamp_of(value * 1_000 if self._per_second == 1 else value)
        raise DataError(f"TimestampConverter: {type(value).__name__} is not a time")

    def _convert(self, value: Any, schema: Schema | None = None) -> Any:
        return None if value is None else self._to(self._moment(value, schema))

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        name = self.config.field
        if not name:
            if schema is not None and schema.type not in (SchemaType.STRING, SchemaType.INT64, SchemaType.INT32):
                raise DataError(f"TimestampConverter: {schema.type} is not a time")
            return schema and self._schemas(schema), self._convert(value, schema)
        if value is None:
            return schema, None
        if schema is None:
            return None, {**value, name: self._convert(need_map(value, "TimestampConverter").get(name))}
        need_struct(schema, value, "TimestampConverter")
        keep = self.config.replace_null_with_default
        found = copied(schema, value, replace_null=keep)
        if name in found:
            found[name] = self._convert(found[name], schema.field_schemas[name])
        return self._schemas(schema), found


def _unit_ns(schema: Schema | None) -> int:
    """Return the unit of a number by its logical type, such as Debezium's days, or 0 if it has none."""
    logical = schema and (LOGICAL.get(schema.name) or NANOSECONDS.get(to_type(schema).logical))
    return logical.unit_ns if logical else 0


def _stored_moment(microseconds: int) -> datetime:
    try:
        moment: datetime = moment_of("timestamp", US, microseconds)
    except ValueError as error:
        raise DataError(f"TimestampConverter: {error}") from None
    return moment
