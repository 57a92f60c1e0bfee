"""Finds the partitions, offsets and times that a filter can match.

Arrow skips a file if the filter contradicts a guarantee about its rows. Bisection with such guarantees finds the
bounds without parsing the filter, so they are safe for any expression.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow.fs import LocalFileSystem

ALL_TIMES_MS: Final = range(-(2**48), 2**48)


class Bounds:
    """The bounds of a `pyarrow.compute.Expression` over a table with `_partition`, `_offset` and `_timestamp`."""

    def __init__(self, expression: Any, schema: Any) -> None:
        self._expression, self._schema = expression, schema
        self._text = "" if expression is None else str(expression)

    def mentions(self, column: str) -> bool:
        """Return whether the filter may use a column."""
        return re.search(rf"(?<!\w){re.escape(column)}(?!\w)", self._text) is not None

    def _may_match(self, guarantee: Any) -> bool:
        files = ds.FileSystemDataset.from_paths(  # no file is opened
            ["/"], self._schema, ds.IpcFileFormat(), LocalFileSystem(), partitions=[guarantee]
        )
        return bool(list(files.get_fragments(self._expression)))

    def _narrowed(self, values: range, column: str, scalar: Callable[[int], Any], given: Any) -> range:
        def may_be_up_to(value: int) -> bool:
            return self._may_match(given & (ds.field(column) <= scalar(value)))

        def is_below(value: int) -> bool:
            return not self._may_match(given & (ds.field(column) >= scalar(value)))

        if not values or not self.mentions(column):
            return values
        values = values if may_be_up_to(values[0]) else values[bisect_left(values, True, key=may_be_up_to) :]
        return values[: bisect_left(values, True, key=is_below)] if values and is_below(values[-1]) else values

    def offsets(self, partition: int, offsets: range) -> range:
        """Return the part of a partition's offsets that can match."""
        given = ds.field("_partition") == pa.scalar(partition, pa.int32())
        if self.mentions("_partition") and not self._may_match(given):
            return range(0)
        return self._narrowed(offsets, "_offset", lambda offset: pa.scalar(offset, pa.int64()), given)

    def times_ms(self) -> range:
        """Return the timestamps that can match, in Unix milliseconds."""
        kind = self._schema.field("_timestamp").type
        return self._narrowed(ALL_TIMES_MS, "_timestamp", lambda ms: pa.scalar(ms, kind), ds.scalar(True))

    def matches_no_timestamp(self) -> bool:
        """Return whether a record without a timestamp can match."""
        return self._may_match(ds.field("_timestamp").is_null())
