"""Transforms that Kafka does not have: a Python function and an SQL statement."""

from __future__ import annotations

import json
import sqlite3
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from math import isnan
from typing import Annotated, Any, Final

from ottla.connect.access import load_named
from ottla.connect.api import ConnectRecord, DataError, Setting
from ottla.connect.schema import BYTES, FLOAT64, INT64, STRING, Field, Schema, SchemaType, optional
from ottla.connect.settings import parsed_by
from ottla.connect.transform import R, Transform


def _function(place: str) -> Callable[..., Any]:
    """Load `package.module:function`.

    Raises:
        ValueError: It does not exist or is not callable.
    """
    try:
        found = load_named(place)
    except ImportError as error:
        raise ValueError(f"there is no function {place!r}, as package.module:function: {error}") from None
    if not callable(found):
        raise ValueError(f"{place!r} is not a function")
    made: Callable[..., Any] = found
    return made


@dataclass(frozen=True, kw_only=True)
class PythonTransformConfig:
    function: Annotated[
        str, Setting("`package.module:function`, from a record to a record, or to None.", check=parsed_by(_function))
    ]


class PythonTransform(Transform[PythonTransformConfig]):
    """Calls a function for each record. It returns the record, a new one (`record.derive(value=...)`), or None."""

    config_type = PythonTransformConfig

    def __init__(self, config: PythonTransformConfig) -> None:
        super().__init__(config)
        self._call = _function(config.function)

    def apply(self, record: R) -> R | None:
        made = self._call(record)
        if made is not None and not isinstance(made, ConnectRecord):
            raise DataError(f"{self.config.function} returned {type(made).__name__}, which is not a record")
        return made  # type: ignore[return-value]


_TYPES: Final = {int: optional(INT64), float: optional(FLOAT64), str: optional(STRING), bytes: optional(BYTES)}


def _check_statement(statement: str) -> str | None:
    if statement.split(None, 1)[:1] and statement.split(None, 1)[0].upper() == "SELECT":
        return None
    return "it must begin with SELECT"


@dataclass(frozen=True, kw_only=True)
class SqlTransformConfig:
    sql: Annotated[
        str,
        Setting(
            "A SELECT from `record`, whose columns are the fields of the value: "
            "`SELECT *, price * amount AS total FROM record WHERE amount > 0`.",
            check=_check_statement,
        ),
    ]


class SqlTransform(Transform[SqlTransformConfig]):
    """Replaces the value with the row of an SQLite SELECT, and drops the record if there is no row.

    In the query, lists, maps and structs are JSON (`address ->> 'city'`), and decimals are doubles. A column that keeps
    its name and value gets its original type back.
    """

    config_type = SqlTransformConfig

    def __init__(self, config: SqlTransformConfig) -> None:
        super().__init__(config)
        self._database = sqlite3.connect(":memory:", check_same_thread=False)
        weakref.finalize(self, self._database.close)  # transforms have no shutdown hook
        self._columns: dict[str, Schema] = {}
        """The last type of each computed column, used when its value is null."""
        self._schemas: dict[tuple[int, tuple[tuple[str, Schema], ...]], Schema] = {}

    def apply(self, record: R) -> R | None:
        value = record.value
        if value is None:
            return record
        if not isinstance(value, dict):
            raise DataError(f"SqlTransform needs fields, and got {type(value).__name__}")
        names = ['"' + name.replace('"', '""') + '"' for name in value]
        source = ", ".join(f"? AS {name}" for name in names) or "1"
        try:
            cursor = self._database.execute(
                f"WITH record AS (SELECT {source}) {self.config.sql}", [_to_sql(v) for v in value.values()]
            )
            rows = cursor.fetchmany(2)
        except (sqlite3.Error, OverflowError) as error:
            raise DataError(f"SqlTransform: {error}") from None
        if not rows:
            return None
        if len(rows) > 1:
            raise DataError("SqlTransform: the statement returns several rows for one record")
        found = dict(zip([column[0] for column in cursor.description], rows[0], strict=True))
        made = {name: _from_sql(v, value.get(name)) for name, v in found.items()}
        return record.derive(value=made, value_schema=self._schema(record.value_schema, value, made))

    def _schema(self, old: Schema | None, given: dict[str, Any], made: dict[str, Any]) -> Schema | None:
        if old is None or old.type is not SchemaType.STRUCT:
            return None
        fields = []
        for name, value in made.items():
            kept = old.field_schemas.get(name)
            if value is not None and kept is not None and type(value) is type(given.get(name)):
                self._columns.pop(name, None)
            elif value is not None:
                self._columns[name] = _TYPES.get(type(value), optional(STRING))
            schema = self._columns.get(name) or kept or optional(STRING)
            fields.append((name, schema if value is not None or schema.optional else optional(schema)))
        key = id(old), tuple(fields)
        if key not in self._schemas:
            self._schemas[key] = Schema(SchemaType.STRUCT, name=old.name, fields=tuple(Field(*f) for f in fields))
        return self._schemas[key]


def _to_sql(value: Any) -> Any:
    if value is None or isinstance(value, int | float | str | bytes):
        return value
    if isinstance(value, Decimal):  # as text it would compare greater than every number
        return float(value)
    return json.dumps(value, default=str) if isinstance(value, dict | list) else str(value)


def _from_sql(value: Any, old: Any) -> Any:
    """Restore the original value of a column that passed through unchanged."""
    if value is None and isinstance(old, float) and isnan(old):  # SQLite has null in its place
        return old
    return old if old is not None and value == _to_sql(old) else value
