"""The publication, which decides whose changes a replication slot sends.

PostgreSQL rejects UPDATE and DELETE on a published table that has no replica identity. If the database has such a
table, the connector therefore lists the captured tables instead of publishing all. Those without an identity go into a
second publication, `NAME_inserts`, that publishes only INSERT and TRUNCATE.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from psycopg.sql import SQL, Identifier

from ottla.connect.api import ConfigError
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.postgresql.config import PostgresConfig

log = logging.getLogger("ottla.connect.postgresql")

_TABLES: Final = """
    SELECT nspname, relname, c.oid, relkind = 'p', has_table_privilege(c.oid, 'SELECT'),
        ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid) WHERE relid <> c.oid),
        NOT EXISTS (
            SELECT FROM pg_class leaf
            WHERE leaf.oid = ANY(ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)) || c.oid) AND leaf.relkind = 'r'
            AND leaf.relreplident <> 'f' AND pg_get_replica_identity_index(leaf.oid) IS NULL)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND relpersistence = 'p' AND nspname NOT IN ('pg_catalog', 'information_schema')"""
_LISTED: Final = """
    SELECT prrelid, r.oid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid WHERE pubname = ANY(%s)"""
_ENTRIES: Final = """
    SELECT prrelid, r.oid, coalesce(to_jsonb(r) ->> 'prqual', to_jsonb(r) ->> 'prattrs') IS NULL
    FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid WHERE pubname = %s"""
"""Each listed table, its entry, and whether all rows and columns are published. Filters exist from version 15 on."""
_PUBLISHED: Final = "SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = ANY(%s)"


class _Table(NamedTuple):
    oid: int
    is_partitioned: bool
    is_readable: bool
    ancestors: list[int]
    has_identity: bool


class Publication:
    """The connector's publications. `query` runs a statement with parameters and returns its rows."""

    def __init__(self, config: PostgresConfig, query: Callable[..., list[Any]]) -> None:
        self._config, self._query, self._warned = config, query, dict[TableId, str]()
        self._name, self._inserts = config.publication_name, config.publication_name[:55] + "_inserts"

    def names(self) -> list[str]:
        """Return the names of the publications that exist."""
        found = dict(self._query("SELECT pubname, puballtables FROM pg_publication"))
        if self._name not in found:
            return []
        return [self._name, self._inserts] if self._inserts in found and not found[self._name] else [self._name]

    def _all(self) -> dict[TableId, _Table]:
        return {TableId(*row[:2]): _Table(*row[2:]) for row in self._query(_TABLES)}

    def _wanted(self) -> dict[TableId, _Table]:
        return {name: table for name, table in self._all().items() if self._config.wants(name)}

    def check(self) -> None:
        """Raise ConfigError if the server cannot replicate, or if publishing would break the application's writes."""
        if (level := self._query("SHOW wal_level")[0][0]) != "logical":
            remedy = "ALTER SYSTEM SET wal_level = logical, and restart the server"
            raise ConfigError("database.hostname", f"The server's wal_level is {level}: {remedy}.")
        mode, names, wanted = self._config.publication_autocreate_mode, self.names(), self._wanted()
        if mode == "disabled" and not names:
            remedy = f"CREATE PUBLICATION {self._name} FOR TABLE ..."
            raise ConfigError("publication.name", f"The publication in publication.name does not exist: {remedy}")
        if mode == "filtered" and not wanted:
            raise ConfigError("table.include.list", "No table matches table.include.list, which takes SCHEMA.TABLE.")
        # Before PostgreSQL 18, a replication slot cannot use a publication that was created after the slot's position.
        for name in (name for name, table in wanted.items() if not table.has_identity):
            if mode == "filtered" and len(names) == 1:
                raise ConfigError(
                    "table.include.list",
                    f"{name} has no primary key, so PostgreSQL would reject every UPDATE and DELETE once it is "
                    f"published. ALTER TABLE {name} REPLICA IDENTITY FULL, or exclude it with table.exclude.list.",
                )

    @property
    def is_for_all_tables(self) -> bool:
        return bool(self._query("SELECT FROM pg_publication WHERE pubname = %s AND puballtables", self._name))

    @property
    def _is_managed(self) -> bool:
        """Whether the connector lists the tables: on request, or in place of FOR ALL TABLES."""
        mode = self._config.publication_autocreate_mode
        return mode == "filtered" or (mode == "all_tables" and len(self.names()) == 2)

    def create(self) -> None:
        """Create the publications unless they exist."""
        if self.names():
            return
        mode, via_root = self._config.publication_autocreate_mode, self._config.publish_via_partition_root
        considered = {"all_tables": self._all, "filtered": self._wanted}.get(mode, dict)()
        has_keyless = not all(table.has_identity for table in considered.values())
        scope = "FOR ALL TABLES" if mode == "all_tables" and not has_keyless else ""
        options = f"publish_via_partition_root = {via_root}"
        statements = [f'CREATE PUBLICATION "{self._name}" {scope} WITH ({options})']
        statements.append(f'DROP PUBLICATION IF EXISTS "{self._inserts}"')
        if has_keyless:
            statements.append(f"CREATE PUBLICATION \"{self._inserts}\" WITH (publish = 'insert, truncate', {options})")
        self._query("; ".join(statements))

    def update(self, last_entry: int | None, *, keeps_others: bool = False) -> tuple[list[TableId], int | None]:
        """Make listed publications hold the captured tables.

        Args:
            last_entry: What an earlier call returned. The tables that were added after that call count as added, since
                a crash may have followed before their snapshots were stored.
            keeps_others: Leave tables that are not captured, which another connector would add again and again.

        Returns:
            The tables that were added, and the highest OID of the publications' entries, if they are listed.
        """
        if not self._is_managed:
            return ([], None) if self.is_for_all_tables else self._added_by_owner(last_entry)
        everything, statements, names = self._all(), [], self.names()
        added, earlier = list[TableId](), set[int]()
        for name in names:
            listed = dict(self._query(_LISTED, [name]))
            known = {oid for oid, entry in listed.items() if last_entry is None or entry <= last_entry}
            earlier |= known
            for table_id, table in everything.items():
                is_wanted, is_kept = self._config.wants(table_id), keeps_others and table.oid in listed
                belongs = (is_wanted or is_kept) and table.has_identity == (name == self._name)
                if belongs != (table.oid in listed):
                    sql = SQL("ALTER PUBLICATION {} {} TABLE ONLY {}")
                    statements.append(
                        sql.format(Identifier(name), SQL("ADD" if belongs else "DROP"), Identifier(*table_id))
                    )
                if belongs and is_wanted and table.oid not in known:
                    added.append(table_id)
        if statements:
            self._query(SQL("; ").join(statements))
        last_entry = max((entry for _, entry in self._query(_LISTED, names)), default=0)
        # Omit new partitions of tables that were already published: their changes were captured from the start.
        return [table for table in added if earlier.isdisjoint(everything[table].ancestors)], last_entry

    def _added_by_owner(self, last_entry: int | None) -> tuple[list[TableId], int]:
        """Like `update`, for a publication that the connector does not alter."""
        entries = self._query(_ENTRIES, self._name)
        newest = max((entry for _, entry, _ in entries), default=0)
        if last_entry is None or newest <= last_entry or not self._config.takes_snapshot:
            return [], newest
        # A snapshot would reveal what a row filter or a column list withholds.
        new = {oid for oid, entry, is_whole in entries if entry > last_entry and is_whole}
        others, added = {oid for oid, _, _ in entries} - new, []
        published = {TableId(*row) for row in self._query(_PUBLISHED, [self._name])}
        for name, table in self._wanted().items():
            lineage = {table.oid, *table.ancestors}
            if name in published and lineage & new and not lineage & others:
                if table.is_readable:
                    added.append(name)
                else:
                    log.warning("%s was published, but its earlier rows are not read: database.user lacks SELECT", name)
        return added, newest

    def tables(self, *, warns: bool = False) -> dict[TableId, int]:
        """Return the OIDs of the tables to snapshot. Each row of a partitioned table is in only one of them."""
        wanted, names, via_root = self._wanted(), self.names(), self._config.publish_via_partition_root
        if names:
            published = {TableId(*row) for row in self._query(_PUBLISHED, names)} & wanted.keys()
        else:
            published = {
                n for n, table in wanted.items() if not (table.ancestors if via_root else table.is_partitioned)
            }
        oids, found = {table.oid for table in wanted.values()}, {name: wanted[name].oid for name in published}
        covered = {oid for name in published for oid in wanted[name].ancestors}
        for name, table in wanted.items():
            if name in published:
                problem = "" if table.has_identity or len(names) < 2 else _KEYLESS
            elif table.oid in covered or not oids.isdisjoint(table.ancestors):
                continue
            else:
                problem = _PARTITIONED if table.is_partitioned or table.ancestors else _UNPUBLISHED
                found |= {name: table.oid} if table.is_readable else {}
            if warns and problem != self._warned.get(name, ""):
                self._warned[name] = problem
                if problem:
                    log.warning(problem, {"table": name, "publication": self._name})
        return found


_KEYLESS: Final = (
    "updates and deletions in %(table)s are not captured, since it has no primary key: "
    "ALTER TABLE %(table)s REPLICA IDENTITY FULL"
)
_PARTITIONED: Final = (
    "changes of %(table)s are not captured: list the table under whose name %(publication)s publishes them. That is "
    "the root table after ALTER PUBLICATION %(publication)s SET (publish_via_partition_root), and else each partition"
)
_UNPUBLISHED: Final = "changes of %(table)s are not captured: ALTER PUBLICATION %(publication)s ADD TABLE %(table)s"
