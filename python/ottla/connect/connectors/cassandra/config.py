"""The configuration of the Cassandra source."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ottla.connect.api import Secret, Setting
from ottla.connect.connectors.certificates import check_certificates
from ottla.connect.connectors.changes.config import ChangesConfig, names
from ottla.connect.paths import local_path


@dataclass(frozen=True, kw_only=True)
class CassandraConfig(ChangesConfig):
    cdc_raw_directory: Annotated[
        str, Setting("The node's cdc_raw_directory, as a path on the worker.", paths=local_path)
    ]
    cassandra_host: Annotated[str, Setting("The CQL address of the same node.")] = "127.0.0.1"
    cassandra_port: Annotated[int, Setting("The CQL port.", minimum=1, maximum=65535)] = 9042
    cassandra_username: Annotated[str | None, Setting("A role with SELECT on the tables and system_views.")] = None
    cassandra_password: Annotated[Secret | None, Setting("The role's password.")] = None
    cassandra_ssl_ca: Annotated[
        str | None,
        Setting("Enables TLS and trusts the certificates in this file.", check=check_certificates, paths=local_path),
    ] = None
    table_include_list: Annotated[str | None, names("The tables with cdc=true to read, as KEYSPACE.TABLE")] = None
    table_exclude_list: Annotated[str | None, names("The tables to exclude")] = None
    snapshot_consistency: Annotated[
        str, Setting("The consistency level of the snapshot.", choices=("ONE", "LOCAL_QUORUM", "QUORUM", "ALL"))
    ] = "LOCAL_QUORUM"
    commit_log_delete: Annotated[
        bool, Setting("Delete segments once they are committed. Cassandra rejects writes when the directory is full.")
    ] = True
