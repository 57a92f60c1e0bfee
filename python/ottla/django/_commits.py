"""Defers sends until the database has committed."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary, WeakValueDictionary

from django.db import connections

from ottla.errors import KafkaError

_numbers: Final = itertools.count()
_pending: Final[WeakKeyDictionary[object, WeakValueDictionary[int, _Hook]]] = WeakKeyDictionary()
"""By database connection, the hooks that have not run. A rollback frees its hooks, which removes them."""


class _Hook:
    """An `on_commit` callback. Django drops those after one that raises, so only the last raises a rejection."""

    def __init__(self, connection: object, function: Callable[[], None]) -> None:
        self._function, self._number = function, next(_numbers)
        self._others = _pending.setdefault(connection, WeakValueDictionary())
        self._others[self._number] = self
        self._error: KafkaError | None = None

    def __call__(self) -> None:
        self._others.pop(self._number, None)
        try:
            self._function()
        except KafkaError as error:
            if error.retriable:  # in an outage, each further send would also wait for its timeout
                raise
            self._error = self._error or error
        if self._error is not None:
            following = next((hook for number, hook in self._others.items() if number > self._number), None)
            if following is None:
                raise self._error
            following._error = self._error


def after_commits(function: Callable[[], None]) -> None:
    """Call a function when all of this thread's atomic blocks have committed, and never after a rollback."""
    waiting = [one for one in connections.all(initialized_only=True) if one.in_atomic_block]
    if not waiting:
        function()

    def on_commit() -> None:
        waiting.pop()
        if not waiting:
            function()

    for connection in waiting:
        connection.on_commit(_Hook(connection, on_commit))
