"""A sans-I/O reader of the binary log's events: transactions, row changes and statements.

In a source offset, `file`, `pos` and `gtids` point after the last complete transaction, and `events` counts the row and
DDL events read of the next one. Debezium counts all `event`s from the BEGIN at `pos`, and the `row`s read of the next.
`prepared` has the ids of the XA transactions whose changes were read, but not their outcome.
`resumption` describes `file_id` and `server`.
"""

from __future__ import annotations

import logging
import re
import struct
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple
from uuid import UUID

import zstandard

from ottla.connect.api import Json, SourceRecord
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.reader import Reader
from ottla.connect.connectors.mysql.database import position_of
from ottla.connect.connectors.mysql.gtids import MariaDbGtids, MySqlGtids
from ottla.connect.connectors.mysql.layouts import ROW_EVENTS, UNDECODABLE, Layout, Layouts, RowChange, inflated

log = logging.getLogger("ottla.connect.mysql")

_QUERY, _ROTATE, _FORMAT, _XID, _LOAD, _TABLE_MAP, _INCIDENT, _HEARTBEAT = 2, 4, 15, 16, 18, 19, 26, 27
_GTID, _ANONYMOUS_GTID, _XA_PREPARE, _PAYLOAD, _TAGGED_GTID = 33, 34, 38, 40, 42
_MARIADB_GTID, _COMPRESSED_QUERY = 162, 165
_COMMITS, _WITHOUT_POSITION = frozenset({_XID, _XA_PREPARE}), frozenset({_FORMAT, _PAYLOAD})
_HEADER: Final = struct.Struct("<IBIII").unpack_from
"""The time in seconds, the type, the server id, the size, and the position after the event. Flags follow."""
_PACKET: Final = struct.Struct("<4xB4xB4xII").unpack_from
"""A packet's status, and its event's type, size and position."""
_ORIGIN: Final = struct.Struct("<IxI").unpack_from
"""An event's time and server id."""
_THREAD: Final = struct.Struct("<I").unpack_from
_GTID_BODY: Final = struct.Struct("<16sQ17xQ").unpack_from
"""The server, the transaction's number, and the commit time in microseconds in the low 55 bits."""
_QUERY_BODY: Final = struct.Struct("<I4xB2xH").unpack_from
"""The thread id, and the sizes of the database's name and of the session's variables."""
_ACCOUNTS: Final = re.compile(r"\w+\s+(OR\s+REPLACE\s+)?(USER|ROLE|SERVER)\b", re.IGNORECASE)
"""Statements that may contain passwords. They are not written to the schema change topic."""
_PREAMBLE: Final = re.compile(r"^(?:\s|/\*.*?\*/|--[^\n]*\n|#[^\n]*\n|SET\s+STATEMENT\s.*?\sFOR\s)*", re.S | re.I)
"""Comments, and MariaDB's variables for one statement."""
_ALL: Final = 1 << 62
_TIME_BITS: Final = (1 << 55) - 1

Rows = tuple[Layout, list[RowChange], int]
"""The changes of a row event, and how many of them were delivered before a restart."""


class Statement(NamedTuple):
    """DDL, or else a statement that was logged instead of its rows. `database` is empty if none was selected."""

    database: str
    text: str
    is_ddl: bool


class UnreadCommit(NamedTuple):
    """The commit of an XA transaction that was prepared, and so logged its changes, before the first position read."""

    xid: str


class Incident:
    """The server's report that changes are missing from its log."""


Item = Rows | Statement | UnreadCommit | Incident | None


class Shortcut:
    """Where the reader puts an event of one inserted row, instead of yielding it. That load has most events per row.

    Attributes:
        layouts: The tables whose inserts need nothing but `Table.record`.
        records: The list for the records. The reader yields an event that would make it reach `limit`.
        source: Returns `source` for the reader's current event.
    """

    def __init__(self, limit: int, source: Callable[[TableId], Json]) -> None:
        self.layouts: set[Layout] = set()
        self.records: list[SourceRecord] = []
        self.limit, self.source, self.now_ms = limit, source, 0


def file_id_of(description: bytes) -> str:
    """Return the server id and the time in a file's format description, which tell it from others of its name."""
    time_s, _, server_id, _, _ = _HEADER(description)
    return f"{server_id}-{time_s}"


class BinaryLog:
    """The state of the reader. Its attributes describe the event that `read` yielded last."""

    def __init__(
        self, offset: Json, layouts: Layouts, shortcut: Shortcut, *, is_mariadb: bool, reports_ends: bool
    ) -> None:
        self._layouts, self._shortcut, self._reports_ends, self.consumed = layouts, shortcut, reports_ends, 0
        self.file, self.end = str(offset["file"]), int(offset["pos"])
        self.start = self.time_us = self.server_id = 0
        self.thread: int | None = None
        self.gtid: str | None = None
        text = offset.get("gtids")
        self.gtids = None if text is None else MariaDbGtids(text) if is_mariadb else MySqlGtids(text)
        self.checksum_size = 0
        self.committed = self.file, self.end
        self._file_ids, self._identity = {self.file: offset["file_id"]}, offset["server"]
        self._server, self._origin, self._number, self._commit_time_us = b"", "", 0, 0
        self._is_open = False
        """Whether a transaction's first event was read, but not its last."""
        self._has_begun = False
        """Whether the transaction lasts until a COMMIT, unlike a single DDL statement."""
        self._events, self._events_to_skip = 0, int(offset.get("events", 0))
        self._imported = {name: int(offset.get(name, 0)) for name in ("event", "row")} if "row" in offset else {}
        self._imported_left: int | None = None
        """In the transaction that Debezium read last, the number of events up to the one that it stopped in."""
        self._xid, self._prepared = "", set(str(offset.get("prepared", "")).split())
        self._tables: dict[bytes, Layout | None] = {}

    @property
    def position(self) -> int:
        return position_of(self.file, self.end)

    @property
    def offset(self) -> Json:
        file, position = self.committed
        found: dict[str, Any] = {"file": file, "pos": position, **self._imported}
        found["file_id"], found["server"] = self._file_ids[file], self._identity
        if self.gtids is not None:
            found["gtids"] = str(self.gtids)
        if events := max(self._events, self._events_to_skip):
            found["events"] = events
        if self._prepared:
            found["prepared"] = " ".join(sorted(self._prepared))
        return found

    def read(self, data: bytes) -> Iterator[Item]:
        """Yield the changes of captured tables and the statements in the whole events of `Dump.receive`.

        With `reports_ends`, also yield None at the end of each transaction. `offset` covers an item once it is yielded,
        but a statement only when the next item is requested. At the end, `consumed` is the size of these events.
        """
        # A transaction of one row has five events. This loop therefore reads the common ones in place.
        known, tables, checksum_size = self._layouts.by_table_map, self._tables, self.checksum_size
        stop, limit, is_resuming = 0, len(data), bool(self._events_to_skip or self._imported)
        last_header, shortcut, plain = limit - 24, self._shortcut, self._shortcut.layouts
        while (at := stop) <= last_header:
            status, kind, size, end = _PACKET(data, at)
            stop = at + 5 + size
            if status or stop > limit:
                break
            if is_resuming and self._imported_left is not None and kind != _HEARTBEAT:
                self._imported_left -= 1
            if kind == _TABLE_MAP:
                body = data[at + 24 : stop - checksum_size]
                tables[body[:6]] = known.get(body) or self._layouts.parse(body)
            elif kind in ROW_EVENTS:
                layout = tables[data[at + 24 : at + 30]]
                if layout and layout in plain and not is_resuming and len(shortcut.records) + 1 < shortcut.limit:
                    insert, header, read = layout.last_insert
                    try:
                        is_insert = kind == insert and end and data.startswith(header, at + 32)
                        row, last = read(data, at + 32 + len(header)) if is_insert else ((), 0)
                    except UNDECODABLE:
                        last = 0
                    if last == stop - checksum_size:
                        time_s, self.server_id = _ORIGIN(data, at + 5)
                        table, self.time_us = layout.table, self._commit_time_us or time_s * 1_000_000
                        self._events, self.start, self.end = self._events + 1, end - size, end
                        source = shortcut.source(table.id)
                        shortcut.records.append(table.record("c", None, table.converted(row), source, shortcut.now_ms))
                        continue
                changes = layout and layout.changes(kind, data[at + 5 : stop], size - checksum_size)
                self._events += 1
                if end:
                    self.start, self.end = end - size, end
                if layout and changes:
                    time_s, self.server_id = _ORIGIN(data, at + 5)
                    self.time_us = self._commit_time_us or time_s * 1_000_000
                    yield layout, changes, self._delivered() if is_resuming else 0
            elif kind == _GTID and size - checksum_size >= 69:
                server, self._number, time_us = _GTID_BODY(data, at + 25)
                if server != self._server:
                    self._server, self._origin = server, str(UUID(bytes=server))
                self._is_open, self._commit_time_us = True, time_us & _TIME_BITS
                self.gtid = f"{self._origin}:{self._number}"
            elif kind in _COMMITS:
                self.end, is_resuming = end or self.end, False
                if kind == _XA_PREPARE and not data[at + 24]:  # that flag is set for XA COMMIT ... ONE PHASE
                    self._prepared.add(self._xid)
                self._commit()
                if self._reports_ends:
                    yield None
            elif kind == _QUERY and data.endswith(b"\0BEGIN", at, stop - checksum_size) and not is_resuming:
                self._is_open = self._has_begun = True
                (self.thread,) = _THREAD(data, at + 24)
            else:
                yield from self._on_event(data[at + 5 : stop])
                checksum_size, is_resuming = self.checksum_size, bool(self._events_to_skip or self._imported)
        self.consumed = at

    def _on_event(self, event: bytes) -> Iterator[Item]:
        time_s, kind, server_id, size, end = _HEADER(event)
        last = size - self.checksum_size
        if end and kind not in _WITHOUT_POSITION:
            self.end = end
        if kind in (_QUERY, _COMPRESSED_QUERY, _LOAD):
            self.start, self.time_us, self.server_id = max(end - size, 0), time_s * 1_000_000, server_id
            yield from self._on_query(kind, event[:last])
        elif kind == _PAYLOAD:
            self.start = end - size
            yield from self.read(self._unpacked(event[:last], end))
        elif kind == _INCIDENT:
            log.error("the server reports at %s:%d that changes are missing from its log", self.file, self.end)
            yield Incident()
        else:
            self._on_other(kind, server_id, event, last)

    def _delivered(self) -> int:
        left = self._imported_left
        if self._events <= self._events_to_skip or (left is not None and left > 0):
            return _ALL
        return self._imported["row"] if left == 0 else 0

    def _on_other(self, kind: int, server_id: int, event: bytes, last: int) -> None:
        if kind == _GTID:  # before MySQL 8, it has no commit time
            self._server, self._number = struct.unpack_from("<16sQ", event, 20)
            self._origin = str(UUID(bytes=self._server))
            self._is_open, self.gtid = True, f"{self._origin}:{self._number}"
        elif kind == _MARIADB_GTID:
            self._number, domain, flags = struct.unpack_from("<QIB", event, 19)
            self._origin, self.gtid = str(domain), f"{domain}-{server_id}-{self._number}"
            self._is_open, self._has_begun = True, not flags & 1  # MariaDB logs no BEGIN
        # The GTID set cannot represent this transaction, so track binary log positions from now on.
        elif kind in (_ANONYMOUS_GTID, _TAGGED_GTID):
            self._is_open, self.gtids = True, None
        elif kind == _ROTATE:
            self.end, self.file = int.from_bytes(event[19:27], "little"), event[27:last].decode()
        elif kind == _FORMAT:
            self.checksum_size = 4 * (event[-5] == 1)
            self._tables.clear()
            if self.file != self.committed[0]:  # the old file may be purged, and its positions wrap around at 4 GiB
                self._file_ids = {self.committed[0]: self._file_ids[self.committed[0]], self.file: file_id_of(event)}
                self._on_idle()
        elif kind == _HEARTBEAT:
            self._on_idle()

    def _on_idle(self) -> None:
        if self.file in self._file_ids and not (self._is_open or self._events_to_skip or self._imported):
            self.committed = self.file, self.end

    def _commit(self) -> None:
        if self.gtids is not None and self.gtid is not None:
            self.gtids.add(self._origin, self._number, self.gtid)
        self.committed, self.gtid = (self.file, self.end), None
        self._is_open = self._has_begun = False
        self._events = self._events_to_skip = self._commit_time_us = 0
        if self._imported:
            self._imported, self._imported_left = {}, None

    def _on_query(self, kind: int, event: bytes) -> Iterator[Item]:
        self.thread, name_size, variables_size = _QUERY_BODY(event, 19)
        at = 32 + variables_size + 13 * (kind == _LOAD)
        database, data = event[at : at + name_size].decode(errors="replace"), event[at + name_size + 1 :]
        text = _PREAMBLE.sub("", (inflated(data) if kind == _COMPRESSED_QUERY else data).decode(errors="replace"), 1)
        verb, second, *_ = *re.findall(r"\w+", text[:40].upper()), "", ""
        if verb == "BEGIN" or (verb, second) == ("XA", "START"):
            self._is_open = self._has_begun = True
            if self._imported and (self.file, self.start) == self.committed:
                self._imported_left = self._imported["event"]
            return
        if verb == "XA":
            self._xid = "".join(text.split()[2:3]).lower()
            if second == "COMMIT" and self._xid not in self._prepared:
                yield UnreadCommit(self._xid)
            self._prepared.discard(self._xid)
        if verb in ("INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "WITH"):
            yield Statement(database, text, is_ddl=False)
        elif "ROLLBACK" in (verb, second):
            log.warning("%s at %s:%d undoes changes that may be in the topics already", text, self.file, self.end)
        elif verb in ("ALTER", "CREATE", "DROP", "RENAME", "TRUNCATE") and not _ACCOUNTS.match(text):
            if self._events >= self._events_to_skip:
                yield Statement(database, text, is_ddl=True)
            self._events += 1
            # MySQL logs CREATE TABLE ... SELECT without a BEGIN.
            self._has_begun |= text.endswith(" START TRANSACTION")
        if not self._has_begun or "COMMIT" in (verb, second) or (verb, second) == ("ROLLBACK", ""):
            self._commit()
            yield None

    def _unpacked(self, event: bytes, end: int) -> bytes:
        """Return the packets of a compressed transaction, with space for checksums. Only the last has a position."""
        header, fields, events, at = Reader(event[19:]), {}, list[bytes](), 0
        while field := header.packed():
            fields[field] = Reader(header.take(header.packed())).packed()
        data = header.take(header.left)
        if fields.get(2) == 0:
            data = zstandard.ZstdDecompressor().decompressobj(read_across_frames=True).decompress(data)
        while at < len(data):
            size = _HEADER(data, at)[3]
            place = struct.pack("<II", size + self.checksum_size, end * (at + size >= len(data)))
            events += bytes(5), data[at : at + 9], place, data[at + 17 : at + size], bytes(self.checksum_size)
            at += size
        return b"".join(events)
