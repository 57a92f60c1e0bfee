"""The process that runs one query of the SQL page. It reads a `Job` from standard input, and writes an `Outcome`.

A separate process can be killed at the time limit, and the kernel limits its memory, including what DuckDB does not
count.
"""

from __future__ import annotations

import math
import os
import resource
import signal
import sys
import time
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ottla._common.platform import data_bytes

if TYPE_CHECKING:
    from ottla.client import ConsumerRecord
    from ottla.sql.session import Result, Session

ROWS_MAX: Final = 1000
COLUMNS_MAX: Final = 200
CELL_LENGTH_MAX: Final = 1000
RESULT_LENGTH_MAX: Final = 1 << 20
CELLS_MAX: Final = 20_000
FILE_BYTES_MAX: Final = 1 << 20
"""Not 0, because TLS loads certificates through temporary files. DuckDB itself can open no file."""
DESCRIBING_S: Final = 3.0
STARTUP_S: Final = 120.0
"""The time for starting the process and importing its libraries, which does not count towards the limit."""
_TOO_LARGE: Final = "The query needs more memory than sql.memory.bytes allows. Narrow it, or use ottla sql."


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """A query, and the credentials to run it with."""

    query: str
    client: dict[str, Any]
    registry: str | None
    registry_config: dict[str, str]
    skips_invalid: bool
    timeout_s: float
    memory_bytes: int
    topics: list[str] = []
    """Instead of running `query`, describe these: at least one, and more for `DESCRIBING_S`."""


class Columns(msgspec.Struct, frozen=True):
    """The names and types of the columns of a topic's values, or why they are unknown."""

    types: list[tuple[str, str]] = []
    failure: str = ""


class Outcome(msgspec.Struct, kw_only=True):
    """A result with its values as text, or a failure with an HTTP status."""

    status: int = 200
    failure: str = ""
    columns: list[str] = []
    numeric: list[bool] = []
    rows: list[list[str | None]] = []
    is_truncated: bool = False
    fetched: int = 0
    skipped: int = 0
    first_skipped: str = ""
    topics: dict[str, Columns] = {}


def _limit(job: Job) -> None:
    """Limit this process from now on. The alarm ends it, even if the console has died."""
    used_bytes = data_bytes() or 1 << 30  # where it is unknown, allow generously for the imported libraries
    sys.dont_write_bytecode = True
    for kind, limit in (
        (resource.RLIMIT_DATA, used_bytes + job.memory_bytes),
        (resource.RLIMIT_FSIZE, FILE_BYTES_MAX),
        (resource.RLIMIT_CORE, 0),
    ):
        hard = resource.getrlimit(kind)[1]
        resource.setrlimit(kind, (limit, limit) if hard == resource.RLIM_INFINITY or limit < hard else (hard, hard))
    signal.setitimer(signal.ITIMER_REAL, job.timeout_s)


def run(job: Job) -> Outcome:
    from ottla._common.extras import MissingExtra
    from ottla._schemas.registry.lookup import Schemas
    from ottla.errors import AuthorizationError, KafkaError
    from ottla.sql.session import QueryError, Session

    outcome, skipped = Outcome(), set[tuple[str, int, int]]()

    def on_error(record: ConsumerRecord, error: Exception) -> None:
        text = f"{record.topic}-{record.partition} at offset {record.offset} cannot be decoded: {error}"
        if not job.skips_invalid:
            raise QueryError(f"{text}. “Skip invalid records” continues without it.")
        skipped.add((record.topic, record.partition, record.offset))
        outcome.first_skipped = outcome.first_skipped or text[:CELL_LENGTH_MAX]

    try:
        schemas = None if job.registry is None else Schemas(job.registry, job.registry_config)
        with Session(job.client, schemas, on_error, isolated_bytes=job.memory_bytes // 2) as session:
            _limit(job)
            if job.topics:
                return Outcome(topics=_describe(session, job.topics))
            session.run(job.query, lambda result: _fill(outcome, result))
            outcome.fetched, outcome.skipped = session.fetched, len(skipped)
    except MemoryError:
        return Outcome(status=400, failure=_TOO_LARGE)
    except (ValueError, KafkaError, OSError, MissingExtra) as error:
        status = 403 if isinstance(error, AuthorizationError) else 503 if isinstance(error, OSError) else 400
        text = str(error)[:4000].encode(errors="replace").decode()
        return Outcome(status=status, failure=_TOO_LARGE if text.startswith("Out of Memory") else text)
    return outcome


def _describe(session: Session, topics: list[str]) -> dict[str, Columns]:
    from ottla._columns.column_names import METADATA
    from ottla.errors import KafkaError

    found, deadline_s = {}, time.monotonic() + DESCRIBING_S
    for topic in topics:
        session.failure = None
        try:
            with session.query(f'describe "{topic}"') as result:
                rows = [row for row in (result.rows() if result else ()) if row[0] not in METADATA]
            found[topic] = Columns([(n[:CELL_LENGTH_MAX], t[:CELL_LENGTH_MAX]) for n, t, *_ in rows[:COLUMNS_MAX]])
        except (ValueError, KafkaError, OSError) as error:
            found[topic] = Columns(failure=str(error)[:CELL_LENGTH_MAX].encode(errors="replace").decode())
        if time.monotonic() > deadline_s:
            break
    return found


def _fill(outcome: Outcome, result: Result) -> None:
    from ottla.sql.session import cell_text

    names = result.columns
    outcome.rows = []  # the query may have started again
    outcome.columns = [name[:CELL_LENGTH_MAX] for name in names[:COLUMNS_MAX]]
    outcome.numeric = [True] * len(outcome.columns)
    outcome.is_truncated, length = len(names) > COLUMNS_MAX, 0
    cell_max = RESULT_LENGTH_MAX // 4 if result.is_plan else CELL_LENGTH_MAX
    for row in result.rows():
        if len(outcome.rows) >= min(ROWS_MAX, CELLS_MAX // len(outcome.columns)) or length > RESULT_LENGTH_MAX:
            outcome.is_truncated = True
            return
        cells: list[str | None] = []
        for index, value in enumerate(row[:COLUMNS_MAX]):
            outcome.numeric[index] &= value is None or type(value) in (int, float, Decimal)
            text = None if value is None else cell_text(value)
            cells.append(text if text is None or len(text) <= cell_max else text[:cell_max] + "…")
            length += len(cells[-1] or "")
        outcome.rows.append(cells)


def main() -> None:
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGALRM})
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=Job)
    signal.alarm(math.ceil(STARTUP_S))
    sys.stdout.buffer.write(msgspec.json.encode(run(job)))
    sys.stdout.buffer.flush()
    os._exit(0)


if __name__ == "__main__":
    main()
