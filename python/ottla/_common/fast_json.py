"""JSON with exactly the results of the `json` module, in a fraction of its time."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

import msgspec

from ottla._native import JsonEncoder

strict_loads: Final = msgspec.json.Decoder().decode
"""Has the results of `loads` without its Python frame, but rejects some input that `loads` accepts."""


def loads(data: bytes) -> Any:
    """Like `json.loads`. That function decides about all that msgspec rejects, such as NaN, UTF-16 and 1e999."""
    try:
        return strict_loads(data)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return json.loads(data)


def encoder(*, allow_nan: bool, remedy: str = "") -> Callable[[Any], bytes]:
    """Create a function that writes compact UTF-8 JSON. `remedy` ends its `TypeError` for an object that JSON lacks.

    The extension writes plain values. The rest goes to one instance of the C encoder that `JSONEncoder.encode` creates
    for every call.
    """

    def reject(value: Any) -> Any:
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable{remedy}")

    general = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=allow_nan, default=reject)
    module: Any = json.encoder
    chunks = module.c_make_encoder(
        None, general.default, module.encode_basestring, None, ":", ",", False, False, allow_nan
    )

    def dumps(value: Any) -> bytes:
        try:
            return "".join(chunks(value, 0)).encode()
        except RecursionError:
            return general.encode(value).encode()  # only the general encoder detects circular references

    return JsonEncoder(dumps)
