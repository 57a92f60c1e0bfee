"""The experimental Oracle source, by LogMiner or by polling, in Debezium's envelope. Requires `ottla[oracle]`.

It has only contract tests and has not run against a real Oracle Database. `ottla connect doctor oracle` checks it
against a real one.
"""

from ottla.connect.api import Connector
from ottla.connect.connectors.oracle.config import OracleConfig
from ottla.connect.connectors.oracle.doctor import require
from ottla.connect.connectors.oracle.task import OracleTask


class OracleConnector(Connector[OracleConfig]):
    """Experimental. Reads Oracle's tables as of an SCN and then their changes with LogMiner, or polls them."""

    config_type = OracleConfig
    task_type = OracleTask
    exactly_once = True

    def validate(self) -> None:
        require(self.config)
