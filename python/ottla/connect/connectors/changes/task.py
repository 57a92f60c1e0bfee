"""Base classes for CDC source tasks, which take a snapshot and then stream the database log."""

from __future__ import annotations

import logging
import time
from collections.abc import Generator, Iterable, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import Any, Final, TypeVar

from ottla.connect.api import (
    INT64,
    STRING,
    ConnectError,
    Json,
    RetriableError,
    SourceContext,
    SourceRecord,
    SourceTask,
    struct,
)
from ottla.connect.connectors.changes.config import ChangesConfig, TablesConfig
from ottla.connect.connectors.changes.envelope import (
    Change,
    Operation,
    Row,
    Table,
    TableId,
    mark,
    named,
    snapshot_records,
    with_offset,
)

log = logging.getLogger("ottla.connect.changes")

C = TypeVar("C", bound=ChangesConfig)
T = TypeVar("T", bound=TablesConfig)
Batches = Generator[Sequence[SourceRecord], None, None]

WAIT_S: Final = 0.5
"""Maximum time that a poll waits for a change."""
ADVANCE_INTERVAL_S: Final = 5.0
INITIAL_SNAPSHOT: Final = ("snapshot", "snapshot_key")
"""The entries of an offset at which the initial snapshot resumes."""
LOST: Final = "Changes may be lost. Set snapshot.mode=when_needed to read everything again"
_SERVER_NAME: Final = named(struct({"serverName": STRING}), "connector.common.ServerNameKey")
_HEARTBEAT: Final = named(struct({"ts_ms": INT64}), "connector.common.Heartbeat")


class ServerDown(ConnectError):
    """The server does not accept connections. It is not retriable, because a poll cannot continue after an error."""


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class ChangesTask(SourceTask[C]):
    """The base class of CDC source tasks.

    Subclasses keep `offset` at the position after the last batch that they yielded. It has a `snapshot` entry until the
    snapshot is complete.
    """

    def __init__(self, config: C, context: SourceContext) -> None:
        super().__init__(config, context)
        self.resources = ExitStack()
        self.offset: Json = {}
        self.follows = config.snapshot_mode != "initial_only"
        self.rows_expected = self._rows_read = 0
        self._batches = self._run()
        self._advance_at_s = self._heartbeat_at_s = 0.0

    def explained(self) -> AbstractContextManager[None]:
        """Translate driver errors into errors that name the setting at fault and the fix."""
        raise NotImplementedError

    def connect(self, offset: Json) -> Json:
        """Connect and return `offset`, or a new start offset if `offset` is empty or no longer usable."""
        raise NotImplementedError

    def snapshot(self) -> Batches:
        """Yield the rows after `offset`."""
        raise NotImplementedError

    def changes(self) -> Batches:
        """Yield the changes after `offset` indefinitely, and an empty batch after `WAIT_S` without a change."""
        raise NotImplementedError

    def tables_left(self, tables: Iterable[TableId]) -> dict[TableId, str | None]:
        """Return the remaining tables of the snapshot, in order, each with the `snapshot_key` to resume after."""
        reached, key = self.offset["snapshot"], self.offset.get("snapshot_key")
        left = [table for table in sorted(tables, key=str) if reached is True or str(table) >= reached]
        if not left:
            log.warning("the snapshot finds nothing to read: check the include lists and the user's grants")
        return {table: key if str(table) == reached else None for table in left}

    def count_rows(self, count: int) -> None:
        self._rows_read += count
        self.context.report_progress(self._rows_read, max(self._rows_read, self.rows_expected), what="rows")

    def start(self) -> None:
        committed = self.context.offset(self.config.partition)
        offset = {} if self.config.snapshot_mode == "always" else committed
        if offset.get("snapshot_completed") or offset.get("last_snapshot_record"):  # written by Debezium
            offset = {name: value for name, value in offset.items() if "snapshot" not in name and name != "initsync"}
        try:
            with self.explained():
                self.offset = self._reported = self.connect(offset)
        except ServerDown as error:  # an outage of any length must not use up the task's restarts
            raise RetriableError(str(error)) from error
        if self.offset != committed:
            self.context.begin_at(self.config.partition, self.offset)

    def _run(self) -> Batches:
        if self.offset.get("snapshot"):
            held: Sequence[SourceRecord] = ()
            # Delay each batch by one, so that the last batch can be marked as completing the snapshot.
            for records in self.snapshot():
                if held and records:
                    yield held
                held = records or held
            self.offset = {name: value for name, value in self.offset.items() if name not in INITIAL_SNAPSHOT}
            if held:
                mark(with_offset(list(held), self.offset)[-1], "last")
            self.rows_expected = 0
            self.count_rows(0)
            yield held
        while not self.follows:
            time.sleep(WAIT_S)
            yield []
        yield from self.changes()

    def poll(self) -> Sequence[SourceRecord]:
        with self.explained():
            records = next(self._batches)
            if self.config.heartbeat_interval_ms and time.monotonic() >= self._heartbeat_at_s:
                beat = self.heartbeat()
                beat.source_offset = records[-1].source_offset if records else self.offset
                records = [*records, beat]
        if not records and self.offset != self._reported and time.monotonic() >= self._advance_at_s:
            # The log advances even if only other tables change. Advance the offset too, or it would fall out of the
            # retained log.
            self._reported, self._advance_at_s = self.offset, time.monotonic() + ADVANCE_INTERVAL_S
            self.context.advance(self.config.partition, self.offset)
        return records

    def heartbeat(self) -> SourceRecord:
        """Return a record for the heartbeat topic."""
        config = self.config
        self._heartbeat_at_s = time.monotonic() + config.heartbeat_interval_ms / 1000
        prefix = config.topic_heartbeat_prefix or config.heartbeat_topics_prefix
        return SourceRecord(
            topic=prefix + config.topic_delimiter + config.topic_prefix,
            key={"serverName": config.topic_prefix},
            key_schema=_SERVER_NAME,
            value={"ts_ms": now_ms()},
            value_schema=_HEARTBEAT,
            source_partition=config.partition,
        )

    def stop(self) -> None:
        with self.resources:
            self._batches.close()


class TablesTask(ChangesTask[T]):
    """A CDC source task whose records are table rows."""

    def on_rows(
        self, table: Table[Any], rows: Sequence[Row], source: Json, last_key: str, place: TableId | None = None
    ) -> list[SourceRecord]:
        """Return the records for a snapshot batch. `tables_left` returns `last_key` after a restart.

        `place` is the name under which `tables_left` returned the table, if it has been renamed since.
        """
        self.offset = {**self.offset, "snapshot": str(place or table.id), "snapshot_key": last_key}
        self.count_rows(len(rows))
        return snapshot_records(table, rows, source, self.offset)

    def on_change(self, change: Change) -> list[SourceRecord]:
        """Return the records for a change whose rows may lack columns. `offset` must already point after it."""
        table, rows = change.table, (change.before, change.after)
        old, new = (None if row is None else map(row.get, table.by_name) for row in rows)
        return with_offset(self.records_of(table, change.operation, old, new, change.source, now_ms()), self.offset)

    def records_of(
        self, table: Table[Any], operation: Operation, old: Any, new: Any, source: Json, ms: int
    ) -> list[SourceRecord]:
        """Return `Table.records`, unless the operation is skipped."""
        if operation not in self.config.skipped_operations:
            return table.records(operation, old, new, source, ms, tombstones=self.config.tombstones_on_delete)
        if operation == "t":
            log.warning("%s was truncated; skipped.operations=none would write that to its topic", table.id)
        return []
