"""Request and response headers.

A request header is v1 (no tagged fields) or, for flexible versions, v2, which keeps the legacy encoding of the client
id. A response header is v0 or, for flexible versions, v1. It is always v0 for ApiVersions, because the client does not
yet know which versions the broker supports.
"""

from __future__ import annotations

import functools
import struct
from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from ottla._protocol.codec import decode_response, encode_request, is_flexible, response_encoder
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.versions import ApiKey

_HEAD: Final = struct.Struct(">hhih")
_CORRELATION_ID: Final = struct.Struct(">i")


class ResponseFrame(Struct, frozen=True, kw_only=True):
    """A response as received: its correlation id and decoded body."""

    correlation_id: int
    message: Any


class RequestFrame(Struct, frozen=True, kw_only=True):
    """A received request, with its body still encoded."""

    api: ApiKey
    version: int
    correlation_id: int
    client_id: str | None
    body: bytes


def decode_request_frame(frame: bytes) -> RequestFrame:
    """Split a request, given without the size prefix. Tagged fields of the header are skipped.

    Raises:
        MalformedMessage: The header is invalid.
        UnsupportedVersion: The version is unknown.
        ValueError: The API key is unknown.
    """
    if len(frame) < _HEAD.size:
        raise MalformedMessage(f"a request of {len(frame)} bytes has no header")
    key, version, correlation_id, length = _HEAD.unpack_from(frame)
    api, position = ApiKey(key), _HEAD.size + max(length, 0)
    client_id = None if length < 0 else frame[_HEAD.size : position].decode(errors="replace")
    if is_flexible(api, version):
        position = skip_tags(frame, position)
    return RequestFrame(
        api=api, version=version, correlation_id=correlation_id, client_id=client_id, body=frame[position:]
    )


def encode_request_frame(
    api: ApiKey, version: int, message: Any, *, correlation_id: int, client_id: str | None = None
) -> bytes:
    """Return header and body of a request, without the size prefix."""
    name = None if client_id is None else client_id.encode()
    head = _HEAD.pack(api, version, correlation_id, -1 if name is None else len(name)) + (name or b"")
    return head + (b"\0" if is_flexible(api, version) else b"") + encode_request(api, version, message)


def encode_response_frame(api: ApiKey, version: int, message: Any, *, correlation_id: int) -> bytes:
    """Return header and body of a response, without the size prefix."""
    return _frame_encoder(api, version)(correlation_id, message)


def response_frame_encoder(
    api: ApiKey, version: int, on_error: Callable[[int], object] | None = None
) -> Callable[[int, Any], bytes]:
    """Return `encode_response_frame` for one API version, as a function of correlation id and message.

    `on_error` is called with each error code of a message, except NONE.
    """
    tags = b"\0" if api is not ApiKey.API_VERSIONS and is_flexible(api, version) else b""
    encode, pack = response_encoder(api, version), _CORRELATION_ID.pack
    return lambda correlation_id, message: encode(message, pack(correlation_id) + tags, on_error)


_frame_encoder = functools.cache(response_frame_encoder)


def decode_response_frame(api: ApiKey, version: int, frame: bytes) -> ResponseFrame:
    """Decode a response, given without the size prefix. Tagged fields of the header are skipped.

    Raises:
        MalformedMessage: The header or body is invalid.
        UnsupportedVersion: The version is unknown.
    """
    if len(frame) < _CORRELATION_ID.size:
        raise MalformedMessage(f"{api.name} response of {len(frame)} bytes has no header")
    (correlation_id,) = _CORRELATION_ID.unpack_from(frame)
    position = _CORRELATION_ID.size
    if api is not ApiKey.API_VERSIONS and is_flexible(api, version):
        position = skip_tags(frame, position)
    return ResponseFrame(correlation_id=correlation_id, message=decode_response(api, version, frame[position:]))


def _uvarint(frame: bytes, position: int) -> tuple[int, int]:
    value = 0
    for shift in range(0, 35, 7):
        if position >= len(frame):
            break
        byte = frame[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise MalformedMessage("tagged fields of a header are broken")


def skip_tags(frame: bytes, position: int) -> int:
    """Return the position after the tagged fields of a header, or raise `MalformedMessage`."""
    count, position = _uvarint(frame, position)
    for _ in range(count):
        _, position = _uvarint(frame, position)
        size, position = _uvarint(frame, position)
        position += size
    return position
