"""The task of the Iceberg sink: it buffers rows, commits them with their offsets, and maintains the table."""

from __future__ import annotations

import logging
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Executor, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from itertools import chain, repeat
from typing import Any, Final

import pyarrow as pa
from pyroaring import BitMap64

from ottla._columns.column_names import COMPANION
from ottla._common.table_marks import TableMark
from ottla._native import RecordSlice
from ottla._objects.store import ObjectMissing, StoreError, StoreRejected
from ottla._schemas.types import Type
from ottla._schemas.values import EXPANDED_BYTES_MAX
from ottla.connect.api import (
    ConnectError,
    DataError,
    Position,
    RetriableError,
    Schema,
    SinkContext,
    SinkRecord,
    TopicPartition,
)
from ottla.connect.connectors.iceberg import core, rows
from ottla.connect.connectors.iceberg.catalogs import Conflict, FileCatalog, RestCatalog
from ottla.connect.connectors.iceberg.cleanup import clean_up
from ottla.connect.connectors.iceberg.columns import KAFKA_COLUMNS, KEY, arrow_type, conformed
from ottla.connect.connectors.iceberg.config import IcebergConfig
from ottla.connect.connectors.iceberg.decoding import decoded
from ottla.connect.connectors.iceberg.files import Files, encode
from ottla.connect.connectors.iceberg.keys import KeyIndex
from ottla.connect.connectors.iceberg.layout import Layout
from ottla.connect.connectors.iceberg.rows import Buffer, Change, Rows
from ottla.connect.connectors.iceberg.table import Rewrite, Table, live_batches, rewrite
from ottla.connect.connectors.upserts import KeyFields, is_moved_away
from ottla.connect.pipeline import Converters
from ottla.connect.runtime.topic_sink import TopicSinkTask

log = logging.getLogger("ottla.connect.iceberg")

ATTEMPTS_MAX: Final = 5
"""Commits that conflict are attempted again at once this often, and then after a backoff."""
MAINTENANCE_INTERVAL_S: Final = 60.0
"""The time between checks for garbage, and before a failed compaction is attempted again."""
CLEANUP_INTERVAL_MIN_S: Final = 1.0
BATCH_ROWS: Final = 5_000
MOVED_ROWS_MAX: Final = 16


def _table(parts: Iterable[Rows], layout: Layout) -> Any:
    schema = pa.schema([*layout.columns, KAFKA_COLUMNS[KEY]])
    return pa.Table.from_batches([conformed(b, schema) for part in parts for b in layout.upgraded(*part)], schema)


class IcebergTask(TopicSinkTask[IcebergConfig]):
    """A task that resumes from the offsets in its table.

    Only `flush` commits rows. By then the runtime has handled the records that `put` reported, so a commit never passes
    a record that is neither in the table nor in the dead-letter topic. Two threads prepare compactions and delete
    garbage, so that neither delays a commit.

    Attributes:
        committed_records: The number of records that this task has committed.
    """

    def __init__(self, config: IcebergConfig, context: SinkContext) -> None:
        super().__init__(config, context)
        self.background: Executor = ThreadPoolExecutor(2, "iceberg")
        self.committed_records = 0
        self._stopping = threading.Event()
        self._compaction: Future[Rewrite] | None = None
        self._cleanup: Future[None] | None = None
        self._cleanup_due_s = self._compaction_due_s = 0.0
        self._index: tuple[int, KeyIndex] | None = None
        """The key index, with the table's generation for which it was built."""
        self._is_stale = False
        """Whether the table must be loaded again, because a commit has failed or its outcome is unknown."""
        self._is_replay = True
        """A replay of dead letters never calls `advance`, and cannot seek."""
        self._handled: set[int] = set()
        """The ids of the records that a retry of `put` must skip."""
        self._moved: dict[bytes, tuple[Rows, list[bytes]]] = {}
        """By old key, a row that a change of its key has deleted, and the forms of its new key."""
        self._is_full = False
        """Whether `_put` needs a `flush` to go on: rows can take far more space than records, or the table is stale."""
        self._has_missed = False
        """Whether the last `_put` has missed a file."""

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except StoreRejected as error:
            raise ConnectError(f"{error}: check location and the store's credentials") from error
        except ObjectMissing as error:
            raise ConnectError(f"{error}: restore the file, or roll the table back to an earlier snapshot") from error
        except StoreError as error:
            raise RetriableError(str(error)) from error
        except pa.ArrowException as error:
            raise ConnectError(f"a data file of {self.config.location} cannot be read or written: {error}") from error
        except sqlite3.Error as error:
            raise ConnectError(f"the key index failed: {error}; check the free space in TMPDIR or /var/tmp") from error

    def start(self) -> None:
        config = self.config
        with self._explained():
            files = Files(config.store(), is_keyed=config.upsert)
            catalog = RestCatalog(config, files.location) if config.catalog_url else FileCatalog(files)
            properties = {"ottla.topic": config.topics[0], "ottla.upsert": str(config.upsert).lower()}
            self.table = Table(files, catalog, properties, config.snapshots_max)
            for attempt in range(ATTEMPTS_MAX, 0, -1):
                try:
                    self.table.load()
                    break
                except Conflict:
                    if attempt == 1:
                        raise
        self._reset()

    def _reset(self) -> None:
        """Discard what is not committed."""
        self._stored = core.stored_offsets(self.table.metadata)
        self._positions: dict[TopicPartition, Position] = {}
        self._buffer, self._records = Buffer(), 0
        self._since_s: float | None = None
        self._lossy: list[tuple[Type, str | None]] = []
        """The latest row types that cannot hold the earlier values, each with the column at fault."""
        self._layout = self.table.layout
        self._key_fields = KeyFields(self.table.note(core.KEY_FIELDS))

    def stop(self) -> None:
        self._stopping.set()
        self.background.shutdown(cancel_futures=True)
        self._drop_index()

    def _check_stop(self) -> None:
        if self._stopping.is_set():
            raise CancelledError

    # Offsets

    def open(self, partitions: Sequence[TopicPartition]) -> Mapping[TopicPartition, Position]:
        stored = {topic: core.positions_in(self._stored, topic) for topic in {at.topic for at in partitions}}
        return {at: stored[at.topic][at.partition] for at in partitions if at.partition in stored[at.topic]}

    def offset_metadata(self) -> str:
        snapshot = core.current_snapshot(self.table.metadata) or {}
        return TableMark(self.table.files.location, snapshot.get("timestamp-ms", 0)).encode()

    def on_data_loss(self, problem: str) -> None:
        if self.config.on_data_loss == "fail":
            raise ConnectError(
                f"{problem}. The table at {self.table.files.location} cannot equal the topic any more: use a new "
                "location, or set on.data.loss=continue to keep its rows and add what the topic has"
            )
        log.warning("%s; continuing with what the topic has", problem)

    def _next_offsets(self) -> core.Offsets:
        """Return the offsets that the table has once the buffer is committed."""
        found = self._stored
        for topic in {partition.topic for partition in self._positions}:
            own = {partition.partition: at for partition, at in self._positions.items() if partition.topic == topic}
            found = core.with_positions(found, topic, own)
        return found

    def advance(self, positions: Mapping[TopicPartition, Position]) -> None:
        self._is_replay = False
        self._positions |= positions
        now_s = time.monotonic()
        if self._since_s is None and self._next_offsets() != self._stored:
            self._since_s = now_s
        is_due = self._since_s is not None and (now_s - self._since_s) * 1000 >= self.config.commit_interval_ms
        is_compacted = self._compaction is not None and self._compaction.done() and self._since_s is None
        if is_due or is_compacted or self._buffer.size_bytes >= self.config.max_bytes:
            self.context.request_commit()
        self._start_cleanup()

    # Records

    def target_key(self, record: SinkRecord) -> Hashable | None:
        return rows.key_of(record) if self.config.upsert else None

    def put_batch(self, records: RecordSlice, converters: Converters) -> bool:
        if (found := decoded(records, converters, self._layout, self.config, self._check_key)) is None:
            return False
        made, tombstones = found
        try:
            self._check_widening(made.layout)
        except (DataError, StoreError, pa.ArrowException):
            return False
        self._layout = made.layout
        self._buffer.add(made, tombstones.to_pylist() if self.config.upsert else None)
        self._records += len(made.batch)
        return True

    def put(self, records: Sequence[SinkRecord]) -> None:
        def unhandled() -> list[SinkRecord]:
            return [record for record in records if id(record) not in self._handled]

        while True:
            self._is_full = False
            with self._explained():
                try:
                    self._put(unhandled())
                    self._has_missed = False
                except ObjectMissing:  # another writer may have expired this task's snapshot
                    if self._has_missed:
                        raise
                    self._has_missed = self._is_stale = self._is_full = True
            if not (self._is_full and self._is_replay):
                break
            self.flush()
        self.postponed = unhandled() if self._is_full else []
        self._handled.clear()

    def _put(self, records: Sequence[SinkRecord]) -> None:
        changes: list[Change] = []
        for record in records:
            try:
                change = rows.change_of(record, self.config)
                self._check_key(record.key, record.key_schema)
                is_moved = change.row is None and self.config.upsert and is_moved_away(record)
                if not (is_moved or change.is_truncation) and len(changes) < BATCH_ROWS:
                    changes.append(change)
                    continue
                if not self._add(changes):  # the record may depend on these
                    return
                changes = []
                if change.is_truncation:
                    self._truncate(record)
                    continue
                if is_moved and change.key is not None:
                    self._keep_moved(change.key, rows.new_keys(record))
                changes = [change]
            except DataError as error:
                if not self._add(changes) or not self._reject(record, error):
                    return
                changes = []
        self._add(changes)

    def _check_key(self, key: Any, schema: Schema | None) -> None:
        if self.config.upsert and self.config.on_key_change == "fail":
            self._key_fields.check(key, schema)

    def _add(self, changes: Sequence[Change]) -> bool:
        """Buffer changes, and bisect to find those that do not fit. Return whether later records may be added."""
        if self._buffer.size_bytes >= self.config.max_bytes + EXPANDED_BYTES_MAX:
            self._is_full = True
            return False
        try:
            if changes:
                self._buffer_rows(changes)
        except DataError as error:
            if middle := len(changes) // 2:
                return self._add(changes[:middle]) and self._add(changes[middle:])
            return self._add_with_fixed_columns(changes[0], error)
        return True

    def _add_with_fixed_columns(self, change: Change, error: DataError) -> bool:
        """A wider type may not hold the stored values. What needs one then goes to a companion column.

        Only the columns at fault keep their types. If the errors do not name them, all columns do.
        """
        fixed: set[str] = set()
        latest = error
        while isinstance(latest, rows.Misfit) and latest.column is not None and latest.column not in fixed:
            fixed.add(latest.column)
            try:
                self._buffer_rows([change], fixed=fixed)
            except DataError as next_error:
                latest = next_error
            else:
                return True
        try:
            self._buffer_rows([change], may_widen=False)
        except DataError:
            return self._reject(change.record, error)
        return True

    def _reject(self, record: SinkRecord, error: DataError) -> bool:
        self.context.report(record, error)
        if not self.stops_at_error:
            self._on_handled([record])
        return not self.stops_at_error

    def _on_handled(self, records: Sequence[SinkRecord]) -> None:
        self._handled.update(map(id, records))
        lasts = {(record.original_topic, record.original_partition): record for record in records}
        self._positions |= {last.origin: self.context.position_after(last) for last in lasts.values()}

    def _buffer_rows(self, changes: Sequence[Change], *, may_widen: bool = True, fixed: Collection[str] = ()) -> None:
        """Buffer all changes, or raise `DataError` and change nothing."""
        made = rows.converted(changes, self._layout, upsert=self.config.upsert, may_widen=may_widen, fixed=fixed)
        (batch, layout), changes = made.rows, made.changes
        self._check_widening(layout)
        if omitting := [change for change in changes if change.omitted]:
            part = layout.part({name for change in omitting for name in change.omitted})
            keys = {key for change in omitting for key in (change.key or b"", *rows.old_keys(change.record))}
            kept = (each for each in self._moved.items() if each[0] in keys)
            moved: dict[rows.Move, Any] = {
                (old, new): _table([row], part) for old, (row, new_keys) in kept for new in new_keys
            }
            batch = rows.with_earlier_values(batch, changes, self._rows(keys, part), moved)
        self._layout, deletions = layout, [change.row is None for change in changes]
        self._buffer.add(Rows(batch, layout), deletions if self.config.upsert else None)
        self._records += len(changes)
        self._on_handled([change.record for change in changes])
        for path in made.companions:
            text = "%s: the column %r cannot hold some values of its field exactly. They are in %r, as JSON"
            log.warning(text, self.table.files.location, path, path + COMPANION)

    def _check_widening(self, layout: Layout) -> None:
        """Raise `DataError` unless the new types hold every buffered and stored value exactly."""
        if layout.row is self._layout.row or not (changed := layout.changed(self._layout)):
            return
        problem = f"{', '.join(changed)} would need a type that cannot hold the earlier values exactly"
        for row, column in self._lossy:
            if row == layout.row:
                raise rows.Misfit(problem, column)
        try:
            part = layout.part(changed)
            for buffered in self._buffer.batches:
                deque(part.upgraded(*buffered), 0)
            self.table.check_rewrite(layout)
        except ValueError as error:
            column = rows.column_at_fault(error)
            self._lossy = [*self._lossy[-9:], (layout.row, column)]
            raise rows.Misfit(f"{problem}: {error}", column) from None

    def _keep_moved(self, key: bytes, new_keys: list[bytes]) -> None:
        for batch in self._rows([key], self._layout).to_batches():
            self._moved.pop(key, None)
            self._moved[key] = Rows(batch, self._layout), new_keys
        if len(self._moved) > MOVED_ROWS_MAX:
            del self._moved[next(iter(self._moved))]

    def _rows(self, keys: Collection[bytes], layout: Layout) -> Any:
        """Return the current rows of these keys, as a table with `KEY` and the columns of a layout."""
        latest, table = self._buffer.latest, self.table
        buffered = [row for key in keys if key in latest and (row := latest[key].row) is not None]
        stored = {} if self._buffer.is_truncated else self._keys().find([key for key in keys if key not in latest])
        serials = BitMap64([found.row for found in stored.values() if found.row is not None])
        read = (Rows(batch, table.layout) for batch in table.take(serials, [KEY, *layout.sources(table.layout)]))
        return _table(chain(self._buffer.take(buffered), read), layout)

    def _truncate(self, record: SinkRecord) -> None:
        if self._is_replay or len(self.context.assignment) > 1:
            raise DataError("a truncation can be applied only in order, which needs a topic with one partition")
        self._buffer = Buffer(is_truncated=True)
        self._records += 1
        self._on_handled([record])

    # Commits

    def flush(self) -> None:
        with self._explained():
            for attempt in range(ATTEMPTS_MAX, 0, -1):
                try:
                    if self._is_stale:
                        self._reload()
                    self._is_stale = True
                    self._commit_buffer()
                    self._commit_compaction()
                    self._is_stale = False
                    break
                except (Conflict, ObjectMissing):  # another writer may have expired this task's snapshot
                    if attempt == 1:
                        raise
        if self._compaction is None and not self.must_reopen and not self._is_replay:
            self._start_compaction()

    def _reload(self) -> None:
        """Load the table. Keep the buffer if it still continues the table's offsets, and else read again."""
        topics = {partition.topic for partition in self._positions}

        def own(offsets: core.Offsets) -> list[Any]:
            return [offsets.get(topic) for topic in topics] if topics else [offsets.get(self.config.topics[0])]

        before, after, schema = own(self._stored), own(self._next_offsets()), self.table.schema
        self.table.load()
        stored = core.stored_offsets(self.table.metadata)
        if own(stored) == before and self.table.schema is schema:
            self._stored = stored
            return
        if own(stored) == after:
            self.committed_records += self._records
        elif self._is_replay:
            raise ConnectError(f"another writer has changed the table at {self.table.files.location}: replay again")
        else:
            log.warning("another writer has committed to %s: resuming at its offsets", self.table.files.location)
            self.must_reopen = True
        self._reset()

    def _commit_buffer(self) -> None:
        table, buffer, offsets = self.table, self._buffer, self._next_offsets()
        if offsets != self._stored or buffer.rows:
            evolution = table.evolution(self._layout)
            schema = pa.schema(arrow_type(evolution.schema)) if evolution.schema else table.schema
            if evolution.replaced and table.data:
                names = ", ".join(sorted(evolution.replaced))
                log.warning("rewriting %s for the new type or default of %s", table.files.location, names)
                arguments = (
                    table.deleted,
                    table.schema,
                    schema,
                    lambda batch: self._upgraded([Rows(batch, table.layout)]),
                )
                rewrites = (rewrite(table.files, [live], *arguments) for live in table.data)
                table.commit(self._stored, layout=self._layout, rewrites=rewrites, operation="replace")
            if self.config.upsert:
                self._commit_upserts(offsets, schema)
            else:
                added = encode(self._upgraded(buffer.batches), schema)
                table.commit(offsets, layout=self._layout, added=added, operation="append")
        self.committed_records += self._records
        self._stored, self._positions, self._since_s = offsets, {}, None
        self._buffer, self._records = Buffer(), 0

    def _upgraded(self, parts: Iterable[Rows]) -> Iterator[Any]:
        for part in parts:
            self._check_stop()
            yield from self._layout.upgraded(*part, has_tombstones=not self.config.upsert)

    def _commit_upserts(self, offsets: core.Offsets, schema: Any) -> None:
        table, buffer, first_row = self.table, self._buffer, self.table.next_row
        stored = self._keys().find(list(buffer.latest)) if buffer.latest and not buffer.is_truncated else {}
        winners = {key: new for key, new in buffer.latest.items() if key not in stored or new.supersedes(stored[key])}
        deleted = BitMap64([old.row for key, old in stored.items() if key in winners and old.row is not None])
        added = sorted((new.row, key, new) for key, new in winners.items() if new.row is not None)
        emptied = [Rewrite(table.data, BitMap64(), None)] if buffer.is_truncated and table.data else []
        gone = [(key, *new[1:]) for key, new in winners.items() if new.row is None]
        table.commit(
            offsets,
            layout=self._layout,
            added=encode(self._upgraded(buffer.take(row for row, _, _ in added)), schema, is_keyed=True),
            deleted=deleted,
            rewrites=emptied,
            notes={core.KEY_FIELDS: self._key_fields.shape},
            deletions=() if self._is_replay else None if self.is_at_end or len(self.context.assignment) < 2 else gone,
            operation="append" if not (deleted or emptied) else "overwrite" if added else "delete",
        )
        if buffer.is_truncated:
            self._drop_index()
        elif winners:
            written = ((key, row, *new[1:]) for row, (_, key, new) in enumerate(added, first_row))
            self._keys().update(chain(written, ((key, None, partition, at) for key, partition, at in gone)))

    def _keys(self) -> KeyIndex:
        """Return the key index. It is built from the key columns at first, and after another writer's commit."""
        table = self.table
        if self._index is None or self._index[0] != table.generation:
            self._drop_index()
            index, schema = KeyIndex(), pa.schema([field for field in table.schema if field.name in rows.VERSION_NAMES])
            self._index = -1, index
            for gone in table.deletions():
                keys, partitions, times = gone.to_pydict().values()
                index.update(zip(keys, repeat(None), partitions, times, strict=False))
            for live in table.data:
                found = chain.from_iterable(map(rows.versions, live_batches(table.files, live, table.deleted, schema)))
                pairs = zip(live.rows - table.deleted, found, strict=True)
                index.update((key, row, partition, at) for row, (key, partition, at) in pairs if key is not None)
                self._check_stop()
            self._index = table.generation, index
        return self._index[1]

    def _drop_index(self) -> None:
        if self._index is not None:
            self._index[1].close()
        self._index = None

    # Maintenance

    def _start_compaction(self) -> None:
        table = self.table
        if time.monotonic() >= self._compaction_due_s and (sources := table.to_compact(self.config.target_file_bytes)):
            arguments = table.files, sources, table.deleted, table.schema, table.schema, self._unless_stopped
            self._compaction = self.background.submit(rewrite, *arguments)

    def _unless_stopped(self, batch: Any) -> list[Any]:
        self._check_stop()
        return [batch]

    def _commit_compaction(self) -> None:
        if self._compaction is None or not self._compaction.done():
            return
        finished, self._compaction = self._compaction, None
        if (error := finished.exception()) is not None:
            log.warning("the compaction of %s failed: %s", self.table.files.location, error)
            self._compaction_due_s = time.monotonic() + MAINTENANCE_INTERVAL_S
        elif set(finished.result().sources) <= set(self.table.data):
            self.table.commit(self._stored, rewrites=[finished.result()], operation="replace")

    def _start_cleanup(self) -> None:
        if time.monotonic() >= self._cleanup_due_s and (self._cleanup is None or self._cleanup.done()):
            interval_s = min(MAINTENANCE_INTERVAL_S, max(CLEANUP_INTERVAL_MIN_S, self.config.delete_delay_ms / 1000))
            self._cleanup_due_s = time.monotonic() + interval_s
            self._cleanup = self.background.submit(self._clean_up, self.table.metadata, self.table.catalog.version)

    def _clean_up(self, metadata: core.Metadata, version: int) -> None:
        files, delay_ms = self.table.files, self.config.delete_delay_ms
        try:
            with suppress(ObjectMissing):  # another writer has expired these snapshots, and cleans up itself
                now_ms = time.time_ns() // 1_000_000
                clean_up(files, metadata, version, delay_ms=delay_ms, now_ms=now_ms, check=self._check_stop)
        except (StoreError, ConnectError) as error:
            log.warning("the unused files of %s were not deleted: %s", files.location, error)

    def maintain(self) -> None:
        self.flush()
        while self._compaction is not None:
            wait([self._compaction])
            self.flush()
        if self._cleanup is not None:
            self._cleanup.result()
        self._clean_up(self.table.metadata, self.table.catalog.version)
