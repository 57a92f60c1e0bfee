"""The MySQL and MariaDB sources: a snapshot, then each change, in Debezium's envelope. Requires `ottla[mysql]`."""

from ottla.connect.api import Connector
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.task import MySqlTask


class MySqlConnector(Connector[MySqlConfig]):
    """Reads the tables of a MySQL server, then their changes from its binary log."""

    config_type = MySqlConfig
    task_type = MySqlTask
    class_names = ("io.debezium.connector.mysql.MySqlConnector",)
    exactly_once = True

    def validate(self) -> None:
        from ottla.connect.connectors.mysql.database import Database

        database = Database(self.config)
        try:
            database.check()
        finally:
            database.close()


class MariaDbConnector(MySqlConnector):
    """Reads the tables of a MariaDB server, then their changes from its binary log."""

    class_names = ("io.debezium.connector.mariadb.MariaDbConnector",)
