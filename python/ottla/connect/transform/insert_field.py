"""InsertField, which adds record metadata or a static string as fields."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Annotated, Any

from ottla.connect.api import ConnectRecord, DataError, Setting, SinkRecord
from ottla.connect.convert.logical import ms_of, timestamp_of
from ottla.connect.schema import INT32, INT64, STRING, TIMESTAMP, Field, PerSchema, Schema, optional
from ottla.connect.settings import ConfigError
from ottla.connect.transform import KeepNulls, PartTransform, copied, need_map, need_struct

_HOW = "The suffix `!` makes the field required, and `?` optional (the default)."


@dataclass(frozen=True, kw_only=True)
class InsertFieldConfig(KeepNulls):
    topic_field: Annotated[str | None, Setting(f"The field for the topic. {_HOW}")] = None
    partition_field: Annotated[str | None, Setting(f"The field for the partition. {_HOW}")] = None
    offset_field: Annotated[str | None, Setting(f"The field for the offset; only on sinks. {_HOW}")] = None
    timestamp_field: Annotated[str | None, Setting(f"The field for the timestamp. {_HOW}")] = None
    static_field: Annotated[str | None, Setting(f"The field for `static.value`. {_HOW}")] = None
    static_value: Annotated[str | None, Setting("The value of `static.field`.")] = None

    def __post_init__(self) -> None:
        names = (self.topic_field, self.partition_field, self.offset_field, self.timestamp_field, self.static_field)
        if not any(names):
            raise ConfigError("topic.field", "InsertField has no field to insert")
        if self.static_field is not None and self.static_value is None:
            raise ConfigError("static.value", "static.field needs static.value")


class InsertField(PartTransform[InsertFieldConfig]):
    """Adds fields to the key or value."""

    config_type = InsertFieldConfig

    def __init__(self, config: InsertFieldConfig) -> None:
        super().__init__(config)
        wanted = (
            (config.topic_field, STRING, lambda record: record.topic),
            (config.partition_field, INT32, lambda record: record.partition),
            (config.offset_field, INT64, self._offset),
            (config.timestamp_field, TIMESTAMP, self._time),
            (config.static_field, STRING, lambda record: config.static_value),
        )
        self._inserted = [
            (name.rstrip("!?") if name[-1] in "!?" else name, schema if name.endswith("!") else optional(schema), get)
            for name, schema, get in wanted
            if name
        ]
        self._schemas = PerSchema(self._extended)

    @staticmethod
    def _offset(record: ConnectRecord) -> int:
        if not isinstance(record, SinkRecord):
            raise DataError("InsertField: only records of sinks have an offset")
        return record.offset

    @staticmethod
    def _time(record: ConnectRecord) -> Any:
        return None if record.timestamp_ms is None else timestamp_of(record.timestamp_ms)

    def _extended(self, schema: Schema) -> Schema:
        return replace(schema, fields=(*schema.fields, *(Field(name, part) for name, part, _ in self._inserted)))

    def _values(self, record: ConnectRecord) -> Iterator[tuple[str, Any]]:
        for name, _, get in self._inserted:
            yield name, get(record)

    def change(self, schema: Schema | None, value: Any, record: ConnectRecord) -> tuple[Schema | None, Any]:
        if value is None:
            return schema, None
        if schema is None:
            need_map(value, "InsertField")
            made = {name: found for name, found in self._values(record) if found is not None or name in value}
            # Without a schema, a timestamp is written as Unix milliseconds.
            return None, {**value, **{n: ms_of(v) if isinstance(v, datetime) else v for n, v in made.items()}}
        need_struct(schema, value, "InsertField")
        found = copied(schema, value, replace_null=self.config.replace_null_with_default)
        return self._schemas(schema), {**found, **dict(self._values(record))}
