"""A replica's connection, over which the server sends the events of its binary log. PyMySQL logs in."""

from __future__ import annotations

import random
import struct
import time
from ssl import SSLWantReadError
from typing import Final

import pymysql

from ottla.connect.api import ConnectError
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import connection_settings, explain
from ottla.connect.connectors.mysql.gtids import MariaDbGtids, MySqlGtids

_HEARTBEAT_NS: Final = 200_000_000
_SILENCE_MAX_S: Final = 60
_PACKET_MAX: Final = 0xFFFFFF
_PACKET_HEADER: Final = struct.Struct("<I").unpack_from


class Dump:
    """The events after a GTID set, or else after a position. The caller must close it."""

    def __init__(self, config: MySqlConfig, file: str, offset: int, gtids: MySqlGtids | MariaDbGtids | None) -> None:
        self._config, self._buffer = config, bytearray()
        self._removed = 0
        """The size of the headers inside the first event, which `receive` has left out."""
        self._silent_s = 0.0
        server_id = config.database_server_id or random.randrange(100_000, 1 << 31)
        session = ["SESSION net_write_timeout=600", "@mariadb_slave_capability=4"]
        for role in ("master", "source"):
            session += [
                f"@{role}_binlog_checksum=@@global.binlog_checksum",
                f"@{role}_heartbeat_period={_HEARTBEAT_NS}",
            ]
        if isinstance(gtids, MySqlGtids):
            command = struct.pack("<BHIIQI", 30, 4, server_id, 0, 4, len(bytes(gtids))) + bytes(gtids)
        else:
            command = struct.pack("<BIHI", 18, 4 if gtids else offset, 0, server_id) + (b"" if gtids else file.encode())
        try:
            self._connection = pymysql.connect(**connection_settings(config), init_command="SET " + ", ".join(session))
            with self._connection.cursor() as cursor:
                if isinstance(gtids, MariaDbGtids):
                    cursor.execute("SET @slave_connect_state=%s", [str(gtids)])
                cursor.execute("SELECT @master_binlog_checksum")
                self.has_checksums = cursor.fetchone()[0] not in ("NONE", b"NONE")
                """Whether the events before the first format description end with a checksum."""
        except pymysql.MySQLError as error:
            raise explain(config, error) from error
        self._socket = self._connection._sock  # PyMySQL has no interface for replication, and reads packets slowly
        self._socket.sendall(struct.pack("<I", len(command)) + command)

    def close(self) -> None:
        self._connection.close()

    def consume(self, size_bytes: int) -> None:
        """Remove the packets that were read from the beginning of what `receive` returned."""
        del self._buffer[: size_bytes and size_bytes + self._removed]

    def receive(self, wait_s: float) -> bytes | None:
        """Return the packets that are not consumed, or None if no bytes arrive within `wait_s`.

        A packet has a header of four bytes, a status byte and an event. The result is empty until it starts with a
        whole event. It may end with part of one, or with an error, whose status is not 0.

        Raises:
            ConnectError: The server reported an error, closed the connection, or sent no heartbeat for a minute.
        """
        if packets := self._packets():
            return packets
        began_s, host = time.monotonic(), self._config.database_hostname
        try:
            self._socket.settimeout(wait_s)
            data = self._socket.recv(1 << 18)
        except (TimeoutError, BlockingIOError, SSLWantReadError):
            self._silent_s += time.monotonic() - began_s
            if self._silent_s > _SILENCE_MAX_S:
                raise ConnectError(f"{host} has sent nothing of its binary log for {_SILENCE_MAX_S} s") from None
            return None
        except OSError as error:
            raise ConnectError(f"The connection to the binary log of {host} failed: {error}") from error
        if not data:
            raise ConnectError(f"{host} ended the connection to its binary log")
        self._silent_s = 0
        self._buffer += data
        return self._packets()

    def _packets(self) -> bytes:
        buffer, end, length = self._buffer, 0, _PACKET_MAX
        later_headers: list[int] = []
        while length == _PACKET_MAX:  # a large event continues in the next packet
            if len(buffer) < end + 4:
                return b""
            later_headers += [end] if end else []
            length = _PACKET_HEADER(buffer, end)[0] & _PACKET_MAX
            end += 4 + length
        if len(buffer) < end:
            return b""
        if buffer[4]:
            raise self._error(bytes(buffer[4:end]))
        packets = bytearray(buffer) if later_headers else buffer
        for at in reversed(later_headers):
            del packets[at : at + 4]
        self._removed = 4 * len(later_headers)
        return bytes(packets)

    def _error(self, packet: bytes) -> Exception:
        if packet[0] != 0xFF:
            return ConnectError(f"{self._config.database_hostname} ended its binary log: it is shutting down")
        code, text = int.from_bytes(packet[1:3], "little"), packet[9:].decode(errors="replace")
        return explain(self._config, pymysql.MySQLError(code, text))
