"""Kafka's framing for connections between nodes: a size, a header and an opaque body.

Internal requests use API keys far above Kafka's.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from ottla._protocol.errors import MalformedMessage

FRAME_BYTES_MAX: Final = 256 << 20
"""Sized for the largest frame: the metadata snapshot of a large cluster."""
PEER_CLIENT_ID: Final = "broker-peer"
"""The client id by which `Connection.is_node` knows a node. Replica fetchers use `broker-ID-fetcher`."""
_SIZE: Final = struct.Struct(">i")
_HEAD: Final = struct.Struct(">hhih")
_CORRELATION_ID: Final = struct.Struct(">i")


class RequestFrame(NamedTuple):
    """A received request with its header parsed."""

    key: int
    version: int
    correlation_id: int
    body: bytes
    """The bytes after the client id: the header's tagged fields, if any, and the message."""


class FrameBuffer:
    """Splits received bytes into frames. It allocates only for data received, never for a declared size."""

    def __init__(self, bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._held = bytearray()
        self.bytes_max = bytes_max

    def feed(self, data: bytes | bytearray) -> Iterator[bytes]:
        """Append data, and yield the complete frames without their size prefixes. May raise `MalformedMessage`."""
        self._held += data
        position = 0
        try:
            while len(self._held) - position >= _SIZE.size:
                (size,) = _SIZE.unpack_from(self._held, position)
                if not 0 <= size <= self.bytes_max:
                    raise MalformedMessage(f"a frame of {size} bytes is outside the allowed size range")
                end = position + _SIZE.size + size
                if len(self._held) < end:
                    break
                frame = bytes(memoryview(self._held)[position + _SIZE.size : end])
                position = end
                yield frame
        finally:
            del self._held[:position]


def framed(frame: bytes) -> bytes:
    """Prefix a frame with its size."""
    return _SIZE.pack(len(frame)) + frame


def request_frame(key: int, correlation_id: int, body: bytes) -> bytes:
    """Encode an internal request, without the size prefix."""
    return _HEAD.pack(key, 0, correlation_id, -1) + body


def parse_request(frame: bytes) -> RequestFrame:
    """Parse a request header, or raise `MalformedMessage`."""
    if len(frame) < _HEAD.size:
        raise MalformedMessage(f"a request of {len(frame)} bytes has no header")
    key, version, correlation_id, name_length = _HEAD.unpack_from(frame)
    return RequestFrame(key, version, correlation_id, frame[_HEAD.size + max(name_length, 0) :])


def response_frame(correlation_id: int, body: bytes) -> bytes:
    """Encode the response to an internal request, without the size prefix."""
    return _CORRELATION_ID.pack(correlation_id) + body


def correlation_id_of(frame: bytes) -> int:
    """Return the correlation id of a response, or raise `MalformedMessage`."""
    if len(frame) < _CORRELATION_ID.size:
        raise MalformedMessage(f"a response of {len(frame)} bytes has no header")
    (correlation_id,) = _CORRELATION_ID.unpack_from(frame)
    return int(correlation_id)
