"""One end of a connection between nodes: many requests at a time, answered in any order.

Who sends never waits: frames go through a bounded queue of bytes, and one task writes. So a request that is cancelled
leaves no half of a frame behind, and the quorum can speak from plain calls.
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
"""How long a last frame may take to leave."""
RECEIVE_BYTES_MAX: Final = 256 << 10
SENT_BYTES_MIN: Final = 64 << 10
"""Frames that wait are sent together until they are so large."""
QUEUED_BYTES_MAX: Final = 64 << 20
"""What may wait to be sent; one frame alone may be larger. Whatever comes on top is lost, as with the connection."""


class ConnectionLost(KafkaError):
    """The other node went away, or cannot be reached. A request under way may or may not have been carried out."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.NETWORK_EXCEPTION, message)


class FrameStream:
    """Frames over a stream. `run` moves them until either side ends."""

    def __init__(self, stream: Stream, on_frame: Callable[[bytes], None]) -> None:
        """Args: on_frame: Takes what comes, on the event loop. Raises MalformedMessage to end the connection."""
        self.stream = stream
        self.buffer = FrameBuffer()
        self._on_frame = on_frame
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._has_frames = trio.Event()
        self._scope = trio.CancelScope()
        self.is_closed = False
        self.reason = "the connection was closed"
        """Why it ended."""

    def send_nowait(self, frame: bytes) -> bool:
        """Have a frame sent; False: it is lost, as too much waits or the connection has ended."""
        if self.is_closed or (self._queue and self._queued_bytes + len(frame) > QUEUED_BYTES_MAX):
            return False
        self._queue.append(frame)
        self._queued_bytes += len(frame)
        self._has_frames.set()
        return True

    def close(self, reason: str) -> None:
        """End `run` soon."""
        if not self.is_closed:
            self.is_closed = True
            self.reason = reason
            self._scope.cancel()

    def finish(self, frame: bytes | None, reason: str) -> None:
        """Take nothing more in, and end once a last frame has left."""
        if frame is not None and self.send_nowait(frame):
            self.is_closed, self.reason = True, reason
            self._scope.relative_deadline = FINISH_S
        else:
            self.close(reason)

    async def run(self) -> None:
        """Returns when the connection has ended, whoever ended it."""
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
                    if not self.is_closed:
                        self._on_frame(frame)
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
