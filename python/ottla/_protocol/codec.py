"""Message encoding and decoding. One class per request or response covers all of its versions.

`ottla._native.MessageCodec` does the work. This module gives it each layout on first use.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from ottla._native import MessageCodec
from ottla._protocol.errors import MalformedMessage, UnsupportedVersion
from ottla._protocol.schema import Side, message_module, message_name, message_shape, record_shape
from ottla._protocol.versions import API_VERSIONS, PRODUCE_VERSION_MIN, ApiKey

__all__ = [
    "MalformedMessage",
    "Side",
    "UnsupportedVersion",
    "decode_request",
    "decode_response",
    "encode_request",
    "encode_response",
    "is_flexible",
    "request_decoder",
    "response_class",
    "response_decoder",
    "response_encoder",
    "record_codec",
]

REQUEST_ITEMS_MAX: Final = 100_000
"""Maximum array items and unknown tagged fields in one request: ten times what a large cluster needs."""


@functools.cache
def _codec(api: ApiKey, version: int, side: Side, request_items_max: int = REQUEST_ITEMS_MAX) -> MessageCodec:
    """Return the cached codec, or raise `UnsupportedVersion`."""
    _check(api, version)
    items_max = request_items_max if side == "request" else None
    return MessageCodec(message_shape(api, version, side), f"{api.name} {side} v{version}", items_max=items_max)


def request_decoder(api: ApiKey, version: int, items_max: int = REQUEST_ITEMS_MAX) -> Callable[[bytes], Any]:
    """Return `decode_request` bound to one API version, or raise `UnsupportedVersion`."""
    return _codec(api, version, "request", items_max).decode


def response_encoder(api: ApiKey, version: int) -> Callable[[Any, bytes, Callable[[int], object] | None], bytes]:
    """Return `MessageCodec.encode` for a response body."""
    return _codec(api, version, "response").encode


def _check(api: ApiKey, version: int) -> None:
    low, high = API_VERSIONS[api]
    if api is ApiKey.PRODUCE:
        low = PRODUCE_VERSION_MIN
    if not low <= version <= high:
        raise UnsupportedVersion(f"{api.name} v{version} is outside {low} to {high}")


def decode_request(api: ApiKey, version: int, body: bytes) -> Any:
    """Decode a request body (header excluded); bytes after it are ignored, as Kafka does.

    Never takes more memory than a small multiple of the body's size.

    Raises:
        MalformedMessage: The body is invalid.
        UnsupportedVersion: The API version is unknown.
    """
    return _codec(api, version, "request").decode(body)


def encode_request(api: ApiKey, version: int, message: Any) -> bytes:
    """Encode a request body without its header. Fields that the version lacks are omitted."""
    return _codec(api, version, "request").encode(message, b"")


def response_decoder(api: ApiKey, version: int) -> Callable[[memoryview], Any]:
    """Return `decode_response` bound to one API version. It reads a buffer without copying it."""
    return _codec(api, version, "response").decode_buffer


def decode_response(api: ApiKey, version: int, body: bytes) -> Any:
    """Decode a response body (header excluded). Unknown error codes become UNKNOWN_SERVER_ERROR.

    Raises:
        MalformedMessage: The body is invalid.
        UnsupportedVersion: The API version is unknown.
    """
    return _codec(api, version, "response").decode(body)


def encode_response(api: ApiKey, version: int, message: Any) -> bytes:
    """Encode a response body, as `encode_request` does."""
    return _codec(api, version, "response").encode(message, b"")


@functools.cache
def is_flexible(api: ApiKey, version: int) -> bool:
    """Whether this version uses compact types and tagged fields (KIP-482)."""
    _check(api, version)
    return message_shape(api, version, "request").is_flexible


def response_class(api: ApiKey) -> type:
    """Return the response class of an API."""
    return getattr(message_module(api), message_name(api) + "Response")  # type: ignore[no-any-return]


def _build_record_codec(cls: type[Struct], version: int, is_flexible: bool) -> MessageCodec:
    return MessageCodec(record_shape(cls, version, is_flexible), cls.__name__.strip("_"))


record_codec: Final[Callable[[type[Struct], int, bool], MessageCodec]] = functools.cache(_build_record_codec)
"""Return the codec of a record class, given a version and whether it is flexible. See `record_shape`."""
