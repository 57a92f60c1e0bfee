"""The configuration of the MySQL and MariaDB connectors, with Debezium's names."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Annotated, Final

from ottla.connect.api import Json, Secret, Setting
from ottla.connect.connectors.certificates import check_certificates
from ottla.connect.connectors.changes.config import LogConfig, is_listed, names
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.types import Modes
from ottla.connect.paths import local_path

_SYSTEM: Final = frozenset({"mysql", "information_schema", "performance_schema", "sys"})


@dataclass(frozen=True, kw_only=True)
class MySqlConfig(LogConfig):
    database_hostname: Annotated[str, Setting("The server's host name.", group="Connection")] = "localhost"
    database_port: Annotated[int, Setting("The server's port.", group="Connection", minimum=1, maximum=65535)] = 3306
    database_user: Annotated[
        str, Setting("A user with SELECT, REPLICATION SLAVE and REPLICATION CLIENT.", group="Connection")
    ]
    database_password: Annotated[Secret, Setting("The user's password.", group="Connection")] = field(
        default=Secret("")
    )
    database_ssl_mode: Annotated[
        str,
        Setting(
            "Whether the connection is encrypted, and how the server is verified.",
            group="Connection",
            choices=("disabled", "preferred", "required", "verify_ca", "verify_identity"),
        ),
    ] = "preferred"
    database_ssl_ca: Annotated[
        str | None,
        Setting(
            "A PEM file with the trusted CA certificates.",
            group="Connection",
            check=check_certificates,
            paths=local_path,
        ),
    ] = None
    database_server_id: Annotated[
        int | None,
        Setting("The connector's server id, unique among the server's replicas. Random if not set.", minimum=1),
    ] = None
    database_include_list: Annotated[str | None, names("The databases to read")] = None
    database_exclude_list: Annotated[str | None, names("The databases to exclude")] = None
    include_schema_changes: Annotated[bool, Setting("Write DDL statements to the topic PREFIX.")] = True
    schema_history_internal_store_only_captured_tables_ddl: Annotated[
        bool, Setting("Write only the DDL statements of captured tables.")
    ] = False
    bigint_unsigned_handling_mode: Annotated[
        str,
        Setting(
            "BIGINT UNSIGNED as int64, which rejects values from 2^63, or as a decimal.", choices=("long", "precise")
        ),
    ] = "long"

    @property
    def modes(self) -> Modes:
        return replace(super().modes, is_unsigned_precise=self.bigint_unsigned_handling_mode == "precise")

    def wants_database(self, name: str) -> bool:
        return name not in _SYSTEM and is_listed(name, self.database_include_list, self.database_exclude_list)

    def selects(self, table: TableId, lists: Json) -> bool:
        return table.database not in _SYSTEM and super().selects(table, lists)
