"""A response that its peer does not accept cannot keep a connection."""

from __future__ import annotations

import socket

import trio
import trio.testing

from ottla._http.connections import WRITE_TIMEOUT_S, Connection


def test_a_stalled_response_closes_its_connection() -> None:
    async def main(accepted: socket.socket) -> None:
        connection = Connection(trio.SocketStream(trio.socket.from_stdlib_socket(accepted)), idle_timeout_s=1)
        began_s = trio.current_time()
        with connection.serving(), connection.sending(100):
            assert connection.requests == connection.stalled == 1
            await trio.sleep_forever()
        assert trio.current_time() - began_s >= WRITE_TIMEOUT_S
        assert (connection.scope.cancel_called, connection.socket.fileno()) == (True, -1)

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        trio.run(main, listener.accept()[0], clock=trio.testing.MockClock(autojump_threshold=0))
