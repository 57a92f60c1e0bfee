"""Between bytes and messages: one dataclass an API on our side, every version of it on the wire.

The bytes are the native module's (`ottla._native.MessageCodec`); what is here tells it their shapes, on first use.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any, Final, TypeVar

from ottla._native import MessageCodec
from ottla._protocol.errors import MalformedMessage, UnsupportedVersion
from ottla._protocol.schema import Side, entity_shape, message_module, message_name, message_shape
from ottla._protocol.versions import API_VERSIONS, PRODUCE_VERSION_MIN, ApiKey

__all__ = [
    "MalformedMessage",
    "Side",
    "UnsupportedVersion",
    "decode_request",
    "decode_response",
    "encode_request",
    "encode_response",
    "entity_reader",
    "entity_writer",
    "is_flexible",
    "request_decoder",
    "response_class",
    "response_decoder",
    "response_encoder",
    "version_codec",
]

T = TypeVar("T")

REQUEST_ITEMS_MAX: Final = 100_000
"""Items in all arrays of one request, and tagged fields that are unknown: ten times what a broker is likely to hold of
anything."""


@functools.cache
def _codec(api: ApiKey, version: int, side: Side) -> MessageCodec:
    """Raises: UnsupportedVersion."""
    _check(api, version)
    items_max = REQUEST_ITEMS_MAX if side == "request" else None
    return MessageCodec(message_shape(api, version, side), f"{api.name} {side} v{version}", items_max=items_max)


def request_decoder(api: ApiKey, version: int) -> Callable[[bytes], Any]:
    """Return what decodes this version's bodies, as `decode_request` does. Raises: UnsupportedVersion."""
    return _codec(api, version, "request").decode


def response_encoder(api: ApiKey, version: int) -> Callable[[Any, bytes], bytes]:
    """Return `encode(message, prefix)`, which gives the prefix and the body behind it. Raises: UnsupportedVersion."""
    return _codec(api, version, "response").encode


def _check(api: ApiKey, version: int) -> None:
    low, high = API_VERSIONS[api]
    if api is ApiKey.PRODUCE:
        low = PRODUCE_VERSION_MIN
    if not low <= version <= high:
        raise UnsupportedVersion(f"{api.name} v{version} is outside {low} to {high}")


def decode_request(api: ApiKey, version: int, body: bytes) -> Any:
    """Decode a request body (header excluded); bytes after it are ignored, as Kafka does.

    Raises: MalformedMessage, UnsupportedVersion. Never takes more memory than a small multiple of the body's size.
    """
    return _codec(api, version, "request").decode(body)


def encode_request(api: ApiKey, version: int, message: Any) -> bytes:
    """Encode a request body (header excluded), as `MessageCodec.encode` does. What the version lacks stays out."""
    return _codec(api, version, "request").encode(message, b"")


def response_decoder(api: ApiKey, version: int) -> Callable[[memoryview], Any]:
    """Return what decodes this version's bodies in place, as `decode_response` does. Raises: UnsupportedVersion."""
    return _codec(api, version, "response").decode_buffer


def decode_response(api: ApiKey, version: int, body: bytes) -> Any:
    """Decode a response body (header excluded). Unknown error codes become UNKNOWN_SERVER_ERROR.

    Raises: MalformedMessage, UnsupportedVersion.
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
    """Return our response dataclass of an API."""
    return getattr(message_module(api), message_name(api) + "Response")  # type: ignore[no-any-return]


@functools.cache
def _entity_codec(cls: type) -> MessageCodec:
    return MessageCodec(entity_shape(cls), cls.__name__.strip("_"))


def version_codec(cls: type, version: int) -> MessageCodec:
    """What reads and writes one version of such a dataclass, whose fields say in their metadata since which version
    there is one (`since`). Those that the version lacks have their defaults."""
    return _version_codec(cls, version)


@functools.cache
def _version_codec(cls: type, version: int) -> MessageCodec:
    shape, since = entity_shape(cls), {f.name: f.metadata["since"] for f in fields(cls)}
    shape = replace(shape, fields=tuple(f for f in shape.fields if since[f.name] <= version))
    return MessageCodec(shape, f"{cls.__name__} version {version}")


def entity_reader(cls: type[T]) -> Callable[[bytes, int], tuple[T, int]]:
    """Return `read(buffer, position) -> (entity, size in bytes)` for a dataclass declared as kio declares its own.

    For formats that kio has no schema for: records of internal topics and of the metadata log. See `schema` for what
    the class must declare; it is also what is built. Reading raises MalformedMessage and nothing else.
    """
    return _entity_codec(cls).decode_at  # type: ignore[arg-type]  # to mypy, type[T] has no hash


def entity_writer(cls: type[T]) -> Callable[[T, bytes], bytes]:
    """Return `write(entity, prefix)` for a dataclass as of `entity_reader`: the bytes, with the prefix in front."""
    return _entity_codec(cls).encode  # type: ignore[arg-type]
