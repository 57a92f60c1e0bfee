"""Kafka's framing, as far as nodes need it for each other: a size, a header, and bytes that others understand.

Requests that only nodes know have API keys of their own, far from Kafka's.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from ottla._protocol.errors import MalformedMessage

FRAME_BYTES_MAX: Final = 256 << 20
"""A snapshot of the metadata of a large cluster is the largest that is sent."""
_SIZE: Final = struct.Struct(">i")
_HEAD: Final = struct.Struct(">hhih")
_CORRELATION_ID: Final = struct.Struct(">i")


class RequestFrame(NamedTuple):
    """A request as it came."""

    key: int
    version: int
    correlation_id: int
    body: bytes
    """What is behind the client id: tagged fields of the header, if it has any, and the message."""


class FrameBuffer:
    """Cuts what is received into frames. Memory is taken for what has come, not for what a size announces."""

    def __init__(self, bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._held = bytearray()
        self.bytes_max = bytes_max

    def feed(self, data: bytes | bytearray) -> Iterator[bytes]:
        """Take data in and yield the frames that are whole now, without their sizes. Raises: MalformedMessage."""
        self._held += data
        position = 0
        try:
            while len(self._held) - position >= _SIZE.size:
                (size,) = _SIZE.unpack_from(self._held, position)
                if not 0 <= size <= self.bytes_max:
                    raise MalformedMessage(f"a frame of {size} bytes")
                end = position + _SIZE.size + size
                if len(self._held) < end:
                    break
                frame = bytes(memoryview(self._held)[position + _SIZE.size : end])
                position = end
                yield frame
        finally:
            del self._held[:position]


def framed(frame: bytes) -> bytes:
    """A frame with its size in front."""
    return _SIZE.pack(len(frame)) + frame


def request_frame(key: int, correlation_id: int, body: bytes) -> bytes:
    """A request that only nodes know, without its size."""
    return _HEAD.pack(key, 0, correlation_id, -1) + body


def parse_request(frame: bytes) -> RequestFrame:
    """Raises: MalformedMessage."""
    if len(frame) < _HEAD.size:
        raise MalformedMessage(f"a request of {len(frame)} bytes has no header")
    key, version, correlation_id, name_length = _HEAD.unpack_from(frame)
    return RequestFrame(key, version, correlation_id, frame[_HEAD.size + max(name_length, 0) :])


def response_frame(correlation_id: int, body: bytes) -> bytes:
    """The response to a request that only nodes know, without its size."""
    return _CORRELATION_ID.pack(correlation_id) + body


def correlation_id_of(frame: bytes) -> int:
    """Of a response. Raises: MalformedMessage."""
    if len(frame) < _CORRELATION_ID.size:
        raise MalformedMessage(f"a response of {len(frame)} bytes has no header")
    (correlation_id,) = _CORRELATION_ID.unpack_from(frame)
    return int(correlation_id)
