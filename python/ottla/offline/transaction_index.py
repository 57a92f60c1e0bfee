"""Verification of a transaction index against the markers of its segment."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from ottla._native import RecordBatch
from ottla.offline.finding import Finding, Severity
from ottla.offline.index_files import AbortedTransactionEntry, MalformedFile, read_transaction_index
from ottla.offline.segment import BatchAt

ROW_BYTES: Final = 34
_CONTROL_KEY: Final = struct.Struct(">hh")
ABORT: Final = 0


def check_transaction_index(
    path: Path, base: int, positions: Mapping[int, BatchAt], *, may_lack_rows: bool
) -> Iterator[Finding]:
    """Check that the index's rows correspond one to one to the transactions aborted in the segment.

    Args:
        positions: The segment's intact batches.
        may_lack_rows: Whether the broker may have stopped between a marker and its row, which it adds at startup.
    """
    try:
        rows = read_transaction_index(path) if path.exists() else []
    except MalformedFile as error:
        yield Finding(Severity.WARNING, path, str(error))
        return
    ended, certain = _aborted(positions)
    before = base - 1
    for number, row in enumerate(rows):
        at = number * ROW_BYTES
        if not _is_plausible(row, before):
            text = f"row {number} ({row.first_offset} to {row.last_offset}) cannot be a transaction that ended here"
            yield Finding(Severity.WARNING, path, f"{text}: the index is rebuilt at the next startup", at)
            return
        if ended.get(row.last_offset) != row.producer_id:
            text = f"row {number}: there is no abort marker of producer {row.producer_id} at {row.last_offset}"
            yield Finding(Severity.CORRUPTION, path, text, at)
        before = row.last_offset
    for offset in sorted(certain - {row.last_offset for row in rows}):
        text = f"the transaction that producer {ended[offset]} aborted at {offset} has no row"
        if may_lack_rows:
            yield Finding(Severity.NOTE, path, f"{text}: it is added at the next startup")
        else:
            yield Finding(Severity.CORRUPTION, path, f"{text}: its records are read as if it had been committed")


def _is_plausible(row: AbortedTransactionEntry, before: int) -> bool:
    """Return whether a row is plausible: its marker is after offset `before`, and a record precedes the marker."""
    return (
        before < row.last_offset
        and 0 <= row.first_offset < row.last_offset
        and 0 <= row.last_stable_offset <= row.last_offset + 1
    )


def _aborted(positions: Mapping[int, BatchAt]) -> tuple[dict[int, int], set[int]]:
    """Return the producer of each abort marker by offset, and the markers with records in this segment.

    Any other marker may end a transaction from an earlier segment, or an empty one, which has no row.
    """
    ended: dict[int, int] = {}
    certain: set[int] = set()
    begun: set[int] = set()
    for _, found in sorted(positions.items()):
        batch = found.batch
        if not batch.control:
            if batch.transactional:
                begun.add(batch.producer_id)
        elif (marker := marker_type(batch)) is not None:
            if marker == ABORT:
                ended[batch.last_offset] = batch.producer_id
                if batch.producer_id in begun:
                    certain.add(batch.last_offset)
            begun.discard(batch.producer_id)
    return ended, certain


def marker_type(batch: RecordBatch) -> int | None:
    """Return 0 for abort, 1 for commit, or None if there is no marker or compaction has removed it."""
    for record in batch.records:
        key = record[2]
        if key is not None and len(key) >= _CONTROL_KEY.size:
            return int(_CONTROL_KEY.unpack_from(key)[1])
    return None
