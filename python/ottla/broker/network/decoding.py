"""Decodes a client's request: a small one on the event loop, and a large one in the worker thread."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from msgspec import Struct

from ottla._protocol.codec import decode_request, request_decoder
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.versions import ApiKey
from ottla.broker.network.time_slices import ClientWork, offload, yield_to_loop
from ottla.errors import ErrorCode, KafkaError

STRING_BYTES_MAX: Final = 0x7FFF
"""The longest string that every version of the protocol, and the keys of internal records, can hold."""
LARGE_BYTES_MIN: Final = STRING_BYTES_MAX // 3
"""A smaller request has no string above `STRING_BYTES_MAX`, even after invalid UTF-8 has been replaced."""
SMALL_ITEMS_MAX: Final = 500
"""The array items that can be authorized and served in about one time slice."""


def decode_if_small(api: ApiKey, version: int, body: bytes) -> Any:
    """Return the request, or None if it is large. Raises `MalformedMessage`."""
    if len(body) >= LARGE_BYTES_MIN:
        return None
    try:
        return request_decoder(api, version, SMALL_ITEMS_MAX)(body)
    except MalformedMessage:
        if len(body) <= SMALL_ITEMS_MAX:
            raise
        return None


async def decode_large(work: ClientWork, api: ApiKey, version: int, body: bytes) -> Any:
    """Decode a request in the worker thread. Raises `MalformedMessage`."""
    work.is_large = True
    return await offload(partial(decode_request, api, version, body))


def string_error(value: Any, field: str = "") -> KafkaError | None:
    """Return the error for the first string in a request that exceeds `STRING_BYTES_MAX`, if there is one."""
    if isinstance(value, str):
        if len(value) <= STRING_BYTES_MAX // 4 or (len(value) <= STRING_BYTES_MAX >= len(value.encode())):
            return None
        code = ErrorCode.INVALID_GROUP_ID if field == "group_id" else ErrorCode.INVALID_REQUEST
        return KafkaError(code, f"The field {field} has more than {STRING_BYTES_MAX} bytes: use a shorter value.")
    if isinstance(value, Struct):
        yield_to_loop()
        errors = (string_error(getattr(value, name), name) for name in value.__struct_fields__)
    elif isinstance(value, tuple) and value and not isinstance(value[0], int):
        errors = (string_error(item, field) for item in value)
    else:
        return None
    return next(filter(None, errors), None)
