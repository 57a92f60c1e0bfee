"""Encoding of records as bulk request lines, and interpretation of the bulk response."""

from __future__ import annotations

import base64
import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from urllib.parse import quote

from ottla.connect import schema as schemas
from ottla.connect.api import ConfigError, ConnectError, DataError, Schema, SchemaType, SinkRecord
from ottla.connect.connectors.changes.types import clock_text

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DEBEZIUM: Final = "io.debezium.time."
_UNITS: Final = {"Timestamp": 1000, "MicroTimestamp": 1, "MicroTime": 1, "Time": 1000, "Date": 86_400_000_000}
"""The unit of each Debezium time type, in microseconds."""
_DOCUMENT_ERRORS: Final = (
    "document_parsing_exception",
    "json_parse_exception",
    "mapper_parsing_exception",
    "not_x_content_exception",
    "strict_dynamic_mapping_exception",
    "x_content_parse_exception",
)
"""Item errors that are known to be the document's. Any other error fails the task, so that nothing is skipped."""
_DOCUMENT_REASONS: Final = re.compile(
    r"immense term|cannot be changed from type|of different type|can't merge a non object mapping|Limit of "
    r"|startOffset must be non-negative|failed to parse|data stream timestamp field|field name cannot|object field"
)
"""The same for `illegal_argument_exception`, which has causes of every kind."""
_STORED_VERSION: Final = re.compile(r".*version conflict, current version \[(\d+)\]", re.DOTALL)
"""It matches the last occurrence, because the reason begins with the document's id."""
_FIELD_TYPES: Final = {
    "int8": "byte",
    "int16": "short",
    "int32": "integer",
    "int64": "long",
    "bytes": "binary",
    schemas.DECIMAL_NAME: "double",
    schemas.DATE_NAME: "date",
    schemas.TIMESTAMP_NAME: "date",
    schemas.TIME_NAME: "keyword",
}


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


def without_fields(older: Mapping[str, Any], newer: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a partial document that a newer update has not set. Updates merge objects."""
    rest = {name: part for name, part in older.items() if name not in newer}
    for name in older.keys() & newer.keys():
        if isinstance(older[name], dict) and isinstance(newer[name], dict):
            rest |= {name: part} if (part := without_fields(older[name], newer[name])) else {}
    return rest


def mapping(schema: Schema, *, converts_times: bool) -> dict[str, Any]:
    """Return the index mapping for a schema. `converts_times` means that Debezium's times are written as text."""
    if schema.type is SchemaType.STRUCT:
        return {"properties": {f.name: mapping(f.schema, converts_times=converts_times) for f in schema.fields}}
    if schema.type is SchemaType.ARRAY and schema.element is not None:
        return mapping(schema.element, converts_times=converts_times)
    if schema.type is SchemaType.MAP:
        return {"type": "object"}
    if schema.type is SchemaType.STRING:
        return {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
    if converts_times and (kind := (schema.name or "").removeprefix(_DEBEZIUM)) in _UNITS:
        return {"type": "keyword" if kind.endswith("Time") else "date"}
    plain = {SchemaType.FLOAT32: "float", SchemaType.FLOAT64: "double"}.get(schema.type, schema.type.value)
    return {"type": _FIELD_TYPES.get(schema.name or "") or _FIELD_TYPES.get(plain, plain)}


@dataclass(frozen=True, slots=True)
class Action:
    """One operation of a bulk request. `lines` has no final line feed."""

    record: SinkRecord
    operation: str
    index: str
    id: str | None
    version: int | None
    lines: bytes
    is_resent: bool = False

    def with_version(self, version: int) -> Action:
        _, newline, body = self.lines.partition(b"\n")
        head = _head(self.operation, self.index, self.id, version)
        return replace(self, version=version, lines=head + newline + body, is_resent=True)


def _head(operation: str, index: str, name: str | None, version: int | None) -> bytes:
    target: dict[str, Any] = {"_index": index} if name is None else {"_index": index, "_id": name}
    if version is not None:
        target |= {"version": version, "version_type": "external_gte"}
    return json.dumps({operation: target}).encode()


def action(
    record: SinkRecord, operation: str, index: str, name: str | None, source: Any, version: int | None = None
) -> Action:
    """Encode a bulk action.

    Args:
        record: The record that it stands for.
        operation: `index`, `create`, `update` or `delete`.
        index: The index, alias or data stream.
        name: The document id, or None to let the cluster choose one.
        source: The document, or None for a deletion.
        version: The external version, if any.

    Raises:
        DataError: The document cannot be written as JSON.
    """
    lines = _head(operation, index, name, version)
    if source is not None:
        body = {"doc": source, "doc_as_upsert": True} if operation == "update" else source
        try:
            lines += b"\n" + json.dumps(body, ensure_ascii=False, allow_nan=False).encode()
        except (TypeError, ValueError) as error:
            raise DataError(f"The record's value cannot be written as JSON: {error}") from None
    return Action(record, operation, index, name, version, lines)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The actions of a bulk request that need attention.

    Attributes:
        again: Those to retry.
        rejected: Those whose documents are at fault, with the reason.
        conflicts: Those whose documents have a higher version, with that version.
        for_data_streams: Those whose target turned out to be a data stream.
        replaced: Those that replaced a document.
        indices: The index that was written, by alias or other target with another name.
    """

    again: list[Action] = field(default_factory=list)
    rejected: list[tuple[Action, str]] = field(default_factory=list)
    conflicts: list[tuple[Action, int]] = field(default_factory=list)
    for_data_streams: list[Action] = field(default_factory=list)
    replaced: list[Action] = field(default_factory=list)
    indices: dict[str, str] = field(default_factory=dict)


def outcome(actions: Sequence[Action], response: Mapping[str, Any]) -> Outcome:
    """Interpret a bulk response, which has one item per action.

    Raises:
        ConnectError: An error is neither transient nor known to be a document's own.
        ConfigError: The user may not write.
    """
    found, retried = Outcome(), set[tuple[str, str | None]]()
    for sent, item in zip(actions, response["items"], strict=True):
        (result,) = item.values()
        status, error = result.get("status", 200), result.get("error")
        if result.get("result") == "updated":
            found.replaced.append(sent)
        if result.get("_index", sent.index) != sent.index:
            found.indices[sent.index] = result["_index"]
        if not response.get("errors"):
            continue
        kind, reason = error.get("type") if isinstance(error, dict) else None, _reason(error)
        is_conflict = kind == "version_conflict_engine_exception"
        if _is_document_error(error, reason):
            found.rejected.append((sent, reason))
        elif "op_type of create" in reason and sent.operation != "create":
            found.for_data_streams.append(sent)
        elif (
            ((status == 429 or status >= 500) and "blocked by: [TOO_MANY" not in reason)
            or (is_conflict and sent.operation == "update")  # a concurrent update changed the document
            or (sent.id is not None and (sent.index, sent.id) in retried)  # keep the order of a document's actions
        ):
            found.again.append(sent)
            retried.add((sent.index, sent.id))
        elif is_conflict and sent.version is not None and (stored := _STORED_VERSION.match(reason)):
            found.conflicts.append((sent, int(stored[1])))
        elif not (status < 300 or (sent.operation, status) in (("delete", 404), ("create", 409))):
            raise _target_error(sent.index, kind, reason)
    return found


def _is_document_error(error: Any, reason: str) -> bool:
    # A mapping that cannot be parsed is an error in an index template, not in the document.
    if not isinstance(error, dict) or reason.startswith("Failed to parse mapping"):
        return False
    if error.get("type") == "illegal_argument_exception" and _DOCUMENT_REASONS.search(reason):
        return True
    # The header `processor_type` marks an error from an ingest pipeline.
    return error.get("type") in _DOCUMENT_ERRORS or "processor_type" in error.get("header", ())


def _target_error(index: str, kind: str | None, reason: str) -> Exception:
    if kind == "security_exception":
        return ConfigError("connection.username", f"Grant connection.username the right to write: {reason}")
    remedy = "Create or open it, add shard capacity to the cluster, or change index.name."
    if kind == "cluster_block_exception":
        remedy = "Free disk space, or lift the block."
    elif "no write index" in reason:
        remedy = "Set is_write_index for one index of the alias, or change index.name."
    return ConnectError(f"The index {index} accepts no documents: {reason} ({kind}). {remedy}")


def _reason(error: Any) -> str:
    if not isinstance(error, dict):
        return str(error)
    cause = error.get("caused_by") or {}
    return ": ".join(str(part) for part in (error.get("reason"), cause.get("reason")) if part)
