"""The Cassandra source: a snapshot, then the change data (CDC) of one node. Requires `ottla[cassandra]`."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from ottla.connect.api import ConfigError, ConnectError, Connector, Json, SourceRecord
from ottla.connect.connectors.cassandra.commit_log import (
    MARKER_BYTES,
    CorruptSegment,
    Mutation,
    entries,
    first_section,
    section_end,
)
from ottla.connect.connectors.cassandra.config import CassandraConfig
from ottla.connect.connectors.cassandra.node import Node, explained
from ottla.connect.connectors.cassandra.values import change_of, plain
from ottla.connect.connectors.changes.envelope import TableId, source_of, times
from ottla.connect.connectors.changes.task import LOST, WAIT_S, Batches, ChangesTask, now_ms
from ottla.connect.paths import allowed_path

log = logging.getLogger("ottla.connect.cassandra")

_DONE: Final = -1
_INDEX: Final = "_cdc.idx"


def _id(segment: str) -> int:
    return int(segment.rpartition("-")[2])


class CassandraTask(ChangesTask[CassandraConfig]):
    """The task of the Cassandra source.

    The offset maps each segment in the directory, such as `CommitLog-7-1234`, to the position of its next section.
    `deleted` is the id of the newest segment that was read and then deleted, and `tables` has the captured tables.
    """

    explained = staticmethod(explained)

    def connect(self, offset: Json) -> Json:
        self._node = Node(self.config, self.resources)
        if offset and not (self.config.snapshot_mode == "when_needed" and self._lost(offset)):
            self.on_committed([({}, offset)])
            return offset
        ends = {segment: _DONE if is_complete else end for segment, (end, is_complete) in self._synced().items()}
        return {"snapshot": self.config.takes_snapshot, "deleted": 0, "tables": self._tables(), **ends}

    @property
    def _directory(self) -> Path:
        return Path(self.config.cdc_raw_directory)

    def _tables(self) -> str:
        return " ".join(sorted(self._node.captured))

    def _refresh(self) -> None:
        """Reload the schema, and warn of tables whose topics are no longer complete."""
        self._node.refresh()
        if (stored := self.offset.get("tables")) == self._tables():
            return
        before = self._node.captured if stored is None else set(stored.split())
        for table in sorted(before - self._node.captured):
            text = (
                "%s is no longer captured: it was dropped or excluded, or has cdc = false. Its unread writes are lost"
            )
            log.warning(text, table.partition("/")[0])
        for table in sorted(self._node.captured - before):
            text = "%s is captured from now on. If it has earlier writes, set snapshot.mode=always for one start"
            log.warning(text, table.partition("/")[0])
        self.offset = {**self.offset, "tables": self._tables()}

    def _file(self, segment: str) -> Path:
        return allowed_path(self._directory / Path(f"{segment}.log").name)  # segment names can come from offsets

    def _lost(self, offset: Json) -> list[str]:
        return [
            n for n, at in offset.items() if n.startswith("CommitLog") and at != _DONE and not self._file(n).exists()
        ]

    def _synced(self) -> dict[str, tuple[int, bool]]:
        """Return the synced size of each segment with change data, and whether the segment is complete."""
        found = {}
        for segment in sorted((file.name.removesuffix(_INDEX) for file in self._directory.glob("*" + _INDEX)), key=_id):
            # A crash may leave an index without COMPLETED. In that case the node has removed its hard link to the file.
            is_released = self._file(segment).exists() and self._file(segment).stat().st_nlink == 1
            words = allowed_path(self._directory / (segment + _INDEX)).read_text().split()
            if not words and not is_released:  # the node is rewriting the index
                break
            found[segment] = int(words[0]) if words else 2**31, is_released or "COMPLETED" in words
        return found

    def _record(self, table: TableId, key: Json, value: Json, time_us: int) -> SourceRecord:
        prefix, own = self.config.topic_prefix, {"table": table.table, "ts_us": time_us, "ts_ns": None}
        source = source_of("cassandra", prefix, table.database, time_us // 1000, snapshot=value["op"] == "r", **own)
        return SourceRecord(
            topic=self.config.topic(*table),
            key=key,
            value={**value, "source": source, **times(now_ms())},
            source_partition=self.config.partition,
            source_offset=self.offset,
        )

    def snapshot(self) -> Batches:
        for table, state in self.tables_left(self._node.wanted).items():
            key = [*self._node.wanted[table].partition_key, *self._node.wanted[table].clustering]
            while state != "":
                page = self._node.page(table, self.config.max_batch_size, bytes.fromhex(state) if state else None)
                state, records = (page.paging_state or b"").hex(), []
                self.offset = {**self.offset, "snapshot": str(table), "snapshot_key": state}
                for values in page.current_rows:
                    row = dict(zip(page.column_names, map(plain, values, page.column_types), strict=True))
                    value = {"op": "r", "before": None, "after": row, "ttl": None}
                    records.append(self._record(table, {name: row[name] for name in key}, value, now_ms() * 1000))
                self.count_rows(len(records))
                yield records

    def changes(self) -> Batches:
        while True:
            synced = self._synced()
            self._refresh()
            kept = {name: at for name, at in self.offset.items() if at != _DONE or self._file(name).exists()}
            # After a crash the node re-links its unflushed segments here, even those already read and deleted.
            deleted = max([self.offset["deleted"], *map(_id, self.offset.keys() - kept.keys())])
            self.offset = {name: 0 if _id(name) > deleted else _DONE for name in synced} | kept | {"deleted": deleted}
            if lost := self._lost(self.offset):
                raise ConnectError(f"{lost[0]} was removed from cdc.raw.directory before it was read. {LOST}.")
            for segment, (end, is_complete) in synced.items():
                if _DONE < self.offset[segment] < end:
                    self._refresh()
                    try:
                        yield from self._read(segment, end)
                    except CorruptSegment as error:
                        where = f"{self._file(segment)} after byte {self.offset[segment]}"
                        raise ConnectError(f"{where}: {error}. Set snapshot.mode=always for one start.") from error
                if is_complete:
                    self.offset = {**self.offset, segment: _DONE}
            yield []
            time.sleep(WAIT_S)

    def _read(self, segment: str, synced: int) -> Batches:
        records: list[SourceRecord] = []
        with self._file(segment).open("rb") as file:
            at = max(self.offset[segment], first_section(file.read(4096)))
            if os.fstat(file.fileno()).st_size < synced < 2**31:
                raise CorruptSegment("the file is shorter than the size in its index")
            while file.seek(at) < synced and (end := section_end(file.read(MARKER_BYTES), _id(segment), at)):
                mutations = list(entries(file.read(end - at - MARKER_BYTES)))
                at, self.offset = end, {**self.offset, segment: end}
                for mutation in mutations:
                    records += self._records(Mutation(mutation))
                if len(records) >= self.config.max_batch_size:
                    yield records
                    records = []
        yield records

    def _records(self, mutation: Mutation) -> list[SourceRecord]:
        records = []
        for write in mutation.writes(self._node.layout_of):
            if types := self._node.types.get(write.layout.table):
                records.append(self._record(write.layout.table, *change_of(write, types), write.time_us))
                if write.operation == "d" and self.config.tombstones_on_delete:
                    records.append(records[-1].derive(value=None))
        return records

    def on_committed(self, offsets: Sequence[tuple[Json, Json]]) -> None:
        if self.config.commit_log_delete and offsets and not self.context.is_preview:
            for segment, at in offsets[-1][1].items():  # a crash may have left a file without its index
                if at == _DONE and segment.startswith("CommitLog"):
                    (self._directory / Path(segment + _INDEX).name).unlink(missing_ok=True)
                    self._file(segment).unlink(missing_ok=True)


class CassandraSource(Connector[CassandraConfig]):
    """Reads Cassandra tables with cdc=true, then their changes from the commit log of the local node."""

    config_type = CassandraConfig
    task_type = CassandraTask
    exactly_once = True

    def validate(self) -> None:
        with explained(), ExitStack() as resources:
            if not Node(self.config, resources).wanted:
                remedy = "ALTER TABLE ... WITH cdc = true, and check table.include.list"
                raise ConfigError("table.include.list", f"There is no table to read: {remedy}")
