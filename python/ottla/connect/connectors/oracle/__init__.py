"""Oracle as a source, by LogMiner or by polling, in Debezium's envelope. Extra `ottla[oracle]`.

Tested by contract only: no Oracle Database was at hand. `ottla connect doctor oracle` tries it on a real one.
"""

from ottla.connect.api import Connector
from ottla.connect.connectors.oracle.config import OracleConfig
from ottla.connect.connectors.oracle.doctor import require
from ottla.connect.connectors.oracle.task import OracleTask


class OracleConnector(Connector[OracleConfig]):
    """Reads Oracle's tables as of an SCN and then their changes with LogMiner, or polls them."""

    config_type = OracleConfig
    task_type = OracleTask
    exactly_once = True

    def validate(self) -> None:
        require(self.config)
