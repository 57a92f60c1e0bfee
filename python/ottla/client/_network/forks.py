"""Fork safety: an inherited client raises in the child, because both processes would write to its connections."""

from __future__ import annotations

import os
from typing import NoReturn, Protocol
from weakref import WeakSet


class ForkedClient(RuntimeError):
    """A client that was opened in the parent process was used in a forked child."""

    __module__ = "ottla.client"


class Inherited(Protocol):
    """An object that is notified in a forked child."""

    def on_forked(self) -> None: ...


_clients: WeakSet[Inherited] = WeakSet()


def watch(client: Inherited) -> None:
    """Have `client.on_forked` called in each child that is forked from now on."""
    _clients.add(client)


def raise_forked(*_: object) -> NoReturn:
    """Raise `ForkedClient`."""
    raise ForkedClient("this client was opened before the process was forked: create a new one in the child")


def _notify_clients() -> None:
    for client in list(_clients):
        client.on_forked()


os.register_at_fork(after_in_child=_notify_clients)
