"""The channel between a worker and a task process: one JSON message per line."""

from __future__ import annotations

import json
import socket
from typing import Any, Final

import trio

RECEIVE_BYTES: Final = 65_536
Message = dict[str, Any]


class Channel:
    """One end of the channel. The task ends when the connection closes."""

    def __init__(self, end: socket.socket) -> None:
        self._stream = trio.SocketStream(trio.socket.from_stdlib_socket(end))
        self._received = bytearray()
        self._sending = trio.Lock()

    async def send(self, message: Message) -> None:
        """Send a message, or raise `trio.BrokenResourceError` if the peer has disconnected."""
        async with self._sending:
            await self._stream.send_all(json.dumps(message).encode() + b"\n")

    async def receive(self) -> Message | None:
        """Return the next message, or None if the peer has disconnected."""
        while (end := self._received.find(b"\n")) < 0:
            try:
                data = await self._stream.receive_some(RECEIVE_BYTES)
            except trio.BrokenResourceError:
                return None
            if not data:
                return None
            self._received += data
        line = bytes(self._received[:end])
        del self._received[: end + 1]
        message: Message = json.loads(line)
        return message

    async def aclose(self) -> None:
        await self._stream.aclose()
