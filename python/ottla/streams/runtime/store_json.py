"""The JSON form of stores and their rows. "Queries over HTTP" in docs/streams.md documents it."""

from __future__ import annotations

import base64
from typing import Any, Final

import msgspec

from ottla._common import fast_json
from ottla.streams.records import ValueAndTimestamp, VersionedRecord
from ottla.streams.serdes import Serde
from ottla.streams.stores.typed import KeyValueStore, TimestampedKeyValueStore, VersionedKeyValueStore
from ottla.streams.stores.windowed import SessionStore, WindowStore
from ottla.streams.windows import Windowed

_KINDS: Final = {
    KeyValueStore: "key-value",
    TimestampedKeyValueStore: "key-value",
    VersionedKeyValueStore: "versioned",
    WindowStore: "window",
    SessionStore: "session",
}

encode: Final = fast_json.encoder(allow_nan=True, nan="null")


def kind_of(store: Any) -> str | None:
    """The kind of a store, or `None` for an internal buffer, which cannot be queried."""
    return next((kind for base, kind in _KINDS.items() if isinstance(store, base)), None)


def row(store: Any, key: Any, value: Any) -> dict[str, Any]:
    """The JSON object for one row of a query's result."""
    extra: dict[str, Any] = {}
    if isinstance(key, Windowed):
        extra["window"] = {"start_ms": key.window.start, "end_ms": key.window.end}
    if isinstance(value, VersionedRecord):
        extra["valid_to_ms"] = value.valid_to
    if isinstance(value, ValueAndTimestamp | VersionedRecord):
        extra["timestamp_ms"], value = value.timestamp, value.value
    if isinstance(store, WindowStore | SessionStore):
        key = key.key
    return {"key": _as_json(key, store.key_serde), "value": _as_json(value, store.value_serde), **extra}


def _as_json(value: Any, serde: Serde[Any]) -> Any:
    """Convert an object to JSON types. If its class is unknown, use what its serde writes: JSON, or else Base64."""
    try:
        return msgspec.to_builtins(value, str_keys=True, enc_hook=_dump_model)
    except (TypeError, ValueError):
        data = serde.serialize(value)
    try:
        return msgspec.json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return base64.b64encode(data).decode()


def _dump_model(value: Any) -> Any:
    if hasattr(value, "model_dump"):  # pydantic
        return value.model_dump(mode="json", by_alias=True)
    raise TypeError(f"{type(value).__name__} is not a JSON type")
