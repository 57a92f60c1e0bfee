"""Debezium's ExtractNewDocumentState. It needs no MongoDB driver, so a sink-only worker can use it."""

from __future__ import annotations

import json
from base64 import b64decode
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Annotated, Any, Final

from ottla.connect.api import DataError, Setting
from ottla.connect.convert.logical import timestamp_of
from ottla.connect.transform import R
from ottla.connect.transform.debezium import ExtractNewRecordState, ExtractNewRecordStateConfig
from ottla.connect.transform.inference import Long, described


def _date(value: Any) -> Any:
    """Both strict and relaxed JSON occur. A date after the year 9999 stays Unix milliseconds."""
    if isinstance(value, str):
        return datetime.fromisoformat(value)
    with suppress(DataError):
        return timestamp_of(value)
    return Long(value)


_WRAPPED: Final[dict[str, Any]] = {
    "$oid": str,
    "$numberLong": Long,
    "$numberDouble": float,
    "$numberDecimal": str,
    "$date": _date,
    "$timestamp": lambda value: timestamp_of(value["t"] * 1000),
    "$binary": lambda value: b64decode(value if isinstance(value, str) else value["base64"]),
}


def _unwrapped(found: dict[str, Any]) -> Any:
    name = next(iter(found), "")
    return _WRAPPED[name](found[name]) if name in _WRAPPED else found


def _parsed(text: str | None) -> Any:
    return None if text is None else json.loads(text, object_hook=_unwrapped)


def _flattened(document: dict[str, Any], delimiter: str) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in document.items():
        inner = _flattened(value, delimiter) if isinstance(value, dict) else None
        found |= {name: value} if inner is None else {name + delimiter + key: part for key, part in inner.items()}
    return found


@dataclass(frozen=True, kw_only=True)
class ExtractNewDocumentStateConfig(ExtractNewRecordStateConfig):
    flatten_struct: Annotated[bool, Setting("Replace nested documents with their fields.")] = False
    flatten_struct_delimiter: Annotated[str, Setting("The separator in the names of flattened fields.")] = "_"


class ExtractNewDocumentState(ExtractNewRecordState):
    """Replaces a MongoDB change event with the document, as a struct. If an array mixes types, it has no schema."""

    config_type = ExtractNewDocumentStateConfig
    config: ExtractNewDocumentStateConfig

    def apply(self, record: R) -> R | None:
        envelope, key = record.value, record.key
        if envelope is not None and (not isinstance(envelope, dict) or "updateDescription" not in envelope):
            return record
        id_ = _parsed(key["id"]) if isinstance(key, dict) else None
        if isinstance(key, dict):
            key_schema, key = described({"id": id_}, None)
            record = record.derive(key=key, key_schema=key_schema and replace(key_schema, optional=False))
        if envelope is None:
            return super().apply(record)
        document = _parsed(envelope["before" if envelope["op"] == "d" else "after"])
        if document is None:  # MongoDB did not look up the full document, or it has been deleted
            update = envelope["updateDescription"]
            document = (_parsed(update["updatedFields"]) if update else {}) | {"_id": id_}
        if self.config.flatten_struct:
            document = _flattened(document, self.config.flatten_struct_delimiter)
        name = record.value_schema.name if record.value_schema else record.topic
        schema, document = described(document, name and name.removesuffix(".Envelope"))
        return self.extracted(record, document, schema)
