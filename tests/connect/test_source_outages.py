"""A CDC source or an SQL sink whose server is down fails with the error that is restarted without a limit."""

from __future__ import annotations

import socket
import threading
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import ConnectError, RetriableError
from ottla.connect.connectors.mysql.database import TIMEOUTS
from ottla.connect.connectors.mysql.dump import Dump
from ottla.connect.runtime.sink import Context
from tests.kit.packages import import_where_declared
from tests.systems.pipes import Source, connector
from tests.systems.servers import free_port


@pytest.mark.parametrize("name", ["MySql", "Postgres", "Oracle", "MongoDb", "CassandraSource"])
def test_a_server_that_is_down_at_startup(name: str, tmp_path: Path) -> None:
    if name == "CassandraSource":
        import_where_declared("cassandra")
    port = free_port()
    sql = {"hostname": "127.0.0.1", "port": port, "user": "u", "password": "p", "dbname": "d"}
    settings: dict[str, dict[str, Any]] = {
        "MongoDb": {
            "mongodb_connection_string": f"mongodb://127.0.0.1:{port}",
            "mongodb_server_selection_timeout_ms": 50,
        },
        "CassandraSource": {"cdc_raw_directory": tmp_path, "cassandra_port": port},
    }
    own = settings.get(name, {f"database_{key}": value for key, value in sql.items()})
    with pytest.raises(RetriableError), Source(own, connector_class=name, topic_prefix="db"):
        pass


def mysql_at(listener: socket.socket) -> dict[str, Any]:
    sql = {"hostname": "127.0.0.1", "port": listener.getsockname()[1], "user": "u", "password": "p"}
    return {f"database_{key}": value for key, value in sql.items()} | {"connector_class": "MySql", "topic_prefix": "db"}


def test_a_proxy_whose_mysql_server_is_down() -> None:
    def hang_up() -> None:
        listener.accept()[0].close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=hang_up, daemon=True).start()
        with pytest.raises(RetriableError, match="Lost connection"), Source(mysql_at(listener)):
            pass


def test_the_login_of_the_binary_log_reader_has_a_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(TIMEOUTS, "read_timeout", 1)
    with socket.create_server(("127.0.0.1", 0)) as listener, pytest.raises(ConnectError, match="timed out"):
        Dump(connector(mysql_at(listener)).config, "log.000001", 4, None)


@pytest.mark.parametrize("scheme", ["postgresql", "mysql"])
def test_the_database_of_a_sink_is_down_at_startup(scheme: str) -> None:
    made = connector({"connector_class": "SqlSink", "connection_url": f"{scheme}://u@127.0.0.1:{free_port()}/d"})
    with pytest.raises(RetriableError):
        made.task_type(made.config, Context("copy", 0)).start()
