"""Encoding of records as bulk request lines, and interpretation of the bulk response."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, time
from decimal import Decimal
from typing import Any, Final
from urllib.parse import quote

import msgspec

from ottla._schemas.types import TIMES
from ottla.connect.api import ConfigError, ConnectError, DataError, Schema, SchemaType, SinkRecord
from ottla.connect.connectors.values import json_form, meaning_of
from ottla.connect.schema import PerSchema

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
    r"|conflicts with existing mapper"
)
"""The same for `illegal_argument_exception`, which has causes of every kind. `PROBE` decides the other reasons."""
_AMBIGUOUS: Final = ("illegal_argument_exception", "mapper_exception")
PROBE: Final = {"_id": "ottla-probe", "if_seq_no": 1 << 62, "if_primary_term": 1 << 62}
"""A write that always conflicts. The conflict is detected last, so it shows that the index would accept a document."""
_STORED_VERSION: Final = re.compile(r".*version conflict, current version \[(\d+)\]", re.DOTALL)
"""It matches the last occurrence, because the reason begins with the document's id."""
_FIELD_TYPES: Final = {
    "int8": "byte",
    "int16": "short",
    "int32": "integer",
    "int64": "long",
    "bytes": "binary",
    "decimal": "double",
    "time": "keyword",
    **dict.fromkeys(("date", "timestamp", "local-timestamp"), "date"),
}
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


def _number(value: Decimal) -> float | str:
    """Return a decimal as a number if a double holds it. Most clients would round a longer one."""
    return number if Decimal(repr(number := float(value))) == value else str(value)


_documents: Final = PerSchema(lambda schema: json_form(schema, _number))


def document(value: Any, schema: Schema | None) -> Any:
    """Convert a value for JSON. Dates and times become ISO 8601, which dynamic mapping detects as dates."""
    return value if schema is None or (convert := _documents(schema)) is None else convert(value)


def _id_part(value: Any) -> str:
    if isinstance(value, bytes | date | time):
        return _encode(value).decode()[1:-1]
    return str(_number(value) if isinstance(value, Decimal) else value)


def document_id(key: Any) -> str:
    """Return the document id for a record key. The fields of a composite key are joined by `_`, in order.

    Two keys of the same shape never share an id: `%` and `_` are escaped in all fields but the last, and so are the
    bytes of a key that is not UTF-8.

    Raises:
        DataError: There is no key, or it is too long for an id.
    """
    if isinstance(key, dict) and key:
        parts = list(map(_id_part, key.values()))
        parts[:-1] = [part.replace("%", "%25").replace("_", "%5F") for part in parts[:-1]]
    elif key is None or isinstance(key, dict | list):
        raise DataError("The record has no key that could be the document's id: set key.ignore=true")
    else:
        parts = [_bytes_id(key) if isinstance(key, bytes) else _id_part(key)]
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
    kind = meaning_of(schema).kind
    is_converted = converts_times or not (schema.name or "").startswith("io.debezium.")
    if kind in ("decimal", *TIMES) and is_converted and schema.type is not SchemaType.STRING:
        return {"type": _FIELD_TYPES[kind]}
    if schema.type is SchemaType.STRUCT:
        return {"properties": {f.name: mapping(f.schema, converts_times=converts_times) for f in schema.fields}}
    if schema.type is SchemaType.ARRAY and schema.element is not None:
        return mapping(schema.element, converts_times=converts_times)
    if schema.type is SchemaType.MAP:
        return {"type": "object"}
    if schema.type is SchemaType.STRING:
        return {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
    return {"type": _FIELD_TYPES.get(schema.type.value, schema.type.value)}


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
        target |= {"version": version, "version_type": "external"}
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
            lines += b"\n" + _encode(body)
        except (TypeError, ValueError, RecursionError) as error:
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


def _results(response: Mapping[str, Any]) -> Iterator[tuple[Any, Any]]:
    """Yield the index and the error of each failed item."""
    for item in response["items"] if response.get("errors") else ():
        (result,) = item.values()
        if isinstance(result.get("error"), dict):
            yield result.get("_index"), result["error"]


def indices_to_probe(response: Mapping[str, Any]) -> set[str]:
    """Return the indices with an error that may be a document's or their own."""
    ambiguous = (
        (index, error, _reason(error)) for index, error in _results(response) if error.get("type") in _AMBIGUOUS
    )
    return {
        index
        for index, error, reason in ambiguous
        if index and not _is_document_error(error, reason) and "op_type of create" not in reason
    }


def is_accepting(response: Mapping[str, Any]) -> bool:
    """Interpret the response to `PROBE`. A data stream rejects its empty document when it has passed all else."""
    return any(
        error.get("type") == "version_conflict_engine_exception" or "timestamp field" in _reason(error)
        for _, error in _results(response)
    )


def outcome(actions: Sequence[Action], response: Mapping[str, Any], accepting: Collection[str] = ()) -> Outcome:
    """Interpret a bulk response, which has one item per action. `accepting` has the indices that passed `PROBE`.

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
        elif kind in _AMBIGUOUS and result.get("_index") in accepting and "Failed to parse mapping" not in reason:
            found.rejected.append((sent, reason))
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
