"""Where a stored offset continues on the server that now responds. That may be another server, or have another log.

A file's name and a position identify nothing after a failover or a reset, and after a reset GTIDs are used again too.
The offset therefore also has `file_id`, from the first event of its file, and `server`.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

from ottla.connect.api import Json
from ottla.connect.connectors.changes.task import WAIT_S
from ottla.connect.connectors.mysql.binary_log import file_id_of
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import Database, PositionLost, position_of
from ottla.connect.connectors.mysql.dump import Dump
from ottla.connect.connectors.mysql.gtids import MariaDbGtids, MySqlGtids

_FIRST_POSITION = 4


def _first_file(config: MySqlConfig, file: str, gtids: MySqlGtids | MariaDbGtids | None = None) -> Json:
    """Return the offset at the beginning of a file, or of the one with the first transaction after `gtids`."""
    events: list[bytes] = []
    with closing(Dump(replace(config, database_server_id=None), file, _FIRST_POSITION, gtids)) as dump:
        while len(events) < 2:  # the file's name, and its format description
            if packets := dump.receive(WAIT_S):
                dump.consume(end := 4 + int.from_bytes(packets[:3], "little"))
                events.append(packets[5:end])
    name = events[0][27 : len(events[0]) - 4 * dump.has_checksums].decode()
    return {"file": name, "pos": _FIRST_POSITION, "file_id": file_id_of(events[1])}


def current(config: MySqlConfig, database: Database) -> Json:
    """Return the offset after the transactions that are now visible to queries."""
    file, position, gtids = database.committed()
    return {**_first_file(config, file), "pos": position, "gtids": gtids, "server": database.identity()}


def resumed(config: MySqlConfig, database: Database, offset: Json) -> Json:
    """Return `offset` in terms of this server's log.

    Raises:
        PositionLost: The log lacks changes after the offset, or is not the one that was read.
    """
    file, position, server = str(offset["file"]), int(offset["pos"]), database.identity()
    size = database.log_size(file)
    file_id = None if size is None else _first_file(config, file)["file_id"]
    is_intact = size is not None and position <= size and offset.get("file_id", file_id) == file_id
    text = offset.get("gtids")
    if not database.has_gtids or not (text or "server" in offset):  # an empty set of Debezium's is not maintained
        text = None
    is_same_server, found = offset.get("server") == server, {**offset, "gtids": text, "server": server}
    if not is_intact:
        if text is None:
            raise PositionLost(config, f"{file} was purged, reset or belongs to another server, and there are no GTIDs")
        if is_same_server and (size is not None or position_of(file, position) > database.log_end()):
            raise PositionLost(config, f"{file} was reset or has lost its end")
        if missing := database.missing(text):
            raise PositionLost(config, f"it lacks the transactions {missing}, which the topics have")
    if text is None or (is_intact and not text):
        return found | {"file_id": file_id}
    first = _first_file(config, "", MariaDbGtids(text) if database.is_mariadb else MySqlGtids(text))
    if is_intact:
        return found | {"file_id": file_id}
    # On another server, the next transaction may be another one, or have other events. It is read whole.
    counts = ("event", "row") if is_same_server else ("event", "row", "events")
    return {name: value for name, value in found.items() if name not in counts} | dict(first)
