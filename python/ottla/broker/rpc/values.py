"""JSON encoding of the requests and responses between brokers and controllers.

Unknown fields are skipped and missing ones keep their defaults, so that nodes of two releases can communicate.
"""

import json
from typing import Any, TypeVar

import msgspec

from ottla._protocol.errors import MalformedMessage

T = TypeVar("T")


def encode_value(value: Any) -> bytes:
    """Encode a struct. The standard library writes the text: msgspec would turn a client's NaN into null."""
    return json.dumps(msgspec.to_builtins(value), separators=(",", ":")).encode()


def decode_value(cls: type[T], data: bytes) -> T:
    """Decode and validate the result of `encode_value`.

    Raises:
        MalformedMessage: The data is not a valid `cls`.
    """
    try:
        return msgspec.convert(json.loads(data), cls)
    except (RecursionError, ValueError, msgspec.ValidationError) as error:
        raise MalformedMessage(f"invalid {cls.__name__}: {error}") from error
