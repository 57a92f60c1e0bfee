"""Debezium's ExtractNewDocumentState. It needs no MongoDB driver, so a sink-only worker can use it."""

from __future__ import annotations

import json
from base64 import b64decode
from typing import Any, Final

from ottla.connect.transform import R
from ottla.connect.transform.debezium import ExtractNewRecordState

_WRAPPED: Final[dict[str, Any]] = {
    "$oid": str,
    "$numberLong": int,
    "$numberDecimal": str,
    "$date": int,
    "$binary": b64decode,
}


def _unwrapped(found: dict[str, Any]) -> Any:
    name = next(iter(found), "")
    return _WRAPPED[name](found[name]) if name in _WRAPPED else found


def _parsed(text: str | None) -> Any:
    return None if text is None else json.loads(text, object_hook=_unwrapped)


class ExtractNewDocumentState(ExtractNewRecordState):
    """Replaces a MongoDB change event with the schemaless document. Ids become strings, dates Unix milliseconds."""

    def apply(self, record: R) -> R | None:
        value = record.value
        if value is not None:
            if not isinstance(value, dict) or "updateDescription" not in value:
                return record
            after = value["after"]
            # MongoDB did not look up the full document, or the document was deleted after the update.
            if after is None and value["updateDescription"]:
                after = value["updateDescription"]["updatedFields"]
            value = value | {"before": _parsed(value["before"]), "after": _parsed(after)}
        key = {"id": _parsed(record.key["id"])} if isinstance(record.key, dict) else record.key
        return super().apply(record.derive(key=key, key_schema=None, value=value, value_schema=None))
