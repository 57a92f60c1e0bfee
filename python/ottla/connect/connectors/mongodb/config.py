"""The configuration of the MongoDB connector, with Debezium's names."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Final

from ottla.connect.api import ConfigError, Json, Secret, Setting
from ottla.connect.connectors.changes.config import SignalsConfig, is_listed, names
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.host_logins import check_mongodb_login
from ottla.connect.paths import url_paths

_SYSTEM: Final = ("admin", "config", "local")


@dataclass(frozen=True, kw_only=True)
class MongoDbConfig(SignalsConfig):
    mongodb_connection_string: Annotated[
        Secret, Setting("mongodb://HOST:PORT/?replicaSet=NAME; TLS is set here too.", paths=url_paths)
    ]
    mongodb_user: Annotated[str | None, Setting("A user with the role readAnyDatabase.")] = None
    mongodb_password: Annotated[Secret | None, Setting("The user's password.")] = None
    mongodb_authsource: Annotated[str | None, Setting("The authentication database.")] = None
    mongodb_ssl_enabled: Annotated[bool, Setting("Connect with TLS.")] = False
    mongodb_server_selection_timeout_ms: Annotated[int, Setting("How long to wait for a primary.", minimum=1)] = 10_000
    database_include_list: Annotated[str | None, names("The databases to read")] = None
    database_exclude_list: Annotated[str | None, names("The databases to exclude")] = None
    collection_include_list: Annotated[str | None, names("The collections to read, as DATABASE.COLLECTION")] = None
    collection_exclude_list: Annotated[str | None, names("The collections to exclude")] = None
    capture_target: Annotated[str | None, Setting("Watch only this database; the role read on it is enough.")] = None
    capture_mode: Annotated[
        str,
        Setting(
            "update_full: updates include the full document. with_pre_image: changes include the old document.",
            choices=(
                "change_streams",
                "change_streams_update_full",
                "change_streams_with_pre_image",
                "change_streams_update_full_with_pre_image",
            ),
        ),
    ] = "change_streams_update_full"
    capture_mode_full_update_type: Annotated[
        str,
        Setting(
            "lookup: the document at the time the update is read. post_image: the document right after the update.",
            choices=("lookup", "post_image"),
        ),
    ] = "lookup"
    skipped_operations: Annotated[
        tuple[str, ...], Setting("Operations to skip: create, update, delete.", choices=("c", "u", "d", "t", "none"))
    ] = ()

    def __post_init__(self) -> None:
        check_mongodb_login("mongodb.connection.string", self.mongodb_connection_string.reveal())
        signals, target = self.signal_data_collection, self.capture_target
        if signals and target and not signals.startswith(target + "."):
            raise ConfigError("signal.data.collection", f"signal.data.collection must be in capture.target, {target}")

    @property
    def partition(self) -> Json:
        return {"server_id": self.topic_prefix}

    def wants_database(self, name: str) -> bool:
        return name not in _SYSTEM and is_listed(name, self.database_include_list, self.database_exclude_list)

    def selects(self, table: TableId, lists: Json) -> bool:
        return table.database not in _SYSTEM and not table.table.startswith("system.") and super().selects(table, lists)
