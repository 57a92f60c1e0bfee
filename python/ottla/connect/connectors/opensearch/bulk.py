"""Encoding of records as bulk request lines, and interpretation of the bulk response."""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, Literal
from urllib.parse import quote

from ottla.connect.api import ConnectError, DataError, Schema, SchemaType, SinkRecord
from ottla.connect.connectors.changes.types import clock_text

Method = Literal["insert", "upsert"]

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DEBEZIUM: Final = "io.debezium.time."
_UNITS: Final = {"Timestamp": 1000, "MicroTimestamp": 1, "MicroTime": 1, "Time": 1000, "Date": 86_400_000_000}
"""The unit of each Debezium time type, in microseconds."""
_INDEX_ERRORS: Final = ("index_closed_exception", "index_not_found_exception", "validation_exception")
"""Item errors caused by the index rather than the record. The last one means the cluster has no free shard."""


def document(value: Any, schema: Schema | None) -> Any:
    """Convert a value for JSON. Dates and times become ISO 8601, which dynamic mapping detects as dates."""
    if value is None:
        return None
    if schema is not None:
        if schema.type is SchemaType.STRUCT:
            return {name: document(value.get(name), part) for name, part in schema.field_schemas.items()}
        if schema.type is SchemaType.ARRAY:
            return [document(part, schema.element) for part in value]
        if schema.type is SchemaType.MAP:
            return {str(document(key, schema.key)): document(part, schema.element) for key, part in value.items()}
        if schema.name is not None and schema.name.startswith(_DEBEZIUM) and isinstance(value, int):
            return _moment(schema.name.removeprefix(_DEBEZIUM), value)
    return _plain(value)


def _moment(kind: str, value: int) -> Any:
    if kind not in _UNITS:
        return value
    microseconds = value * _UNITS[kind]
    if kind.endswith("Time") and not 0 <= microseconds < _UNITS["Date"]:  # MySQL's TIME is also a duration
        return clock_text(microseconds)
    try:
        moment = _EPOCH + timedelta(microseconds=microseconds)
    except OverflowError:
        raise DataError(f"The {kind} {value} is not between the years 1 and 9999") from None
    if kind == "Date":
        return moment.date().isoformat()
    if kind.endswith("Timestamp"):
        return moment.isoformat(timespec="milliseconds" if kind == "Timestamp" else "microseconds").replace(
            "+00:00", "Z"
        )
    return moment.time().isoformat()


def _plain(value: Any) -> Any:
    match value:
        case dict():
            return {str(key): _plain(part) for key, part in value.items()}
        case list() | tuple():
            return [_plain(part) for part in value]
        case Decimal():
            number = float(value)
            return number if Decimal(repr(number)) == value else str(value)
        case datetime():
            return value.isoformat().replace("+00:00", "Z")
        case date() | time():
            return value.isoformat()
        case bytes():
            return base64.b64encode(value).decode()
        case float() if not math.isfinite(value):
            return None
    return value


def document_id(key: Any) -> str:
    """Return the document id for a record key. The fields of a composite key are joined by `_`, in order.

    Two keys of the same shape never share an id: `%` and `_` are escaped in all fields but the last, and so are the
    bytes of a key that is not UTF-8.

    Raises:
        DataError: There is no key, or it is too long for an id.
    """
    if isinstance(key, dict) and key:
        parts = [str(_plain(part)) for part in key.values()]
        parts[:-1] = [part.replace("%", "%25").replace("_", "%5F") for part in parts[:-1]]
    elif key is None or isinstance(key, dict | list):
        raise DataError("The record has no key that could be the document's id: set key.ignore=true")
    else:
        parts = [_bytes_id(key) if isinstance(key, bytes) else str(_plain(key))]
    text = "_".join(parts)
    if not text or len(text.encode(errors="replace")) > 512:
        raise DataError("The record's key is not a valid id: ids have 1 to 512 bytes")
    return text


def _bytes_id(key: bytes) -> str:
    try:
        return key.decode()
    except UnicodeDecodeError:
        return quote(key)


@dataclass(frozen=True, slots=True)
class Action:
    """The bulk request lines of one record, without the final line feed."""

    record: SinkRecord
    lines: bytes


def action(record: SinkRecord, index: str, *, by_key: bool, method: Method) -> Action | None:
    """Return the bulk action for a record, or None if it has no effect.

    The document version is the record's offset, so a duplicate or late record changes nothing. Without `by_key`, the id
    is the record's topic, partition and offset.

    Raises:
        DataError: The key is not a valid id, or the value is not a JSON object.
    """
    target: dict[str, Any] = {"_index": index}
    if by_key:
        target["_id"] = document_id(record.key)
        if method == "insert":
            target |= {"version": record.offset, "version_type": "external"}
    else:
        if record.value is None:
            return None
        target["_id"] = f"{record.original_topic}+{record.original_partition}+{record.offset}"
    if record.value is None:
        return Action(record, json.dumps({"delete": target}).encode())
    source = document(record.value, record.value_schema)
    if not isinstance(source, dict):
        raise DataError(f"A document is an object, and this record's value is of type {type(record.value).__name__}")
    if method == "upsert" and by_key:
        head, body = {"update": target}, {"doc": source, "doc_as_upsert": True}
    else:
        head, body = {"index": target}, source
    try:
        return Action(record, f"{json.dumps(head)}\n{json.dumps(body, ensure_ascii=False, allow_nan=False)}".encode())
    except (TypeError, ValueError) as error:
        raise DataError(f"The record's value cannot be written as JSON: {error}") from None


@dataclass(frozen=True, slots=True)
class Outcome:
    """The actions of a bulk request that were not applied: to be retried, rejected with a reason, or outdated."""

    again: Sequence[Action]
    rejected: Sequence[tuple[Action, str]]
    outdated: Sequence[Action]
    """Actions for which the index has a document of the same or a higher version."""


def outcome(actions: Sequence[Action], response: Mapping[str, Any]) -> Outcome:
    """Interpret a bulk response, which has one item per action.

    Raises:
        ConnectError: An index accepts no documents.
    """
    again, rejected, outdated = [], [], []
    if response.get("errors"):
        for sent, item in zip(actions, response["items"], strict=True):
            (kind, result) = next(iter(item.items()))
            status = result.get("status", 200)
            if kind == "update" and status == 409:
                again.append(sent)  # a concurrent update changed the document
                continue
            if status < 300 or (kind == "delete" and status == 404):
                continue
            reason = _reason(error := result.get("error"))
            if status == 409:
                outdated.append(sent)
            elif isinstance(error, dict) and error.get("type") in _INDEX_ERRORS:
                remedy = "Create or open it, add shard capacity to the cluster, or change index.name."
                raise ConnectError(f"The index {result.get('_index')} accepts no documents: {reason}. {remedy}")
            elif (status == 429 or status >= 500) and "blocked by: [TOO_MANY" not in reason:
                again.append(sent)
            else:
                rejected.append((sent, reason))
    # Upserts are not versioned, so later actions on a document must be resent after a retried one.
    repeated, failed, waiting = {id(sent) for sent in again}, {id(sent) for sent, _ in rejected}, set()
    again = []
    for sent, item in zip(actions, response["items"] if repeated else (), strict=False):
        (result,) = item.values()
        target = result.get("_index"), result.get("_id", id(sent))
        if id(sent) in repeated or (target in waiting and id(sent) not in failed):
            waiting.add(target)
            again.append(sent)
    return Outcome(again, rejected, outdated)


def _reason(error: Any) -> str:
    if not isinstance(error, dict):
        return str(error)
    cause = error.get("caused_by") or {}
    return ": ".join(str(part) for part in (error.get("reason"), cause.get("reason")) if part)
