"""SQL over topics: DuckDB, with each topic as a table that is read on demand. Requires the extra `sql`."""

from __future__ import annotations

import logging
import os
import re
import threading
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from difflib import get_close_matches
from functools import cached_property, partial
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any, Final

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

from ottla._columns.column_names import METADATA, RAW
from ottla._columns.records import record_batch
from ottla._common.platform import usable_processors
from ottla._common.topic_partition import TopicPartition
from ottla._common.topics import is_service_topic
from ottla._schemas.registry.lookup import Schemas
from ottla._schemas.values import to_json
from ottla.client import EARLIEST, LATEST
from ottla.client.sync import Admin
from ottla.errors import ErrorCode, KafkaError
from ottla.sql.decoded import SAMPLE_RECORDS, ColumnsChanged, OnError, Rows, sample_of
from ottla.sql.exact_times import with_exact_times
from ottla.sql.pushdown import ALL_TIMES_MS, Bounds
from ottla.sql.scan import READ_BYTES, Scan

log = logging.getLogger("ottla.client")

ROWS_PER_FETCH: Final = 256
ROWS_PER_BATCH: Final = 100_000
SAMPLE_PARTITIONS: Final = 4
SAMPLE_READ_BYTES: Final = 256 << 10
_MISSING_TABLE: Final = re.compile(r'Table with name "?([A-Za-z0-9._-]+)"? does not exist( because)?')
_SHOW_TOPICS: Final = re.compile(r"\s*show\s+(tables|topics)\s*;?\s*", re.IGNORECASE)
_PIPE: Final = re.compile(r"/dev/(stdin|fd/)")
_QUERIES: Final = ("SELECT", "EXPLAIN", "MULTI")
"""`MULTI` is a PIVOT, which first collects its columns."""
_WITH_RESULT: Final = (*_QUERIES, "CALL", "PRAGMA", "EXECUTE")
_ISOLATION: Final = (
    "allow_community_extensions = false",
    "allow_persistent_secrets = false",
    "autoinstall_known_extensions = false",
    "autoload_known_extensions = false",
    "temp_directory = ''",
    "threads = 1",
    "enable_external_access = false",
    "disabled_filesystems = 'LocalFileSystem'",
    "lock_configuration = true",
)


class QueryError(ValueError):
    """A query is invalid, or has failed in DuckDB."""


class Result:
    """The result of a query. Read it once, with `rows` or `arrow`."""

    def __init__(self, cursor: Any) -> None:
        self._cursor = cursor
        self.columns: list[str] = [name for name, *_ in cursor.description]
        self.is_plan = self.columns == ["explain_key", "explain_value"]

    def rows(self) -> Iterator[tuple[Any, ...]]:
        if any("_NS" in str(kind) for _, kind, *_ in self._cursor.description):
            for batch in self.arrow():
                yield from zip(*map(_exact_values, batch.columns), strict=True)
            return
        while rows := self._cursor.fetchmany(ROWS_PER_FETCH):
            yield from rows

    def arrow(self) -> Any:
        """Return a `pyarrow.RecordBatchReader`."""
        with warnings.catch_warnings():  # DuckDB advises a relation, which not every statement has
            warnings.filterwarnings("ignore", "Arrow output on a DB-API result")
            return self._cursor.to_arrow_reader(ROWS_PER_BATCH)


class _ResultWithTimes(Result):
    """A SELECT that runs only when it is read, because its rows need another query than its Arrow batches do."""

    def __init__(self, database: Any, columns: list[str], query: str, query_for_rows: str) -> None:
        self._database = database
        self._query = query
        self._query_for_rows = query_for_rows
        self.columns = columns
        self.is_plan = False

    def rows(self) -> Iterator[tuple[Any, ...]]:
        return Result(self._database.execute(self._query_for_rows)).rows()

    def arrow(self) -> Any:
        return Result(self._database.execute(self._query)).arrow()


def _exact_values(column: Any) -> list[Any]:
    kind = _exact(column.type)
    values: list[Any] = column.cast(kind).to_pylist()
    return values if kind == column.type else [_as_iso_8601(value, column.type) for value in values]


def _as_iso_8601(value: Any, kind: Any) -> Any:
    """Arrow's text for a timestamp has a space instead of the `T`. `kind` is the type before the cast to text."""
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return {field.name: _as_iso_8601(value[field.name], field.type) for field in kind}
    if pa.types.is_map(kind):
        return [(key, _as_iso_8601(item, kind.item_type)) for key, item in value]
    if pa.types.is_list(kind):
        return [_as_iso_8601(element, kind.value_type) for element in value]
    return value.replace(" ", "T") if pa.types.is_timestamp(kind) and kind.unit == "ns" else value


def _exact(kind: Any) -> Any:
    """Replace times in nanoseconds, which Python's types would round, by text. A SELECT uses `exact_times` instead."""
    if pa.types.is_struct(kind):
        return pa.struct([field.with_type(_exact(field.type)) for field in kind])
    if pa.types.is_map(kind):
        return pa.map_(kind.key_type, _exact(kind.item_type))
    if pa.types.is_list(kind):
        return pa.list_(_exact(kind.value_type))
    return pa.string() if getattr(kind, "unit", "") == "ns" else kind


class _Topic(ds.Dataset):  # type: ignore[misc]
    """A topic up to its last stable offsets at the time of creation. DuckDB passes each scan's filter to `scanner`."""

    def __init__(self, session: Session, name: str, raw_columns: Sequence[str]) -> None:
        self._session, self._name = session, name
        offsets = session.admin.offsets
        (view,) = session.admin.topics.describe(name)
        self._offline = [index for index, partition in view.partitions.items() if partition.leader_id < 0]
        if len(self._offline) == len(view.partitions):
            raise self._offline_error(0)
        partitions = [TopicPartition(name, index) for index in sorted(view.partitions.keys() - self._offline)]
        starts = offsets.list_offsets(dict.fromkeys(partitions, EARLIEST))
        ends = offsets.list_offsets(dict.fromkeys(partitions, LATEST), read_committed=True)
        self._offsets = {at.partition: range(starts[at].offset, ends[at].offset) for at in partitions}
        records = partial(self._read, self._offsets)
        sample = self._sample()
        if session.check_sample is not None:
            rows = (row for batch in sample for row in batch.select(["value", "headers"]).to_pylist())
            session.check_sample(
                name, ((row["value"], [tuple(h.values()) for h in row["headers"] or ()]) for row in rows)
            )
        self._further_columns = [*METADATA, *raw_columns]
        self._substitutes: dict[str, str] = {}
        self.use(Rows(name, session.schemas, sample, records, ignores_case=True))

    def use(self, rows: Rows) -> None:
        """Take over the columns of `rows`. DuckDB sees them once the table is registered again."""
        if rows.substitutes != self._substitutes:
            columns = ", ".join(f"{field!r} is the column {column}" for field, column in rows.substitutes.items())
            log.warning("%s has fields that differ only in case, which SQL ignores: %s", self._name, columns)
        self._substitutes = rows.substitutes
        self._rows = rows
        self._schema = rows.schema(self._further_columns)

    @property
    def schema(self) -> Any:
        return self._schema

    @property
    def may_change(self) -> bool:
        return self._rows.may_change

    def __repr__(self) -> str:
        return f"topic {self._name}"

    def _offline_error(self, index: int) -> KafkaError:
        text = f"{self._name}-{index} is offline: `ottla why topic {self._name}` shows the cause"
        return KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{text}. A filter on _partition can exclude it")

    def _read(self, offsets: Mapping[int, range], read_bytes: int = READ_BYTES) -> Iterator[Any]:
        if not (offsets := {index: part for index, part in offsets.items() if part}):
            return
        first, last = ({index: getattr(part, end) for index, part in offsets.items()} for end in ("start", "stop"))
        scan = Scan(self._name, from_=first, to=last, partitions=offsets, **self._session.client)
        with closing(scan._from_brokers(self._name, read_bytes)) as chunks:  # type: ignore[type-var]
            yield from map(record_batch, filter(None, chunks))

    def _sample(self) -> list[Any]:
        """Return the oldest values, and the newest of a few partitions."""
        count = SAMPLE_RECORDS // SAMPLE_PARTITIONS
        longest = sorted(self._offsets.items(), key=lambda item: -len(item[1]))[:SAMPLE_PARTITIONS]
        parts = [self._offsets]
        if sum(map(len, self._offsets.values())) > SAMPLE_RECORDS:
            parts.append({index: offsets[-count:] for index, offsets in longest})
        return [one for part in parts for one in sample_of(self._read(part, SAMPLE_READ_BYTES))]

    def scanner(self, columns: Sequence[str] | None = None, filter: Any = None, **_: Any) -> Any:
        result = pa.schema([self._schema.field(name) for name in columns or self._schema.names])
        batches = self._scan(self._rows, self._schema, result, filter)
        self._session.scans.append(batches)
        return SimpleNamespace(to_reader=lambda: pa.RecordBatchReader.from_batches(result, batches))

    def _scan(self, rows: Rows, schema: Any, result: Any, expression: Any) -> Generator[Any]:
        session = self._session
        try:
            bounds = Bounds(expression, schema)
            needed = pa.schema([f for f in schema if f.name in result.names or bounds.mentions(f.name)])
            with closing(self._matching_records(bounds)) as records:
                for batch in rows.rows_of(records, needed, session.on_error, session.begin_restart):
                    table = pa.table(batch) if expression is None else pa.table(batch).filter(expression)
                    yield from table.select(result.names).to_batches()
        except Exception as error:
            if isinstance(error, ColumnsChanged):
                session.changed[self] = error.rows
            session.failure = error  # DuckDB keeps only its text
            raise

    def _matching_records(self, bounds: Bounds) -> Generator[Any]:
        times_ms = bounds.times_ms()
        for batch in self._read(self._matching_offsets(bounds, times_ms)):
            self._session.fetched += batch.num_rows
            if times_ms != ALL_TIMES_MS:
                stamps = batch["timestamp"].cast(pa.int64())
                is_early = pc.and_(pc.less(stamps, times_ms.start), times_ms.start > ALL_TIMES_MS.start)
                is_late = pc.and_(pc.greater_equal(stamps, times_ms.stop), times_ms.stop < ALL_TIMES_MS.stop)
                batch = batch.filter(pc.invert(pc.or_(is_early, is_late)).fill_null(True))
            self._session.decoded += batch.num_rows
            yield batch

    def _matching_offsets(self, bounds: Bounds, times_ms: range) -> dict[int, range]:
        """An upper limit on time cannot end the reading, because timestamps need not increase."""
        for index in self._offline:
            if bounds.offsets(index, range(2**62)):
                raise self._offline_error(index)
        found = {index: bounds.offsets(index, offsets) for index, offsets in self._offsets.items() if times_ms}
        wanted = {TopicPartition(self._name, index): times_ms.start for index, offsets in found.items() if offsets}
        if wanted and times_ms.start > 0 and not bounds.matches_no_timestamp():
            for (_, index), first in self._session.admin.offsets.list_offsets(wanted).items():
                offsets = found[index]
                found[index] = range(max(first.offset, offsets.start), offsets.stop if first.offset >= 0 else 0)
        return found


class Session:
    """A DuckDB database in memory, in which each unknown table name is looked up as a topic. Use `with`.

    Args:
        client: `servers`, and other settings for the Kafka clients.
        schemas: The registry, if there is one.
        on_error: Called with each record that cannot be decoded. The record is skipped if it returns.
        check_sample: Called with each topic's name and some of its values, each with its headers. It may raise.
        isolated_bytes: For untrusted queries: DuckDB's memory limit. Only a single query is then accepted, and it has
            no access to files, the network, extensions or settings.

    Attributes:
        fetched: The number of records that the queries have read.
        decoded: How many of them passed the filters on time.
        changed: The topics whose columns a scan has found too narrow, and their wider ones.
    """

    def __init__(
        self,
        client: Mapping[str, Any],
        schemas: Schemas | None,
        on_error: OnError,
        *,
        check_sample: Callable[[str, Iterable[tuple[bytes, Any]]], None] | None = None,
        isolated_bytes: int | None = None,
    ) -> None:
        self.client, self.schemas, self.on_error = client, schemas, on_error
        self.check_sample, self._is_isolated = check_sample, isolated_bytes is not None
        self.fetched = self.decoded = 0
        self.failure: Exception | None = None
        self.scans: list[Generator[Any]] = []
        self._exit = ExitStack()
        self._tables: dict[str, _Topic] = {}
        self._may_restart = self._is_restarting = False
        self._restart_lock = threading.Lock()
        self.changed: dict[_Topic, Rows] = {}
        config: dict[str, Any] = {"python_enable_replacements": False, "threads": usable_processors()}
        self._database = duckdb.connect(config=config if self._is_isolated else config | self._writable_directories())
        limits = [] if isolated_bytes is None else [f"memory_limit = '{isolated_bytes} bytes'", *_ISOLATION]
        self._database.sql("SET enable_progress_bar = false")
        for setting in ("TimeZone = 'UTC'", *limits):
            self._database.sql(f"SET GLOBAL {setting}")

    def _writable_directories(self) -> dict[str, str]:
        """Replace the directories for DuckDB's spilled data and extensions if they are read-only, as in a container."""
        defaults = {"temp_directory": "."}
        if not os.path.exists(os.path.expanduser("~/.duckdb")):  # it may hold installed extensions and secrets
            defaults["home_directory"] = os.path.expanduser("~")
        names = [name for name, default in defaults.items() if not os.access(default, os.W_OK)]
        with suppress(OSError):  # most queries need neither
            return {name: self._exit.enter_context(TemporaryDirectory(prefix="ottla-sql-")) for name in names}
        return {}

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *_: object) -> None:
        with self._exit:
            self._database.close()
            for scan in self.scans:  # LIMIT leaves them unfinished
                with suppress(ValueError):  # still running after an interruption
                    scan.close()

    @cached_property
    def admin(self) -> Admin:
        settings = {name: value for name, value in self.client.items() if name != "servers"}
        return self._exit.enter_context(Admin(self.client["servers"], **settings))

    @cached_property
    def _topics(self) -> list[str]:
        return sorted(topic.name for topic in self.admin.topics.list_topics())

    def run(self, text: str, read: Callable[[Result], object]) -> None:
        """Run statements, and call `read` with the last one's result if it is a query.

        If a valid record needs a wider column than its topic's sample showed, the statement starts again, and `read`
        is called again. Before `read` passes on rows that it cannot take back, it must call `forbid_restart`.

        Raises:
            QueryError: A statement is invalid or has failed.
            KafkaError: A topic cannot be read.
            ConnectionError: The schema registry is unavailable.
        """
        self._may_restart = True
        *earlier, last = self._statements(text)
        for statement in earlier:
            self._run_statement(statement, text, None)
        self._run_statement(last, text, read)

    @property
    def has_fixed_columns(self) -> bool:
        """Whether the topics used so far are unlikely to make a statement start again."""
        return not any(table.may_change for table in self._tables.values())

    def forbid_restart(self) -> bool:
        """Keep the present columns from now on. Return False if a scan in another thread has already changed them."""
        with self._restart_lock:
            self._may_restart = self._is_restarting
            return not self._is_restarting

    def begin_restart(self) -> bool:
        """Return whether the statement may start again, which a scan then brings about."""
        with self._restart_lock:
            self._is_restarting = self._may_restart
            return self._may_restart

    def _statements(self, text: str) -> list[Any]:
        with self._explained():
            statements: list[Any] = self._database.extract_statements(text)
        if not statements:
            raise QueryError("the query is empty")
        if self._is_isolated and (len(statements) > 1 or statements[0].type.name not in _QUERIES):
            raise QueryError("only one query is allowed here, such as SELECT, DESCRIBE or SUMMARIZE")
        return statements

    def _run_statement(self, statement: Any, text: str, read: Callable[[Result], object] | None) -> None:
        while True:
            try:
                with self._explained():
                    if read is not None and statement.type.name in _WITH_RESULT:
                        read(self._result(statement, text))
                    else:
                        self._execute(statement.query, text).fetchall()
                return
            except ColumnsChanged:
                self._register_changed()

    def _register_changed(self) -> None:
        for name, table in self._tables.items():
            if table in self.changed:
                table.use(self.changed.pop(table))
                self._database.register(name, table)
        self.failure = None
        self._is_restarting = False

    @contextmanager
    def query(self, text: str) -> Iterator[Result | None]:
        """Like `run`, but yield the result, or None. Read it in the block. The columns stay those of the sample."""
        self._may_restart = False
        *earlier, last = self._statements(text)
        for statement in earlier:
            self._run_statement(statement, text, None)
        with self._explained():
            if last.type.name in _WITH_RESULT:
                yield self._result(last, text)
            else:
                self._execute(last.query, text).fetchall()
                yield None

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (duckdb.Error, pa.ArrowException, OSError) as error:
            if self.failure is not None:
                raise self.failure from self.failure.__cause__
            if isinstance(error, OSError) and (type(error) is not OSError or error.errno is not None):
                raise  # Arrow reports DuckDB's errors as a plain OSError
            raise QueryError(str(error).strip()) from None

    def _result(self, statement: Any, text: str) -> Result:
        query = statement.query
        # Only a SELECT shows its types without running. That binds it, which would consume the start of a pipe.
        if statement.type.name == "SELECT" and not _SHOW_TOPICS.fullmatch(query) and not _PIPE.search(query):
            relation = self._with_topics(self._database.sql, query, text)
            if (query_for_rows := with_exact_times(query, relation.types)) is not None:
                return _ResultWithTimes(self._database, relation.columns, query, query_for_rows)
        return Result(self._execute(query, text))

    def _execute(self, statement: str, text: str) -> Any:
        if _SHOW_TOPICS.fullmatch(statement):
            names = [name for name in self._topics if not is_service_topic(name)]
            return self._database.execute("SELECT unnest(?::VARCHAR[]) AS name", [names])
        return self._with_topics(self._database.execute, statement, text)

    def _with_topics(self, submit: Callable[[str], Any], statement: str, text: str) -> Any:
        """Pass a statement to DuckDB, and add each topic that it misses as a table."""
        for name in re.findall(r'"([\w-]+(?:\.[\w-]+)*\.(?:csv|json|jsonl|parquet|avro|db))"', statement):
            if name in self._topics and name not in self._tables:  # DuckDB would look for a file
                self._add_table(name, text)
        while True:
            try:
                return submit(statement)
            except duckdb.CatalogException as error:
                if (missing := _MISSING_TABLE.search(str(error))) is None or missing[1] in self._tables:
                    raise
                if missing[2]:
                    raise QueryError(f'put a topic name with dots in double quotes: "{missing[1]}"') from None
                self._add_table(missing[1], text)

    def _add_table(self, name: str, text: str) -> None:
        same = [topic for topic in self._topics if topic.lower() == name.lower()]
        if not same:
            near = "".join(f' Did you mean "{topic}"?' for topic in get_close_matches(name, self._topics, 1))
            raise QueryError(f"there is no topic {name}, or you may not describe it.{near} SHOW TABLES lists them.")
        if len(same) > 1 and [one for one in same if re.search(rf"\b{re.escape(one)}\b", text)] != [name]:
            raise QueryError(f"SQL cannot tell the topics {' and '.join(same)} apart: name exactly one of them")
        raw_columns = [column for column in RAW if re.search(rf"\b{column}\b", text, re.IGNORECASE)]
        try:
            table = _Topic(self, name if name in same else same[0], raw_columns)
        except ValueError as error:
            raise QueryError(f"{name} has no columns: {error}") from None
        self._database.register(name, table)
        self._tables[name] = table


def cell_text(value: Any) -> str:
    """Return a value of a result as text. Lists and structs become JSON, and bytes Base64."""
    if isinstance(value, str | float):
        return str(value)
    text = to_json(value).decode()
    return text[1:-1] if text.startswith('"') else text
