"""One end of a connection between nodes, with concurrent requests and responses in any order.

Sending never blocks: frames go into a queue bounded in bytes, and one task writes them. A cancelled request therefore
never leaves a partial frame, and the quorum can send from synchronous code.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import trio

from ottla._protocol.errors import MalformedMessage
from ottla.broker.rpc.frames import FrameBuffer, framed
from ottla.broker.rpc.tls import Stream
from ottla.errors import ErrorCode, KafkaError

FINISH_S: Final = 5.0
"""Timeout for sending the final frame."""
RECEIVE_BYTES_MAX: Final = 256 << 10
SENT_BYTES_MIN: Final = 64 << 10
"""Queued frames are coalesced until a write reaches this size."""
QUEUED_BYTES_MAX: Final = 64 << 20
"""Capacity of the send queue, which a single frame may exceed. Further frames are dropped."""


class ConnectionLost(KafkaError):
    """The other node disconnected or is unreachable. A request in flight may or may not have been executed."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.NETWORK_EXCEPTION, message)


class FrameStream:
    """Frames over a stream. `run` sends and receives them until either side closes."""

    def __init__(self, stream: Stream, on_frame: Callable[[bytes], trio.Event | None]) -> None:
        """Wrap a stream.

        Args:
            on_frame: Called on the event loop with each frame. It raises `MalformedMessage` to close the connection.
                If it returns an event, no more frames are read until that is set.
        """
        self.stream = stream
        self.buffer = FrameBuffer()
        self._on_frame = on_frame
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self.queued_bytes_max = QUEUED_BYTES_MAX
        self._has_frames = trio.Event()
        self._scope = trio.CancelScope()
        self.is_closed = False
        self.reason = "the connection was closed"
        """Why the connection closed."""

    def send_nowait(self, frame: bytes) -> bool:
        """Queue a frame. Return False if it is dropped, because the queue is full or the connection is closed."""
        if self.is_closed or (self._queue and self._queued_bytes + len(frame) > self.queued_bytes_max):
            return False
        self._queue.append(frame)
        self._queued_bytes += len(frame)
        self._has_frames.set()
        return True

    def close(self, reason: str) -> None:
        """Close the connection, which makes `run` return."""
        if not self.is_closed:
            self.is_closed = True
            self.reason = reason
            self._scope.cancel()

    def finish(self, frame: bytes | None, reason: str) -> None:
        """Ignore further incoming frames, and close after sending a final frame, if given."""
        if frame is not None and self.send_nowait(frame):
            self.is_closed, self.reason = True, reason
            self._scope.relative_deadline = FINISH_S
        else:
            self.close(reason)

    async def run(self) -> None:
        """Send and receive until either side closes the connection."""
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._write)
                    await self._read()
                    nursery.cancel_scope.cancel()
        finally:
            self.is_closed = True
            self.stream.socket.close()

    async def _read(self) -> None:
        try:
            while data := await self.stream.receive_some(RECEIVE_BYTES_MAX):
                for frame in self.buffer.feed(data):
                    if not self.is_closed and (done := self._on_frame(frame)) is not None:
                        await done.wait()
            self.close("the other side closed the connection")
        except (OSError, trio.BrokenResourceError, trio.ClosedResourceError, MalformedMessage) as error:
            self.close(str(error.__cause__ or error))

    async def _write(self) -> None:
        try:
            while True:
                await self._has_frames.wait()
                self._has_frames = trio.Event()
                while self._queue:
                    data = bytearray()
                    while self._queue and len(data) < SENT_BYTES_MIN:
                        frame = self._queue.popleft()
                        self._queued_bytes -= len(frame)
                        data += framed(frame)
                    await self.stream.send_all(data)
                if self.is_closed:
                    self._scope.cancel()
        except (OSError, trio.BrokenResourceError, trio.ClosedResourceError) as error:
            self.close(str(error.__cause__ or error))
