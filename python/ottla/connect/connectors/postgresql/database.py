"""Blocking queries to PostgreSQL."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Identifier, Literal

from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.changes.envelope import PlainColumn, Row, Table, TableId
from ottla.connect.connectors.postgresql.columns import SOURCE, column
from ottla.connect.connectors.postgresql.config import PostgresConfig
from ottla.connect.connectors.postgresql.pgoutput import Attribute, Relation
from ottla.connect.paths import libpq_login

log = logging.getLogger("ottla.connect.postgresql")

_SESSION: Final = (
    "--DateStyle=ISO --TimeZone=UTC --IntervalStyle=postgres --bytea_output=hex --extra_float_digits=3 "
    "--row_security=off --statement_timeout=0 --idle_in_transaction_session_timeout=0"
)
_TABLES: Final = """
    SELECT nspname, relname, c.oid, relreplident = 'f' OR pg_get_replica_identity_index(c.oid) IS NOT NULL
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'r' AND relpersistence = 'p' AND nspname NOT IN ('pg_catalog', 'information_schema')"""
_KEY: Final = """
    SELECT attname FROM (
        SELECT * FROM pg_index WHERE indrelid = %s AND (indisprimary OR indisreplident)
        ORDER BY indisreplident DESC LIMIT 1
    ) i, unnest(indkey) WITH ORDINALITY k(number, place), pg_attribute
    WHERE attrelid = indrelid AND attnum = number AND place <= indnkeyatts ORDER BY place"""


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
            raise ConfigError("database.user", f"database.user lacks a privilege: {message}. {remedy}.") from error
        if error.sqlstate == "55006":
            raise ConnectError(f"{message}: give each connector its own slot.name") from error
        raise ConnectError(f"PostgreSQL (database.hostname, database.port, database.dbname): {message}") from error


def open_connection(config: PostgresConfig, **more: Any) -> psycopg.Connection[Any]:
    return psycopg.connect(
        host=config.database_hostname,
        port=config.database_port,
        dbname=config.database_dbname,
        user=config.database_user,
        sslmode=config.database_sslmode,
        sslrootcert=config.database_sslrootcert,
        sslcert=config.database_sslcert,
        sslkey=config.database_sslkey,
        application_name="ottla",
        client_encoding="UTF8",
        connect_timeout=10,
        keepalives_idle=30,
        tcp_user_timeout=120_000,
        options=_SESSION,
        autocommit=True,
        prepare_threshold=None,
        **libpq_login(config.database_password and config.database_password.reveal()),
        **more,
    )


class Database:
    def __init__(self, config: PostgresConfig, connection: psycopg.Connection[Any]) -> None:
        self._config, self._connection = config, connection

    def query(self, sql: Any, *parameters: Any) -> list[Any]:
        cursor = self._connection.execute(sql, parameters or None)
        return cursor.fetchall() if cursor.description else []

    def _is_published(self) -> bool:
        return bool(self.query("SELECT 1 FROM pg_publication WHERE pubname = %s", self._config.publication_name))

    def check(self) -> None:
        """Raise ConfigError if the server cannot replicate, or if publishing would break the application's writes."""
        if (level := self.query("SHOW wal_level")[0][0]) != "logical":
            remedy = "ALTER SYSTEM SET wal_level = logical, and restart the server"
            raise ConfigError("database.hostname", f"The server's wal_level is {level}: {remedy}.")
        mode = self._config.publication_autocreate_mode
        if mode != "filtered" and self._is_published():
            return
        if mode == "disabled":
            remedy = f"CREATE PUBLICATION {self._config.publication_name} FOR TABLE ..."
            raise ConfigError("publication.name", f"The publication in publication.name does not exist: {remedy}")
        if mode == "filtered" and not self.tables():
            raise ConfigError("table.include.list", "No table matches table.include.list, which takes SCHEMA.TABLE.")
        for schema, name, _, has_identity in self.query(_TABLES):
            if not has_identity and (mode == "all_tables" or self._config.wants(TableId(schema, name))):
                raise ConfigError(
                    "publication.autocreate.mode",
                    f"{schema}.{name} has no primary key, so PostgreSQL would reject every UPDATE and DELETE once it "
                    f"is published. ALTER TABLE {schema}.{name} REPLICA IDENTITY FULL, or exclude it with "
                    "table.exclude.list and publication.autocreate.mode=filtered.",
                )

    def tables(self) -> dict[TableId, int]:
        """Return the captured tables with their OIDs."""
        return {TableId(*row[:2]): row[2] for row in self.query(_TABLES) if self._config.wants(TableId(*row[:2]))}

    def publish(self) -> dict[TableId, int]:
        """Create or update the publication. Return the captured tables that it contains."""
        name, wanted = self._config.publication_name, self.tables()
        if self._config.publication_autocreate_mode == "filtered":
            sql = "ALTER PUBLICATION {} SET TABLE {}" if self._is_published() else "CREATE PUBLICATION {} FOR TABLE {}"
            only = SQL(", ").join(SQL("ONLY ") + Identifier(*table) for table in wanted)
            self.query(SQL(sql).format(Identifier(name), only))
        elif not self._is_published():
            self.query(SQL("CREATE PUBLICATION {} FOR ALL TABLES").format(Identifier(name)))
        rows = self.query(
            "SELECT schemaname, tablename, format('%%I.%%I', schemaname, tablename)::regclass::oid "
            "FROM pg_publication_tables WHERE pubname = %s",
            name,
        )
        published = {TableId(*row[:2]): row[2] for row in rows if self._config.wants(TableId(*row[:2]))}
        for table in wanted.keys() - published.keys():
            log.warning("%s is not read: ALTER PUBLICATION %s ADD TABLE %s", table, name, table)
        return published

    def relation(self, table: TableId, oid: int) -> Relation:
        """Return the table's current definition. Generated columns are omitted, as in pgoutput."""
        rows = self.query(
            "SELECT true, attname, atttypid, atttypmod FROM pg_attribute "
            "WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum",
            oid,
        )
        return Relation(oid, table, True, [Attribute(*row) for row in rows])

    def describe(self, relation: Relation) -> Table[PlainColumn]:
        config, key = self._config, tuple(name for (name,) in self.query(_KEY, relation.oid))
        logged = tuple(found.name for found in relation.attributes if found.is_identity)
        if not relation.has_full_identity and set(key) != set(logged):  # the table has changed since
            key = logged
        elif not set(key) <= set(logged):
            key = ()
        layout = tuple(self._column(found, is_key=found.name in key) for found in relation.attributes)
        wanted = tuple(c for c in layout if c.name in key or config.wants_column(relation.table, c.name))
        return Table(relation.table, wanted, key, config.topic_prefix, SOURCE, layout)

    def _column(self, attribute: Attribute, *, is_key: bool) -> PlainColumn:
        oid, modifier, is_array, name = attribute.type_oid, attribute.modifier, False, ""
        sql = "SELECT typname, typbasetype, typtypmod, typelem, typinput = 'array_in'::regproc AND typdelim = ',' "
        while rows := self.query(sql + "FROM pg_type WHERE oid = %s", oid):
            name, base, base_modifier, element, has_elements = rows[0]
            if base:  # a domain
                oid, modifier = base, base_modifier
            elif has_elements and not is_array:
                oid, is_array = element, True
            else:
                break
        return column(attribute.name, name, modifier, is_array=is_array, is_key=is_key, modes=self._config.modes)

    def read(self, table: Table[PlainColumn], oid: int, after: Sequence[str] | None) -> Iterator[list[Row]]:
        """Yield the rows after a key, as text and in key order. Requires an open transaction."""
        names, key = list(table.by_name), SQL(", ").join(map(Identifier, table.key))
        only = "" if self.query("SELECT 1 FROM pg_partitioned_table WHERE partrelid = %s", oid) else "ONLY"
        sql = SQL("DECLARE found CURSOR FOR SELECT {} FROM {} {}").format(
            SQL(", ").join(map(Identifier, names)), SQL(only), Identifier(*table.id)
        )
        if after:
            sql += SQL(" WHERE ({}) > ({})").format(key, SQL(", ").join(map(Literal, after)))
        self.query(sql + SQL(" ORDER BY ") + key if table.key else sql)
        while (
            found := self._connection.execute(f"FETCH {self._config.max_batch_size} found").pgresult
        ) and found.ntuples:
            yield [
                {
                    name: None if (data := found.get_value(row, at)) is None else data.decode()
                    for at, name in enumerate(names)
                }
                for row in range(found.ntuples)
            ]
        self.query("CLOSE found")
