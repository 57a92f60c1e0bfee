"""JSON with the results of the `json` module, in a fraction of its time."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any, Final

import msgspec

from ottla._native import JsonEncoder

strict_loads: Final = msgspec.json.Decoder().decode
"""Has the results of `loads` without its Python frame, but rejects some input that `loads` accepts."""
_MODEL_ATTRIBUTES: Final = ("__dataclass_fields__", "__pydantic_fields_set__", "__struct_fields__")
_STRING_OR_CONSTANT: Final = re.compile(r'("(?:[^"\\]|\\.)*+")|Infinity|NaN')
_CONVERTED_KEY: Final = re.compile(r'"(?:-?\d[\d.e+-]*+|true|false|null)":')


class MissingSerde(TypeError):
    """An instance of a dataclass, a pydantic model or a msgspec struct was to be written as plain JSON."""


def loads(data: bytes) -> Any:
    """Like `json.loads`. That function decides about all that msgspec rejects, such as NaN, UTF-16 and 1e999."""
    try:
        return strict_loads(data)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return json.loads(data)


def _check_keys(value: Any) -> None:
    """Raise ValueError if two keys of a dict have the same name in JSON, so that a reader would lose one."""
    pending = [value]
    while pending:
        if isinstance(item := pending.pop(), dict):
            for key in item:
                if not isinstance(key, str) and (name := json.dumps(key)) in item:
                    raise ValueError(
                        f"a dict has the keys {key!r} and {name!r}. The keys of a JSON object are strings, also after "
                        "it was stored and read again, so use only string keys"
                    )
            pending += item.values()
        elif isinstance(item, list | tuple):
            pending += item


def encoder(*, allow_nan: bool, nan: str = "NaN", remedy: str = "") -> Callable[[Any], bytes]:
    """Create a function that writes compact UTF-8 JSON. `remedy` ends its `TypeError` for an object that JSON lacks.

    The extension writes plain values. The rest goes to one instance of the C encoder that `JSONEncoder.encode` creates
    for every call. Unlike `json.dumps`, it writes what `loads` has read from valid JSON as valid JSON: with
    `allow_nan`, an infinity is 1e999. `nan` is the text for NaN. A dict with keys such as 1 and "1" is a `ValueError`.
    """

    def reject(value: Any) -> Any:
        is_model = any(hasattr(value, name) for name in _MODEL_ATTRIBUTES)
        raise (MissingSerde if is_model else TypeError)(
            f"Object of type {type(value).__name__} is not JSON serializable{remedy}"
        )

    general = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=allow_nan, default=reject)
    module: Any = json.encoder
    chunks = module.c_make_encoder(
        None, general.default, module.encode_basestring, None, ":", ",", False, False, allow_nan
    )

    def dumps(value: Any) -> bytes:
        try:
            text = "".join(chunks(value, 0))
        except RecursionError:
            text = general.encode(value)  # only the general encoder detects circular references
        if _CONVERTED_KEY.search(text):
            _check_keys(value)
        if allow_nan and ("Infinity" in text or "NaN" in text):
            text = _STRING_OR_CONSTANT.sub(lambda found: found[1] or (nan if found[0] == "NaN" else "1e999"), text)
        return text.encode(errors="backslashreplace")  # for a lone surrogate, that is JSON's escape

    return JsonEncoder(dumps)
