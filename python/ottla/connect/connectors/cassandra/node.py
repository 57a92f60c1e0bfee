"""Blocking CQL queries to a Cassandra node."""

from __future__ import annotations

import logging
import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from cassandra import AuthenticationFailed, ConsistencyLevel, DriverException, Unauthorized, type_codes
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile, NoHostAvailable
from cassandra.cqltypes import LongType
from cassandra.metadata import protect_name
from cassandra.policies import WhiteListRoundRobinPolicy
from cassandra.protocol import ProtocolHandler, ResultMessage
from cassandra.query import SimpleStatement, tuple_factory

from ottla._auth.tls import client_context
from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.cassandra.commit_log import Layout
from ottla.connect.connectors.cassandra.config import CassandraConfig
from ottla.connect.connectors.cassandra.values import PROTOCOL
from ottla.connect.connectors.changes.config import is_listed
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.task import ServerDown

log = logging.getLogger("ottla.connect.cassandra")


class _Result(ResultMessage):  # type: ignore[misc]
    """A result that keeps timestamps as Unix milliseconds, since `datetime` cannot represent all of them."""

    type_codes = ResultMessage.type_codes | {type_codes.DateType: LongType}


class _Handler(ProtocolHandler):  # type: ignore[misc]
    message_types_by_opcode = ProtocolHandler.message_types_by_opcode | {_Result.opcode: _Result}


@contextmanager
def explained() -> Iterator[None]:
    try:
        yield
    except Unauthorized as error:
        remedy = "GRANT SELECT on the tables and on system_views.settings"
        raise ConfigError("cassandra.username", f"cassandra.username needs {remedy}: {error}") from error
    except (NoHostAvailable, DriverException) as error:
        if any(isinstance(e, AuthenticationFailed) for e in (getattr(error, "errors", None) or {}).values()):
            raise ConfigError(
                "cassandra.password", "The node rejected cassandra.username and cassandra.password"
            ) from error
        kind = ServerDown if isinstance(error, NoHostAvailable) else ConnectError
        raise kind(f"Cassandra (cassandra.host, cassandra.port): {error}") from error


def _is_not_a_failed_connection(record: logging.LogRecord) -> bool:
    """Reject the driver's tracebacks of a failed connection, which `ServerDown` reports in one sentence."""
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, OSError | NoHostAvailable)


logging.getLogger("cassandra.cluster").addFilter(_is_not_a_failed_connection)


class Node:
    def __init__(self, config: CassandraConfig, resources: ExitStack) -> None:
        """Connect to the node.

        Raises:
            ConfigError: The directory is not accessible, or the node does not retain its change data.
        """
        self._config = config
        if not os.access(config.cdc_raw_directory, os.R_OK | os.X_OK | os.W_OK * config.commit_log_delete):
            remedy = "run the worker on the node, as a user that can read and delete files there"
            raise ConfigError("cdc.raw.directory", f"cdc.raw.directory is missing or not accessible: {remedy}")
        policy, user = WhiteListRoundRobinPolicy([config.cassandra_host]), config.cassandra_username
        password = config.cassandra_password.reveal() if config.cassandra_password else ""
        cluster = Cluster(
            [config.cassandra_host],
            config.cassandra_port,
            protocol_version=PROTOCOL,
            auth_provider=PlainTextAuthProvider(user, password) if user else None,
            ssl_context=client_context(config.cassandra_ssl_ca) if config.cassandra_ssl_ca else None,
            execution_profiles={
                EXEC_PROFILE_DEFAULT: ExecutionProfile(policy, request_timeout=60, row_factory=tuple_factory)
            },
            schema_metadata_enabled=False,
            connect_timeout=20,
            control_connection_timeout=20,
        )
        self._session = resources.enter_context(cluster).connect()
        self._session.client_protocol_handler = _Handler
        for name, value in self._session.execute("SELECT name, value FROM system_views.settings"):
            if name in ("cdc_enabled", "cdc_block_writes") and value != "true":
                raise ConfigError("cassandra.host", f"The node would lose changes: set {name}: true in cassandra.yaml")
        self._version = None
        self._dropped: set[bytes] = set()
        self.refresh()

    def refresh(self) -> None:
        """Reload the schema if it has changed."""
        query, config = self._session.execute, self._config
        if (version := query("SELECT schema_version FROM system.local").one()) == self._version:
            return
        tables = list(query("SELECT keyspace_name, table_name, id, cdc FROM system_schema.tables"))
        columns, types = defaultdict(list), defaultdict[TableId, dict[str, str]](dict)
        select = "SELECT keyspace_name, table_name, column_name, type"
        for keyspace, table, name, kind, role, at in query(f"{select}, kind, position FROM system_schema.columns"):
            types[TableId(keyspace, table)][name] = kind
            columns[TableId(keyspace, table), role].append((at, name))
        for keyspace, table, name, kind in query(f"{select} FROM system_schema.dropped_columns"):
            types[TableId(keyspace, table)].setdefault(name, kind)
        self._layouts: dict[bytes, Layout] = {}
        self.wanted: dict[TableId, Layout] = {}
        self.captured: set[str] = set()
        """`KEYSPACE.TABLE/ID` of each wanted table. A recreated table has another id."""
        self.types: dict[TableId, dict[str, Any]] = {}
        for keyspace, name, table_id, has_cdc in tables:
            table = TableId(keyspace, name)
            key, clustering = ([n for _, n in sorted(columns[table, role])] for role in ("partition_key", "clustering"))
            self._layouts[table_id.bytes] = layout = Layout(table, key, clustering, types[table])
            if has_cdc and is_listed(str(table), config.table_include_list, config.table_exclude_list):
                if "counter" in layout.types.values():
                    problem = f"The log holds only shards of the counters of {table}: put it in table.exclude.list"
                    raise ConfigError("table.exclude.list", problem)
                self.captured.add(f"{table}/{table_id.hex[:8]}")
                page = self.page(table, 1)
                self.wanted[table], self.types[table] = (
                    layout,
                    dict(zip(page.column_names, page.column_types, strict=True)),
                )
        self._version, self._keyspaces = version, {table.database for table in self.wanted}

    def layout_of(self, table_id: bytes) -> Layout | None:
        """Return a table's layout, or None if it was dropped or no table of its keyspace is captured."""
        layout = self._layouts.get(table_id)
        if layout is None and table_id not in self._dropped:
            self._dropped.add(table_id)
            log.warning("mutations of the dropped table or view %s are skipped", table_id.hex())
        return layout if layout and layout.table.database in self._keyspaces else None

    def page(self, table: TableId, size: int, state: bytes | None = None) -> Any:
        level = ConsistencyLevel.name_to_value[self._config.snapshot_consistency]
        cql = "SELECT * FROM " + ".".join(map(protect_name, table))
        return self._session.execute(SimpleStatement(cql, fetch_size=size, consistency_level=level), paging_state=state)
