"""A client of the parent process raises in a forked child: both would write into the same connections."""

from __future__ import annotations

import os
from typing import NoReturn, Protocol
from weakref import WeakSet


class ForkedClient(RuntimeError):
    """A client was used in a forked child that did not make it."""


class Inherited(Protocol):
    """What is told in a forked child that it is a copy."""

    def on_forked(self) -> None: ...


_clients: WeakSet[Inherited] = WeakSet()


def watch(client: Inherited) -> None:
    """Have `client.on_forked` called in each child that is forked from now on."""
    _clients.add(client)


def raise_forked(*_: object) -> NoReturn:
    """Raises: ForkedClient."""
    raise ForkedClient("this client was opened before the process was forked: create a new one in the child")


def _notify_clients() -> None:
    for client in list(_clients):
        client.on_forked()


os.register_at_fork(after_in_child=_notify_clients)
