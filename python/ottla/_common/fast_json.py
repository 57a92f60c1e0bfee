"""JSON with exactly the results of the `json` module, in a fraction of its time."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

import msgspec

strict_loads: Final = msgspec.json.Decoder().decode
"""Has the results of `loads` without its Python frame, but rejects some input that `loads` accepts."""


def loads(data: bytes) -> Any:
    """Like `json.loads`. That function decides about all that msgspec rejects, such as NaN, UTF-16 and 1e999."""
    try:
        return strict_loads(data)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return json.loads(data)


def encoder(*, allow_nan: bool) -> Callable[[Any], bytes]:
    """Create a function that writes compact UTF-8 JSON.

    msgspec writes NaN as null, formats exponents differently, and accepts types that would not survive a round trip. It
    therefore gets only flat dictionaries that have been checked for those. The rest goes to one instance of the C
    encoder that `JSONEncoder.encode` creates for every call.
    """
    general = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=allow_nan)
    module: Any = json.encoder
    chunks = module.c_make_encoder(
        None, general.default, module.encode_basestring, None, ":", ",", False, False, allow_nan
    )
    join, encode = "".join, msgspec.json.Encoder().encode

    def dumps(value: Any) -> bytes:
        if (kind := type(value)) is int:
            return encode(value)
        if kind is dict:
            for name, field in value.items():
                kind = type(field)
                if type(name) is not str or not (
                    kind is str
                    or kind is int
                    or (1e-4 <= abs(field) < 1e16 or not field if kind is float else kind is bool or field is None)
                ):
                    break
            else:
                return encode(value)
        try:
            return join(chunks(value, 0)).encode()
        except RecursionError:
            return general.encode(value).encode()  # only the general encoder detects circular references

    return dumps
