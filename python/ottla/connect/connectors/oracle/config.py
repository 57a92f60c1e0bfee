"""The configuration of the Oracle source, with Debezium's names where they exist."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ottla.connect.api import ConfigError, Secret, Setting
from ottla.connect.connectors.changes.config import TablesConfig, is_listed, names
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.paths import oracle_paths


@dataclass(frozen=True, kw_only=True)
class OracleConfig(TablesConfig):
    database_hostname: Annotated[str, Setting("The server's host name.", paths=oracle_paths)] = "localhost"
    database_port: Annotated[int, Setting("The server's port.", minimum=1, maximum=65535)] = 1521
    database_dbname: Annotated[
        str, Setting("The service name. For LogMiner in a container database, use the root's.", paths=oracle_paths)
    ] = ""
    database_url: Annotated[
        Secret | None,
        Setting("A connect string that replaces hostname, port and dbname; tcps:// for TLS.", paths=oracle_paths),
    ] = None
    database_pdb_name: Annotated[str | None, Setting("The pluggable database that holds the tables.")] = None
    database_user: Annotated[str, Setting("The user. `ottla connect doctor oracle` lists the grants.")]
    database_password: Annotated[Secret, Setting("The user's password.")]
    schema_include_list: Annotated[str | None, names("The schemas to read")] = None
    schema_exclude_list: Annotated[str | None, names("The schemas to exclude")] = None
    capture_mode: Annotated[
        str,
        Setting(
            "logminer: every change, from the redo logs. column: rows whose poll.column has grown. rowscn: rows whose "
            "ORA_ROWSCN has grown. Polling sees no deletions.",
            choices=("logminer", "column", "rowscn"),
        ),
    ] = "logminer"
    poll_column: Annotated[str, Setting("A NOT NULL number or time that grows with each change of a row.")] = ""
    poll_interval_ms: Annotated[int, Setting("The pause between polls once all rows are read.", minimum=1)] = 1_000
    poll_delay_ms: Annotated[
        int, Setting("Minimum age of poll.column before a row is read. Set it to the longest transaction.", minimum=0)
    ] = 5_000
    log_mining_batch_size_max: Annotated[int, Setting("Maximum number of SCNs mined at a time.", minimum=1)] = 100_000

    def __post_init__(self) -> None:
        if not self.database_dbname and not self.database_url:
            raise ConfigError("database.dbname", "Set database.dbname to the service's name, or set database.url")
        if self.capture_mode == "column" and not self.poll_column:
            raise ConfigError("poll.column", "capture.mode=column needs poll.column")
        if self.capture_mode != "logminer" and self.snapshot_mode not in ("initial", "always"):
            raise ConfigError("snapshot.mode", "Polling begins with all rows: snapshot.mode must be initial or always")

    @property
    def dsn(self) -> str:
        if self.database_url:
            return self.database_url.reveal().removeprefix("jdbc:oracle:thin:@")
        return f"{self.database_hostname}:{self.database_port}/{self.database_dbname}"

    @property
    def mines(self) -> bool:
        return self.capture_mode == "logminer" and self.snapshot_mode != "initial_only"

    def wants(self, table: TableId) -> bool:
        return is_listed(table.database, self.schema_include_list, self.schema_exclude_list) and super().wants(table)
