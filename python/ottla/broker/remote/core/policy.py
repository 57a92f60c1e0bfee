"""What a leader uploads, retains and compacts."""

from __future__ import annotations

from itertools import takewhile
from typing import Final, Protocol

from ottla.broker.config import LogConfig
from ottla.broker.remote.core.manifest import PAGE_ROWS, Manifest

TAIL_BYTES_MAX: Final = 64 << 20
"""A diskless partition uploads at this many bytes in the write-ahead log, which bounds the work of a takeover."""


class LocalState(Protocol):
    """The part of the native `RemoteStatus` that decisions depend on."""

    @property
    def log_start_offset(self) -> int: ...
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
