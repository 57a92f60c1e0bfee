"""Changes of columns that give existing rows other values. The slot reports none of them, so the catalog is compared.

The source offset has a digest of each captured column, to detect the changes that are made while the task is stopped.
"""

from __future__ import annotations

import json
import logging
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from ottla.connect.api import Json
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.postgresql.config import PostgresConfig
from ottla.connect.connectors.postgresql.pgoutput import Relation

log = logging.getLogger("ottla.connect.postgresql")

COLUMNS_BYTES_MAX = 65_536
"""The size of the digests in an offset, which an exactly-once task writes with each poll."""
_COLUMNS: Final = """
    SELECT c.oid::text, nspname, relname, files, filled, names, kinds,
        CASE WHEN NOT has_any_column_privilege(c.oid, 'SELECT') THEN 'database.user lacks SELECT' WHEN EXISTS (
            SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
            WHERE pubname = %s AND (prrelid = c.oid OR prrelid IN (SELECT relid FROM pg_partition_ancestors(c.oid)))
            AND coalesce(to_jsonb(r) ->> 'prqual', to_jsonb(r) ->> 'prattrs') IS NOT NULL
        ) THEN 'its publication has a filter' ELSE '' END
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (
        SELECT ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)) || c.oid AS tree) t, LATERAL (
        SELECT sum(relfilenode::bigint)::text AS files FROM pg_class WHERE oid = ANY(tree)) f, LATERAL (
        SELECT ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = ANY(tree) AND atthasmissing) filled) m, LATERAL (
        SELECT array_agg(attname ORDER BY attnum) AS names, array_agg(CASE WHEN attisdropped THEN NULL
            WHEN typname IN ('int2', 'int4', 'int8') THEN 'int' WHEN typcategory = 'S' THEN 'text'
            ELSE atttypid || ' ' || (atttypmod & 2047) END ORDER BY attnum) AS kinds
        FROM pg_attribute LEFT JOIN pg_type y ON y.oid = atttypid WHERE attrelid = c.oid AND attnum > 0) a
    WHERE c.oid = ANY(%s::oid[]) ORDER BY c.oid"""
"""`atthasmissing` marks a column that was added with a constant default, until the table is rewritten into new `files`.

A volatile default does that at once. A column's kind omits what only widens it. That of a dropped column is null.
"""
_TOO_MANY: Final = (
    "the offset cannot hold the columns of %d tables, so a migration is not noticed while the task is stopped: "
    "divide the tables among several connectors"
)
Digests = dict[str, list[str]]
"""By the OID of a table: its files, and then the digest of each column by its number."""


class Migration(NamedTuple):
    """Columns whose values no record has. `obstacle` says why the table must not be read again, if so."""

    table: TableId
    names: list[str]
    obstacle: str


class Columns:
    """The captured columns that the records have, or will have after the queued snapshots."""

    def __init__(self, config: PostgresConfig, query: Callable[..., list[Any]], offset: Json) -> None:
        self._config, self._query = config, query
        self._known: Digests = json.loads(zlib.decompress(b64decode(offset["columns"]))) if "columns" in offset else {}
        self.offset = {"columns": offset["columns"]} if self._known and config.snapshot_on_column_change else {}
        self._logged: dict[str, list[set[str]]] = {}
        """For the tables without digests, such as new ones: the names that their changes had."""
        self._tables: list[Any] = []

    def on_relation(self, relation: Relation) -> None:
        if (oid := str(relation.oid)) not in self._known:
            self._logged.setdefault(oid, []).append({attribute.name for attribute in relation.attributes})

    def read(self, oids: Iterable[int]) -> bool:
        """Read the catalog for `accept`, and return whether these tables have changed."""
        self._tables = self._query(_COLUMNS, self._config.publication_name, list(oids))
        return self._compare()[0] != self._known

    def accept(self) -> list[Migration]:
        """Make `offset` cover what `read` has found, and return the tables whose records lack values."""
        (digests, migrations), is_first = self._compare(), not self._known
        self._known, self._logged = digests, {oid: seen for oid, seen in self._logged.items() if oid not in digests}
        if self._config.snapshot_on_column_change:
            text = b64encode(zlib.compress(json.dumps(digests).encode())).decode()
            if len(text) > COLUMNS_BYTES_MAX and (self.offset or is_first):
                log.warning(_TOO_MANY, len(digests))
            self.offset = {"columns": text} if len(text) <= COLUMNS_BYTES_MAX else {}
        return migrations

    def _compare(self) -> tuple[Digests, list[Migration]]:
        digests, migrations = Digests(), []
        for oid, schema, relation, files, filled, names, kinds, obstacle in self._tables:
            # A table's first file is named after its OID.
            table, (old_files, *old) = TableId(schema, relation), self._known.get(oid, [oid])
            digests[oid], changed = [files], []
            for name, kind, before in zip_longest(names or (), kinds or (), old):
                if not (kind and self._config.wants_column(table, name)):
                    digests[oid].append(before or "")
                    continue
                digests[oid].append(digest := f"{zlib.crc32(f'{name} {kind}'.encode()):x}")
                is_filled = name in filled or files != old_files
                if old:  # a new column may also take the name of a dropped one, whose values the records have
                    is_changed = digest != before and (is_filled or before is not None or digest in old)
                else:
                    earlier = (seen for seen in self._logged.get(oid, ()) if name not in seen)
                    is_changed = any(is_filled or not seen.issubset(names) for seen in earlier)
                changed += [name] * is_changed
            if changed:
                migrations.append(Migration(table, changed, obstacle))
        return digests, migrations
