"""Estimates the memory that an OTLP request takes once it is parsed, without parsing it.

An empty message has two bytes, compresses to almost none, and takes a hundred in memory.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

MESSAGE_BYTES: Final = 128
FIELD_BYTES: Final = 16
_DEPTH_MAX: Final = 100
_VARINT, _LENGTH_DELIMITED = 0, 2
_FIXED_BYTES: Final = {1: 8, 5: 4}


def json_memory_bytes(body: bytes) -> int:
    """Return an upper estimate, which also counts the brackets and commas in strings."""
    return MESSAGE_BYTES * (body.count(b"{") + body.count(b"[")) + FIELD_BYTES * body.count(b",")


def protobuf_memory_bytes(
    body: bytes, descriptor: Any, bytes_max: int, on_string: Callable[[slice], None] | None = None
) -> int:
    """Return the estimate without the text of strings. It stops counting above `bytes_max`.

    `on_string` is called with the place of each string in `body`.

    Raises:
        ValueError: The body is malformed.
    """
    total, at, end, fields = 0, 0, len(body), descriptor.fields_by_number
    outer: list[tuple[int, Any]] = []
    while total <= bytes_max and (at < end or outer):
        if at >= end:
            end, fields = outer.pop()
            continue
        tag, at = _varint(body, at)
        total += FIELD_BYTES
        if tag & 7 in _FIXED_BYTES:
            at += _FIXED_BYTES[tag & 7]
            continue
        if tag & 7 not in (_VARINT, _LENGTH_DELIMITED) or len(outer) > _DEPTH_MAX:
            raise ValueError("it has an unsupported wire type, or is nested too deeply")
        length, at = _varint(body, at)
        if tag & 7 == _VARINT:
            continue
        field = fields.get(tag >> 3)
        if field is not None and field.message_type is not None:
            total += MESSAGE_BYTES
            outer.append((end, fields))
            end, fields = at + length, field.message_type.fields_by_number
            continue
        if field is not None and field.type not in (field.TYPE_STRING, field.TYPE_BYTES):
            total += FIELD_BYTES * length  # packed numbers
        elif on_string is not None and field is not None and field.type == field.TYPE_STRING:
            on_string(slice(at, at + length))
        at += length
    return total


def _varint(body: bytes, at: int) -> tuple[int, int]:
    if at < len(body) and body[at] < 0x80:
        return body[at], at + 1
    value = 0
    for index, byte in enumerate(body[at : at + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, at + index + 1
    raise ValueError("it is truncated")
