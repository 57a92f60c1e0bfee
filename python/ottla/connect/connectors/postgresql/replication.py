"""A replication connection. psycopg has no interface for one, so this uses its wrapper of libpq."""

from __future__ import annotations

import re
import select
import struct
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import psycopg
from psycopg import errors, pq

from ottla.connect.api import ConnectError, Json

_STATUS_INTERVAL_S: Final = 5
SILENCE_MAX_S = 60
_SENDER: Final = """
    SELECT wait_event_type IN ('Client', 'Activity') FROM pg_stat_activity
    JOIN pg_replication_slots ON active_pid = pid WHERE slot_name = %s AND pid = %s"""


class PublicationMissing(ConnectError):
    """The slot has reached a change that was made while its publication did not exist."""


def _lsn(text: str) -> int:
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


class Replication:
    """The "Streaming Replication Protocol" of PostgreSQL's manual. Positions (LSNs) are integers."""

    def __init__(self, connection: psycopg.Connection[Any], slot: str) -> None:
        self._connection, self._libpq, self._slot = connection, connection.pgconn, slot
        self._received, self._status_at_s = 0, 0.0
        self.is_streaming, self._skipped = False, ""
        self._sender_pid, self.silent_s = 0, 0.0
        """The time spent waiting since the last message."""
        connection.add_notice_handler(self._on_notice)

    def _on_notice(self, notice: errors.Diagnostic) -> None:
        # From version 18 on, a missing publication is only a warning, and the changes are skipped.
        if self.is_streaming and notice.sqlstate == "55000":
            self._skipped = notice.message_primary or notice.sqlstate

    def identity(self) -> Json:
        """Return the entries of a source offset that say whose WAL it points into."""
        system, timeline, *_ = self._connection.execute("IDENTIFY_SYSTEM").fetchall()[0]
        # A standby's timeline can change while it streams.
        return {"system": system} if self._is_standby() else {"system": system, "timeline": int(timeline)}

    def _is_standby(self) -> bool:
        return bool(self._connection.execute("SELECT pg_is_in_recovery()").fetchall()[0][0])

    def has_position(self, offset: Json) -> bool:
        """Return whether this server's WAL is the one that was read, up to the offset."""
        system, timeline, end, _ = self._connection.execute("IDENTIFY_SYSTEM").fetchall()[0]
        ends = {int(timeline): _lsn(end)}
        if offset.get("timeline", int(timeline)) < int(timeline):
            history = self._connection.execute(f"TIMELINE_HISTORY {timeline}").fetchall()[0][1]
            text = history if isinstance(history, str) else history.decode()
            ends |= {int(number): _lsn(lsn) for number, lsn in re.findall(r"^(\d+)\s+(\w+/\w+)", text, re.MULTILINE)}
        limit = ends.get(offset.get("timeline", int(timeline)), -1)
        return bool(offset.get("system", system) == system and offset.get("lsn_commit", 0) <= limit)

    def has_failover_slots(self) -> bool:
        return self._libpq.server_version >= 170_000 and not self._is_standby()

    def enable_failover(self) -> None:
        self._connection.execute(f'ALTER_REPLICATION_SLOT "{self._slot}" (FAILOVER true)')

    def drop_slot(self) -> None:
        """Drop the slot, as soon as no other connection uses it."""
        self._connection.execute(f'DROP_REPLICATION_SLOT "{self._slot}" WAIT')

    def close(self) -> None:
        self._connection.close()
        self.is_streaming = False

    def create_slot(self, *, has_failover: bool) -> tuple[int, str]:
        """Create the slot. Return its position and the name of a snapshot at exactly that position."""
        command = f'CREATE_REPLICATION_SLOT "{self._slot}" LOGICAL pgoutput' + " (FAILOVER true)" * has_failover
        row = self._connection.execute(command).fetchall()[0]
        return _lsn(row[1]), row[2]

    def start(self, lsn: int, publications: Sequence[str]) -> None:
        command = f'START_REPLICATION SLOT "{self._slot}" LOGICAL {lsn >> 32:X}/{lsn & 0xFFFFFFFF:X} '
        options = f"proto_version '1', publication_names '{','.join(publications)}'"
        options += ", messages 'true'" * (self._libpq.server_version >= 140_000)
        self._sender_pid = self._connection.execute("SELECT pg_backend_pid()").fetchall()[0][0]
        result = self._libpq.exec_(f"{command}({options})".encode())
        if result.status != pq.ExecStatus.COPY_BOTH:
            raise errors.error_from_result(result)
        self.is_streaming = True

    def read(self, wait_s: float) -> bytes | None:
        """Return the next message, or None on timeout. It starts with `w` or `k` (keepalive), and a position."""
        size, found = self._libpq.get_copy_data(1)
        while size == 0:
            if not select.select([self._libpq.socket], [], [], wait_s)[0]:
                self.silent_s += wait_s
                return None
            self.silent_s = 0
            self._libpq.consume_input()
            size, found = self._libpq.get_copy_data(1)
        if self._skipped:
            raise PublicationMissing(self._skipped)
        if size < 0:
            if (result := self._libpq.get_result()) and result.status == pq.ExecStatus.FATAL_ERROR:
                error = errors.error_from_result(result)
                raise PublicationMissing(error.diag.message_primary) if error.sqlstate == "42704" else error
            raise ConnectError("PostgreSQL has ended the replication: it is shutting down")
        return bytes(found)

    def on_keepalive(self, lsn: int, *, wants_response: bool) -> None:
        self._received = max(self._received, lsn)
        if wants_response:
            self.confirm(0)

    def keep_alive(self, *, wants_position: bool = False) -> None:
        """Send a status if one is due. With `wants_position`, the server responds with a keepalive."""
        if self.is_streaming and (wants_position or time.monotonic() >= self._status_at_s):
            self.confirm(0, wants_position=wants_position or self.silent_s > 0)

    def check_sender(self, query: Callable[..., list[Any]]) -> None:
        """After a silence, raise ConnectError unless the server is busy, as with a large transaction of other tables.

        A proxy may keep both its connections open while it forwards nothing, so TCP reports no error. `query` must use
        a new connection. An idle sender is ended, since it would keep the slot from the restarted task.
        """
        if found := query(_SENDER, self._slot, self._sender_pid):
            if not found[0][0]:
                self.silent_s = 0
                return
            query("SELECT pg_terminate_backend(%s)", self._sender_pid)
        raise ConnectError(f"PostgreSQL has sent nothing over the replication connection for {SILENCE_MAX_S} s")

    def confirm(self, lsn: int, *, wants_position: bool = False) -> None:
        """Let the server remove its WAL up to `lsn`. 0 is a keepalive, which does not delay a server shutdown."""
        self._libpq.put_copy_data(struct.pack(">cQQQq?", b"r", max(self._received, lsn), lsn, lsn, 0, wants_position))
        self._libpq.flush()
        self._status_at_s = time.monotonic() + _STATUS_INTERVAL_S
