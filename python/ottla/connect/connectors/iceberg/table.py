"""The writer of one Iceberg table: its live files, and the commits that change them.

Each row has a serial number in memory, which grows with the order of the data files and of the rows in them. Deletes
and the key index refer to these numbers. Compaction merges only adjacent files and keeps their order, so it changes no
number: it can run during other commits, and it leaves the index as it is.
"""

from __future__ import annotations

import json
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq
from msgspec import Struct
from pyiceberg.manifest import (
    DataFile,
    DataFileContent,
    ManifestContent,
    ManifestEntry,
    ManifestEntryStatus,
    ManifestFile,
)
from pyiceberg.schema import Schema
from pyroaring import BitMap64

from ottla._objects.store import ObjectMissing
from ottla.connect.api import ConnectError
from ottla.connect.connectors.iceberg import core
from ottla.connect.connectors.iceberg.catalogs import Catalog
from ottla.connect.connectors.iceberg.columns import Evolution, Footprint, arrow_type
from ottla.connect.connectors.iceberg.files import (
    DELETES_SCHEMA,
    DELETIONS_SCHEMA,
    OWN_NAME,
    Encoded,
    Files,
    SnapshotFiles,
    encode,
    normalized,
)
from ottla.connect.connectors.iceberg.layout import Layout, layout_of

MANIFEST_ENTRIES_MAX: Final = 400
DELETES_MAX: Final = 2_000_000
"""The number of rows up to which delete files are merged."""
DELETION_FILES_MAX: Final = 100
"""The number of files in `core.DELETIONS` at which they are merged."""
DELETED_SHARE_MAX: Final = 0.3
DELETED_ROWS_MIN: Final = 1_000
"""A data file is rewritten if this many of its rows are deleted, and more than `DELETED_SHARE_MAX` of them."""


class Live(Struct, frozen=True, eq=False):
    """A file of the current snapshot, with the serial numbers of the rows that it holds or deletes."""

    file: DataFile
    rows: BitMap64


class Rewrite(Struct, frozen=True):
    """Adjacent data files, and the file that replaces them, with the rows that were live when it was written."""

    sources: Sequence[Live]
    rows: BitMap64
    encoded: Encoded | None


class _Manifest(Struct, frozen=True):
    file: ManifestFile
    entries: list[ManifestEntry]


def _order(file: DataFile) -> int:
    """Return a data file's place among the others. Those of other engines come first."""
    return int(found["order"] or 0) if (found := OWN_NAME.search(file.file_path)) else 0


def _union(files: Iterable[Live]) -> BitMap64:
    return BitMap64.union(BitMap64(), *(live.rows for live in files))


def _entry(status: ManifestEntryStatus, snapshot_id: int | None, old: ManifestEntry) -> ManifestEntry:
    return ManifestEntry.from_args(
        status=status,
        snapshot_id=snapshot_id,
        sequence_number=old.sequence_number,
        file_sequence_number=old.file_sequence_number,
        data_file=old.data_file,
    )


def live_batches(files: Files, live: Live, deleted: BitMap64, schema: Any, *, whole: bool = False) -> Iterator[Any]:
    """Yield the rows of a data file that are not among the `deleted` ones."""
    serials, has_deleted = iter(live.rows), live.rows.intersect(deleted)
    for batch in files.batches(live.file, schema, whole=whole):
        if has_deleted:
            batch = batch.filter(pa.array([row not in deleted for row in islice(serials, len(batch))], pa.bool_()))
        yield batch


def rewrite(
    files: Files,
    sources: Sequence[Live],
    deleted: BitMap64,
    stored: Any,
    schema: Any,
    convert: Callable[[Any], Iterable[Any]],
) -> Rewrite:
    """Merge data files in memory, from the table's schema `stored` to `schema`. `convert` may raise to stop."""

    def batches() -> Iterator[Any]:
        for live in sources:
            for batch in live_batches(files, live, deleted, stored, whole=True):
                yield from convert(batch)

    rows = _union(sources) - deleted
    encoded = encode(batches(), schema, is_keyed=files.is_keyed) if rows else None
    if encoded is not None and encoded.rows != len(rows):
        raise ConnectError(f"data files of {files.location} do not have the number of rows that their manifest gives")
    return Rewrite(sources, rows, encoded)


class Table:
    """A table as of one snapshot. After an error of a commit, `load` must be called.

    Attributes:
        generation: Grows whenever the rows are numbered again.
        schema: The current schema, for Arrow, with field ids.
        layout: The type of the stored rows.
        data: The data files, in the order of their rows' serial numbers.
        deleted: The rows of these files that position deletes remove.
        next_row: The serial number of the next row that is added.
    """

    def __init__(self, files: Files, catalog: Catalog, properties: Mapping[str, str], snapshots_max: int) -> None:
        """Prepare access to a table, which `load` creates with `properties` if it is missing."""
        self.files, self.catalog = files, catalog
        self._properties, self._snapshots_max = dict(properties), snapshots_max
        self.metadata: core.Metadata = {}
        self.schema: Any = None
        self.layout = Layout()
        self.generation = self.next_row = 0
        self.data: list[Live] = []
        self.deleted = BitMap64()
        self._deletes: list[Live] = []
        self._manifests: list[_Manifest] = []

    def load(self) -> None:
        """Read the current state, and create the table if there is none."""
        if (metadata := self.catalog.load()) is None:
            if self.metadata:
                raise ConnectError(f"the table at {self.files.location} was dropped: a restart creates it again")
            first = Evolution({"type": "struct", "schema-id": 0, "fields": []}, 0, self.layout.row, self.layout.row)
            properties = {
                "write.metadata.delete-after-commit.enabled": "true",
                "write.metadata.previous-versions-max": str(core.VERSIONS_KEPT),
            }
            self.catalog.create(first.schema or {}, first.last_column_id, properties | self._properties)
            if (metadata := self.catalog.load()) is None:
                raise ConnectError(f"the catalog does not show the table that it created at {self.files.location}")
        self._check(metadata)
        if core.current_snapshot(metadata) != core.current_snapshot(self.metadata):
            self._read_files(core.current_snapshot(metadata))
        self._set(metadata)
        self.layout = layout_of(self.note(core.LAYOUT), self.schema)

    def _set(self, metadata: core.Metadata) -> None:
        if not self.metadata or core.current_schema(metadata) != core.current_schema(self.metadata):
            self.schema = pa.schema(arrow_type(core.current_schema(metadata)))
        self.metadata = metadata

    def _check(self, metadata: core.Metadata) -> None:
        table = f"the table at {self.files.location}"
        if metadata.get("format-version") != 2:
            raise ConnectError(f"{table} has format version {metadata.get('format-version')}, and the sink writes 2")
        if normalized(metadata["location"]) != self.files.location:
            raise ConnectError(f"the table's location is {metadata['location']}: set location to that")
        if self.metadata and metadata["table-uuid"] != self.metadata["table-uuid"]:
            raise ConnectError(f"{table} was replaced by another one: a restart continues from its offsets")
        if any(spec["fields"] for spec in metadata["partition-specs"]):
            raise ConnectError(f"{table} is partitioned, which the sink does not support: use a new location")
        for name, wanted in self._properties.items():
            if (found := metadata.get("properties", {}).get(name, wanted)) != wanted:
                raise ConnectError(f"{table} has {name}={found}, not {wanted}: use the same settings or a new location")

    def _read_files(self, snapshot: dict[str, Any] | None) -> None:
        listed = self.files.manifests(snapshot) if snapshot else []
        manifests = [_Manifest(file, self.files.entries(file)) for file in listed]
        files = [entry.data_file for manifest in manifests for entry in manifest.entries]
        data, deletes, next_row = [], [], 0
        ranges: dict[str, range] = {}
        for file in sorted((file for file in files if file.content == DataFileContent.DATA), key=_order):
            ranges[file.file_path] = rows = range(next_row, next_row := next_row + file.record_count)
            if rows:
                data.append(Live(file, BitMap64(rows)))
        for file in files:
            if file.content == DataFileContent.EQUALITY_DELETES:
                raise ConnectError(f"the table at {self.files.location} has equality deletes: compact it first")
            if file.content == DataFileContent.POSITION_DELETES:
                deletes.append(Live(file, BitMap64()))
                for batch in self.files.batches(file, DELETES_SCHEMA, whole=True):
                    pairs = zip(*(column.to_pylist() for column in batch.columns), strict=True)
                    deletes[-1].rows.update([ranges[path][at] for path, at in pairs if at < len(ranges.get(path, ()))])
        self.data, self._deletes, self._manifests = data, deletes, manifests
        self.deleted, self.next_row, self.generation = _union(deletes), next_row, self.generation + 1

    def note(self, name: str) -> dict[str, Any]:
        return dict(json.loads(self.metadata.get("properties", {}).get(name, "{}")))

    def evolution(self, layout: Layout) -> Evolution:
        schema = core.current_schema(self.metadata)
        found = Evolution(schema, self.metadata["last-column-id"], self.layout.row, layout.row)
        if layout.row is not self.layout.row:
            found.replaced.update(field.name for _, field in layout.new_defaults(self.layout))
        return found

    def check_rewrite(self, layout: Layout) -> None:
        """Read the replaced columns and the lists of structs, if this layout needs a rewrite.

        Raises:
            ValueError: A stored value would change under the new types.
            DataError: A stored row is too large under them.
        """
        if self.data and (replaced := self.evolution(layout).replaced):
            part = layout.part(replaced | {path[0] or "" for path, _ in Footprint(layout.columns).lists})
            names = part.sources(self.layout)
            stored = pa.schema([field for field in self.schema if field.name in names])
            for live in self.data if stored else ():
                for batch in live_batches(self.files, live, self.deleted, stored):
                    deque(part.upgraded(batch, self.layout), 0)

    def take(self, serials: BitMap64, names: Sequence[str]) -> Iterator[Any]:
        """Read some columns of some rows."""
        schema = pa.schema([field for field in self.schema if field.name in names])
        for live in self.data:
            if positions := [live.rows.rank(row) - 1 for row in live.rows & serials]:
                yield from self.files.batches(live.file, schema, rows=positions)

    def deletions(self) -> Iterator[Any]:
        """Yield the remembered deletions, oldest first, as tables with `DELETIONS_SCHEMA`."""
        for key in core.deletion_files(self.metadata):
            with suppress(ObjectMissing):  # another engine has removed it as an orphan
                content = self.files.store.get(self.files.checked(key)).content
                yield pq.ParquetFile(pa.BufferReader(content)).read(use_threads=False)

    def to_compact(self, target_bytes: int) -> list[Live]:
        """Return the adjacent files of the sink that are most worth a rewrite, if any."""
        own = [live for live in self.data if _order(live.file)]
        dead = [live.rows.intersection_cardinality(self.deleted) for live in own]
        sizes = [(len(live.rows) - gone, live.file.file_size_in_bytes) for live, gone in zip(own, dead, strict=True)]
        if run := core.run_to_merge(sizes, target_bytes):
            return own[run.start : run.stop]
        for live, gone in zip(own, dead, strict=True):
            if gone >= max(DELETED_ROWS_MIN, len(live.rows) * DELETED_SHARE_MAX):
                return [live]
        return []

    def commit(
        self,
        offsets: core.Offsets,
        *,
        layout: Layout | None = None,
        added: Encoded | None = None,
        deleted: BitMap64 | None = None,
        rewrites: Iterable[Rewrite] = (),
        notes: Mapping[str, Any] | None = None,
        deletions: Sequence[tuple[bytes, int | None, int | None]] | None = (),
        operation: str,
    ) -> None:
        """Commit one snapshot, if no other writer has committed since `load`.

        Args:
            offsets: The offsets that the table's rows then reflect.
            layout: The new type of the rows.
            added: New rows, whose serial numbers begin at `next_row`.
            deleted: The rows to delete.
            rewrites: Replacements of data files. Each is stored before the next one is requested.
            notes: Table properties to set, as JSON values. `note` returns them.
            deletions: The keys, partitions and timestamps in µs of deletions to remember. None drops all earlier ones.
            operation: The snapshot's operation, such as `append`.
        """
        out = SnapshotFiles(self.files, self.metadata["table-uuid"], self.metadata["last-sequence-number"] + 1)
        data, removed, moved = list(self.data), BitMap64(), BitMap64()
        for done in rewrites:
            first, order = data.index(done.sources[0]), _order(done.sources[0].file)
            made = [Live(out.parquet(done.encoded, DataFileContent.DATA, order), done.rows)] if done.encoded else []
            data[first : first + len(done.sources)] = made
            removed |= _union(done.sources)
            moved |= done.rows
        next_row = self.next_row + (added.rows if added else 0)
        if added and added.rows:
            data.append(Live(out.parquet(added, DataFileContent.DATA), BitMap64(range(self.next_row, next_row))))
        # Rows that were deleted while their file was being rewritten must be deleted from the new file too.
        deletes = self._next_deletes(out, data, removed, (deleted or BitMap64()) | (self.deleted & moved))
        schema = core.current_schema(self.metadata)
        evolution = self.evolution(layout := layout or self.layout)
        if evolved := evolution.schema:
            schema = {**evolved, "schema-id": max(old["schema-id"] for old in self.metadata["schemas"]) + 1}
        if layout is not self.layout:
            notes = {**(notes or {}), core.LAYOUT: layout.note(arrow_type(schema))}
        manifests = [
            *self._next_manifests(out, ManifestContent.DATA, self.data, data, schema),
            *self._next_manifests(out, ManifestContent.DELETES, self._deletes, deletes, schema),
        ]
        parent_id = (core.current_snapshot(self.metadata) or {}).get("snapshot-id")
        properties = {core.OFFSETS: json.dumps(offsets, separators=(",", ":"))}
        kept = self._next_deletions(out, deletions)
        remembered = {core.DELETIONS: json.dumps(kept)} if kept != core.deletion_files(self.metadata) else {}
        snapshot = {
            "snapshot-id": out.snapshot_id,
            "sequence-number": out.sequence,
            "timestamp-ms": max(time.time_ns() // 1_000_000, self.metadata["last-updated-ms"] + 1),
            "manifest-list": out.manifest_list([manifest.file for manifest in manifests], parent_id),
            "summary": {"operation": operation, **self._summary(data, deletes), **properties},
            "schema-id": schema["schema-id"],
        } | ({} if parent_id is None else {"parent-snapshot-id": parent_id})
        commit = core.Commit(
            snapshot,
            schema if evolved else None,
            evolution.last_column_id,
            properties | self._properties | remembered | {k: json.dumps(v) for k, v in (notes or {}).items() if v},
            core.to_expire(self.metadata, self._snapshots_max),
        )
        metadata = self.catalog.commit(self.metadata, commit)
        if metadata["current-snapshot-id"] != out.snapshot_id:  # a catalog may respond with a later state
            metadata = core.applied(self.metadata, commit, "")
        self._set(metadata)
        self.data, self._deletes, self._manifests = data, deletes, manifests
        self.deleted, self.next_row, self.layout = _union(deletes), next_row, layout

    def _next_deletions(self, out: SnapshotFiles, new: Sequence[tuple[Any, ...]] | None) -> list[str]:
        keys = [] if new is None else core.deletion_files(self.metadata)
        if not new:
            return keys
        added = pa.table(list(map(list, zip(*new, strict=True))), DELETIONS_SCHEMA)
        if len(keys) < DELETION_FILES_MAX:
            return [*keys, out.deletions(added)]
        return [out.deletions(pa.concat_tables([*self.deletions(), added]))]

    def _next_deletes(self, out: SnapshotFiles, data: list[Live], removed: BitMap64, new: BitMap64) -> list[Live]:
        """Write position deletes for the `new` rows, merge small delete files into them, and drop obsolete ones."""
        deletes = [Live(live.file, live.rows - removed) if removed else live for live in self._deletes]
        deletes = [live for live in deletes if live.rows]
        if run := core.run_to_merge([(len(live.rows),) * 2 for live in deletes], DELETES_MAX):
            new = new | _union(deletes[run.start : run.stop])
            del deletes[run.start : run.stop]
        if not new:
            return deletes

        def batches() -> Iterator[Any]:
            for live in sorted(data, key=lambda live: live.file.file_path):
                if positions := [live.rows.rank(row) - 1 for row in live.rows & new]:
                    columns = [pa.repeat(live.file.file_path, len(positions)), pa.array(positions, pa.int64())]
                    yield pa.RecordBatch.from_arrays(columns, schema=DELETES_SCHEMA)

        encoded = encode(batches(), DELETES_SCHEMA, bound_bytes_max=4096)
        return [*deletes, Live(out.parquet(encoded, DataFileContent.POSITION_DELETES), new)]

    def _next_manifests(
        self, out: SnapshotFiles, content: ManifestContent, before: list[Live], after: list[Live], schema: Any
    ) -> list[_Manifest]:
        """Write one manifest, with the added files and the entries of the manifests that must or should be merged."""
        old, new = {live.file for live in before}, {live.file for live in after}
        kept = [each for each in self._manifests if each.file.content == content and each.entries]
        run = core.run_to_merge([(len(each.entries),) * 2 for each in kept], MANIFEST_ENTRIES_MAX)
        removed, entries = old - new, []
        for index, manifest in enumerate(list(kept)):
            if index in run or (removed and any(entry.data_file in removed for entry in manifest.entries)):
                kept.remove(manifest)
                entries += [
                    _entry(ManifestEntryStatus.DELETED, out.snapshot_id, entry)
                    if entry.data_file in removed
                    else _entry(ManifestEntryStatus.EXISTING, entry.snapshot_id, entry)
                    for entry in manifest.entries
                ]
        numbers: dict[str, Any] = {
            "snapshot_id": out.snapshot_id,
            "sequence_number": out.sequence,
            "file_sequence_number": out.sequence,
        }
        added = (live.file for live in after if live.file not in old)
        entries += [ManifestEntry.from_args(status=ManifestEntryStatus.ADDED, data_file=f, **numbers) for f in added]
        if not entries:
            return kept
        file = out.manifest(content, entries, Schema.model_validate(schema), self.metadata["default-spec-id"])
        return [*kept, _Manifest(file, [entry for entry in entries if entry.status != ManifestEntryStatus.DELETED])]

    def _summary(self, data: list[Live], deletes: list[Live]) -> dict[str, str]:
        old, new = {live.file for live in self.data}, {live.file for live in data}
        counts = {
            "added-data-files": len(new - old),
            "added-records": sum(file.record_count for file in new - old),
            "deleted-data-files": len(old - new),
            "deleted-records": sum(file.record_count for file in old - new),
            "total-data-files": len(data),
            "total-records": sum(file.record_count for file in new),
            "total-delete-files": len(deletes),
            "total-position-deletes": sum(live.file.record_count for live in deletes),
            "total-equality-deletes": 0,
            "total-files-size": sum(live.file.file_size_in_bytes for live in (*data, *deletes)),
        }
        return {name: str(count) for name, count in counts.items() if count or name.startswith("total")}
