"""What a leader uploads, retains and compacts."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import accumulate, takewhile
from typing import Final, Protocol

from ottla.broker.config import LogConfig
from ottla.broker.remote.core.manifest import PAGE_ROWS, Manifest, Row

TAIL_BYTES_MAX: Final = 64 << 20
"""A diskless partition uploads at this many bytes in the write-ahead log, which bounds the work of a takeover."""
SMALL_BYTES: Final = 1 << 20
"""Objects below this size are merged."""
MERGED_ROWS_MIN: Final = 32
MERGED_BYTES_MAX: Final = 16 << 20
GROWTH_MIN: Final = 4
"""A merge moves each byte into an object that is this many times as large, so no byte is rewritten often."""
RETENTION_STEPS: Final = 10
"""An object expires as a whole, so a merged one spans at most this fraction of the retention."""
RECALLED_BYTES: Final = 32 << 20
TRIMMED_ROWS_MAX: Final = 256
TRIMMED_QUIET_MS: Final = 600_000


class LocalState(Protocol):
    """The part of the native `RemoteStatus` that decisions depend on."""

    @property
    def log_start_offset(self) -> int: ...
    @property
    def local_start_offset(self) -> int: ...
    @property
    def closed_offset(self) -> int: ...
    @property
    def expired_offset(self) -> int: ...
    @property
    def high_watermark(self) -> int: ...
    @property
    def pending_bytes(self) -> int: ...


def upload_target(manifest: Manifest, local: LocalState, *, is_diskless: bool, wants_tail: bool) -> int:
    """Return the offset up to which the bucket should have the records. It never exceeds the high watermark.

    Records that were deleted are uploaded too, because the manifest's producer state is replayed from every batch.
    """
    if wants_tail or (is_diskless and local.pending_bytes >= TAIL_BYTES_MAX):
        return local.high_watermark
    if local.log_start_offset > manifest.end_offset:
        return local.high_watermark  # the new start may be inside a batch
    return min(local.closed_offset, local.high_watermark)


def tail_age_ms_max(config: LogConfig) -> int:
    """Return how long records of a tiered partition may wait for their segment to be closed."""
    is_compacted = "compact" in config.cleanup_policy
    return min(config.segment_ms, config.max_compaction_lag_ms) if is_compacted else config.segment_ms


def retained_from(manifest: Manifest, local: LocalState, config: LogConfig, wall_ms: int) -> int:
    """Return the log start offset after DeleteRecords, `retention.ms` and `retention.bytes`."""
    start = max(manifest.start_offset, local.log_start_offset)
    if "delete" in config.cleanup_policy:
        total_bytes = manifest.size_bytes + local.pending_bytes
        for row in manifest.rows:
            total_bytes -= row.size_bytes
            is_over = 0 <= config.retention_ms < wall_ms - row.newest_ms or 0 <= config.retention_bytes <= total_bytes
            if not is_over and row.end_offset > start:
                break
            start = max(start, row.end_offset)
    if not config.remote_log_copy_disable or "delete" not in config.cleanup_policy:
        return min(start, manifest.end_offset)
    # Nothing is uploaded, and local retention equals the total. Local segments expire after the last object.
    return max(start, local.expired_offset) if start >= manifest.end_offset else start


def rows_to_archive(manifest: Manifest, wall_ms: int) -> int:
    """Return how many rows of `trimmed` to copy to one object now. A level of a delay topic adds several per second."""
    rows = manifest.trimmed[:TRIMMED_ROWS_MAX]
    fitting = sum(total <= MERGED_BYTES_MAX for total in accumulate(row.size_bytes for row in rows))
    if fitting < len(rows):
        return max(fitting, 1)
    return len(rows) if len(rows) == TRIMMED_ROWS_MAX or wall_ms - manifest.trimmed_ms >= TRIMMED_QUIET_MS else 0


def rows_to_compact(manifest: Manifest, config: LogConfig, wall_ms: int) -> int:
    """Return how many of the first rows to compact now: 0, or all whose transactions are decided and old enough."""
    if "compact" not in config.cleanup_policy or manifest.clean_offset >= manifest.end_offset:
        return 0
    stable_offset = manifest.end_offset if manifest.open_from is None else manifest.open_from
    lag_ms = config.min_compaction_lag_ms
    rows = list(
        takewhile(
            lambda row: row.end_offset <= stable_offset and (not lag_ms or wall_ms - row.newest_ms >= lag_ms),
            manifest.rows,
        )
    )
    dirty = [row for row in rows if row.end_offset > manifest.clean_offset]
    if not dirty:
        return 0
    ratio = sum(row.size_bytes for row in dirty) / sum(row.size_bytes for row in rows)
    is_late = wall_ms - dirty[0].newest_ms > config.max_compaction_lag_ms
    return len(rows) if ratio > config.min_cleanable_dirty_ratio or is_late or len(dirty) >= PAGE_ROWS else 0


def rows_to_merge(manifest: Manifest, config: LogConfig) -> Sequence[Row]:
    """Return consecutive small objects that are worth replacing by one, or none."""
    if len(manifest.rows) < MERGED_ROWS_MIN or config.remote_log_copy_disable:
        return ()
    for run in _small_runs(manifest, config):
        parts = [run]
        while parts:
            if len(rows := parts.pop()) >= MERGED_ROWS_MIN:
                sizes = [row.size_bytes for row in rows]
                if GROWTH_MIN * max(sizes) <= sum(sizes):
                    return rows
                largest = sizes.index(max(sizes))
                parts += rows[largest + 1 :], rows[:largest]
    return ()


def _small_runs(manifest: Manifest, config: LogConfig) -> Iterator[list[Row]]:
    """Yield the runs of small objects that retention and compaction can treat as one."""
    spans_ms: list[float] = [math.inf]
    bytes_max = MERGED_BYTES_MAX
    if "delete" in config.cleanup_policy:
        spans_ms += [config.retention_ms] if config.retention_ms >= 0 else []
        if config.retention_bytes >= 0:
            bytes_max = min(bytes_max, config.retention_bytes // RETENTION_STEPS)
    if "compact" in config.cleanup_policy:
        spans_ms += config.max_compaction_lag_ms, config.min_compaction_lag_ms or math.inf
    span_ms, run, size_bytes, oldest_ms, newest_ms = min(spans_ms) / RETENTION_STEPS, list[Row](), 0, 0, 0
    for row in manifest.rows:
        oldest_ms, newest_ms = min(oldest_ms, row.newest_ms), max(newest_ms, row.newest_ms)
        size_bytes += row.size_bytes
        is_full = size_bytes > bytes_max or newest_ms - oldest_ms > span_ms or len(run) == PAGE_ROWS
        is_first_dirty = bool(run) and run[-1].end_offset <= manifest.clean_offset < row.end_offset
        if not run or is_full or is_first_dirty or row.size_bytes >= SMALL_BYTES:
            yield run
            run, size_bytes, oldest_ms, newest_ms = [], row.size_bytes, row.newest_ms, row.newest_ms
        if row.size_bytes < SMALL_BYTES:
            run.append(row)
    yield run


def rows_to_recall(manifest: Manifest, from_offset: int, end_offset: int) -> tuple[int, Sequence[Row]]:
    """Return the base offset and the rows of the next segment to put before a log that begins at `end_offset`."""
    lowest, after = manifest.row_number(from_offset), manifest.row_number(end_offset - 1) + 1
    rows, size_bytes = manifest.rows[lowest:after], 0
    for number in range(len(rows) - 1, 0, -1):
        size_bytes += rows[number].size_bytes
        if size_bytes >= RECALLED_BYTES or len(rows) - number == PAGE_ROWS:
            return rows[number - 1].end_offset, rows[number:]
    return min([from_offset, *(row.base_offset for row in rows[:1])]), rows
