"""The files of an Iceberg table in an object store: Parquet data, position deletes and Avro manifests."""

from __future__ import annotations

import io
import re
import struct
import uuid
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq
from msgspec import Struct
from pyiceberg.io import FileIO, InputFile, OutputFile
from pyiceberg.manifest import (
    DataFile,
    DataFileContent,
    FileFormat,
    ManifestContent,
    ManifestEntry,
    ManifestFile,
    ManifestListWriterV2,
    ManifestWriterV2,
    read_manifest_list,
)
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.typedef import Record

from ottla._objects.store import Store
from ottla.connect.api import ConnectError
from ottla.connect.connectors.iceberg.columns import conformed_slices, field_with_id, id_of, renamed
from ottla.connect.paths import allowed_path

DELETES_SCHEMA: Final = pa.schema(
    [
        field_with_id("file_path", pa.string(), 2147483546, nullable=False),
        field_with_id("pos", pa.int64(), 2147483545, nullable=False),
    ]
)
DELETIONS_SCHEMA: Final = pa.schema(
    [
        field_with_id("key", pa.binary(), 1),
        field_with_id("partition", pa.int32(), 2),
        field_with_id("us", pa.int64(), 3),
    ]
)
OWN_NAME: Final = re.compile(
    r"/(?P<sequence>[0-9a-f]{8,})-(?P<table>[0-9a-f-]{14})-[0-9a-f]{12}(?:\.avro|-o(?P<order>\d+)\.parquet)$"
)
"""A file of the sink: the sequence number of its commit, a part of the table's UUID, a random part and, for rows, the
sequence number of the oldest. It has the form of a UUID, because SeaweedFS's table buckets accept no other manifests.
"""
ROW_GROUP_BYTES: Final = 32 << 20
KEYED_COLUMN_BYTES: Final = 256 << 10
"""The size of the largest column in a row group of an upsert table. Reading one unchanged value decodes that much."""
_READ_AHEAD_BYTES: Final = 32 << 10
"""Saves the request for a row group's keys, which follow its values."""
_BOUND_BYTES_MAX: Final = 64
_BOUNDS: Final = {"INT32": struct.Struct("<i"), "INT64": struct.Struct("<q"), "BOOLEAN": struct.Struct("?")}
_ALIASES: Final = re.compile(r"^(?:(file):/+|(s3)[an]?://|/)")


def normalized(url: str) -> str:
    """Return one spelling for the locations that engines write differently, such as `file:/t` and `file:///t`."""
    return _ALIASES.sub(lambda found: "s3://" if found[2] else "file:///", url).rstrip("/")


def table_tag(table_uuid: str) -> str:
    return "{}-{}-{}".format(*re.findall("....", uuid.UUID(table_uuid).hex[-12:]))


class Encoded(Struct, frozen=True):
    """A Parquet file in memory."""

    content: Any
    rows: int
    metrics: dict[str, Any]


def _with_statistics(fields: Any, prefix: str = "") -> Iterator[str]:
    """Yield the columns that get statistics. Those of floats would omit NaN, so readers would skip rows that match."""
    for field in fields:
        if pa.types.is_struct(field.type):
            yield from _with_statistics(field.type, f"{prefix}{field.name}.")
        elif not pa.types.is_floating(field.type):
            yield prefix + field.name


def encode(
    batches: Iterable[Any], schema: Any, *, is_keyed: bool = False, bound_bytes_max: int = _BOUND_BYTES_MAX
) -> Encoded:
    """Write record batches as Parquet, with the columns and the field ids of `schema`."""
    out, group, group_bytes = pa.BufferOutputStream(), list[Any](), 0
    options = {"dictionary_pagesize_limit": 1 << 17, "write_statistics": list(_with_statistics(schema))}
    with pq.ParquetWriter(
        out, schema, compression="zstd", store_schema=False, use_dictionary=not is_keyed, **options
    ) as w:

        def write() -> None:
            table = pa.Table.from_batches(group)
            widest = max(column.nbytes for column in table.columns)
            w.write_table(table, max(1, len(table) * KEYED_COLUMN_BYTES // max(1, widest)) if is_keyed else None)

        for part in (part for batch in batches if len(batch) for part in conformed_slices(batch, schema)):
            group.append(part)
            group_bytes += part.nbytes
            if group_bytes >= ROW_GROUP_BYTES:
                write()
                group, group_bytes = [], 0
        if group:
            write()
    content = out.getvalue()
    footer = pq.read_metadata(pa.BufferReader(content))
    return Encoded(content, footer.num_rows, _metrics(footer, schema, bound_bytes_max) if footer.num_rows else {})


def _metrics(footer: Any, schema: Any, bound_bytes_max: int) -> dict[str, Any]:
    """Return the counts and bounds of the top-level columns, by which readers skip files.

    A column with nulls gets only their number. With more, `delete("n != 7")` of pyiceberg 0.12.0 drops the whole file.
    """
    fields = {field.name: field for field in schema if not pa.types.is_nested(field.type)}
    groups = [footer.row_group(number) for number in range(footer.num_row_groups)]
    counts, nulls, lower, upper = {}, {}, {}, {}
    for index in range(footer.num_columns):
        if (field := fields.get(groups[0].column(index).path_in_schema)) is None:
            continue
        found = [group.column(index).statistics for group in groups]
        if not all(each is not None and each.has_null_count for each in found):
            continue
        field_id, physical = id_of(field), found[0].physical_type
        nulls[field_id] = sum(each.null_count for each in found)
        if nulls[field_id]:
            continue
        counts[field_id] = footer.num_rows
        if all(each.has_min_max for each in found):
            bounds = min(each.min_raw for each in found), max(each.max_raw for each in found)
            if physical in _BOUNDS:
                lower[field_id], upper[field_id] = map(_BOUNDS[physical].pack, bounds)
            elif pa.types.is_string(field.type) and max(map(len, bounds)) <= bound_bytes_max:
                lower[field_id], upper[field_id] = bounds
    return {"value_counts": counts, "null_value_counts": nulls, "lower_bounds": lower, "upper_bounds": upper}


class _Ranges(io.RawIOBase):
    """An object as a file, so that Parquet reads only the columns that it needs."""

    def __init__(self, store: Store, key: str, size_bytes: int) -> None:
        self._store, self._key, self._size_bytes, self._position = store, key, size_bytes, 0
        self._start, self._content = 0, memoryview(b"")

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def seek(self, offset: int, whence: int = 0) -> int:
        self._position = offset + (0, self._position, self._size_bytes)[whence]
        return self._position

    def read(self, size: int = -1) -> bytes:
        start = self._position
        end = self._position = self._size_bytes if size < 0 else min(self._size_bytes, start + size)
        if end <= start:
            return b""
        if start < self._start or end > self._start + len(self._content):
            wanted = start, min(self._size_bytes, end + _READ_AHEAD_BYTES)
            self._start, self._content = start, self._store.get(self._key, wanted).content
        return bytes(self._content[start - self._start : end - self._start])


class _Buffer(io.BytesIO):
    def close(self) -> None:
        """Keep the content, which is stored after pyiceberg has closed the stream."""


class _Memory(InputFile, OutputFile, FileIO):
    """One file in memory, in each role that pyiceberg's readers and writers of manifests need."""

    def __init__(self, location: str, content: bytes | memoryview = b"") -> None:
        super().__init__(location)
        self.buffer = _Buffer(content)

    def __len__(self) -> int:
        return len(self.buffer.getvalue())

    def exists(self) -> bool:
        return True

    def open(self, seekable: bool = True) -> Any:
        return self.buffer

    def create(self, overwrite: bool = False) -> Any:
        return self.buffer

    def to_input_file(self) -> InputFile:
        return self

    def new_input(self, location: str) -> InputFile:
        return self

    def new_output(self, location: str) -> OutputFile:
        return self

    def delete(self, location: str | InputFile | OutputFile) -> None:
        raise NotImplementedError


class _DeleteManifestWriter(ManifestWriterV2):
    """Pyiceberg has no writer for manifests of delete files."""

    def content(self) -> ManifestContent:
        return ManifestContent.DELETES

    @property
    def _meta(self) -> dict[str, str]:
        return super()._meta | {"content": "deletes"}


class Files:
    """Access to the files below a table's location. Whatever the metadata says, nothing outside it is used."""

    def __init__(self, store: Store, *, is_keyed: bool = False) -> None:
        self.store, self.location, self.is_keyed = store, normalized(store.url), is_keyed

    def checked(self, key: str) -> str:
        """Check a key just before its use, because a link in a local directory may lead elsewhere."""
        if self.location.startswith("file://"):
            allowed_path(Path(self.location.removeprefix("file://"), key))
        return key

    def key_of(self, url: str) -> str:
        if not normalized(url).startswith(self.location + "/"):
            raise ConnectError(f"the table has the file {url}, which is outside {self.location}: check location")
        return self.checked(normalized(url)[len(self.location) + 1 :])

    def read(self, url: str) -> memoryview:
        return self.store.get(self.key_of(url)).content

    def manifests(self, snapshot: dict[str, Any]) -> list[ManifestFile]:
        url = snapshot["manifest-list"]
        return list(read_manifest_list(_Memory(url, self.read(url))))

    def entries(self, manifest: ManifestFile) -> list[ManifestEntry]:
        """Return the entries of a manifest's live files."""
        return manifest.fetch_manifest_entry(_Memory(manifest.manifest_path, self.read(manifest.manifest_path)))

    def parquet(self, file: DataFile, *, whole: bool) -> Any:
        """Open a Parquet file. Unless `whole` is set, its parts are requested when they are read."""
        if file.file_format != FileFormat.PARQUET:
            raise ConnectError(f"the table has the file {file.file_path}, and the sink reads only Parquet: rewrite it")
        if whole or file.file_size_in_bytes < 1 << 20:
            return pq.ParquetFile(pa.BufferReader(self.read(file.file_path)), pre_buffer=False)
        source = _Ranges(self.store, self.key_of(file.file_path), file.file_size_in_bytes)
        return pq.ParquetFile(pa.PythonFile(source, "r"), pre_buffer=False)

    def batches(
        self, file: DataFile, schema: Any, *, whole: bool = False, rows: Sequence[int] | None = None
    ) -> Iterator[Any]:
        """Yield the rows of a data file, or those at the sorted positions `rows`. Columns are matched by id."""
        parquet, wanted = self.parquet(file, whole=whole), {id_of(field) for field in schema}
        stored = [field for field in parquet.schema_arrow if id_of(field) in wanted] or [parquet.schema_arrow[0]]
        current, names = renamed(pa.struct(stored), schema), [field.name for field in stored]
        footer, parts, end = parquet.metadata, [], 0
        for number in range(footer.num_row_groups):
            start, end = end, end + footer.row_group(number).num_rows
            if rows is None:
                parts.append(parquet.read_row_group(number, names, use_threads=False))
            elif own := [row - start for row in rows[bisect_left(rows, start) : bisect_left(rows, end)]]:
                parts.append(parquet.read_row_group(number, names, use_threads=False).take(pa.array(own, pa.int64())))
            if parts and (rows is None or rows[-1] < end):
                for batch in pa.concat_tables(parts).combine_chunks().to_batches(20_000):
                    arrays = [column.view(new.type) for column, new in zip(batch.columns, current, strict=True)]
                    yield from conformed_slices(pa.RecordBatch.from_arrays(arrays, current.names), schema)
                parts = []


class SnapshotFiles:
    """The writer of the files of one snapshot. Their names hold its sequence number, which `cleanup` relies on."""

    def __init__(self, files: Files, table_uuid: str, sequence: int) -> None:
        self._files, self._tag, self.sequence = files, table_tag(table_uuid), sequence
        self.snapshot_id = uuid.uuid4().int >> 65

    def _url(self, folder: str, suffix: str) -> str:
        return f"{self._files.location}/{folder}/{self.sequence:08x}-{self._tag}-{uuid.uuid4().hex[-12:]}{suffix}"

    def _put(self, url: str, content: Any) -> None:
        self._files.store.put(self._files.key_of(url), memoryview(content).cast("B"))  # Arrow's bytes are signed

    def parquet(self, encoded: Encoded, content: DataFileContent, order: int | None = None) -> DataFile:
        url = self._url("data", f"-o{self.sequence if order is None else order}.parquet")
        self._put(url, encoded.content)
        return DataFile.from_args(
            content=content,
            file_path=url,
            file_format=FileFormat.PARQUET,
            partition=Record(),
            record_count=encoded.rows,
            file_size_in_bytes=len(encoded.content),
            **encoded.metrics,
        )

    def deletions(self, keys: Any) -> str:
        """Store a table of deleted keys, which is no part of the snapshot. Return its key in the store."""
        url = self._url("metadata", "-o0.parquet")
        self._put(url, encode(keys.to_batches(), DELETIONS_SCHEMA).content)
        return self._files.key_of(url)

    def manifest(
        self, content: ManifestContent, entries: Sequence[ManifestEntry], schema: Schema, spec_id: int
    ) -> ManifestFile:
        out = _Memory(self._url("metadata", ".avro"))
        kind = ManifestWriterV2 if content == ManifestContent.DATA else _DeleteManifestWriter
        with kind(PartitionSpec(spec_id=spec_id), schema, out, self.snapshot_id, "null") as writer:
            for entry in entries:
                writer.add_entry(entry)
        self._put(out.location, out.buffer.getvalue())
        made = writer.to_manifest_file()
        made.sequence_number = self.sequence
        made.min_sequence_number = self.sequence if made.min_sequence_number < 0 else made.min_sequence_number
        return made

    def manifest_list(self, manifests: list[ManifestFile], parent_id: int | None) -> str:
        out = _Memory(self._url("metadata", ".avro"))
        with ManifestListWriterV2(out, self.snapshot_id, parent_id, self.sequence, "deflate") as writer:
            if manifests:
                writer.add_manifests(manifests)
        self._put(out.location, out.buffer.getvalue())
        return out.location
