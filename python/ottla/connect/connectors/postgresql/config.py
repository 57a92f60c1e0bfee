"""The configuration of the PostgreSQL source, with Debezium's names."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Annotated

from ottla.connect.api import Secret, Setting
from ottla.connect.connectors.changes.config import TablesConfig, is_listed, names
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.paths import libpq_root_certificate, libpq_sockets, library_path


def _check_name(text: str) -> str | None:
    return None if re.fullmatch("[a-z0-9_]{1,63}", text) else "Expected up to 63 lower-case letters, digits and _"


@dataclass(frozen=True, kw_only=True)
class PostgresConfig(TablesConfig):
    database_hostname: Annotated[str, Setting("The server's host name.", paths=libpq_sockets)] = "localhost"
    database_port: Annotated[int, Setting("The server's port.", minimum=1, maximum=65535)] = 5432
    database_dbname: Annotated[str, Setting("The database to read.")]
    database_user: Annotated[str, Setting("A user with REPLICATION, and SELECT on the tables.")]
    database_password: Annotated[Secret | None, Setting("The user's password.")] = None
    database_sslmode: Annotated[
        str, Setting("libpq's sslmode.", choices=("disable", "allow", "prefer", "require", "verify-ca", "verify-full"))
    ] = "prefer"
    database_sslrootcert: Annotated[
        str | None, Setting("The trusted certificates, a PEM file.", paths=libpq_root_certificate)
    ] = None
    database_sslcert: Annotated[str | None, Setting("The client's certificate, a PEM file.", paths=library_path)] = None
    database_sslkey: Annotated[str | None, Setting("The client's key, a PEM file.", paths=library_path)] = None
    plugin_name: Annotated[str, Setting("The output plugin.", choices=("pgoutput",))] = "pgoutput"
    slot_name: Annotated[str, Setting("The replication slot: one for each connector.", check=_check_name)] = "debezium"
    publication_name: Annotated[str, Setting("The publication to follow.", check=_check_name)] = "dbz_publication"
    publication_autocreate_mode: Annotated[
        str,
        Setting(
            "all_tables: create a missing publication for all tables, as a superuser. filtered: set it to the captured "
            "tables at each start. disabled: it has to exist.",
            choices=("all_tables", "filtered", "disabled"),
        ),
    ] = "all_tables"
    schema_include_list: Annotated[str | None, names("The schemas to read")] = None
    schema_exclude_list: Annotated[str | None, names("The schemas to exclude")] = None

    def wants(self, table: TableId) -> bool:
        return is_listed(table.database, self.schema_include_list, self.schema_exclude_list) and super().wants(table)
