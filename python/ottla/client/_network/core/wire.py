"""Sans-I/O framing for one broker connection: requests to frames, bytes to responses.

A frame is a 4-byte big-endian size, a header and a body. Brokers respond strictly in order. Correlation ids are still
checked, because a mismatch means that the stream is corrupt.
"""

from __future__ import annotations

import functools
import struct
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ottla._protocol.codec import encode_request, is_flexible, response_decoder
from ottla._protocol.versions import ApiKey

RESPONSE_BYTES_MAX = 512 * 1024 * 1024
FREE_BYTES_MIN = 16 * 1024
KEPT_BYTES_MAX = 16 * 1024 * 1024
"""A larger buffer is freed after its response."""
_INT32 = struct.Struct(">i")


class WireError(Exception):
    """The peer sent something other than the expected response. The connection is unusable."""


@functools.cache
def _response_layout(api: ApiKey, version: int) -> tuple[int, Callable[[memoryview], Any]]:
    """The size of a response's header in bytes, and the decoder of its body."""
    if api is not ApiKey.API_VERSIONS:
        return 5 if is_flexible(api, version) else 4, response_decoder(api, version)
    # An older broker responds with version 0, whatever was requested (KIP-511).
    return 4, lambda body: response_decoder(api, 0 if body[:2] == b"\x00\x23" else version)(body)


@dataclass(slots=True, kw_only=True)
class Wire:
    """Encodes requests and parses responses. `receive` returns (correlation id, response) pairs in order."""

    client_id: str
    _next_correlation_id: int = 0
    _pending: deque[tuple[int, tuple[int, Callable[[memoryview], Any]]]] = field(default_factory=deque)
    _buffer: bytearray = field(default_factory=bytearray)
    _filled: int = 0

    def header(self, api: ApiKey, version: int) -> bytes:
        """The header of the next request."""
        client_id = self.client_id.encode()
        header = struct.pack(">hhih", api, version, self._next_correlation_id, len(client_id)) + client_id
        return header + b"\x00" if is_flexible(api, version) else header

    def on_written(self, api: ApiKey, version: int, *, expect_response: bool = True) -> int:
        """Record that a request with the last `header` was sent, and return its correlation id."""
        correlation_id = self._next_correlation_id
        self._next_correlation_id = (correlation_id + 1) & 0x7FFFFFFF
        if expect_response:
            self._pending.append((correlation_id, _response_layout(api, version)))
        return correlation_id

    def request(self, api: ApiKey, version: int, message: Any, *, expect_response: bool = True) -> tuple[int, bytes]:
        """Return (correlation id, frame). With `expect_response` off (acks=0) nothing is awaited."""
        header, body = self.header(api, version), encode_request(api, version, message)
        frame = b"".join((_INT32.pack(len(header) + len(body)), header, body))
        return self.on_written(api, version, expect_response=expect_response), frame

    def free_space(self, bytes_min: int = FREE_BYTES_MIN) -> memoryview:
        """Return the buffer for the next read. It grows with the bytes received, not with the size claimed."""
        if len(self._buffer) - self._filled < bytes_min:
            claimed = 4 + int.from_bytes(self._buffer[:4], "big") if self._filled >= 4 else 0
            larger = bytearray(max(min(32 * self._filled, claimed + claimed // 8), self._filled) + bytes_min)
            larger[: self._filled] = memoryview(self._buffer)[: self._filled]
            self._buffer = larger
        return memoryview(self._buffer)[self._filled :]

    def peek(self, size_bytes: int) -> bytes:
        """Return all undecoded bytes, including `size_bytes` new ones in `free_space`."""
        return bytes(self._buffer[: self._filled + size_bytes])

    def skip(self) -> None:
        """Discard the bytes of `peek`: the borrower has consumed them as the response to the last `header`."""
        self._next_correlation_id, self._filled = (self._next_correlation_id + 1) & 0x7FFFFFFF, 0

    def on_received(self, size_bytes: int) -> list[tuple[int, Any]]:
        """Parse `size_bytes` new bytes in `free_space`. Raises `WireError` or `MalformedMessage`."""
        view, start, end = memoryview(self._buffer), 0, self._filled + size_bytes
        responses = []
        while end - start >= 4:
            (size,) = _INT32.unpack_from(view, start)
            if not 4 <= size <= RESPONSE_BYTES_MAX:
                raise WireError(f"a response claims {size} bytes")
            if end - start < 4 + size:
                break
            responses.append(self._decode(view[start + 4 : start + 4 + size]))
            start += 4 + size
        self._filled = end - start
        if start and self._filled:
            view[: self._filled] = view[start:end]
        elif start and len(view) > KEPT_BYTES_MAX:
            self._buffer = bytearray()
        return responses

    def receive(self, data: bytes) -> list[tuple[int, Any]]:
        """Parse received bytes. Raises `WireError` or `MalformedMessage`."""
        self.free_space(len(data))[: len(data)] = data
        return self.on_received(len(data))

    def _decode(self, frame: memoryview) -> tuple[int, Any]:
        (correlation_id,) = _INT32.unpack_from(frame)
        if not self._pending:
            raise WireError(f"a response with correlation id {correlation_id} that matches no request")
        expected_id, (header_bytes, decode) = self._pending.popleft()
        if expected_id != correlation_id:
            raise WireError(f"correlation id {correlation_id}, expected {expected_id}")
        if header_bytes == 5 and bytes(frame[4:5]) != b"\x00":
            raise WireError("tagged fields in a response header")
        return correlation_id, decode(frame[header_bytes:])
