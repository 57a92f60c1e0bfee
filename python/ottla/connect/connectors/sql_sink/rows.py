"""Conversion of records to table writes."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Any, Final, NamedTuple

from ottla.connect.api import DataError, Schema, SinkRecord
from ottla.connect.connectors.changes.envelope import UNAVAILABLE, Converter
from ottla.connect.connectors.changes.types import EPOCH, MICROSECOND, clock_text
from ottla.connect.connectors.sql_sink.config import JdbcConfig
from ottla.connect.convert.logical import date_of, decimal_of
from ottla.connect.schema import DATE_NAME, DECIMAL_NAME, TIME_NAME, TIMESTAMP_NAME

_UNAVAILABLE: Final = (UNAVAILABLE, UNAVAILABLE.encode(), [UNAVAILABLE], list(UNAVAILABLE.encode()))
_COORDINATES: Final = ("__connect_topic", "__connect_partition", "__connect_offset")
_INFERRED: Final = {bool: "boolean", int: "int64", float: "double", str: "string", bytes: "bytes", type(None): ""}


def _utc(moment: datetime) -> datetime:
    return moment.astimezone(UTC).replace(tzinfo=None)


_TIME: Final = "io.debezium.time."
_LOGICAL: Final[Mapping[str | None, tuple[str, Converter]]] = {
    DATE_NAME: ("date", str),
    TIME_NAME: ("time", str),
    TIMESTAMP_NAME: ("timestamp", _utc),
    _TIME + "Date": ("date", date_of),
    _TIME + "IsoDate": ("date", lambda text: date.fromisoformat(text[:10])),
    _TIME + "Time": ("time", lambda ms: clock_text(ms * 1000)),
    _TIME + "MicroTime": ("time", clock_text),
    _TIME + "IsoTime": ("time", lambda text: text.rstrip("Z")),
    _TIME + "Timestamp": ("timestamp", lambda ms: EPOCH + ms * 1000 * MICROSECOND),
    _TIME + "MicroTimestamp": ("timestamp", lambda us: EPOCH + us * MICROSECOND),
    _TIME + "NanoTimestamp": ("timestamp", lambda ns: EPOCH + ns // 1000 * MICROSECOND),
    _TIME + "IsoTimestamp": ("timestamp", lambda text: _utc(datetime.fromisoformat(text))),
    _TIME + "ZonedTimestamp": ("zoned", lambda text: _utc(datetime.fromisoformat(text))),
    "io.debezium.data.Json": ("json", str),
    "io.debezium.data.Uuid": ("uuid", str),
    "io.debezium.data.VariableScaleDecimal": ("decimal", lambda found: decimal_of(found["value"], found["scale"])),
}


class Cell(NamedTuple):
    """A value for the driver, with its column type. `kind` is empty for a null without a schema."""

    kind: str
    value: Any
    scale: int = 30


@dataclass(slots=True)
class Write:
    """One write to a table. `action` is INSERT, UPSERT, UPDATE or DELETE. A DELETE without a key empties the table."""

    table: str
    action: str
    key: dict[str, Cell]
    values: dict[str, Cell]

    @property
    def shape(self) -> tuple[Any, ...]:
        """The table, action and columns. Writes of the same shape share a statement."""
        return self.table, self.action, tuple(self.key), tuple(self.values)

    @property
    def parameters(self) -> list[Any]:
        return [cell.value for cell in (*self.values.values(), *self.key.values())]


def _cell(name: str, value: Any, schema: Schema | None) -> Cell:
    if schema is not None and schema.name == DECIMAL_NAME:
        return Cell("decimal", value, int(schema.parameters["scale"]))
    if schema is not None and schema.name in _LOGICAL:
        kind, convert = _LOGICAL[schema.name]
        try:
            return Cell(kind, None if value is None else convert(value))
        except (ValueError, OverflowError) as error:
            raise DataError(f"the field {name!r} is not a {schema.name} that SQL can hold: {error}") from None
    kind = _INFERRED.get(type(value), "map") if schema is None else schema.type.value
    if kind in ("array", "map", "struct"):
        return Cell("json", None if value is None else json.dumps(value, default=_json_text))
    return Cell(kind, value)


def _json_text(value: Any) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)


def _cells(row: Mapping[str, Any], schema: Schema | None) -> dict[str, Cell]:
    schemas = schema.field_schemas if schema else {}
    return {name: _cell(name, value, schemas.get(name)) for name, value in row.items() if value not in _UNAVAILABLE}


def _key(config: JdbcConfig, record: SinkRecord, values: dict[str, Cell]) -> dict[str, Cell]:
    if config.pk_mode == "none":
        return {}
    if config.pk_mode == "kafka":
        place = record.original_topic, record.original_partition, record.offset
        return _cells(dict(zip(config.pk_fields or _COORDINATES, place, strict=True)), None)
    if config.pk_mode == "record_key" and isinstance(record.key, dict):
        values = _cells(record.key, record.key_schema)
    elif config.pk_mode == "record_key":
        name = config.pk_fields[0] if config.pk_fields else "id"
        if record.key is not None and name in values and str(values[name].value) != str(record.key):
            raise DataError(f"the key would overwrite the field {name!r}: check key.converter, or set pk.fields")
        values = {name: _cell(name, record.key, record.key_schema)}
    key = {name: values.get(name, Cell("", None)) for name in config.pk_fields or values or ("id",)}
    if missing := [name for name, cell in key.items() if cell.value is None]:
        raise DataError(f"the record has no {missing[0]!r} for the primary key: check pk.mode and pk.fields")
    return key


def write_of(config: JdbcConfig, record: SinkRecord) -> Write:
    """Convert a record to a write, unwrapping Debezium's envelope.

    Raises:
        DataError: The record cannot be written with this configuration.
    """
    table = config.table_name_format.replace("${topic}", record.topic.replace(".", "_"))
    row, schema, is_truncation = record.value, record.value_schema, False
    if isinstance(row, dict) and {"op", "after", "source"} <= row.keys():
        if row["op"] not in ("r", "c", "u", "d", "t") or row.get("elements"):
            raise DataError("the change is to a range of rows or to part of a value, which this sink cannot apply")
        row, schema, is_truncation = row["after"], schema and schema.field_schemas["after"], row["op"] == "t"
    if row is None:
        if not config.delete_enabled or config.pk_mode != "record_key":
            raise DataError("the record is a deletion, which needs delete.enabled=true and pk.mode=record_key")
        return Write(table, "DELETE", {} if is_truncation else _key(config, record, {}), {})
    if not isinstance(row, dict):
        raise DataError(f"the value is {type(row).__name__} and has no fields: check value.converter and transforms")
    cells = _cells(row, schema)
    key, wanted = _key(config, record, cells), config.fields_whitelist or cells
    values = {name: cell for name, cell in cells.items() if name in wanted and name not in key}
    if not values and (not key or config.insert_mode.upper() == "UPDATE"):
        raise DataError("the value has no fields to write: check fields.whitelist")
    for name in (*key, *values):
        if not (isinstance(name, str) and name.isprintable() and name == name.strip() and 0 < len(name.encode()) < 64):
            raise DataError(f"{name!r} cannot be a column's name: rename it with the transform ReplaceField")
    return Write(table, config.insert_mode.upper(), key, values)
