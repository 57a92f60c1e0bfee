"""Conversion of records to table writes."""

from __future__ import annotations

import re
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

from ottla._columns.column_names import substitute_name
from ottla._columns.extension import has_clocks
from ottla._columns.widening import WIDENED
from ottla._schemas.logical import moment_of, nanos_of, parse_moment, without_nanos
from ottla._schemas.types import TIMES, US, Type
from ottla._schemas.values import Convert, to_json
from ottla.connect.api import DataError, Schema, SchemaType, SinkRecord
from ottla.connect.api import struct as struct_schema
from ottla.connect.connectors.changes.envelope import NEW_KEY, OLD_KEY
from ottla.connect.connectors.sql_sink.config import DebeziumJdbcConfig, JdbcConfig
from ottla.connect.connectors.values import as_json, decimal, is_untyped, json_form, meaning_of, named, time_text
from ottla.connect.convert.json_values import write_json
from ottla.connect.schema import TIMESTAMP_NAME, PerSchema

SCALE_MAX: Final = 30
"""The most decimal places that MySQL allows. A decimal without a declared scale gets them."""
NAME_BYTES_MAX: Final = 63
_SYSTEM_COLUMNS: Final = (  # PostgreSQL, InnoDB
    {"tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"},
    {"db_row_id", "db_trx_id", "db_roll_ptr", "fts_doc_id"},
)
_BITS: Final = "io.debezium.data.Bits"
_COORDINATES: Final = ("__connect_topic", "__connect_partition", "__connect_offset")
_INFERRED: Final = {
    bool: "boolean",
    int: "int64",
    float: "double",
    Decimal: "decimal",
    str: "string",
    bytes: "bytes",
    type(None): "",
}


_KINDS: Final = {"local-timestamp": "timestamp", "timestamp": "zoned"} | {
    k: k for k in ("date", "time", "json", "uuid")
}
"""The column types of logical types."""


class Cell(NamedTuple):
    """A value for the driver, with its column type. `kind` is empty for a null without a schema.

    The kind `untyped` is the JSON text of a field whose schema allows values of several types.
    """

    kind: str
    value: Any
    scale: int = SCALE_MAX
    """The scale of a decimal, or the length of a bit string."""
    has_schema: bool = True
    is_widened: bool = False
    """Whether its type has replaced a narrower one of the schema, which the field's column may still have."""
    is_too_fine: bool = False
    """Whether it is a time with a fraction of a microsecond. The value is then its ISO 8601 text."""


class _Column(NamedTuple):
    """How the values of a field become cells. `convert` takes those that are not null."""

    kind: str
    convert: Convert | None = None
    scale: int = SCALE_MAX
    is_widened: bool = False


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


def _is_too_fine(type_: Type, value: Any) -> bool:
    return bool(value * type_.unit_ns % US if type(value) is int else nanos_of(value))


def moment_for_driver(type_: Type, value: Any) -> Any:
    """Return a time of day as text, since MySQL's is also a duration, and a timestamp in UTC without its zone."""
    if _is_too_fine(type_, value):
        raise ValueError(
            f"{value}{' ns' * (type(value) is int)} has a fraction of a microsecond, which the database would drop"
        )
    if type_.kind == "time":
        return time_text(type_, parse_moment("time", value) if isinstance(value, str) else value).rstrip("Z")
    if isinstance(value, int | str):
        value = (
            moment_of(type_.kind, type_.unit_ns, value) if type(value) is int else parse_moment(type_.kind, str(value))
        )
    return value.astimezone(UTC).replace(tzinfo=None) if isinstance(value, datetime) and value.tzinfo else value


def _single(value: float) -> float:
    """Round to the exact float32 value, in case the column is later widened to a double."""
    return float(struct.unpack("f", struct.pack("f", value))[0]) if abs(value) < 3.5e38 else value


def _json(value: Any) -> str:
    return write_json(value).decode()


def json_of(cell: Cell) -> str:
    """Return the value of a cell as JSON text."""
    if cell.kind in ("json", "untyped"):
        return str(cell.value)
    if cell.kind == "zoned" and not cell.is_too_fine:
        return to_json(cell.value.replace(tzinfo=UTC)).decode()
    return to_json(cell.value).decode()


def _column(name: str, schema: Schema) -> _Column:
    type_ = meaning_of(schema)
    return _plain_column(name, schema, type_)._replace(is_widened=type_.logical == WIDENED)


def _plain_column(name: str, schema: Schema, type_: Type) -> _Column:
    if schema.name == _BITS:
        length = int(schema.parameters.get("length", 2**31 - 1))
        return _Column("bits", partial(_bits, length), length)
    if type_.kind == "unsigned":
        return _Column("decimal", named(name, decimal), 0)
    if type_.kind == "decimal":
        return _Column("decimal", named(name, decimal), type_.scale if type_.precision else SCALE_MAX)
    if type_.kind in _KINDS:
        # As in the JDBC sinks. Connect's own type also stands for times without a zone, unlike those of the formats.
        kind = "timestamp" if type_.connect_name == TIMESTAMP_NAME else _KINDS[type_.kind]
        return _Column(kind, named(name, partial(moment_for_driver, type_)) if type_.kind in TIMES else str)
    if schema.type in ("array", "map", "struct"):
        form = json_form(schema, path=name)
        return _Column("json", _json if form is None else lambda value: _json(form(value)))
    if is_untyped(schema):
        return _Column("untyped")
    return _Column(schema.type.value, _single if schema.type is SchemaType.FLOAT32 else None)


def _bits(length: int, data: bytes) -> bytes:
    """Debezium's bits are little-endian, and may lack their leading zeros."""
    if not data or length > 4096:
        return data[::-1]
    return data[::-1].rjust((length + 7) // 8, b"\0")


_columns: Final = PerSchema(lambda row: {field.name: _column(field.name, field.schema) for field in row.fields})
_clocks: Final = PerSchema(
    lambda row: {
        field.name: f"{field.name}_nanos"
        for field in row.fields
        if (type_ := meaning_of(field.schema)).kind in TIMES
        and has_clocks(type_)
        and f"{field.name}_nanos" not in row.field_schemas
    }
)
"""The fields that may have nanoseconds, and the columns for those."""
_fine_times: Final = PerSchema(
    lambda row: {
        field.name: type_
        for field in row.fields
        if (type_ := meaning_of(field.schema)).kind in TIMES
        and (type_.unit_ns < US or has_clocks(type_))
        and field.name not in _clocks(row)
    }
)
"""The other fields that may have nanoseconds, and their types. Such a value goes to the companion column."""


def _with_nanos(config: JdbcConfig, row: dict[str, Any], schema: Schema | None) -> dict[str, Cell]:
    """Like `_cells`, with nanoseconds apart. A null has no type, so it creates no column. A key cannot have any."""
    nanos: dict[str, Cell] = {}
    for name, column in _clocks(schema).items() if schema else ():
        if (found := named(name, nanos_of)(row.get(name))) is None:
            nanos[column] = Cell("", None)
        elif config.pk_mode != "record_value" or name not in (config.pk_fields or row):
            row, nanos[column] = row | {name: without_nanos(row[name])}, Cell("int32", found)
    texts = {
        name: time_text(type_, row[name])
        for name, type_ in (_fine_times(schema).items() if schema else ())
        if named(name, partial(_is_too_fine, type_))(row.get(name))
    }
    cells = _cells(row | dict.fromkeys(texts) if texts else row, schema)
    for name, text in texts.items():
        cells[name] = cells[name]._replace(value=text, is_too_fine=True)
    return cells | nanos


def cell_of(value: Any) -> Cell:
    """Return the cell of a value without a schema."""
    if type(value) is int and not -(2**63) <= value < 2**63:
        return Cell("decimal", Decimal(value), has_schema=False)
    if (kind := _INFERRED.get(type(value))) is not None:
        return Cell(kind, value, has_schema=False)
    return Cell("json", _json(value))


def _cell(value: Any, column: _Column | None) -> Cell:
    if column is None:
        return cell_of(value)
    kind, convert, scale, is_widened = column
    return Cell(kind, value if convert is None or value is None else convert(value), scale, True, is_widened)


def _cells(row: Mapping[str, Any], schema: Schema | None) -> dict[str, Cell]:
    columns = _columns(schema) if schema else {}
    return {name: _cell(value, columns.get(name)) for name, value in row.items()}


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
    if config.pk_mode == "record_key" and record.key is None:
        raise DataError(
            "the record has no key, which pk.mode=record_key needs. Set pk.mode=record_value and pk.fields to use "
            "fields of the value, or insert.mode=insert and pk.mode=none to append each record"
        )
    if config.pk_mode == "record_key" and isinstance(record.key, dict):
        values = _cells(record.key, record.key_schema)
    elif config.pk_mode == "record_key":
        name = config.pk_fields[0] if config.pk_fields else "id"
        if name in values and str(values[name].value) != str(record.key):
            raise DataError(
                f"the record's key would overwrite its field {name!r}. Set pk.mode=record_value and pk.fields={name} "
                "to use that field as the primary key, or name another column for the record's key in pk.fields"
            )
        values = {name: _cell(record.key, _column(name, record.key_schema) if record.key_schema else None)}
    key = {name: values.get(name, Cell("", None)) for name in config.pk_fields or values or ("id",)}
    if missing := [name for name, cell in key.items() if cell.value is None]:
        raise DataError(
            f"the record has no {missing[0]!r} for the primary key: check pk.mode and pk.fields. If the key has gained "
            "that field, name the table's key in pk.fields"
        )
    return key


def _is_identifier(name: object) -> bool:
    return (
        isinstance(name, str)
        and name.isprintable()
        and name == name.strip()
        and 0 < len(name.encode()) <= NAME_BYTES_MAX
    )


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
            return _with_column_names(config, Write(table, "DELETE", {}, {}))
        if not config.delete_enabled or config.pk_mode != "record_key":
            raise DataError("the record is a deletion, which needs delete.enabled=true and pk.mode=record_key")
        key = {} if is_truncation else _key(config, record, {})
        return _with_move(config, record, source, Write(table, "DELETE", key, {}))
    if not isinstance(row, dict) or (schema is not None and schema.type is SchemaType.MAP):
        row, schema = _as_row(row, schema)
    omitted: Sequence[str] = config.placeholder.columns(row, schema)
    cells = _with_nanos(config, row | dict.fromkeys(omitted) if omitted else row, schema)
    key = _key(config, record, {name: cell for name, cell in cells.items() if name in row})
    omitted = tuple(name for name in omitted if config.is_written(record.topic, name))
    values = {
        name: cell
        for name, cell in cells.items()
        if name not in key and name not in omitted and config.is_written(record.topic, name)
    }
    if not values and (not key or config.insert_mode.upper() == "UPDATE"):
        raise DataError("the value has no fields to write: check fields.whitelist")
    return _with_move(config, record, source, Write(table, config.insert_mode.upper(), key, values, omitted))


def _as_row(value: Any, schema: Schema | None) -> tuple[dict[str, Any], Schema | None]:
    """A map's keys are its columns. Any other value that is not a struct is the column `value`."""
    if schema is None:
        return {"value": value}, None
    if schema.type is SchemaType.MAP:
        return as_json(value, schema), None
    return {"value": value}, _value_row(schema)


_value_row: Final = PerSchema(lambda schema: struct_schema({"value": schema}))


def _with_move(config: JdbcConfig, record: SinkRecord, source: Mapping[str, Any], write: Write) -> Write:
    write = _with_column_names(config, write)
    if record.headers and config.pk_mode == "record_key" and write.action in ("DELETE", "UPSERT"):
        write.move = _move(record, write.key, source)
    return write


def _with_column_names(config: JdbcConfig, write: Write) -> Write:
    fields = (*write.key, *write.values, *write.omitted)
    names = _column_names(fields, is_mysql=config.is_mysql, is_lowered=config.lowers_names)
    table = write.table.lower() if config.lowers_names else write.table
    if names is None:
        return replace(write, table=table) if config.lowers_names else write
    key, values = ({names[name]: cell for name, cell in cells.items()} for cells in (write.key, write.values))
    return Write(table, write.action, key, values, tuple(names[name] for name in write.omitted))


@lru_cache(maxsize=256)
def _column_names(fields: tuple[Any, ...], *, is_mysql: bool, is_lowered: bool) -> dict[Any, str] | None:
    """Return the column of each field of a row, or None if each has its field's name."""
    names, taken = dict[Any, str](), set[str]()
    # Of the names that differ only in case, the one in lower case keeps its column.
    for field in sorted(fields, key=str, reverse=True):
        name = str(field).lower() if is_lowered else str(field)
        folded = name.lower() if is_mysql else name
        is_allowed = _is_identifier(name) and folded not in _SYSTEM_COLUMNS[is_mysql] and folded not in taken
        if not is_allowed or (is_mysql and max(name) > "\uffff"):  # MySQL would store "?"
            name = substitute_name(str(field)).lower()
        taken.add(folded)
        names[field] = name
    return None if all(field == name for field, name in names.items()) else names
