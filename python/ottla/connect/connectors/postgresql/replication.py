"""A replication connection. psycopg has no interface for one, so this uses its wrapper of libpq."""

from __future__ import annotations

import select
import struct
import time
from collections.abc import Sequence
from typing import Any, Final

import psycopg
from psycopg import errors, pq

from ottla.connect.api import ConnectError

_STATUS_INTERVAL_S: Final = 5


class Replication:
    """The "Streaming Replication Protocol" of PostgreSQL's manual. Positions (LSNs) are integers."""

    def __init__(self, connection: psycopg.Connection[Any], slot: str) -> None:
        self._connection, self._libpq, self._slot = connection, connection.pgconn, slot
        self._received, self._status_at_s = 0, 0.0
        self.is_streaming = False

    def create_slot(self) -> tuple[int, str]:
        """Create the slot. Return its position and the name of a snapshot at exactly that position."""
        row = self._connection.execute(f'CREATE_REPLICATION_SLOT "{self._slot}" LOGICAL pgoutput').fetchall()[0]
        high, low = row[1].split("/")
        return int(high, 16) << 32 | int(low, 16), row[2]

    def start(self, lsn: int, publications: Sequence[str]) -> None:
        command = f'START_REPLICATION SLOT "{self._slot}" LOGICAL {lsn >> 32:X}/{lsn & 0xFFFFFFFF:X} '
        options = f"proto_version '1', publication_names '{','.join(publications)}'"
        options += ", messages 'true'" * (self._libpq.server_version >= 140_000)
        result = self._libpq.exec_(f"{command}({options})".encode())
        if result.status != pq.ExecStatus.COPY_BOTH:
            raise errors.error_from_result(result)
        self.is_streaming = True

    def read(self, wait_s: float) -> bytes | None:
        """Return the next message, or None on timeout. It starts with `w` or `k` (keepalive), and a position."""
        size, found = self._libpq.get_copy_data(1)
        while size == 0:
            if not select.select([self._libpq.socket], [], [], wait_s)[0]:
                return None
            self._libpq.consume_input()
            size, found = self._libpq.get_copy_data(1)
        if size < 0:
            if (result := self._libpq.get_result()) and result.status == pq.ExecStatus.FATAL_ERROR:
                raise errors.error_from_result(result)
            raise ConnectError("PostgreSQL has ended the replication: it is shutting down")
        return bytes(found)

    def on_keepalive(self, lsn: int, *, wants_response: bool) -> None:
        self._received = max(self._received, lsn)
        if wants_response:
            self.confirm(0)

    def keep_alive(self, *, wants_position: bool = False) -> None:
        """Send a status if one is due. With `wants_position`, the server responds with a keepalive."""
        if self.is_streaming and (wants_position or time.monotonic() >= self._status_at_s):
            self.confirm(0, wants_position=wants_position)

    def confirm(self, lsn: int, *, wants_position: bool = False) -> None:
        """Let the server remove its WAL up to `lsn`. 0 is a keepalive, which does not delay a server shutdown."""
        self._libpq.put_copy_data(struct.pack(">cQQQq?", b"r", max(self._received, lsn), lsn, lsn, 0, wants_position))
        self._libpq.flush()
        self._status_at_s = time.monotonic() + _STATUS_INTERVAL_S
