"""The source offsets built from the offsets topic."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from ottla.connect.worker.codec import StorageRecord, compact

Json = Mapping[str, Any]
OffsetChanges = Sequence[tuple[Json, Json | None]]
"""Source partitions with their new offsets. None removes an offset."""


def partition_key(partition: Json) -> str:
    """Return a canonical key for a source partition, independent of the order of its fields."""
    return json.dumps(partition, sort_keys=True)


class SourceOffsets:
    """The offset of each source partition, by connector."""

    def __init__(self) -> None:
        self._found: dict[str, dict[str, tuple[Json, Json]]] = {}

    def replay(self, key: bytes, value: bytes | None) -> None:
        try:
            (connector, partition), offset = json.loads(key), json.loads(value) if value is not None else None
        except (ValueError, TypeError):
            return
        if not isinstance(connector, str) or not isinstance(partition, dict):
            return
        kept = self._found.setdefault(connector, {})
        if isinstance(offset, dict):
            kept[partition_key(partition)] = (partition, offset)
        else:
            kept.pop(partition_key(partition), None)

    def of(self, connector: str) -> list[tuple[Json, Json]]:
        return list(self._found.get(connector, {}).values())

    def connectors(self) -> list[str]:
        return [name for name, kept in self._found.items() if kept]


def offset_record(connector: str, partition: Json, offset: Json | None) -> StorageRecord:
    """Return an offset record, or a tombstone for None. Keys match Kafka's bytes, which compaction compares."""
    return StorageRecord(
        compact([connector, dict(partition)]).encode(), None if offset is None else compact(offset).encode()
    )
