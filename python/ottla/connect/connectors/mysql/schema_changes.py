"""The records of Debezium's schema change topic."""

from __future__ import annotations

from typing import Any, Final

from ottla.connect.api import BOOLEAN, INT32, INT64, STRING, Json, SourceRecord, array, optional, struct
from ottla.connect.connectors.changes.envelope import named
from ottla.connect.connectors.changes.task import now_ms
from ottla.connect.connectors.mysql.columns import NOW, SOURCE, Column, Table
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.ddl import TableChange

_TEXT, _NUMBER, _FLAG = optional(STRING), optional(INT32), optional(BOOLEAN)
_COLUMN: Final = {
    "name": STRING, "jdbcType": INT32, "nativeType": _NUMBER, "typeName": STRING, "typeExpression": _TEXT,
    "charsetName": _TEXT, "length": _NUMBER, "scale": _NUMBER, "position": INT32, "optional": _FLAG,
    "autoIncremented": _FLAG, "generated": _FLAG, "comment": _TEXT, "defaultValueExpression": _TEXT,
    "enumValues": optional(array(STRING)),
}  # fmt: skip
_TABLE: Final = {
    "defaultCharsetName": _TEXT,
    "primaryKeyColumnNames": optional(array(STRING)),
    "columns": array(named(struct(_COLUMN), "connector.schema.Column")),
    "comment": _TEXT,
}
_CHANGE: Final = {"type": STRING, "id": STRING, "table": optional(named(struct(_TABLE), "connector.schema.Table"))}
_FIELDS: Final = {
    "source": SOURCE, "ts_ms": INT64, "databaseName": _TEXT, "schemaName": _TEXT, "ddl": _TEXT,
    "tableChanges": array(named(struct(_CHANGE), "connector.schema.Change")),
}  # fmt: skip
_VALUE: Final = named(struct(_FIELDS), "connector.mysql.SchemaChangeValue")
_KEY: Final = named(struct({"databaseName": STRING}), "connector.mysql.SchemaChangeKey")
_JDBC_TYPES: Final = {
    "bit": -7, "tinyint": -6, "smallint": 5, "mediumint": 4, "int": 4, "bigint": -5, "float": 6, "double": 8,
    "decimal": 3, "date": 91, "time": 92, "datetime": 93, "timestamp": 2014, "year": 4, "char": 1, "enum": 1, "set": 1,
    "varchar": 12, "text": 12, "binary": -2, "varbinary": -3, "blob": 2004,
}  # fmt: skip


def _column(position: int, column: Column, default: str | None) -> dict[str, Any]:
    kind, members = column.data_type, ["'" + member.replace("'", "''") + "'" for member in column.members]
    length, scale, *_ = *column.arguments, None, None
    if members:
        length = 1 if kind == "enum" else 2 * len(members) - 1
    name = kind.upper() + " UNSIGNED" * column.unsigned
    return dict.fromkeys(_COLUMN) | {
        "name": column.name,
        "jdbcType": _JDBC_TYPES.get(kind[-4:] if kind.endswith(("text", "blob")) else kind, 1111),
        "typeName": name,
        "typeExpression": name,
        "charsetName": column.charset,
        "length": length,
        "scale": scale,
        "position": position,
        "optional": column.nullable,
        "autoIncremented": column.is_auto_increment,
        "generated": column.is_auto_increment,
        "defaultValueExpression": "1970-01-01 00:00:00" if default == NOW else default,
        "enumValues": members or None,
    }


def table_change(change: TableChange, table: Table | None, charset: str | None) -> Json:
    """Return an element of `tableChanges`. `table` is None if it was dropped or is not captured."""
    described = table and {
        "defaultCharsetName": charset,
        "primaryKeyColumnNames": list(table.identity),
        "columns": [
            _column(at, c, change.defaults.get(c.name.lower(), c.default)) for at, c in enumerate(table.layout, 1)
        ],
        "comment": None,
    }
    return {"type": change.kind, "id": '"{}"."{}"'.format(*change.table), "table": described}


def schema_change(config: MySqlConfig, source: Json, ddl: str, changes: list[Json]) -> SourceRecord:
    key = {"databaseName": source["db"]}
    return SourceRecord(
        topic=config.topic_prefix,
        partition=0,
        key=key,
        key_schema=_KEY,
        value={"source": source, "ts_ms": now_ms(), **key, "schemaName": None, "ddl": ddl, "tableChanges": changes},
        value_schema=_VALUE,
        source_partition=config.partition,
    )
