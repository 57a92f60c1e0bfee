"""The configuration of the PostgreSQL source, with Debezium's names."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Annotated

from ottla.connect.api import Secret, Setting
from ottla.connect.connectors.changes.config import LogConfig, names
from ottla.connect.connectors.changes.types import Modes
from ottla.connect.paths import libpq_root_certificate, libpq_sockets, library_path


def _check_name(text: str) -> str | None:
    return None if re.fullmatch("[a-z0-9_]{1,63}", text) else "Expected up to 63 lower-case letters, digits and _"


@dataclass(frozen=True, kw_only=True)
class PostgresConfig(LogConfig):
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
    slot_failover: Annotated[bool, Setting("Let standbys synchronize the slot, from PostgreSQL 17 on.")] = False
    publication_name: Annotated[str, Setting("The publication to follow.", check=_check_name)] = "dbz_publication"
    publication_autocreate_mode: Annotated[
        str,
        Setting(
            "all_tables: create a missing publication for all tables, as a superuser. filtered: set it to the captured "
            "tables at each start. no_tables: create an empty one. disabled: it has to exist.",
            choices=("all_tables", "filtered", "no_tables", "disabled"),
        ),
    ] = "all_tables"
    schema_include_list: Annotated[str | None, names("The schemas to read")] = None
    schema_exclude_list: Annotated[str | None, names("The schemas to exclude")] = None
    publish_via_partition_root: Annotated[
        bool, Setting("Create the publication so that changes of partitions carry the name of their root table.")
    ] = False
    interval_handling_mode: Annotated[
        str, Setting("Intervals as microseconds or in ISO 8601.", choices=("numeric", "string"))
    ] = "numeric"
    hstore_handling_mode: Annotated[str, Setting("How hstore is written.", choices=("json", "map"))] = "json"
    money_fraction_digits: Annotated[int, Setting("The scale of the type money.", minimum=0)] = 2
    include_unknown_datatypes: Annotated[
        bool, Setting("Write types that Debezium does not know as the bytes of their text, instead of as strings.")
    ] = False
    reselect_unavailable_values: Annotated[
        bool,
        Setting(
            "Select the large values that an update did not change from the table, instead of writing "
            "unavailable.value.placeholder. True by default under Ottla's connector names."
        ),
    ] = False
    message_prefix_include_list: Annotated[str | None, names("The prefixes of logical messages to write")] = None
    message_prefix_exclude_list: Annotated[str | None, names("The prefixes of logical messages to exclude")] = None

    @property
    def modes(self) -> Modes:
        return replace(
            super().modes,
            interval=self.interval_handling_mode,
            hstore=self.hstore_handling_mode,
            money_scale=self.money_fraction_digits,
            is_unknown_binary=self.include_unknown_datatypes,
        )
