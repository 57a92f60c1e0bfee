"""The MongoDB source: a snapshot, then the change stream, in Debezium's envelope. Requires `ottla[mongodb]`."""

from ottla.connect.api import Connector
from ottla.connect.connectors.mongodb.config import MongoDbConfig
from ottla.connect.connectors.mongodb.task import MongoDbTask, explained, open_client, watch


class MongoDbConnector(Connector[MongoDbConfig]):
    """Reads the collections of a MongoDB replica set, then their change stream."""

    config_type = MongoDbConfig
    task_type = MongoDbTask
    exactly_once = True

    def validate(self) -> None:
        with explained(), open_client(self.config) as client:
            watch(client, self.config, {}).close()
