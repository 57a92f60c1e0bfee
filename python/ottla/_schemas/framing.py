"""Confluent's wire format: a zero byte, the schema id in four bytes (big-endian), then the payload."""

from __future__ import annotations


def with_id(schema_id: int, payload: bytes) -> bytes:
    """Prefix a payload with the id of its schema."""
    return b"\0" + schema_id.to_bytes(4, "big") + payload


def is_framed(data: bytes) -> bool:
    """Return whether data can be in this format. Text never is."""
    return len(data) >= 5 and data[0] == 0


def split_id(data: bytes) -> tuple[int, bytes]:
    """Return the schema id and the payload.

    Raises:
        ValueError: The data is not in this format.
    """
    if not is_framed(data):
        raise ValueError("the bytes do not begin with the id of a schema: they were not written with a schema registry")
    return int.from_bytes(data[1:5], "big"), data[5:]
