"""A TCP proxy that makes a sink's target down, slow, throttling or busy, whatever its protocol."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Literal

Mode = Literal["up", "down", "silent", "slow", "throttling"]
SLOW_S: Final = 0.1
"""The delay of each response of a slow target."""
TIMEOUT_S: Final = 0.3
"""The time without further bytes after which a delayed request times out."""
_RECEIVE_BYTES: Final = 1 << 18


def _hang_up(*sockets: socket.socket) -> None:
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)


def _rest_of_request(client: socket.socket) -> bytes:
    client.settimeout(TIMEOUT_S)
    rest = b""
    with suppress(OSError):
        while more := client.recv(_RECEIVE_BYTES):
            rest += more
    return rest


class Proxy:
    """The proxy, with two threads per connection.

    Attributes:
        address: The `host:port` for the sink.
        refused: The number of connections that did not reach the target.
        delayed: The request that `delay_request` has caught, its connection, and the thread that awaits its response.
    """

    def __init__(self, target: tuple[str, int], throttled_response: bytes, on_response: Callable[[], None]) -> None:
        """Start listening. `on_response` is called before the first bytes of each response are forwarded."""
        self._target, self._throttled_response, self._on_response = target, throttled_response, on_response
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.refused = 0
        self.delayed: tuple[bytes, socket.socket, threading.Thread] | None = None
        self._mode: Mode = "up"
        self._delay_marker: bytes | None = None
        self._loss_marker: bytes | None = None
        self._clients: set[socket.socket] = set()
        self._is_closed = False
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def set_mode(self, mode: Mode) -> None:
        """Change the target's state. The start and the end of an outage break the open connections."""
        before, self._mode = self._mode, mode
        if before == "silent" or mode in ("down", "silent", "throttling"):
            _hang_up(*self._clients.copy())

    def delay_request(self, marker: bytes) -> None:
        """Time out the next request with these bytes, and keep it for `release`."""
        self._delay_marker = marker

    def lose_response(self, marker: bytes) -> None:
        """Forward the next request with these bytes, and break the connection in place of its response."""
        self._loss_marker = marker

    def release(self) -> None:
        """Let the target execute the delayed request, and wait for its response."""
        if self.delayed is not None:
            (request, server, responses), self.delayed = self.delayed, None
            with server, suppress(OSError):
                server.sendall(request)
                responses.join(10)
                _hang_up(server)

    def close(self) -> None:
        """Stop listening, and break all connections."""
        self._is_closed = True
        socket.create_connection(self._listener.getsockname()).close()
        self._accepting.join()
        self._listener.close()
        self.set_mode("down")
        if self.delayed is not None:
            with self.delayed[1] as server:
                _hang_up(server)

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            if self._is_closed:
                client.close()
                return
            self._clients.add(client)
            threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if (mode := self._mode) in ("up", "slow"):
                self._forward(client)
            else:
                self.refused += 1
                if mode == "throttling":
                    client.sendall(self._throttled_response)
                while mode != "down" and client.recv(_RECEIVE_BYTES):
                    pass
        self._clients.discard(client)

    def _forward(self, client: socket.socket) -> None:
        server, state = socket.create_connection(self._target), {"is_new": True}
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        responses = threading.Thread(target=self._forward_responses, args=[server.dup(), client, state], daemon=True)
        responses.start()
        with server:
            with suppress(OSError):
                while data := client.recv(_RECEIVE_BYTES):
                    if self._delay_marker is not None and self._delay_marker in data:
                        self._delay_marker, state["is_lost"] = None, True
                        self.delayed = data + _rest_of_request(client), server.dup(), responses
                        _hang_up(client)
                        return
                    if self._loss_marker is not None and self._loss_marker in data:
                        self._loss_marker, state["is_lost"] = None, True
                    state["is_new"] = True
                    server.sendall(data)
            _hang_up(server)

    def _forward_responses(self, server: socket.socket, client: socket.socket, state: dict[str, bool]) -> None:
        with server, suppress(OSError):
            while (data := server.recv(_RECEIVE_BYTES)) and "is_lost" not in state:
                if state.pop("is_new", False):
                    time.sleep(SLOW_S if self._mode == "slow" else 0)
                    self._on_response()
                client.sendall(data)
        _hang_up(client)
