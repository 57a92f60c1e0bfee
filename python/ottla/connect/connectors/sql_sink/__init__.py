"""The SQL sinks for PostgreSQL, MySQL and MariaDB. Requires `ottla[postgresql]` or `ottla[mysql]`."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import ClassVar

import trio

from ottla.connect.api import (
    BatchRejected,
    ConfigError,
    ConnectError,
    Connector,
    DataError,
    Guarantee,
    Position,
    RetriableError,
    SinkRecord,
    SinkTask,
    TopicPartition,
)
from ottla.connect.connectors.sql_sink.columns import TableColumns, typed_names
from ottla.connect.connectors.sql_sink.config import DebeziumJdbcConfig, JdbcConfig, UpsertConfig
from ottla.connect.connectors.sql_sink.fencing import Fence
from ottla.connect.connectors.sql_sink.moves import Moves
from ottla.connect.connectors.sql_sink.rows import Cell, Write, write_of
from ottla.connect.connectors.sql_sink.target import DuplicateColumn, DuplicateKey, Target
from ottla.connect.connectors.sql_sink.widening import ColumnType, as_text_or_bytes

_POSITION = {"next_offset": "int64", "leader_epoch": "int32", "topic_id": "string", "cluster_id": "string"}
"""The columns of `offsets.table` that hold a `Position`."""


class SqlSinkTask(SinkTask[JdbcConfig]):
    """A task that writes each `put` in one transaction."""

    def start(self) -> None:
        self._target = Target(self.config)
        self._columns: dict[str, TableColumns] = {}
        self._moves = Moves(
            self._target, may_create=self.config.auto_create, may_use_memory=self.config.key_change_notes == "memory"
        )
        self._keys: set[tuple[str, ...]] = set()
        self._with_other_keys: set[str] = set()
        """The tables with several unique indexes."""
        self._opened: set[TopicPartition] = set()
        """A replay has opened only its dead-letter topic, so it does not lock out the connector's tasks."""
        self._in_doubt: set[TopicPartition] = set()
        """The partitions whose next rows a previous task may have inserted, without committing their offsets."""
        self._fence = Fence(self._target, f"{self.config.url.path} {self.context.connector}", self._confirm_ownership)

    def _confirm_ownership(self) -> None:
        try:
            trio.from_thread.check_cancelled()
        except RuntimeError:  # no runtime has called the task, so it is in no group
            return
        trio.from_thread.run(self.context.confirm_ownership)

    def stop(self) -> None:
        if hasattr(self, "_target"):
            self._target.close()

    def open(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, Position] | None:
        self._opened.update(partitions)
        self._columns.clear()  # the previous owner of the partitions may have added companion columns
        with self._fence.transaction(partitions):  # the transaction of a frozen task would also block ALTER TABLE
            pass
        if not self.config.offsets_table:
            self._in_doubt.update(partitions)
            return None
        target, row = self._target, self._offset_row(TopicPartition("", 0), Position(0))
        if (columns := target.columns(row.table)) is None:
            target.execute(target.dialect.create(row))
        for name, cell in row.values.items():
            if columns is not None and target.folded(name) not in columns:
                target.execute(f"ALTER TABLE {target.dialect.table(row.table)} ADD {target.dialect.column(name, cell)}")
        self._write([self._offset_row(partition, None) for partition in partitions])
        return {partition: stored for partition in partitions if (stored := self._lock_position(partition)).offset}

    def remedy(self, partition: TopicPartition, shared_offset: int) -> str:
        return (
            f"decide what becomes of the rows from offset {shared_offset} on, then set next_offset = {shared_offset}, "
            f"leader_epoch = NULL and topic_id = NULL in its row of {self.config.offsets_table}"
        )

    def _offset_row(self, partition: TopicPartition, position: Position | None) -> Write:
        key = {
            "connector": Cell("string", self.context.connector),
            "topic": Cell("string", partition.topic),
            "topic_partition": Cell("int32", partition.partition),
        }
        values = {name: Cell(kind, part) for (name, kind), part in zip(_POSITION.items(), position or (), strict=False)}
        return Write(self.config.offsets_table or "", "UPSERT", key, values)

    def _lock_position(self, partition: TopicPartition) -> Position:
        """Lock and return the stored position. The lock keeps a zombie task from writing the same records."""
        row = self._offset_row(partition, None)
        sql = f"SELECT {', '.join(_POSITION)} FROM {self._target.dialect.table(row.table)} "
        sql += "WHERE connector = %s AND topic = %s AND topic_partition = %s FOR UPDATE"
        for offset, epoch, *ids in self._target.execute(sql, *row.parameters):
            return Position(offset or 0, -1 if epoch is None else epoch, *ids)
        return Position(0)

    def _written_up_to(self, partition: TopicPartition, records: Sequence[SinkRecord]) -> int:
        """Lock a partition's position, and return the offset below which its records are in the database already."""
        stored = self._lock_position(partition)
        if not stored.is_in_topic(self.context.topic_ids.get(partition.topic)):
            return 0
        for record in (record for record in records if record.offset < stored.offset and record.origin == partition):
            if stored.contradicts(self.context.position_after(record)):
                problem = f"{partition} was truncated or restored after it was written up to offset {stored.offset}"
                raise ConnectError(f"{problem}: {self.remedy(partition, record.offset)}")
        return stored.offset

    def target_key(self, record: SinkRecord) -> Hashable | None:
        with suppress(DataError):
            if (write := write_of(self.config, record)) and write.key and write.action != "INSERT":
                return write.table, repr([cell.value for cell in write.key.values()])
        return None

    def put(self, records: Sequence[SinkRecord]) -> None:
        if not records:
            return
        memory, writes = self._moves.memory.copy(), list[tuple[SinkRecord, Write]]()
        try:
            for record in records:  # prepare the tables before BEGIN, since MySQL commits at each CREATE and ALTER
                if (write := write_of(self.config, record)) and self._prepare(write):
                    self._check_order(record, write)
                    writes.append((record, write))
            lasts = {at: record for record in records if (at := record.origin) in self._opened}
            ends = {at: self.context.position_after(last) for at, last in lasts.items() if self.config.offsets_table}
            with self._fence.transaction(lasts):
                stored = {partition: self._written_up_to(partition, records) for partition in sorted(ends)}
                self._write([write for record, write in writes if record.offset >= stored.get(record.origin, 0)])
                self._write([self._offset_row(at, end) for at, end in ends.items() if end.offset > stored[at]])
        except RetriableError:
            self._moves.memory = memory
            raise
        except DataError as error:
            self._moves.memory = memory
            if isinstance(error, DuplicateKey) and len(records) == len(writes) == 1 and self._was_inserted(*writes[0]):
                return
            cells = (writes[0][1].key | writes[0][1].values).items() if len(writes) == 1 and "NUL" in str(error) else ()
            names = [name for name, cell in cells if isinstance(cell.value, str) and "\0" in cell.value]
            raise BatchRejected(f"{error}, which {', '.join(names)} has" if names else str(error)) from error
        # A previous task has written a prefix of each partition, so the doubt ends with the first new row.
        self._in_doubt.difference_update(record.origin for record, _ in writes)

    def _was_inserted(self, record: SinkRecord, write: Write) -> bool:
        """Return whether the row that a record conflicts with is its own, from before a crash or a takeover."""
        if write.action != "INSERT" or record.origin not in self._in_doubt:
            return False
        values = [value for value in write.parameters if value is not None]
        try:
            return bool(self._target.execute(self._target.dialect.search(write), *values))
        except (DataError, ConfigError):  # a column's type cannot be compared, or the user may not read the table
            return False

    def _check_order(self, record: SinkRecord, write: Write) -> None:
        """Reject a truncation that could delete newer rows, which other partitions have delivered before it."""
        if write.action == "DELETE" and not write.key and self.context.partition_count(record.original_topic) > 1:
            text = "the record is a truncation, whose order among the topic's partitions is unknown"
            raise DataError(f"{text}: empty {write.table}, skip the record, and take a snapshot of the table")

    def _write(self, writes: Sequence[Write]) -> None:
        target = self._target
        for _, group in groupby(writes, key=lambda write: id(write) if write.move else write.shape):
            alike = list(group)
            if alike[0].move:
                columns = self._columns.get(alike[0].table)
                alike = self._moves.resolved(alike[0], alike[0].move, list(columns.types) if columns else [])
            if alike:
                self._fit_bytes(alike)
                sql = target.dialect.statement(alike[0], has_other_keys=alike[0].table in self._with_other_keys)
                target.execute_many(sql, [write.parameters for write in alike])

    def _fit_bytes(self, writes: Sequence[Write]) -> None:
        """Convert between bytes and text by the columns' present types, which the query locks until the commit."""
        table, folded = writes[0].table, self._target.folded
        if self._target.dialect.is_mysql or table not in self._columns:
            return
        kinds = [column.kind for column in self._columns[table].types.values()]
        kinds += (cell.kind for write in writes for cells in (write.key, write.values) for cell in cells.values())
        if "bytes" in kinds:
            columns = self._target.columns(table) or {}
            for cells in (cells for write in writes for cells in (write.key, write.values)):
                for name, cell in cells.items():
                    try:
                        cells[name] = as_text_or_bytes(columns.get(folded(name), ColumnType("")), cell)
                    except UnicodeError:
                        raise DataError(f"{table}.{name} holds text, and this value is not UTF-8") from None

    def _prepare(self, write: Write) -> bool:
        """Create or alter the table for the write. Return False for a deletion from a table that does not exist yet."""
        if write.table not in self._columns:
            self._check_name(write.table)
            if self._target.columns(write.table) is None and not self._create(write):
                return False
            self._columns[write.table] = TableColumns(self._target, write.table, may_alter=self.config.auto_evolve)
        if write.move:
            self._moves.prepare(write, write.move)
        if write.key and self.config.insert_mode.upper() == "UPSERT" and (write.table, *write.key) not in self._keys:
            self._check_key(write)
        self._columns[write.table].fit(write)
        return True

    def _create(self, write: Write) -> bool:
        """Create the table for a write, unless that is a deletion. Return whether the table exists."""
        target, table = self._target, write.table
        if not self.config.auto_create:
            remedy = "check table.name.format, or set auto.create=true"
            raise ConfigError("auto.create", f"There is no table {table}: {remedy}")
        if write.action == "DELETE":
            return False
        target.check_new_columns(typed_names(write), ())
        try:
            target.execute(target.dialect.create(write))
        except DuplicateColumn as error:
            raise DataError(f"the database rejected the row's columns: {error}") from error
        except DataError as error:  # PostgreSQL fails this way if another task creates the table concurrently
            if target.columns(table) is None:
                raise
            raise RetriableError(str(error)) from error
        return True

    def _check_key(self, write: Write) -> None:
        """MySQL's upsert would add a second row, and a deletion by a part of the key would delete many."""
        target, table = self._target, write.table
        indexes = target.unique_keys(table)
        if frozenset(map(target.folded, write.key)) not in indexes:
            found = " or ".join(sorted(", ".join(sorted(index)) for index in indexes))
            remedy = f", and has a key on {found}. If the key's fields have changed, ALTER the table" if found else ""
            raise ConfigError("pk.fields", f"{table} needs a primary key on {', '.join(write.key)} (pk.fields){remedy}")
        self._keys.add((table, *write.key))
        if len(indexes) > 1:
            self._with_other_keys.add(table)

    def _check_name(self, table: str) -> None:
        """Reject a name that PostgreSQL would truncate, since two topics could then share a table."""
        if self._target.dialect.is_mysql or all(len(part.encode()) < 64 for part in table.split(".")):
            return
        problem = f"The table name {table} exceeds PostgreSQL's 63 bytes: change table.name.format, or use RegexRouter"
        if "${source." in self.config.table_name_format:
            raise DataError(problem)
        raise ConfigError("table.name.format", problem)


class JdbcSink(Connector[JdbcConfig]):
    """Writes records as rows of PostgreSQL, MySQL or MariaDB, with the settings and defaults of the JDBC sink."""

    config_type = JdbcConfig
    task_type = SqlSinkTask
    guarantees: ClassVar[tuple[Guarantee, ...]] = (
        Guarantee(
            "at least once", cannot_prevent="a unique index rejects a repeated row, unless the stored one equals it"
        ),
        Guarantee("last record wins", when="`insert.mode=upsert`"),
        Guarantee("exactly once", when="`offsets.table`"),
    )

    def validate(self) -> None:
        Target(self.config).close()


class SqlSink(JdbcSink):
    """Keeps one row for each key of a topic in PostgreSQL, MySQL or MariaDB."""

    config_type = UpsertConfig
    guarantees = (Guarantee("last record wins"), Guarantee("exactly once", when="`offsets.table`"))


class DebeziumJdbcSink(JdbcSink):
    """Writes change events as rows of PostgreSQL, MySQL or MariaDB, with the settings of Debezium's JDBC sink."""

    config_type = DebeziumJdbcConfig
