"""Records as columns: batches of Apache Arrow, which Polars, DuckDB, pandas and pyarrow take without copying.

Rust builds the columns and exports them through the Arrow C data interface. Columns of JSON values need
pyarrow (`pip install ottla[arrow]`).
"""

from __future__ import annotations

import functools
import re
from importlib.util import find_spec
from typing import Any, Final

from ottla._common.extras import needs_extra
from ottla._native import ConsumerRecord, RecordSlice

BATCH_RECORDS: Final = 10_000
_NO_OBJECT: Final = re.compile(rb"\n(?![ \t\r]*\{|\Z)")
_HAS_PYARROW: Final = find_spec("pyarrow") is not None


@functools.cache
def load_pyarrow() -> Any:
    """Import pyarrow, or raise `ModuleNotFoundError` with installation advice."""
    with needs_extra("arrow", "this call"):
        import pyarrow.json

    return pyarrow


def record_batch(records: RecordSlice, schema: Any = None, *, unknown_fields: str = "ignore") -> Any:
    """Records of one topic as a `pyarrow.RecordBatch`, whose metadata name the topic.

    Args:
        records: Records of one topic.
        schema: For JSON object values, whose fields become the columns. A null value or missing field is null.
        unknown_fields: `"ignore"` or `"error"`, for a field that `schema` lacks.

    Returns:
        The columns of `schema`, or else key, value, offset, timestamp, partition and headers.

    Raises:
        ValueError: A value is not JSON, or does not fit the schema.
    """
    pa = load_pyarrow()
    if schema is None:
        return pa.record_batch(records)
    lines = records.json_lines()
    parse = pa.json.ParseOptions(explicit_schema=schema, unexpected_field_behavior=unknown_fields)
    read = pa.json.ReadOptions(block_size=len(lines) + 1, use_threads=False)
    try:
        if _NO_OBJECT.search(b"\n" + lines):
            raise ValueError("it does not begin with {")
        table = pa.json.read_json(pa.BufferReader(lines), read_options=read, parse_options=parse)
        if table.num_rows != len(records):
            raise ValueError(f"{len(records)} values hold {table.num_rows} objects")
    except ValueError as error:
        each = records.records()
        where = f"{records.topic}, from offset {each[0].offset} to {each[-1].offset}"
        raise ValueError(f"{where}: a value is no JSON object of this schema: {error}") from error
    (batch,) = table.combine_chunks().to_batches()
    return batch.replace_schema_metadata({"topic": records.topic})


def longest_valid(raw: RecordSlice, schema: Any) -> tuple[Any, list[ConsumerRecord], Exception | None]:
    """Convert a valid prefix, and return it with the rest; or `None`, all records and the first one's error."""
    if schema is None and not _HAS_PYARROW:
        return raw, [], None
    rest: list[ConsumerRecord] = []
    while True:
        try:
            return record_batch(raw, schema), rest, None
        except ValueError as error:
            records = raw.records()
            half = len(records) // 2
            raw, rest = RecordSlice(records[:half]), records[half:] + rest
            if not half:
                return None, rest, error
