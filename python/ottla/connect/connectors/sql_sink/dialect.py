"""SQL statements for PostgreSQL and MySQL. The drivers use `%s` placeholders, so a literal `%` is doubled."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ottla.connect.connectors.sql_sink.rows import SCALE_MAX, Cell, Write

UINT64_MAX: Final = 2**64 - 1
_TYPES: Final = {  # PostgreSQL, MySQL
    "boolean": ("BOOLEAN", "BOOLEAN"),
    "int8": ("SMALLINT", "TINYINT"),
    "int16": ("SMALLINT", "SMALLINT"),
    "int32": ("INT", "INT"),
    "int64": ("BIGINT", "BIGINT"),
    "float": ("REAL", "FLOAT"),
    "double": ("DOUBLE PRECISION", "DOUBLE"),
    "decimal": ("NUMERIC", "DECIMAL(65,{scale})"),
    "string": ("TEXT", "LONGTEXT CHARACTER SET utf8mb4"),
    "bytes": ("BYTEA", "LONGBLOB"),
    "bits": ("BIT VARYING", "LONGBLOB"),
    "date": ("DATE", "DATE"),
    "time": ("TIME", "TIME(6)"),
    "timestamp": ("TIMESTAMP", "DATETIME(6)"),
    "zoned": ("TIMESTAMPTZ", "DATETIME(6)"),
    "json": ("JSONB", "JSON"),
    "untyped": ("TEXT", "LONGTEXT CHARACTER SET utf8mb4"),
    # PostgreSQL's JSONB has no NUL, and MySQL's JSON rounds numbers of more than 64 bits.
    "companion": ("JSON", "LONGTEXT CHARACTER SET utf8mb4"),
    "uuid": ("UUID", "CHAR(36)"),
}


@dataclass(frozen=True)
class Dialect:
    is_mysql: bool
    key_collation: str = ""
    """MySQL's collation for keys. The default would treat "a", "A" and "ä" as the same key."""

    def quote(self, *parts: str) -> str:
        mark = "`" if self.is_mysql else '"'
        return ".".join(mark + part.replace(mark, mark * 2).replace("%", "%%") + mark for part in parts)

    def table(self, name: str) -> str:
        return self.quote(*name.split("."))

    def column(self, name: str, cell: Cell, *, is_key: bool = False) -> str:
        kind = _TYPES[cell.kind][self.is_mysql].format(scale=min(max(cell.scale, 0), SCALE_MAX))
        if cell.kind == "bits" and self.is_mysql and cell.scale <= 64:
            kind = f"BIT({cell.scale})"
        if is_key and self.is_mysql:
            text = f"VARCHAR(255) COLLATE {self.key_collation}"
            kind = {"string": text, "untyped": text, "bytes": "VARBINARY(1024)"}.get(cell.kind, kind)
        return f"{self.quote(name)} {kind}"

    def retype(self, table: str, name: str, cell: Cell, *, is_key: bool, was_bytes: bool = False) -> str:
        """Return the statement that gives a column the type of a cell."""
        if self.is_mysql:
            return f"ALTER TABLE {self.table(table)} MODIFY {self.column(name, cell, is_key=is_key)}"
        using = f" USING convert_from({self.quote(name)}, 'UTF8')" if was_bytes else ""
        return f"ALTER TABLE {self.table(table)} ALTER {self.quote(name)} TYPE {_TYPES[cell.kind][0]}{using}"

    def create(self, write: Write) -> str:
        parts = [self.column(name, cell, is_key=True) for name, cell in write.key.items()]
        parts += [self.column(name, cell) for name, cell in write.values.items() if cell.kind]
        if write.key:
            parts.append(f"PRIMARY KEY ({', '.join(map(self.quote, write.key))})")
        return f"CREATE TABLE IF NOT EXISTS {self.table(write.table)} ({', '.join(parts)})"

    def search(self, write: Write) -> str:
        """Return a query for a row with a write's values. It takes the non-null `write.parameters`."""
        cells = (*write.values.items(), *write.key.items())
        conditions = [self.quote(name) + (" IS NULL" if cell.value is None else " = %s") for name, cell in cells]
        return f"SELECT 1 FROM {self.table(write.table)} WHERE {' AND '.join(conditions)} LIMIT 1"

    def statement(self, write: Write, *, has_other_keys: bool = False) -> str:
        """Return the statement whose placeholders match `write.parameters`.

        MySQL's upsert updates a row that matches in any unique index. With `has_other_keys`, it fails instead unless
        that row has the write's key. An expression can raise no custom error, so it overflows `UINT64_MAX`.
        """
        table, key, values = self.table(write.table), [*map(self.quote, write.key)], [*map(self.quote, write.values)]
        where = " AND ".join(f"{name} = %s" for name in key) or "TRUE"
        if write.action == "DELETE":
            return f"DELETE FROM {table} WHERE {where}"
        if write.action == "UPDATE":
            return f"UPDATE {table} SET {', '.join(f'{name} = %s' for name in values)} WHERE {where}"
        insert = f"INSERT INTO {table} ({', '.join(values + key)}) VALUES ({', '.join(['%s'] * len(values + key))})"
        if write.action == "INSERT":
            return insert
        if self.is_mysql:
            assignments = [f"{name} = VALUES({name})" for name in values or key]
            if has_other_keys:
                is_same = " AND ".join(f"{name} <=> VALUES({name})" for name in key)
                assignments.insert(0, f"{key[0]} = IF({UINT64_MAX} + (NOT ({is_same})), {key[0]}, {key[0]})")
            return f"{insert} ON DUPLICATE KEY UPDATE {', '.join(assignments)}"
        changes = ", ".join(f"{name} = EXCLUDED.{name}" for name in values or key)
        return f"{insert} ON CONFLICT ({', '.join(key)}) DO UPDATE SET {changes}"
