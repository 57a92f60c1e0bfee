"""TLS on a Trio stream with rustls, using the same key stores and rules as the brokers' listeners."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

import trio

if TYPE_CHECKING:
    from ottla._native import TlsSession

_HANDSHAKE_BYTES_MAX: Final = 16 << 10


class TlsStream:
    """An encrypted stream. After the handshake one task may send while another receives."""

    def __init__(self, plain: trio.SocketStream, session: TlsSession, threads: trio.CapacityLimiter) -> None:
        """Wrap a stream. `threads` limits the worker threads that compute handshakes."""
        self.socket = plain.socket
        self.session = session
        self._plain = plain
        self._threads = threads
        self._early = b""
        """Plaintext that arrived together with the end of the handshake."""

    async def handshake(self) -> None:
        """Complete the handshake, or raise `OSError` or `trio.BrokenResourceError`."""
        await self.send_all(b"")
        while self.session.is_handshaking():
            data = await self._plain.receive_some(_HANDSHAKE_BYTES_MAX)
            if not data:
                raise ConnectionResetError("the peer disconnected during the TLS handshake")
            try:
                self._early += await trio.to_thread.run_sync(self.session.decrypt, bytes(data), limiter=self._threads)
            except OSError:
                with contextlib.suppress(trio.BrokenResourceError):
                    await self.send_all(b"")  # send the TLS alert
                raise
            await self.send_all(b"")

    async def send_all(self, data: bytes | bytearray) -> None:
        """Encrypt and send data, or raise `trio.BrokenResourceError`."""
        await self._plain.send_all(self.session.encrypt(bytes(data)))

    async def receive_some(self, max_bytes: int) -> bytes:
        """Return plaintext, up to one TLS record more than `max_bytes`, or b"" at EOF. Raises as `handshake`."""
        if self.session.is_handshaking():
            await self.handshake()
        plain, self._early = self._early, b""
        while not plain and (data := await self._plain.receive_some(max_bytes)):
            plain = self.session.decrypt(bytes(data))
        return plain


Stream = trio.SocketStream | TlsStream
