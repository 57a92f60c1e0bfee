"""Decisions about an Iceberg table, sans-I/O. Table metadata is the specification's JSON, as a dictionary."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from ottla._common.position import Position

Metadata = dict[str, Any]
Offsets = dict[str, dict[str, Any]]
"""By topic: its `id` and `cluster`, and `offsets` and `epochs` by partition. A replay adds the dead-letter topic."""

OFFSETS: Final = "ottla.offsets"
"""The key of the offsets in a snapshot's summary, and in the table's properties."""
KEY_FIELDS: Final = "ottla.key.fields"
"""The property with the fields of an upsert table's keys."""
LAYOUT: Final = "ottla.layout"
"""The property with the type of the rows."""
DELETIONS: Final = "ottla.deletions"
"""The property with the files of deleted keys, for which another partition may still have an older record."""
RUN_MIN: Final = 10
"""The number of small files that are worth a merge."""
VERSIONS_KEPT: Final = 10
"""The number of earlier metadata files that the metadata log names."""


class Commit(Struct, frozen=True):
    """A change to a table: a new current snapshot, perhaps with a new schema."""

    snapshot: dict[str, Any]
    schema: dict[str, Any] | None
    last_column_id: int
    properties: dict[str, str]
    expired: list[int]


def current_snapshot(metadata: Metadata) -> dict[str, Any] | None:
    wanted = metadata.get("current-snapshot-id")
    return next((found for found in reversed(metadata.get("snapshots") or ()) if found["snapshot-id"] == wanted), None)


def current_schema(metadata: Metadata) -> dict[str, Any]:
    return next(schema for schema in metadata["schemas"] if schema["schema-id"] == metadata["current-schema-id"])


def stored_offsets(metadata: Metadata) -> Offsets:
    """Return the offsets of the sink's last snapshot among the current one's ancestors, so a rollback rewinds them.

    The table's property stands in after another engine has expired that snapshot.
    """
    snapshots = {snapshot["snapshot-id"]: snapshot for snapshot in metadata.get("snapshots") or ()}
    snapshot, text = snapshots.pop(metadata.get("current-snapshot-id"), None), None
    while snapshot is not None and (text := snapshot.get("summary", {}).get(OFFSETS)) is None:
        snapshot = snapshots.pop(snapshot.get("parent-snapshot-id"), None)
    found: Offsets = json.loads(text or metadata.get("properties", {}).get(OFFSETS, "{}"))
    return found


def positions_in(offsets: Offsets, topic: str) -> dict[int, Position]:
    stored = offsets.get(topic, {})
    return {
        int(partition): Position(
            offset, stored.get("epochs", {}).get(partition, -1), stored["id"], stored.get("cluster")
        )
        for partition, offset in stored.get("offsets", {}).items()
    }


def with_positions(offsets: Offsets, topic: str, positions: Mapping[int, Position]) -> Offsets:
    """Return the offsets with new positions in a topic. Those of an earlier topic with its name are dropped."""
    _, _, topic_id, cluster_id = next(iter(positions.values()))
    merged = {n: at for n, at in positions_in(offsets, topic).items() if at.is_in_topic(topic_id)} | dict(positions)
    entry: dict[str, Any] = {"id": topic_id or "", "cluster": cluster_id}
    entry["offsets"] = {str(partition): at.offset for partition, at in merged.items()}
    entry["epochs"] = {str(partition): at.leader_epoch for partition, at in merged.items()}
    return offsets | {topic: entry}


def deletion_files(metadata: Metadata) -> list[str]:
    return list(json.loads(metadata.get("properties", {}).get(DELETIONS, "[]")))


def may_delete(metadata: Metadata) -> bool:
    return bool(metadata.get("properties", {}).get("gc.enabled", "true").lower() != "false")


def to_expire(metadata: Metadata, snapshots_max: int) -> list[int]:
    """Return the snapshots that the next commit removes. Tagged snapshots and the heads of branches stay."""
    if not may_delete(metadata):
        return []
    named = {ref["snapshot-id"] for name, ref in (metadata.get("refs") or {}).items() if name != "main"}
    ordered = sorted(metadata.get("snapshots") or (), key=lambda snapshot: snapshot.get("sequence-number", 0))
    old = ordered[: max(0, len(ordered) + 1 - snapshots_max)]
    return [snapshot["snapshot-id"] for snapshot in old if snapshot["snapshot-id"] not in named]


def main_branch(metadata: Metadata, commit: Commit) -> dict[str, Any]:
    """Return the main branch after a commit, with the retention settings that it had."""
    before = (metadata.get("refs") or {}).get("main", {})
    return {**before, "type": "branch", "snapshot-id": commit.snapshot["snapshot-id"]}


def applied(metadata: Metadata, commit: Commit, metadata_url: str) -> Metadata:
    """Return the metadata after a commit. `metadata_url` is the location of the metadata before it."""
    expired, snapshot = set(commit.expired), commit.snapshot
    history = metadata.get("snapshot-log") or []
    # The history must have no gaps, or a query for a past time would find a snapshot that was not current then.
    begin = max((index + 1 for index, entry in enumerate(history) if entry["snapshot-id"] in expired), default=0)
    earlier = {"metadata-file": metadata_url, "timestamp-ms": metadata["last-updated-ms"]}

    def unexpired(name: str) -> list[dict[str, Any]]:
        return [entry for entry in metadata.get(name) or () if entry["snapshot-id"] not in expired]

    return metadata | {
        "last-sequence-number": snapshot["sequence-number"],
        "last-updated-ms": snapshot["timestamp-ms"],
        "last-column-id": commit.last_column_id,
        "schemas": [*metadata["schemas"], *filter(None, [commit.schema])],
        "current-schema-id": snapshot["schema-id"],
        "properties": metadata.get("properties", {}) | commit.properties,
        "current-snapshot-id": snapshot["snapshot-id"],
        "refs": (metadata.get("refs") or {}) | {"main": main_branch(metadata, commit)},
        "snapshots": [*unexpired("snapshots"), snapshot],
        "statistics": unexpired("statistics"),
        "partition-statistics": unexpired("partition-statistics"),
        "snapshot-log": [*history[begin:], {name: snapshot[name] for name in ("snapshot-id", "timestamp-ms")}],
        "metadata-log": [*(metadata.get("metadata-log") or ()), earlier][-VERSIONS_KEPT:],
    }


def run_to_merge(files: Sequence[tuple[int, int]], size_max: int) -> range:
    """Choose adjacent small files to merge. The range is empty if no merge is worth its cost.

    No file has more than a third of a run's rows, unless the run fills a file. So a row is rewritten a logarithmic
    number of times, and the number of small files stays logarithmic too.

    Args:
        files: The rows and the size of each file.
        size_max: The limit for the total size. A file is small below a quarter of it.
    """
    for first in range(len(files)):
        rows = size = most = 0
        end = first
        while end < len(files) and files[end][1] * 4 < size_max and size + files[end][1] <= size_max:
            rows, size, most = rows + files[end][0], size + files[end][1], max(most, files[end][0])
            end += 1
        is_closed = end < len(files)  # no later commit will extend this run
        if (end - first >= RUN_MIN and most * 3 <= rows) or (end - first >= 2 and is_closed):
            return range(first, end)
    return range(0)
