"""Transactions that a task cannot commit after its successor has written. See docs/decisions/sql-fencing.md.

A transaction takes an advisory lock for each of its partitions, and then confirms that the task still owns them. A
successor needs the same locks, so it writes after that transaction or ends its session.
"""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from ottla.connect.api import ConfigError, ConnectError, DataError, RetriableError, TopicPartition
from ottla.connect.connectors.sql_sink.target import Target, Unsupported

log = logging.getLogger("ottla.connect.sql")

GRACE_S: Final = 1.0
"""The time that another session has to finish its transaction, and then to end."""
_PAUSE_S: Final = 0.05
_TERMINATE: Final = (
    "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND granted "
    "AND (classid::bigint << 32 | objid::bigint) = ANY(%s::bigint[]) AND pid <> pg_backend_pid() "
    "AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
)


class Fence:
    """The transactions of one task. `confirm` returns only if the task owns its partitions."""

    def __init__(self, target: Target, owner: str, confirm: Callable[[], None]) -> None:
        self._target, self._owner, self._confirm = target, owner, confirm
        self._has_locks = True

    def _key(self, partition: TopicPartition) -> int:
        return int.from_bytes(hashlib.sha256(ascii((self._owner, *partition)).encode()).digest()[:8]) >> 1

    def _each(self, function: str, keys: Sequence[int]) -> Sequence[int | None]:
        """Call one of MySQL's lock functions for each key."""
        row: Sequence[int | None]
        (row,) = self._target.execute(f"SELECT {', '.join([function] * len(keys))}", *(f"ottla-{key}" for key in keys))
        return row

    def _try_lock(self, keys: Sequence[int]) -> bool:
        if not self._target.dialect.is_mysql:
            sql = "SELECT bool_and(pg_try_advisory_xact_lock(key)) FROM unnest(%s::bigint[]) key"
            return bool(self._target.execute(sql, keys)[0][0])
        return all(self._each("GET_LOCK(%s, 0)", keys))

    def _end(self, keys: Sequence[int], *, commits: bool) -> None:
        self._target.end_transaction(commits=commits)
        if keys and self._target.dialect.is_mysql:
            self._each("RELEASE_LOCK(%s)", keys)

    def _terminate_holders(self, keys: Sequence[int]) -> None:
        log.warning("an earlier task is still in a transaction: ending its database session")
        with suppress(ConfigError, ConnectError):  # it has ended, or belongs to another user
            if not self._target.dialect.is_mysql:
                self._target.execute(_TERMINATE, keys)
                return
            for session in set(self._each("IS_USED_LOCK(%s)", keys)) - {None}:
                self._target.execute("KILL CONNECTION %s", session)

    def _begin(self, keys: Sequence[int]) -> None:
        for is_last in (False, True):
            deadline_s = time.monotonic() + GRACE_S
            while time.monotonic() < deadline_s:
                self._target.execute("BEGIN")
                if not keys or self._try_lock(keys):
                    return
                self._end(keys, commits=False)
                time.sleep(_PAUSE_S)
            if not is_last:
                self._confirm()
                self._terminate_holders(keys)
        raise RetriableError("an earlier task of this connector is still in a transaction: end its database session")

    @contextmanager
    def transaction(self, partitions: Collection[TopicPartition]) -> Iterator[None]:
        """Commit what the block writes for these partitions, or roll it back if the block or the commit raises."""
        keys = [self._key(partition) for partition in partitions] if self._has_locks else []
        try:
            self._begin(keys)
        except Unsupported as error:  # a Galera cluster, for example
            log.warning("the database has no advisory locks, so a frozen task can write stale rows: %s", error)
            self._has_locks, keys = False, []
            self._end(keys, commits=False)
            self._begin(keys)
        try:
            if partitions:
                self._confirm()
            yield
            self._end(keys, commits=True)
        except BaseException as error:
            try:
                self._end(keys, commits=False)
            except ConnectError:
                if isinstance(error, RetriableError | DataError):  # the task cannot go on without its connection
                    raise
            raise
