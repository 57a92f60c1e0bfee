"""Blocking queries to PostgreSQL."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import Any, Final

import psycopg
from psycopg.adapt import AdaptersMap, Transformer
from psycopg.sql import SQL, Composable, Identifier, Literal
from psycopg.types.string import TextLoader

from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.changes.envelope import PlainColumn, Row, Table, TableId
from ottla.connect.connectors.changes.task import ServerDown
from ottla.connect.connectors.postgresql.columns import SOURCE, SqlType, column
from ottla.connect.connectors.postgresql.config import PostgresConfig
from ottla.connect.connectors.postgresql.connection import connect
from ottla.connect.connectors.postgresql.pgoutput import Attribute, Relation
from ottla.connect.connectors.postgresql.publication import Publication
from ottla.connect.host_logins import with_libpq_login

_SESSION: Final = (
    "--DateStyle=ISO --TimeZone=UTC --IntervalStyle=postgres --bytea_output=hex --extra_float_digits=3 "
    "--lc_monetary=C --row_security=off --statement_timeout=0 --idle_in_transaction_session_timeout=0 "
    "--client_min_messages=warning"
)
_NEWER_TIMEOUTS: Final = """
    SELECT set_config(name, '0', false) FROM pg_settings
    WHERE name IN ('idle_session_timeout', 'transaction_timeout')"""
_KEY: Final = """
    SELECT attname FROM (
        SELECT i.* FROM pg_index i JOIN pg_class c ON c.oid = indexrelid
        WHERE indrelid = %s AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL
        ORDER BY indisreplident DESC, indisprimary DESC, relname LIMIT 1
    ) i, unnest(indkey) WITH ORDINALITY k(number, place), pg_attribute
    WHERE attrelid = indrelid AND attnum = number AND place <= indnkeyatts ORDER BY place"""
_COLUMNS: Final = """
    SELECT attname, atttypid, atttypmod, attnotnull OR typnotnull,
        CASE attgenerated WHEN '' THEN pg_get_expr(adbin, adrelid) END
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_PRESENT: Final = """
    SELECT nspname, relname, relkind = 'p', attname, atttypid, atttypmod
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
    WHERE c.oid = %s AND attname = ANY(%s)"""
_RESELECT_KEYS: Final = 500
_TYPES: Final = """
    SELECT t.oid, typname, typbasetype, typtypmod,
        CASE WHEN typinput = 'array_in'::regproc AND typdelim = ',' THEN typelem END,
        CASE typtype WHEN 'e' THEN
            ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder) END
    FROM pg_type t WHERE """
_NAME: Final = "SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = %s"
_IS_REWRITTEN: Final = """
    SELECT FROM pg_class WHERE (oid = %s OR oid IN (SELECT relid FROM pg_partition_tree(%s::oid::regclass)))
    AND relfilenode <> pg_relation_filenode(oid)"""
"""In a transaction, the table shows the file of the snapshot's time, and the function the current one."""
_FIRST_USER_OID: Final = 16384
_AS_TEXT: Final = AdaptersMap()
_AS_TEXT.register_loader(0, TextLoader)  # the loader of unknown types, which all types are here


@contextmanager
def explained() -> Iterator[None]:
    try:
        yield
    except psycopg.Error as error:
        message = " ".join(str(error).split())  # libpq gives no SQLSTATE for a failed login
        if "password" in message:
            raise ConfigError("database.password", f"Check database.user and database.password: {message}") from error
        if "walsender" in message or "WAL sender" in message:
            raise ConfigError("database.user", f"database.user needs ALTER ROLE ... REPLICATION: {message}") from error
        if error.sqlstate == "42501":
            remedy = "GRANT SELECT on the tables, and have their owner create the publication in publication.name"
            if "row-level security" in message:
                remedy = "ALTER ROLE ... BYPASSRLS, or exclude the table: the stream has all rows despite the policies"
            raise ConfigError("database.user", f"database.user lacks a privilege: {message}. {remedy}.") from error
        if error.sqlstate == "55006":
            raise ConnectError(f"{message}: give each connector its own slot.name") from error
        kind = ServerDown if isinstance(error, psycopg.OperationalError) and not error.sqlstate else ConnectError
        raise kind(f"PostgreSQL (database.hostname, database.port, database.dbname): {message}") from error


def open_connection(config: PostgresConfig, **more: Any) -> psycopg.Connection[Any]:
    options = dict(
        host=config.database_hostname,
        port=config.database_port,
        dbname=config.database_dbname,
        user=config.database_user,
        sslmode=config.database_sslmode,
        sslrootcert=config.database_sslrootcert,
        sslcert=config.database_sslcert,
        sslkey=config.database_sslkey,
        client_encoding="UTF8",
        options=_SESSION,
        autocommit=True,
        prepare_threshold=None,
        password=config.database_password and config.database_password.reveal(),
        **more,
    )
    connection = connect(**with_libpq_login(options))
    connection.execute(_NEWER_TIMEOUTS)
    return connection


class Database:
    """Queries over one connection in autocommit mode. They raise psycopg's errors, unless they say otherwise."""

    def __init__(self, config: PostgresConfig, connection: psycopg.Connection[Any]) -> None:
        self._config, self._connection = config, connection
        self.publication = Publication(config, self.query)
        self._types: dict[int, Any] = {}
        self.type_names: dict[int, str] = {}
        """The names that the slot sent for types, in case they have been dropped since."""

    def query(self, sql: Any, *parameters: Any) -> list[Any]:
        cursor = self._connection.execute(sql, parameters or None)
        return cursor.fetchall() if cursor.description is not None else []

    def load_types(self) -> None:
        """Cache the types, so that a change can be read after its type has been dropped."""
        self._types = {oid: rest for oid, *rest in self.query(_TYPES + "typrelid = 0")}

    def tables(self) -> list[TableId]:
        return list(self.publication.tables())

    def slots(self) -> list[tuple[int, bool]]:
        """Return the position of the connector's slot and whether it is invalidated, or no row if it does not exist.

        Raises:
            ConfigError: The name is taken. All databases of a server share the names of slots.
        """
        rows = self.query(
            "SELECT (confirmed_flush_lsn - '0/0')::bigint, wal_status = 'lost', database, plugin "
            "FROM pg_replication_slots WHERE slot_name = %s",
            name := self._config.slot_name,
        )
        for _, _, database, plugin in rows:
            if (database, plugin) != (self._config.database_dbname, "pgoutput"):
                owner = f"the database {database} and the plugin {plugin}" if database else "a standby or a backup"
                raise ConfigError("slot.name", f"The slot {name} belongs to {owner}: set another slot.name.")
        return [row[:2] for row in rows]

    def log_end(self) -> int:
        end = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END"
        return int(self.query(f"SELECT {end} - '0/0'")[0][0])

    def _oid(self, table: TableId) -> int | None:
        oid: int | None = self.query("SELECT to_regclass(format('%%I.%%I', %s::text, %s::text))::oid", *table)[0][0]
        return oid

    def describe(self, table: TableId) -> Table[PlainColumn] | None:
        """Return a table's current definition, or None if it does not exist."""
        if (oid := self._oid(table)) is None:
            return None
        return self.logged(Relation(oid, table, True, [Attribute(True, *row[:3]) for row in self.query(_COLUMNS, oid)]))

    def logged(self, relation: Relation, with_nulls: Collection[str] = ()) -> Table[PlainColumn]:
        """Return a table as the slot describes it. Keys, NOT NULL and defaults come from the current catalog.

        Args:
            relation: The slot's description.
            with_nulls: Columns in which a logged row had a null, since their NOT NULL was added later.
        """
        config, key = self._config, tuple(name for (name,) in self.query(_KEY, relation.oid))
        identity = tuple(found.name for found in relation.attributes if found.is_identity)
        if identity and not relation.has_full_identity and set(key) != set(identity):  # the table has changed since
            key = identity
        elif not set(key) <= {found.name for found in relation.attributes}:
            key = ()
        present, layout = {row[0]: row[3:] for row in self.query(_COLUMNS, relation.oid)}, []
        for found in relation.attributes:
            is_required, default = present.get(found.name, (found.name in key, None))
            is_required &= config.schema_constraints or found.name in key
            kind = self._type(found.type_oid, found.modifier)
            nulls = found.name in with_nulls
            layout.append(column(found.name, kind, config, is_required=is_required, default=default, has_nulls=nulls))
        return config.table(relation.table, layout, key, SOURCE)

    def _type(self, oid: int, modifier: int, *, is_array: bool = False) -> SqlType:
        if oid >= _FIRST_USER_OID or oid not in self._types:
            self._types |= {oid: rest for oid, *rest in self.query(_TYPES + "t.oid = %s", oid)}
        name, base, base_modifier, element, labels = self._types.get(oid, (self.type_names.get(oid, ""), 0, 0, 0, None))
        if base:  # a domain
            return self._type(base, base_modifier, is_array=is_array)
        if element and not is_array:
            return self._type(element, modifier, is_array=True)
        return SqlType(name, modifier, is_array, labels)

    def can_chunk(self, table: Table[PlainColumn]) -> bool:
        return bool(table.identity) and not any(table.by_name[name].schema.optional for name in table.identity)

    def resume_key(self, table: Table[PlainColumn], row: Row) -> list[Any]:
        return list(table.identity_of(row))

    def _select(self, table: Table[PlainColumn], after: Sequence[str] | None, condition: str | None) -> Composable:
        if condition and ";" in condition:  # the server would run what follows as further statements
            raise ConnectError("a filter cannot have a semicolon: write chr(59) for one in a string")
        is_partitioned = self.query("SELECT FROM pg_partitioned_table WHERE partrelid = %s", self._oid(table.id))
        names, key = (SQL(", ").join(map(Identifier, each)) for each in (table.by_name, table.identity))
        sql = SQL("SELECT {} FROM {} {} WHERE ({})").format(
            names, SQL("" if is_partitioned else "ONLY"), Identifier(*table.id), SQL(condition or "true")
        )
        if not self.can_chunk(table):
            return sql
        if after and len(after) == len(table.identity):
            sql += SQL(" AND ({}) > ({})").format(key, SQL(", ").join(map(Literal, after)))
        return sql + SQL(" ORDER BY ") + key

    def _texts(self, table: Table[PlainColumn], sql: Any) -> list[Row]:
        found, loader = self._connection.execute(sql).pgresult, Transformer(_AS_TEXT)
        assert found is not None
        loader.set_pgresult(found)
        return loader.load_rows(0, found.ntuples, table.named)

    def read(self, table: Table[PlainColumn], after: list[Any] | None, condition: str | None, limit: int) -> list[Row]:
        """Return the rows after a key, as text and in key order. A failure raises ConnectError."""
        with explained():
            return self._texts(table, self._select(table, after, condition) + SQL(" LIMIT {}").format(limit))

    def read_all(
        self, table: Table[PlainColumn], condition: str | None, after: Sequence[str] | None = None
    ) -> Iterator[list[Row]]:
        """Yield the current rows over a separate connection. A failure raises ConnectError."""
        with explained(), closing(open_connection(self._config)) as connection:
            connection.execute("BEGIN READ ONLY")
            yield from Database(self._config, connection).fetch(table, after, condition)

    def fetch(
        self, table: Table[PlainColumn], after: Sequence[str] | None, condition: str | None = None
    ) -> Iterator[list[Row]]:
        """Yield the rows after a key, as text and in key order. Requires an open transaction."""
        self.query(SQL("DECLARE found CURSOR FOR ") + self._select(table, after, condition))
        while rows := self._texts(table, f"FETCH {self._config.max_batch_size} found"):
            yield rows
        self.query("CLOSE found")

    def are_visible(self, transactions: Collection[int]) -> bool:
        """Return whether queries see these committed transactions. The slot may send a commit before they do."""
        _, end, running = self.query("SELECT pg_current_snapshot()::text")[0][0].split(":")
        hidden = {int(xid) % 2**32 for xid in running.split(",") if xid}  # the slot sends the low 32 bits
        return all(xid not in hidden and (xid - int(end)) % 2**32 >= 2**31 for xid in transactions)

    def reselect(
        self, relation: Relation, table: Table[PlainColumn], names: Collection[str], keys: Sequence[tuple[Any, ...]]
    ) -> dict[tuple[Any, ...], Row]:
        """Return the current rows with these keys, with those of the columns that still have their name and type."""
        present = self.query(_PRESENT, relation.oid, [*names, *table.identity])
        same = {row[3] for row in present if any(row[3:] == each[1:] for each in relation.attributes)}
        if not table.identity or not same > set(table.identity):
            return {}
        table, rows = replace(table, columns=tuple(c for c in table.columns if c.name in same)), list[Row]()
        selected, key = (SQL(", ").join(map(Identifier, each)) for each in (table.by_name, table.identity))
        schema, name, is_partitioned = present[0][:3]
        place = SQL("" if is_partitioned else "ONLY ") + Identifier(schema, name)
        for at in range(0, len(keys), _RESELECT_KEYS):
            parts = (SQL("({})").format(SQL(", ").join(map(Literal, each))) for each in keys[at : at + _RESELECT_KEYS])
            sql = SQL("SELECT {} FROM {} WHERE ({}) IN ({})").format(selected, place, key, SQL(", ").join(parts))
            try:
                rows += self._texts(table, sql)
            except psycopg.errors.InsufficientPrivilege as error:
                raise ConfigError(
                    "database.user",
                    f"An update of {table.id} omits a large value that database.user cannot select ({error}). GRANT "
                    f"SELECT ON {table.id} (BYPASSRLS for policies), or set reselect.unavailable.values=false.",
                ) from error
        return {table.identity_of(row): row for row in rows}

    def current_name(self, oid: int) -> TableId | None:
        return next((TableId(*row) for row in self.query(_NAME, oid)), None)

    def is_unchanged(self, table: TableId, oid: int) -> bool:
        """Lock a table, and return whether the open transaction still sees its rows.

        After ALTER TABLE has rewritten a table, an older snapshot sees it empty.
        """
        self.query(SQL("SELECT FROM {} LIMIT 0").format(Identifier(*table)))
        return self.current_name(oid) == table and not self.query(_IS_REWRITTEN, oid, oid)
