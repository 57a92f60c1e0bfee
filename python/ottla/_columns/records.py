"""Records as columns: batches of Apache Arrow, which Polars, DuckDB, pandas and pyarrow take without copying.

Rust builds the columns and exports them through the Arrow C data interface. Decoded columns need
pyarrow (`pip install ottla[arrow]`).
"""

from __future__ import annotations

import functools
from typing import Any, Final

from ottla._common.extras import needs_extra
from ottla._native import RecordSlice

BATCH_RECORDS: Final = 10_000


@functools.cache
def load_pyarrow() -> Any:
    """Import pyarrow, or raise `ModuleNotFoundError` with installation advice."""
    with needs_extra("arrow", "this call"):
        import pyarrow

    return pyarrow


def record_batch(records: RecordSlice) -> Any:
    """Return records of one topic as a `pyarrow.RecordBatch`, whose metadata name the topic.

    The columns are key, value, offset, timestamp, partition and headers.
    """
    return load_pyarrow().record_batch(records)
