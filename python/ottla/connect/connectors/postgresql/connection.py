"""Connections to PostgreSQL that cannot wait for ever, for the source and the SQL sink.

TCP keepalives detect a dead host, but not a proxy that keeps its connections open while it forwards nothing. libpq has
no read timeout, and a fixed one would fail a slow query at every attempt. After a silence, a second connection
therefore checks whether the server is still working on the query.
"""

from __future__ import annotations

import os
import secrets
import select
import socket
import time
from collections.abc import Generator
from contextlib import closing, suppress
from typing import Any, Final

import psycopg

SILENCE_MAX_S: float = 60
_CHECKS_MAX: Final = 10
"""The number of consecutive checks that may fail, as they also do while the server has no free connection."""
_TCP: Final[dict[str, Any]] = {"connect_timeout": 10, "keepalives_idle": 30, "tcp_user_timeout": 120_000}
_BACKEND: Final = "FROM pg_stat_activity WHERE application_name = %s"
_IS_BUSY: Final = f"SELECT {_BACKEND} AND coalesce(wait_event, '') NOT IN ('ClientRead', 'ClientWrite')"


def connect(**settings: Any) -> psycopg.Connection[Any]:
    """Open a connection with psycopg's settings. A query whose response is lost raises `psycopg.OperationalError`."""
    name = f"ottla-{secrets.token_hex(8)}"  # a pooler passes on the name, but not the process id
    connection = _Watched.connect(**_TCP, **settings, application_name=name)
    connection.name, connection.settings = name, {key: settings[key] for key in settings.keys() - {"replication"}}
    return connection


class _Watched(psycopg.Connection[Any]):
    name = ""
    settings: dict[str, Any] | None = None
    """None for the connection of a check, which fails after one silence."""

    def wait(self, gen: Any, *args: Any, **kwargs: Any) -> Any:
        """Run one of psycopg's operations, which yields the events that it needs and receives 0 while none occurs."""
        return super().wait(self._watched(gen), *args, **kwargs)

    def _watched(self, operation: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
        since_s, failed_checks = time.monotonic(), 0
        try:
            needed = next(operation)
            while True:
                if ready := (yield needed):
                    since_s, failed_checks = time.monotonic(), 0
                elif time.monotonic() - since_s > SILENCE_MAX_S:
                    is_lost = self._is_lost()
                    since_s, failed_checks = time.monotonic(), failed_checks + 1 if is_lost is None else 0
                    if is_lost or failed_checks >= _CHECKS_MAX:
                        raise self._broken()
                needed = operation.send(ready)
        except StopIteration as end:
            return end.value

    def _is_lost(self) -> bool | None:
        """Return whether no response will come, or None if that is unknown. End a lost session, to free its locks."""
        if self.settings is None:
            return True
        with suppress(psycopg.Error), closing(_Watched.connect(**_TCP, **self.settings)) as other:
            # The response may be in flight, if the query has only just ended.
            if other.execute(_IS_BUSY, [self.name]).rowcount or select.select([self], [], [], 1)[0]:
                return False
            with suppress(psycopg.Error):
                other.execute(f"SELECT pg_terminate_backend(pid) {_BACKEND}", [self.name])
            return True
        return None

    def _broken(self) -> psycopg.OperationalError:
        """Shut down the socket, so that later operations fail at once, and return the error for the current one."""
        with socket.socket(fileno=os.dup(self.fileno())) as duplicate, suppress(OSError):
            duplicate.shutdown(socket.SHUT_RDWR)
        return psycopg.OperationalError(f"the server has sent nothing in response to a query for {SILENCE_MAX_S} s")
