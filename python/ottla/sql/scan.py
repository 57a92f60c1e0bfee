"""A topic as a lazily read table, from brokers, or directly from a data directory or a bucket."""

from __future__ import annotations

import errno
import math
import os
import struct
import time
import warnings
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ottla._columns.records import BATCH_RECORDS, load_pyarrow, record_batch
from ottla._common.topic_partition import TopicPartition
from ottla._native import FetchedRecords, RecordedLog, RecordSlice, decode_batches
from ottla.client import EARLIEST, LATEST
from ottla.client._consumer.decoding import OnDecodeError
from ottla.errors import ErrorCode, KafkaError
from ottla.offline.index_files import (
    MalformedFile,
    read_checkpoint,
    read_offset_index,
    read_producer_snapshot,
    read_time_index,
    read_transaction_index,
)
from ottla.offline.journal import UNREPLAYED, has_unreplayed_journal
from ottla.offline.manifest import read_manifest
from ottla.offline.segment import OVERHEAD_BYTES, base_offset_of
from ottla.offline.transaction_index import ABORT, marker_type
from ottla.sql.scan_range import Bound, TimeRange, offset_of

if TYPE_CHECKING:
    from ottla._columns.declared import Declared
    from ottla._schemas.registry.lookup import Schemas

META_PROPERTIES: Final = "meta.properties"
READ_BYTES: Final = 8 * 1024 * 1024
_HEADER: Final = struct.Struct(">qi4xb4xhi8xqq")
"""The fields of `_Header` after its position."""
_TRANSACTIONAL: Final = 0x10
_CONTROL: Final = 0x20
_NO_END: Final = 2**63 - 1


class _Header(NamedTuple):
    position: int
    base_offset: int
    length: int
    magic: int
    attributes: int
    last_offset_delta: int
    max_timestamp_ms: int
    producer_id: int

    @property
    def end_offset(self) -> int:
        return self.base_offset + self.last_offset_delta + 1


class _Aborted(NamedTuple):
    producer_id: int
    first_offset: int
    marker_offset: int


class _CorruptRange(NamedTuple):
    """Offsets whose records were synced, and are now corrupt or missing."""

    first_offset: int
    end_offset: int
    reason: str

    def error(self, at: TopicPartition) -> KafkaError:
        last = "the end" if self.end_offset == _NO_END else self.end_offset - 1
        text = f"{at}: offsets {self.first_offset} to {last} are corrupt: {self.reason}"
        return KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{text}. Offsets as from_ and to can exclude them")


class Scan:
    """A lazily read range of a topic. Create it with `ottla.scan`, which describes the arguments.

    It implements the Arrow PyCapsule stream interface, so you can pass it to Polars (`pl.DataFrame(scan)`), DuckDB
    (`duckdb.sql("select ... from scan")`), pandas or pyarrow. Every use reads the records again, and can raise the
    errors listed for `batches`.
    """

    def __init__(
        self,
        source: str | Path,
        *,
        from_: Bound = None,
        to: Bound = None,
        partitions: Collection[int] | None = None,
        schema: Any = None,
        read_committed: bool = True,
        **client: Any,
    ) -> None:
        for name, bound in (("from_", from_), ("to", to)):
            if not isinstance(bound, int | datetime | Mapping | None):
                raise TypeError(f"{name}={bound!r}: it must be an offset, a datetime, or offsets by partition")
        self._source, self._from, self._to = source, from_, to
        self._times = TimeRange.of(from_, to)
        self._partitions, self._declared = partitions, _declared(schema)
        self._read_committed, self._client = read_committed, client

    @property
    def schema(self) -> Any:
        """The columns, as a `pyarrow.Schema`."""
        if self._declared is None:
            return record_batch(RecordSlice([])).schema.remove_metadata()
        return self._declared.schema(self._declared.columns(None))

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self.reader().__arrow_c_stream__(requested_schema)

    def reader(self) -> Any:
        """Return a `pyarrow.RecordBatchReader` that reads records on demand."""
        return load_pyarrow().RecordBatchReader.from_batches(
            self.schema, (batch.replace_schema_metadata(None) for batch in self.batches())
        )

    def to_arrow(self) -> Any:
        """Read the whole range into a `pyarrow.Table`."""
        return self.reader().read_all()

    def batches(self) -> Iterator[Any]:
        """Read the range, one partition after another and in offset order.

        Yields:
            Non-empty `pyarrow.RecordBatch` objects.

        Raises:
            KafkaError: The topic does not exist, a broker does not respond in time, or records in the range are
                corrupt or missing.
            ValueError: The source is a data directory that does not have exactly one user topic, the source lacks
                one of `partitions`, or a value does not match `schema`.
            OSError: The source is a path without partition directories, or a file cannot be read.
        """
        if isinstance(self._source, str) and "://" in self._source:
            chunks = self._from_bucket(self._source)
        elif directories := _partition_directories(Path(self._source)):
            if has_unreplayed_journal(data_dir := next(iter(directories.values())).parent):
                warnings.warn(f"{data_dir}: {UNREPLAYED}", RuntimeWarning, stacklevel=2)
            chunks = self._from_directories(directories)
        elif isinstance(self._source, Path) or os.sep in self._source:
            raise FileNotFoundError(errno.ENOENT, "no partition directory has this name", str(self._source))
        else:
            chunks = self._from_brokers(self._source)
        for records in map(self._times.select, chunks):
            if records:
                yield self._batch(record_batch(records))

    def _batch(self, raw: Any) -> Any:
        if self._declared is None:
            return raw
        try:
            return self._declared.decode(raw, self._declared.columns(None), None)
        except ValueError as error:
            topic, offsets = raw.schema.metadata[b"topic"].decode(), raw["offset"]
            where = f"{topic}, from offset {offsets[0]} to {offsets[-1]}"
            raise ValueError(f"{where}: a value is no JSON object of this schema: {error}") from error

    def _choose(self, indexes: Iterable[int]) -> list[int]:
        """Return the partitions to read in order, given those of the source."""
        found = set(indexes)
        chosen = found if self._partitions is None else set(self._partitions)
        if missing := chosen - found:
            raise ValueError(
                f"partitions: {self._source} has no partition {min(missing)!r}. "
                f"It has {len(found)}, from {min(found)} to {max(found)}"
            )
        return sorted(chosen)

    def _offsets(self, index: int) -> tuple[int, int | None]:
        """Return the first offset that the bounds allow in a partition, and their exclusive end, if any."""
        return offset_of(self._from, index) or 0, offset_of(self._to, index)

    # Reading from brokers

    def _from_brokers(self, topic: str, read_bytes: int = READ_BYTES) -> Iterator[RecordSlice]:
        from ottla.client.sync import Admin, Consumer

        servers = self._client.get("servers") or None
        settings = {name: value for name, value in self._client.items() if name != "servers"}
        with Admin(servers, **settings) as admin:
            (view,) = admin.topics.describe(topic)
            chosen = [TopicPartition(topic, index) for index in self._choose(view.partitions)]
            ends = admin.offsets.list_offsets(dict.fromkeys(chosen, LATEST), read_committed=self._read_committed)
            last = {at: end.offset for at, end in ends.items()}
            first = {at: at_.offset for at, at_ in admin.offsets.list_offsets(dict.fromkeys(chosen, EARLIEST)).items()}
            # ListOffsets gives negative timestamps other meanings.
            if (from_ms := self._times.from_ms) is not None and from_ms >= 0:
                # The result may be a transaction marker, but no record in the range precedes it.
                found = admin.offsets.list_offsets(dict.fromkeys(chosen, from_ms))
                first = {at: one.offset if one.offset >= 0 else last[at] for at, one in found.items()}
        for at in chosen:
            from_offset, to_offset = self._offsets(at.partition)
            first[at] = max(first[at], from_offset)
            if to_offset is not None:
                last[at] = min(last[at], to_offset)
        left = {at for at in chosen if first[at] < last[at]}
        if not left:
            return
        isolation: Any = "read_committed" if self._read_committed else "read_uncommitted"
        settings = {"fetch_max_wait_ms": 0, "max_partition_fetch_bytes": read_bytes, **settings}
        with Consumer(servers, isolation_level=isolation, auto_offset_reset="earliest", **settings) as consumer:
            for at in sorted(left):
                consumer.assign([at])
                consumer.seek(at, first[at])
                moved_s, earlier_error = time.monotonic(), consumer.current_error
                while (position := consumer.position(at) or 0) < last[at]:
                    # The consumer fetches ahead. An error is that of the position only if no record follows it here.
                    error = consumer.current_error
                    yield consumer.poll_raw(50, max_records=BATCH_RECORDS).split(offset=last[at])[0]
                    if consumer.position(at) != position:
                        moved_s = time.monotonic()
                    elif error is not None and error is not earlier_error and error.code is ErrorCode.CORRUPT_MESSAGE:
                        text = f"{at}: offset {position} is corrupt: `ottla why topic {topic}` names all such offsets"
                        raise KafkaError(error.code, text)
                    elif time.monotonic() - moved_s > settings.get("request_timeout_ms", 30_000) / 1000:
                        text = f"{at}: no broker returned offset {position}: `ottla why topic {topic}` shows the cause"
                        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)

    # Reading from a bucket

    def _from_bucket(self, url: str) -> Iterator[RecordSlice]:
        from ottla.sql.bucket_scan import scan_bucket

        return scan_bucket(url, self._choose, self._offsets, self._times, read_committed=self._read_committed)

    # Reading from a data directory

    def _from_directories(self, directories: Mapping[TopicPartition, Path]) -> Iterator[RecordSlice]:
        by_index = {at.partition: at for at in directories}
        chosen = {by_index[index]: directories[by_index[index]] for index in self._choose(by_index)}
        data_dir = next(iter(directories.values())).parent
        manifest = self._check_manifest(data_dir, chosen)
        for at, directory in chosen.items():
            yield from self._from_directory(at, directory, manifest.get(directory.name))
        # A running broker may have found corrupt batches meanwhile, and removed them from their segment.
        self._check_manifest(data_dir, chosen)

    def _check_manifest(self, data_dir: Path, directories: Mapping[TopicPartition, Path]) -> dict[str, RecordedLog]:
        """Return the log manifest. Raise `KafkaError` if it shows that records in the range are corrupt or missing."""
        manifest = read_manifest(data_dir)
        for at, directory in directories.items():
            for corrupt in _corrupt_ranges(directory, manifest.get(directory.name)):
                from_offset, to_offset = self._file_offsets(at, directory)
                if max(from_offset, corrupt.first_offset) >= min(to_offset, corrupt.end_offset):
                    continue
                # A running broker may have compacted or deleted the segment since the manifest was read.
                if corrupt in _corrupt_ranges(directory, read_manifest(data_dir).get(directory.name)):
                    raise corrupt.error(at)
        return manifest

    def _file_offsets(self, at: TopicPartition, directory: Path) -> tuple[int, int]:
        """Like `_offsets`, but without deleted records, and always with an end."""
        from_offset, to_offset = self._offsets(at.partition)
        return max(from_offset, _log_start_offset(at, directory)), _NO_END if to_offset is None else to_offset

    def _from_directory(self, at: TopicPartition, directory: Path, log: RecordedLog | None) -> Iterator[RecordSlice]:
        from_offset, to_offset = self._file_offsets(at, directory)
        indexed: dict[int, _Aborted] = {}
        if self._read_committed:
            to_offset = min(to_offset, _last_stable_offset(directory))
            indexed = _indexed_aborts(directory)
        synced_bytes = {} if log is None else {base: size_bytes for base, size_bytes, _ in log.segments}
        segments = _segments(directory, from_offset, self._times.from_ms)
        for number, (base, path) in enumerate(segments):
            offsets = range(max(base, from_offset), to_offset)
            if not offsets:
                return
            aborts = dict(indexed)
            if self._read_committed:
                aborts.update(_unindexed_aborts(segments[number:], offsets, indexed))
            yield from self._from_segment(at, path, offsets, synced_bytes.get(base, 0), aborts.values())

    def _from_segment(
        self, at: TopicPartition, path: Path, offsets: range, synced_bytes: int, aborts: Collection[_Aborted]
    ) -> Iterator[RecordSlice]:
        """Yield a segment's records within `offsets`. Raise `KafkaError` for a corrupt batch."""
        offset = offsets.start
        position = _position(path, offset)
        with path.open("rb") as file:
            while data := os.pread(file.fileno(), READ_BYTES, position):
                size_bytes = _whole_batches(data)
                if size_bytes > len(data):  # a single batch exceeds READ_BYTES
                    data = os.pread(file.fileno(), size_bytes, position)
                if len(data) < size_bytes or not size_bytes:
                    if position < synced_bytes:
                        text = f"{at}: the batch at offset {offset} is corrupt: {path.name} has none at byte {position}"
                        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, text)
                    return  # the last batch is still being written, or was torn by a crash
                aborted = [(row.producer_id, row.first_offset) for row in aborts if row.marker_offset >= offset]
                fetched = FetchedRecords(*at, data[:size_bytes], offset, sorted(aborted, key=lambda row: row[1]))
                while not fetched.is_empty:
                    chosen, rest = fetched.take_slice(BATCH_RECORDS).split(offset=offsets.stop)
                    yield chosen
                    if rest:
                        return
                if fetched.next_offset >= offsets.stop:
                    return
                if fetched.error is not None:
                    text = f"{path.name}: the batch at offset {fetched.next_offset} is corrupt: {fetched.error}"
                    raise KafkaError(ErrorCode.CORRUPT_MESSAGE, text)
                position, offset = position + size_bytes, max(offset, fetched.next_offset)


def _declared(schema: Any, *, with_record: bool = False) -> Declared | None:
    if schema is None:
        return None
    load_pyarrow()
    from ottla._columns.declared import Declared

    return Declared(schema, with_record=with_record)


def _partition_directories(path: Path) -> dict[TopicPartition, Path]:
    """Return the partition directories for a path, or an empty dict if there are none.

    `data/orders-0` is one partition, `data/orders` a whole topic, and `data` its only topic. Raises `ValueError` if
    `data` does not have exactly one topic.
    """
    if (path / META_PROPERTIES).exists():
        topics = {entry.name.rpartition("-")[0] for entry in path.iterdir() if entry.is_dir()}
        topics = {topic for topic in topics if topic and not topic.startswith("__")}
        if len(topics) != 1:
            raise ValueError(
                f"{path} has {len(topics)} topics: scan one of {', '.join(sorted(topics))} as {path}/TOPIC"
            )
        path = path / topics.pop()
    found: set[Path] = set()
    if path.is_dir():
        found = {path}
    elif path.parent != Path():
        found = {directory for directory in path.parent.glob(f"{path.name}-*") if directory.is_dir()}
        if found:  # the manifest also knows a partition whose directory is lost
            found.update(path.parent / name for name in read_manifest(path.parent))
    directories = {}
    for directory in found:
        topic, _, index = directory.name.rpartition("-")
        if topic and index.isdecimal() and (directory == path or topic == path.name):
            directories[TopicPartition(topic, int(index))] = directory
    return directories


def _corrupt_ranges(directory: Path, log: RecordedLog | None) -> Iterator[_CorruptRange]:
    """Yield a log's known corrupt ranges, and what its missing and shortened segments held."""
    if log is None:
        return
    yield from map(_CorruptRange._make, log.corrupt_ranges)
    for base, synced_bytes, _ in log.segments:
        path = directory / f"{base:020}.log"
        try:
            if (size_bytes := path.stat().st_size) >= synced_bytes:
                continue
            first_offset = max((header.end_offset for header in _headers(path, base)), default=base)
            reason = f"{path.name} has {size_bytes} bytes, but {synced_bytes} were synced"
        except FileNotFoundError:
            if path.with_suffix(".log.deleted").exists():  # retention renames before it writes the manifest
                continue
            first_offset, reason = base, f"{path.name} is missing"
        bases = [*(other for other, _, _ in log.segments), *map(base_offset_of, directory.glob("*.log"))]
        yield _CorruptRange(first_offset, min((other for other in bases if other > base), default=_NO_END), reason)


def _segments(directory: Path, from_offset: int, from_ms: int | None) -> list[tuple[int, Path]]:
    """Return (base offset, path) of the segments that may have records from this offset and time on."""
    found = sorted((base_offset_of(path), path) for path in directory.glob("*.log"))
    begins = max((i for i, (base, _) in enumerate(found) if base <= from_offset), default=0)
    found = found[begins:]
    while from_ms is not None and len(found) > 1 and _is_older(found[0][1], from_ms):
        found.pop(0)
    return found


def _is_older(path: Path, timestamp_ms: int) -> bool:
    """Return whether the time index and the batches after its last entry show that all of a segment is older."""
    index = path.with_suffix(".timeindex")
    entries = read_time_index(index) if index.exists() else []
    if not entries or entries[-1].timestamp_ms >= timestamp_ms:
        return False
    # The index file lacks its last entries for a moment after the segment is rolled, and after a crash.
    headers = _headers(path, base_offset_of(path) + entries[-1].relative_offset)
    return all(header.magic == 2 and header.max_timestamp_ms < timestamp_ms for header in headers)


def _headers(path: Path, offset: int) -> Iterator[_Header]:
    """Yield the headers of a segment's complete batches, from the last index entry at or before `offset`."""
    position = _position(path, offset)
    with path.open("rb") as file:
        size_bytes = os.fstat(file.fileno()).st_size
        while len(data := os.pread(file.fileno(), _HEADER.size, position)) == _HEADER.size:
            header = _Header(position, *_HEADER.unpack(data))
            if header.length <= 0 or position + OVERHEAD_BYTES + header.length > size_bytes:
                return
            yield header
            position += OVERHEAD_BYTES + header.length


def _log_start_offset(at: TopicPartition, directory: Path) -> int:
    """Return the log start offset. Earlier records are deleted, although their segment may still exist."""
    path = directory.parent / "log-start-offset-checkpoint"
    rows = read_checkpoint(path) if path.exists() else []
    return next((int(row[2]) for row in rows if row[:2] == (at.topic, str(at.partition))), 0)


def _last_stable_offset(directory: Path) -> int:
    """Return the first offset of the earliest open transaction, from the last snapshot and later batch headers."""
    end_offset, begun = 0, {}
    snapshot = max(directory.glob("*.snapshot"), default=None)
    # After a power failure, a snapshot may be torn, or count a marker that is only in the journal.
    if snapshot is not None and not has_unreplayed_journal(directory.parent):
        end_offset = int(snapshot.stem)
        begun = {
            p.producer_id: p.current_txn_first_offset
            for p in read_producer_snapshot(snapshot)
            if p.current_txn_first_offset >= 0
        }
    for _, path in _segments(directory, end_offset, None):
        for header in _headers(path, end_offset):
            if header.magic != 2 or header.base_offset < end_offset:
                continue
            end_offset = header.end_offset
            if header.attributes & _CONTROL:
                begun.pop(header.producer_id, None)
            elif header.attributes & _TRANSACTIONAL:
                begun.setdefault(header.producer_id, header.base_offset)
    return min(begun.values(), default=_NO_END)


def _indexed_aborts(directory: Path) -> dict[int, _Aborted]:
    """Return the aborted transactions of the readable transaction indexes, by the offset of their marker."""
    found = {}
    for index in directory.glob("*.txnindex"):
        with suppress(MalformedFile):
            for row in read_transaction_index(index):
                if row.first_offset < row.last_offset:  # a power failure can leave rows of zeros
                    found[row.last_offset] = _Aborted(row.producer_id, row.first_offset, row.last_offset)
    return found


def _unindexed_aborts(
    segments: Sequence[tuple[int, Path]], offsets: range, indexed: Collection[int]
) -> dict[int, _Aborted]:
    """Like `_indexed_aborts`, but from the markers that are not `indexed`, for `offsets` of the first segment.

    An index is written after its markers and is not synced with them, so it can lack any row.
    """
    found: dict[int, _Aborted] = {}
    begun: dict[int, int] = {}
    for number, (_, path) in enumerate(segments):
        for header in _headers(path, offsets.start):
            is_wanted = number == 0 and header.base_offset < offsets.stop
            if not is_wanted and not begun:
                return found
            if header.magic != 2 or header.end_offset <= offsets.start:
                continue
            if header.attributes & _CONTROL:
                first_offset = begun.pop(header.producer_id, None)
                if first_offset is not None and header.base_offset not in indexed and _is_abort(path, header):
                    found[header.base_offset] = _Aborted(header.producer_id, first_offset, header.base_offset)
            elif header.attributes & _TRANSACTIONAL and is_wanted:
                begun.setdefault(header.producer_id, header.base_offset)
    return found


def _is_abort(path: Path, header: _Header) -> bool:
    """Return whether a control batch is an abort marker. Raise `KafkaError` if it is corrupt."""
    with path.open("rb", buffering=0) as file:
        data = os.pread(file.fileno(), OVERHEAD_BYTES + header.length, header.position)
    try:
        (batch,) = decode_batches(data)
    except ValueError as error:
        text = f"{path.name}: the transaction marker at offset {header.base_offset} is corrupt: {error}"
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, text) from error
    return marker_type(batch) == ABORT


def _position(path: Path, offset: int) -> int:
    """Return the file position to start reading at: that of the last index entry at or before `offset`."""
    index, base = path.with_suffix(".index"), base_offset_of(path)
    entries = read_offset_index(index) if index.exists() else []
    return max((entry.position for entry in entries if base + entry.relative_offset <= offset), default=0)


def _whole_batches(data: bytes) -> int:
    """Return the size in bytes of the complete batches, or of the first batch if it exceeds `data`."""
    position = 0
    while position + OVERHEAD_BYTES <= len(data):
        (length,) = struct.unpack_from(">i", data, position + 8)
        end = position + OVERHEAD_BYTES + length
        if length <= 0:
            break  # preallocated or corrupt
        if end > len(data):
            return position or end
        position = end
    return position


class DecodedScan(Scan):
    """A `Scan` whose values are decoded through a schema registry, or as the JSON of a `Topic`'s class."""

    def __init__(
        self,
        records: Scan,
        schemas: Schemas | None,
        declared: Declared | None,
        on_decode_error: OnDecodeError,
        dead_letter_topic: str | None,
    ) -> None:
        load_pyarrow()
        from ottla.sql.decoded import BadRecords, Decoding

        bad_records = partial(BadRecords, on_decode_error, dead_letter_topic, records._client)
        self._decoding = Decoding(str(records._source), records.batches, schemas, declared, bad_records)

    @property
    def schema(self) -> Any:
        """The columns, as a `pyarrow.Schema`. The first use queries the registry."""
        return self._decoding.schema

    def batches(self) -> Iterator[Any]:
        """Like `Scan.batches`.

        Raises:
            DecodeError: A record cannot be decoded, with `on_decode_error="raise"`.
            ConnectionError: The schema registry is unavailable.
        """
        yield from self._decoding.read()[1]

    def reader(self) -> Any:
        """Like `Scan.reader`. If a value can need a wider column than the sample shows, 32 MiB are read at once."""
        return load_pyarrow().RecordBatchReader.from_batches(*self._decoding.read())

    def to_arrow(self) -> Any:
        """Read the whole range into a `pyarrow.Table`. Its columns may be wider than `schema` was before."""
        return load_pyarrow().RecordBatchReader.from_batches(*self._decoding.read(math.inf)).read_all()


def scan(
    source: str | Path,
    *,
    from_: Bound = None,
    to: Bound = None,
    partitions: Collection[int] | None = None,
    schema: Any = None,
    read_committed: bool = True,
    registry: str | bool | None = None,
    registry_config: Mapping[str, object] | None = None,
    on_decode_error: OnDecodeError = "raise",
    dead_letter_topic: str | None = None,
    **client: Any,
) -> Scan:
    """Return a topic as a lazily read table for Polars, DuckDB, pandas or pyarrow.

    Nothing is read until the table is used. For example:
    `pl.DataFrame(ottla.scan("orders", servers="localhost:9092", from_=yesterday))`.

    Args:
        source: A topic's name, or a `Topic`, whose values are then decoded, to read from brokers.
            Or a path, to read files without a broker: `data/orders-0` is one
            partition, and `data/orders` the whole topic. Or a bucket's URL and a tiered or diskless topic, such as
            `s3://bucket/prefix/orders`, which also needs no broker.
        from_: The inclusive start: an offset, a `datetime`, or offsets by partition. Defaults to the log start.
        to: The exclusive end, in the same forms. Defaults to the end of each partition at the time of reading.
            A `datetime` is compared with each record's timestamp. Timestamps need not increase, so with one as `to`,
            each partition is still read to its end.
        partitions: The indexes of the partitions to read. Defaults to all.
        schema: A pyarrow or Polars schema, a dict such as `{"price": float}`, a pydantic model, a dataclass, a msgspec
            `Struct` or a `TypedDict`. Its fields become the columns. Without `registry`, the values must be JSON
            objects, and a `Decimal` without limits is text. A schema or a dict may also name the columns `_partition`,
            `_offset`, `_timestamp`, `_key` and `_headers`.
            By default the columns are key, value, offset, timestamp, partition and headers.
        read_committed: Whether to skip aborted transactions and stop before the first open one.
        registry: True for the connection file's schema registry, or a URL. Values are then decoded (extra `schemas`).
            Unless `schema` is given, the columns are the fields of the topic's latest schema, and `_partition`,
            `_offset`, `_timestamp` and `_key`. See docs/sql.md for their types.
        registry_config: A login that replaces the connection file's, as for `serializers.avro`.
        on_decode_error: With `registry`: `"raise"` raises `DecodeError` for a record that cannot be decoded, `"skip"`
            logs and skips it, and `"dead_letter"` also writes it to `dead_letter_topic`.
        dead_letter_topic: The topic for `on_decode_error="dead_letter"`.
        **client: `servers`, `client_config`, and client settings such as TLS and SASL. The default is the cluster in
            the connection file.

    Returns:
        A `Scan`. Errors in reading are raised when it is used; see `Scan.batches`.

    Raises:
        TypeError: `from_`, `to` or `schema` has an unsupported type.
        ValueError: An argument for the registry is invalid.
    """
    json_class = None
    if isinstance(source, str) and hasattr(source, "_columns"):  # a `Topic`, whose module would slow the import down
        has_ids, json_class = source._columns
        source = str(source)
        registry = has_ids if registry is None else registry
    create = partial(Scan, source, from_=from_, to=to, partitions=partitions, read_committed=read_committed, **client)
    if not registry and json_class is None:
        if registry_config or on_decode_error != "raise" or dead_letter_topic:
            raise ValueError("registry_config, on_decode_error and dead_letter_topic need registry=")
        return create(schema=schema)
    declared = _declared(json_class, with_record=True) if schema is None else _declared(schema)
    schemas = _registry(registry, registry_config, client) if registry else None
    return DecodedScan(create(), schemas, declared, on_decode_error, dead_letter_topic)


def _registry(registry: str | bool, config: Mapping[str, object] | None, client: Mapping[str, Any]) -> Schemas:
    from ottla._schemas.registry.lookup import Schemas
    from ottla.client.lowlevel import load_client_config

    url = registry if isinstance(registry, str) else None
    service = load_client_config(client.get("client_config")).require_registry(url, servers=client.get("servers"))
    return Schemas(service.url, config) if config else Schemas(service.url, service.settings, note=service.note)
