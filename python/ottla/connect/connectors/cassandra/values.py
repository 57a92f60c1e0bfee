"""Cassandra values in JSON-compatible form. The driver's types decode both commit log bytes and query results."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final
from uuid import UUID

from ottla.connect.connectors.cassandra.commit_log import Elements, Write

PROTOCOL: Final = 4


def plain(value: Any, kind: Any) -> Any:
    """Convert a value for JSON. Decimals, dates, times, durations, UUIDs and map keys become strings."""
    if value is None or isinstance(value, str | int | float | bytes):
        return value
    if isinstance(value, Mapping):
        return {_name(plain(k, kind.subtypes[0])): plain(v, kind.subtypes[1]) for k, v in value.items()}
    if isinstance(value, tuple):
        items = [plain(item, subtype) for item, subtype in zip(value, kind.subtypes, strict=False)]
        return dict(zip(kind.fieldnames, items, strict=False)) if getattr(kind, "fieldnames", None) else items
    if isinstance(value, Iterable):
        return [plain(item, getattr(kind, "subtype", None) or kind.subtypes[0]) for item in value]
    return str(value)


def _name(key: Any) -> str:
    return key if isinstance(key, str) else key.hex() if isinstance(key, bytes) else json.dumps(key, default=bytes.hex)


def _decoded(data: bytes | None, kind: Any) -> Any:
    return plain(kind.from_binary(data, PROTOCOL), kind)


def _elements(found: Elements, kind: Any) -> tuple[Any, list[Any]]:
    """Return the added and the removed elements. The log identifies list elements only by an id."""
    put, removed = [], []
    for path, data in found.cells.items():
        if getattr(kind, "fieldnames", None):
            name, subtype = kind.fieldnames[int.from_bytes(path)], kind.subtypes[int.from_bytes(path)]
        else:
            name = str(UUID(bytes=path)) if kind.typename == "list" else _decoded(path, kind.subtypes[0])
            subtype = kind.subtypes[-1]
        if data is None:
            removed.append(name)
        else:
            put.append((_name(name), name if kind.typename == "set" else _decoded(data, subtype)))
    if kind.typename in ("list", "set"):
        return [value for _, value in put], removed
    unset = getattr(kind, "fieldnames", None) if put and found.replaces else None
    return dict.fromkeys(unset or ()) | dict(put), removed


def change_of(write: Write, types: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the record key and value for a write. `types` has the driver's type for each current column."""

    def row(cells: Mapping[str, bytes | None]) -> dict[str, Any]:
        return {name: _decoded(data, types[name]) for name, data in cells.items()}

    key = row(write.key)
    after = dict(key)
    value: dict[str, Any] = {"op": write.operation, "before": None, "after": after, "ttl": write.ttl_s}
    for name, cell in write.cells.items():
        if name not in types:
            continue
        if not isinstance(cell, Elements):
            after[name] = _decoded(cell, types[name])
            continue
        put, removed = _elements(cell, types[name])
        if cell.replaces:
            after[name] = put or None
        else:
            value.setdefault("elements", {})[name] = {"put": put, "removed": removed}
    if write.operation not in ("c", "u"):
        value |= {"before": key, "after": None}
    if write.bounds:
        value["range"] = [{"at": row(bound.clustering), "inclusive": bound.is_inclusive} for bound in write.bounds]
    return key, value
