"""The network of a simulated cluster. Each connection is two socket pairs; this module moves bytes between them.

Each stream is ordered, as in TCP. Delays reorder messages across connections. A request may arrive long after its
sender has timed out and retried, so duplicates occur. A reset drops the bytes in flight. A network partition holds back
the bytes of one direction.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

import trio

from ottla.broker.config.endpoints import Endpoint
from tests.simulation.cluster.loop import PROCESS, Loop, Process

CONTROLLER_PORT: Final = 9093
RETRANSMIT_S: Final = 0.2
USER_TIMEOUT_S: Final = 4.0
"""The user timeout that nodes set on controller connections: the kernel closes them after this much silence."""


class Link:
    """One connection. Side 0 has opened it."""

    def __init__(self, network: Network, ends: list[socket.socket], processes: list[Process], port: int) -> None:
        self.processes = processes
        self.port = port
        self._network = network
        self._ends = ends
        self._in_flight: list[deque[bytes]] = [deque(), deque()]
        """By sending side. An empty item is the end of the stream."""
        self._is_sending = [True, True]
        for side, end in enumerate(ends):
            end.setblocking(False)
            network.loop.watch(end.fileno(), lambda side=side: self._take(side))  # type: ignore[misc]

    def _take(self, side: int) -> None:
        try:
            data = self._ends[side].recv(1 << 20)
        except ConnectionResetError:
            data = b""
        if data:
            self._send(side, data)
        else:
            self.close(side)

    def _send(self, side: int, data: bytes) -> None:
        self._in_flight[side].append(data)
        if len(self._in_flight[side]) == 1:
            self._network.loop.after(self._network.delay_s(), self._deliver, side)

    def _deliver(self, side: int) -> None:
        network, in_flight = self._network, self._in_flight[side]
        sender, receiver = self.processes[side].host, self.processes[1 - side].host
        while in_flight and self._is_sending[1 - side] and network.reaches(sender, receiver):
            data = in_flight.popleft()
            if not data:
                self.reset()
                return
            network.on_delivered(sender, receiver, data)
            self.processes[1 - side].step_at_s = 0
            try:
                with contextlib.suppress(BlockingIOError):
                    data = data[self._ends[1 - side].send(data) :]
            except OSError:
                continue  # `_take` will notice that the receiver has closed
            if data:
                in_flight.appendleft(data)
                break
        if not self._is_sending[1 - side]:
            in_flight.clear()
        elif in_flight:
            network.loop.after(network.loop.random.uniform(0.01, RETRANSMIT_S), self._deliver, side)

    def close(self, side: int) -> None:
        """Close one side. The other side sees the close after the bytes in flight."""
        if self._is_sending[side]:
            self._is_sending[side] = False
            self._network.loop.unwatch(self._ends[side].fileno())
            self._ends[side].close()
            self.processes[side].step_at_s = 0
            self._send(side, b"")
        if not any(self._is_sending):
            self._network.links.pop(self, None)

    def reset(self) -> None:
        self.close(0)
        self.close(1)


class Network:
    """Stands in for `open_listener` and `trio.open_tcp_stream`."""

    def __init__(self, loop: Loop, on_delivered: Callable[[str, str, bytes], None]) -> None:
        self.loop = loop
        self.on_delivered = on_delivered
        self.links: dict[Link, None] = {}
        self.is_calm = True
        self.aliases: dict[str, str] = {}
        """The names that currently lead to another host."""
        self._cuts: list[tuple[str, str]] = []
        self._listeners: dict[tuple[str, int], tuple[str, Process]] = {}
        self._numbers = itertools.count()

    def delay_s(self) -> float:
        random = self.loop.random
        chance = 1 if self.is_calm else random.random()
        return random.uniform(0, 3 if chance < 0.001 else 0.1 if chance < 0.03 else 0.003)

    def reaches(self, sender: str, receiver: str) -> bool:
        return (sender, receiver) not in self._cuts

    def cut(self, sender: str, receiver: str) -> Callable[[], None]:
        """Block one direction. Return a function that unblocks it."""
        self._cuts.append((sender, receiver))
        self.loop.after(USER_TIMEOUT_S, self._time_out, sender, receiver)
        return lambda: self._cuts.remove((sender, receiver))

    def _time_out(self, sender: str, receiver: str) -> None:
        for link in [] if self.reaches(sender, receiver) else list(self.links):
            if link.port == CONTROLLER_PORT and {process.host for process in link.processes} == {sender, receiver}:
                link.reset()

    def on_death(self, process: Process) -> None:
        """The kernel closes the sockets of a process."""
        for link in list(self.links):
            for side in (0, 1):
                if link.processes[side] is process:
                    link.close(side)

    def open_listener(self, endpoint: Endpoint) -> socket.socket:
        name, process = f"\0ottla-{os.getpid()}-{next(self._numbers)}", PROCESS.get()
        assert process is not None
        self._listeners[process.host, endpoint.port] = name, process
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(name)
        listener.listen(1024)
        listener.setblocking(False)
        return listener

    async def open_tcp_stream(self, host: str, port: int) -> trio.SocketStream:
        caller = PROCESS.get()
        assert caller is not None
        host = self.aliases.get(host, host)
        await trio.sleep(self.delay_s())
        while not (self.reaches(caller.host, host) and self.reaches(host, caller.host)):  # noqa: ASYNC110
            await trio.sleep(RETRANSMIT_S)
        name, called = self._listeners.get((host, port), ("", None))
        if called is None or called.is_dead:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        with contextlib.ExitStack() as unless_connected:
            far = unless_connected.enter_context(socket.socket(socket.AF_UNIX))
            far.connect(name)  # does not block
            unless_connected.pop_all()
        own, near = socket.socketpair()
        self.links[Link(self, [near, far], [caller, called], port)] = None
        return trio.SocketStream(trio.socket.from_stdlib_socket(own))
