"""Fork safety: a forked child releases the sockets, files and locks of its parent's brokers.

A broker's threads exist only in the parent. The inherited descriptors would keep the port, the connections and the data
directory lock after the parent's broker has stopped.
"""

from __future__ import annotations

import gc
import os
import socket
import stat
from collections.abc import Callable, Collection, Iterable
from weakref import WeakSet

from ottla._common.platform import open_descriptors

__all__ = ["ForkedBroker"]


class ForkedBroker(RuntimeError):
    """A forked child tried to control a broker that runs in its parent process."""

    def __init__(self) -> None:
        super().__init__("this broker runs in the parent process: a forked child may connect to it, but not control it")


class Owner:
    """Base class for objects that only the process that created them may use."""

    def __init__(self) -> None:
        super().__init__()
        self._process_id = os.getpid()
        _owners.add(self)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child's copy."""
        return os.getpid() != self._process_id

    def check_process(self) -> None:
        """Raise `ForkedBroker` in a forked child."""
        if self.is_inherited:
            raise ForkedBroker

    def holds(self, descriptor: int) -> bool:
        """Return whether the broker uses this file descriptor."""
        raise NotImplementedError


_owners: WeakSet[Owner] = WeakSet()


def is_socket_on(ports: Collection[int], descriptor: int) -> bool:
    """Return whether a descriptor is a listening or accepted TCP socket with a local port in `ports`."""
    if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        return False
    sock = socket.socket(fileno=descriptor)
    try:
        return sock.family in (socket.AF_INET, socket.AF_INET6) and sock.getsockname()[1] in ports
    finally:
        sock.detach()


def _release_descriptors() -> None:
    """In the child, replace each broker descriptor with /dev/null, so that closing its number later is harmless."""
    inherited = [owner.holds for owner in _owners if owner.is_inherited]
    if not inherited:
        return
    gc.freeze()  # the parent's objects may refer to threads that the child lacks, and collecting them can crash it
    nothing = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    try:
        for descriptor in open_descriptors():
            if _is_held(inherited, descriptor):
                os.dup2(nothing, descriptor, inheritable=False)
    finally:
        os.close(nothing)


def _is_held(holders: Iterable[Callable[[int], bool]], descriptor: int) -> bool:
    try:
        return any(holds(descriptor) for holds in holders)
    except OSError:  # the descriptor that was used to list the open descriptors is closed by now
        return False


os.register_at_fork(after_in_child=_release_descriptors)
