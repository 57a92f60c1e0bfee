"""Confluent's wire format: the id of a schema, then the payload.

The id is a zero byte and a number in four bytes (big-endian), or the byte 1 and a GUID in 16 bytes. Confluent's
serializers can also put it into a header of the record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

SchemaId = int | str
"""A number, or a GUID in its usual text form."""
ID_HEADERS: Final = ("__value_schema_id", "__key_schema_id")

F = TypeVar("F", bound=Callable[[bytes], Any])


def with_id(schema_id: int, payload: bytes) -> bytes:
    """Prefix a payload with the id of its schema."""
    return b"\0" + schema_id.to_bytes(4, "big") + payload


def framed(data: bytes, headers: Iterable[tuple[str, bytes | None]], is_key: bool = False) -> bytes:
    """Return a key or a value with the id from its header in front, or unchanged if it has no such header."""
    wanted, found = ID_HEADERS[is_key], None
    for name, value in headers:
        if name == wanted:
            found = value  # the last one counts
    return found + data if found and is_framed(found) else data


def without_ids(headers: Any, of_key: object, of_value: object) -> Any:
    """Drop the ids of the parts that were serialized again. Readers would prefer them to the new ones."""
    if not (stale := [name for name, is_stale in zip(ID_HEADERS, (of_value, of_key), strict=True) if is_stale]):
        return headers
    return [pair for pair in (headers.items() if isinstance(headers, Mapping) else headers) if pair[0] not in stale]


def taking_ids(deserialize: F) -> F:
    """Mark a deserializer that needs `framed` data. Any other one gets the payload alone, as its writer intended."""
    deserialize.__dict__["takes_schema_id"] = True
    return deserialize


def takes_ids(deserialize: object) -> bool:
    return hasattr(deserialize, "takes_schema_id")


def is_framed(data: bytes) -> bool:
    """Return whether data can be in this format. Text never is."""
    return len(data) >= 5 and (data[0] == 0 or (data[0] == 1 and len(data) >= 17))


def has_schema_id(data: bytes, headers: Iterable[tuple[str, bytes | None]] = ()) -> bool:
    """Return whether a value probably has a schema id, for a reader without a registry to query.

    This is stricter than `is_framed`, because binary data can begin with the same byte. Registries count from 1, and
    serializers write a GUID only to a header.
    """
    if len(data) >= 5 and data[0] == 0:
        return data[1] == 0 and any(data[2:5])
    return bool(headers) and framed(data, headers) is not data


def split_id(data: bytes) -> tuple[SchemaId, bytes]:
    """Return the schema id and the payload.

    Raises:
        ValueError: The data is not in this format.
    """
    if not is_framed(data):
        raise ValueError("the bytes do not begin with the id of a schema: they were not written with a schema registry")
    if data[0] == 0:
        return int.from_bytes(data[1:5], "big"), data[5:]
    guid = data[1:17].hex()
    return f"{guid[:8]}-{guid[8:12]}-{guid[12:16]}-{guid[16:20]}-{guid[20:]}", data[17:]
