"""`ottla sql`."""

from __future__ import annotations

import csv
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from io import DEFAULT_BUFFER_SIZE, RawIOBase, TextIOWrapper
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, BinaryIO, Final, cast

import typer

from ottla._common.extras import needs_extra
from ottla.cli.clients import open_admin
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_notice, run
from ottla.cli.schema_options import (
    DeadLetterTopic,
    RegistryUrl,
    SkipInvalid,
    decode_policy,
    open_registry,
    reject_schema_ids,
    with_options_named,
)
from ottla.cli.table import lay_out
from ottla.client import DecodeError
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.sql.session import Result, Session

app = typer.Typer(add_completion=False)
FORMATS: Final = ("table", "json", "jsonl", "csv", "parquet")
TABLE_ROWS_MAX: Final = 10_000
HELD_BYTES_MAX: Final = 8 << 20
"""How much output is held back while a column may still widen."""


@app.command()
def sql(
    query: Annotated[str, typer.Argument(help="DuckDB's SQL, with topics as tables. - reads standard input.")],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    registry: RegistryUrl = None,
    format_: Annotated[
        str | None, typer.Option("--format", show_default="the suffix of --output, or table", help=", ".join(FORMATS))
    ] = None,
    output: Annotated[
        Path | None, typer.Option("--output", "-o", dir_okay=False, help="Write this file instead of standard output.")
    ] = None,
    skip_invalid: SkipInvalid = False,
    dead_letter_topic: DeadLetterTopic = None,
    stats: Annotated[bool, typer.Option("--stats", help="Report how many records were read.")] = False,
    as_json: AsJson = False,
) -> None:
    """Query topics with SQL. It reads committed records, up to the end that each topic has when the query begins.

    A table has the fields of the topic's values, and _partition, _offset, _timestamp and _key.
    Filters on the first three limit what is read.

    Example: ottla sql "select country, sum(amount) from orders group by 1"
    """
    suffix = "" if output is None else output.suffix.removeprefix(".").lower()
    form = format_ or ("json" if as_json else suffix if suffix in FORMATS else "table")
    if form not in FORMATS:
        raise typer.BadParameter(f"--format takes one of {', '.join(FORMATS)}")
    if form == "parquet" and output is None and sys.stdout.isatty():
        raise typer.BadParameter("Parquet is binary: pass --output FILE, or redirect standard output")
    with needs_extra("sql", "ottla sql"):
        from ottla.sql.decoded import BadRecords
        from ottla.sql.session import Session
    schemas = open_registry(registry, bootstrap_server)
    check = reject_schema_ids if schemas is None and registry is None else None
    text, client = sys.stdin.read() if query == "-" else query, {"servers": bootstrap_server}

    async def reach() -> None:
        async with open_admin(bootstrap_server):
            return

    run(reach)
    try:
        with (
            BadRecords(decode_policy(skip_invalid, dead_letter_topic), dead_letter_topic, client) as bad,
            Session(client, schemas, bad, check_sample=check) as session,
        ):
            session.run(text, lambda result: _write_result(result, form, output, session))
    except DecodeError as error:
        raise with_options_named(error) from None
    except ValueError as error:  # an invalid query, or a result that the format cannot hold
        raise KafkaError(ErrorCode.INVALID_REQUEST, str(error)) from None
    if bad.skipped:
        print_notice(f"records that cannot be decoded, and are not in the result: {len(bad.skipped)}")
    if stats:
        print_notice(f"records read: {session.fetched}; decoded: {session.decoded}")


def _write_result(result: Result, form: str, path: Path | None, session: Session) -> None:
    """Write to a path, or to standard output. A regular file appears only when it is complete."""
    if path is None:
        with _held_back(sys.stdout.buffer, session) as out:
            _write(result, form, out)
    elif path.is_symlink() or (path.exists() and not path.is_file()):
        with path.open("wb") as file, _held_back(file, session) as out:
            _write(result, form, out)
    else:
        partial = path.with_name(f".{path.name}.partial")
        try:
            with partial.open("wb") as file:
                _write(result, form, file)
            partial.replace(path)
        finally:
            partial.unlink(missing_ok=True)


@contextmanager
def _held_back(target: BinaryIO, session: Session) -> Iterator[BinaryIO]:
    """Yield a stream that drops its content if the query starts again."""
    from ottla.sql.decoded import ColumnsChanged

    # Even columns that count as fixed can widen. Holding as much as the stream's own buffer does delays nothing.
    held = _HeldOutput(target, session, DEFAULT_BUFFER_SIZE if session.has_fixed_columns else HELD_BYTES_MAX)
    try:
        yield cast(BinaryIO, held)
    finally:
        if not isinstance(session.failure, ColumnsChanged):
            held.release()


class _HeldOutput(RawIOBase):
    """Holds back the beginning of a result, because a query can start again only until it has written something."""

    def __init__(self, target: BinaryIO, session: Session, limit_bytes: int) -> None:
        self._target = target
        self._limit_bytes = limit_bytes
        self._session = session
        self._held: bytearray | None = bytearray()

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return self._target.isatty()

    def write(self, data: Any) -> int:
        if self._held is None:
            return self._target.write(data)
        self._held += data
        if len(self._held) > self._limit_bytes and self._session.forbid_restart():
            self.release()
        return len(data)

    def release(self) -> None:
        held, self._held = self._held, None
        if held is not None:
            self._target.write(held)
            self._target.flush()


def _unique(names: list[str]) -> list[str]:
    found: list[str] = []
    for name in names:
        found.append(next(one for n in range(len(names)) if (one := f"{name}_{n}" if n else name) not in found))
    return found


def _write(result: Result, form: str, out: BinaryIO) -> None:
    from ottla._schemas.values import to_json
    from ottla.sql.session import cell_text

    names = _unique(result.columns)
    if form == "parquet":
        from pyarrow.parquet import ParquetWriter

        reader = result.arrow()
        schema = reader.schema.empty_table().rename_columns(names).schema
        with ParquetWriter(out, schema, compression="zstd") as writer:
            for batch in reader:
                writer.write_batch(batch.rename_columns(names))
    elif form == "csv":
        rows = result.rows()  # a query that fails here prints no header
        text = TextIOWrapper(out, "utf-8", newline="")
        try:
            lines = csv.writer(text, lineterminator="\n")
            lines.writerow(names)
            lines.writerows([None if value is None else cell_text(value) for value in row] for row in rows)
        finally:
            text.detach()
    elif form == "jsonl":
        out.writelines(to_json(dict(zip(names, row, strict=True))) + b"\n" for row in result.rows())
    elif form == "json":
        separator = b"["
        for row in result.rows():
            out.write(separator + to_json(dict(zip(names, row, strict=True))))
            separator = b",\n"
        out.write(b"[]\n" if separator == b"[" else b"]\n")
    else:
        _write_table(result, out)


def _write_table(result: Result, out: BinaryIO) -> None:
    from ottla.sql.session import cell_text

    rows, names = list(islice(result.rows(), TABLE_ROWS_MAX + 1)), result.columns
    if result.is_plan:
        lines = [plan for _, plan in rows]
    else:
        right = {i for i in range(len(names)) if all(isinstance(row[i], int | float | Decimal | None) for row in rows)}
        cells = [["NULL" if value is None else cell_text(value) for value in row] for row in rows[:TABLE_ROWS_MAX]]
        lines = lay_out(names, cells, right=right, width=shutil.get_terminal_size().columns if out.isatty() else None)
    out.write("\n".join([*lines, ""]).encode())
    if len(rows) > TABLE_ROWS_MAX:
        out.flush()
        print_notice(f"a table shows the first {TABLE_ROWS_MAX} rows; --format csv, json or parquet writes all")
