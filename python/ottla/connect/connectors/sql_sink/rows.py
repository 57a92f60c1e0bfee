"""Conversion of records to table writes."""

from __future__ import annotations

import json
import re
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Any, Final, NamedTuple

from ottla.connect.api import DataError, Schema, SinkRecord
from ottla.connect.connectors.changes.envelope import NEW_KEY, OLD_KEY, Converter
from ottla.connect.connectors.changes.types import EPOCH, MICROSECOND, clock_text
from ottla.connect.connectors.sql_sink.config import DebeziumJdbcConfig, JdbcConfig
from ottla.connect.convert.logical import date_of, decimal_of
from ottla.connect.schema import DATE_NAME, DECIMAL_NAME, TIME_NAME, TIMESTAMP_NAME

_BITS: Final = "io.debezium.data.Bits"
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
    _TIME + "NanoTime": ("time", lambda ns: clock_text(ns // 1000)),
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
    """The scale of a decimal, or the length of a bit string."""
    has_schema: bool = True


class Move(NamedTuple):
    """One half of a change to a row's key, which PostgreSQL's source sends as a deletion and a creation."""

    transaction: Any
    lsn: int
    """0 if the record has no `source`."""
    old_key: dict[str, Cell] | None
    """None if the header does not give it in a usable form."""
    is_tombstone: bool


@dataclass(slots=True)
class Write:
    """One write to a table. `action` is INSERT, UPSERT, UPDATE or DELETE. A DELETE without a key empties the table."""

    table: str
    action: str
    key: dict[str, Cell]
    values: dict[str, Cell]
    omitted: tuple[str, ...] = ()
    """The columns whose large values the source did not send, since they are unchanged."""
    move: Move | None = None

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
    if schema is not None and schema.name == _BITS:  # little-endian, and maybe without its leading zeros
        length = int(schema.parameters.get("length", 2**31 - 1))
        return Cell("bits", value and value[::-1].rjust((length + 7) // 8 * (length <= 4096), b"\0"), length)
    if schema is not None and schema.name in _LOGICAL:
        kind, convert = _LOGICAL[schema.name]
        try:
            return Cell(kind, None if value is None else convert(value))
        except (ValueError, OverflowError) as error:
            raise DataError(f"the field {name!r} is not a {schema.name} that SQL can hold: {error}") from None
    kind = _INFERRED.get(type(value), "map") if schema is None else schema.type.value
    if kind in ("array", "map", "struct"):
        return Cell("json", None if value is None else json.dumps(value, default=_json_text))
    # Round to the exact float32 value, in case the column is later widened to a double.
    if kind == "float" and value is not None and abs(value) < 3.5e38:
        value = struct.unpack("f", struct.pack("f", value))[0]
    return Cell(kind, value, has_schema=schema is not None)


def _json_text(value: Any) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)


def _cells(row: Mapping[str, Any], schema: Schema | None) -> dict[str, Cell]:
    schemas = schema.field_schemas if schema else {}
    return {name: _cell(name, value, schemas.get(name)) for name, value in row.items()}


def _move(record: SinkRecord, key: dict[str, Cell], source: Mapping[str, Any]) -> Move | None:
    headers = {header.key: header.value for header in record.headers}
    if not headers.keys() & {OLD_KEY, NEW_KEY} or source.get("connector", "postgresql") != "postgresql":
        return None
    old_key: dict[str, Cell] | None = key
    if OLD_KEY in headers:
        try:
            old_key = dict(zip(key, _cells(headers[OLD_KEY], record.key_schema).values(), strict=True))
        except (AttributeError, TypeError, ValueError, DataError):
            old_key = None
    lsn = source.get("lsn")
    return Move(
        source.get("txId"), lsn if isinstance(lsn, int) and 0 < lsn < 2**63 else 0, old_key, record.value is None
    )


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
            raise DataError(
                f"the record's key would overwrite its field {name!r}. Set pk.mode=record_value and pk.fields={name} "
                "to use that field as the primary key, or name another column for the record's key in pk.fields"
            )
        values = {name: _cell(name, record.key, record.key_schema)}
    key = {name: values.get(name, Cell("", None)) for name in config.pk_fields or values or ("id",)}
    if missing := [name for name, cell in key.items() if cell.value is None]:
        raise DataError(
            f"the record has no {missing[0]!r} for the primary key: check pk.mode and pk.fields. If the key has gained "
            "that field, name the table's key in pk.fields"
        )
    return key


def _is_identifier(name: object) -> bool:
    return isinstance(name, str) and name.isprintable() and name == name.strip() and 0 < len(name.encode()) < 64


def _table_part(name: Any) -> str:
    """Return a field of `source` for a table's name. With a dot, the record would choose the schema too."""
    if not _is_identifier(text := str(name)):
        raise DataError(f"{text[:100]!r} in the record's source cannot be a part of a table's name")
    return text.replace(".", "_")


def write_of(config: JdbcConfig, record: SinkRecord) -> Write | None:
    """Convert a record to a write, unwrapping Debezium's envelope. Return None if the configuration skips it.

    Raises:
        DataError: The record cannot be written with this configuration.
    """
    row, schema, is_truncation, source = record.value, record.value_schema, False, {}
    if isinstance(row, dict) and {"op", "after", "source"} <= row.keys():
        if row["op"] not in ("r", "c", "u", "d", "t") or row.get("elements"):
            raise DataError("the change is to a range of rows or to part of a value, which this sink cannot apply")
        source = row["source"] if isinstance(row["source"], dict) else {}
        row, schema, is_truncation = row["after"], schema and schema.field_schemas["after"], row["op"] == "t"
    table = config.table_of(record.topic)
    if "${source." in table:
        if record.value is None:  # a tombstone has no `source` field, but the delete event before it does
            return None
        table = re.sub(r"\$\{source\.(\w+)\}", lambda found: _table_part(source.get(found[1])), table)
    if row is None:
        if config.is_skipped(is_truncation=is_truncation):
            return None
        if is_truncation and isinstance(config, DebeziumJdbcConfig):
            return _lowered(config, Write(table, "DELETE", {}, {}))
        if not config.delete_enabled or config.pk_mode != "record_key":
            raise DataError("the record is a deletion, which needs delete.enabled=true and pk.mode=record_key")
        key = {} if is_truncation else _key(config, record, {})
        return _with_move(config, record, source, Write(table, "DELETE", key, {}))
    if not isinstance(row, dict):
        raise DataError(f"the value is {type(row).__name__} and has no fields: check value.converter and transforms")
    omitted: Sequence[str] = config.placeholder.columns(row, schema)
    cells = _cells(row | dict.fromkeys(omitted) if omitted else row, schema)
    key = _key(config, record, cells)
    omitted = tuple(name for name in omitted if config.is_written(record.topic, name))
    values = {
        name: cell
        for name, cell in cells.items()
        if name not in key and name not in omitted and config.is_written(record.topic, name)
    }
    if not values and (not key or config.insert_mode.upper() == "UPDATE"):
        raise DataError("the value has no fields to write: check fields.whitelist")
    for name in (*key, *values):
        if not _is_identifier(name):
            raise DataError(f"{name!r} cannot be a column's name: rename it with the transform ReplaceField")
    return _with_move(config, record, source, Write(table, config.insert_mode.upper(), key, values, omitted))


def _with_move(config: JdbcConfig, record: SinkRecord, source: Mapping[str, Any], write: Write) -> Write:
    write = _lowered(config, write)
    if record.headers and config.pk_mode == "record_key" and write.action in ("DELETE", "UPSERT"):
        write.move = _move(record, write.key, source)
    return write


def _lowered(config: JdbcConfig, write: Write) -> Write:
    if not config.lowers_names:
        return write
    key, values = ({name.lower(): cell for name, cell in cells.items()} for cells in (write.key, write.values))
    return Write(write.table.lower(), write.action, key, values, tuple(map(str.lower, write.omitted)))
