"""Periodic log maintenance: flushes, producer id expiry, checkpoints, retention and compaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio
from msgspec import Struct

from ottla.broker.clock import now_ms, rest, wall_ms
from ottla.broker.metadata.core.records import DIRECTORY_FAILED, DIRECTORY_LOST
from ottla.broker.observability.event_log import EventLog
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, LogMaintenance
    from ottla.broker.config import BrokerConfig
    from ottla.broker.storage.corruption import CorruptionWatch
    from ottla.broker.storage.directories import DirectoryAssignments

log = EventLog("logs")

TICK_S: Final = 1.0
FULL_CHECK_S: Final = 0.2
"""Interval at which a broker of a cluster checks for full directories. Their partitions' writes wait for the check."""
FULL_HOLD_S: Final = 2.0
"""How long a directory must have had space before its replicas may rejoin the ISR."""
CHECKPOINT_S: Final = 60.0
"""Kafka: log.flush.offset.checkpoint.interval.ms."""
RECOVERY_RETRY_S: Final = 5.0
RECOVERY_PROGRESS_S: Final = 2.0
"""Interval between progress messages during a long log recovery."""
CLEAN_STEP_BYTES: Final = 2 << 20
"""Bytes that compaction reads and writes per step, which takes a few milliseconds."""


class MaintenanceSettings(Struct, frozen=True, kw_only=True):
    """Broker configs of retention and compaction, by Kafka's names."""

    retention_check_interval_ms: int
    cleaner_enable: bool
    cleaner_backoff_ms: int
    cleaner_dedupe_buffer_bytes: int
    cleaner_io_max_bytes_per_second: float

    @classmethod
    def of(cls, config: BrokerConfig) -> MaintenanceSettings:
        return cls(
            retention_check_interval_ms=config.integer("log.retention.check.interval.ms"),
            cleaner_enable=config.boolean("log.cleaner.enable"),
            cleaner_backoff_ms=config.integer("log.cleaner.backoff.ms"),
            cleaner_dedupe_buffer_bytes=config.integer("log.cleaner.dedupe.buffer.size"),
            cleaner_io_max_bytes_per_second=config.number("log.cleaner.io.max.bytes.per.second"),
        )


async def maintain_logs(
    plane: DataPlane,
    settings: Callable[[], MaintenanceSettings],
    on_log_start: Callable[[str, int], None],
    on_log_recovered: Callable[[str, int, int], None],
    assignments: DirectoryAssignments,
    corruption: CorruptionWatch,
    before_retention: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Maintain the logs of all partitions, until cancelled.

    Each directory has a task for each job, so a stalled disk delays only its own maintenance.

    Args:
        settings: Returns the current settings. It is called on every iteration.
        on_log_start: Called for partitions whose log start offset was advanced by retention.
        on_log_recovered: Called with the high watermark for partitions that were offline and may have been truncated.
        assignments: Notified when logs go offline and when they recover, and when directories are full.
        corruption: Checked once per tick.
        before_retention: Awaited before each retention check.
    """
    from ottla._native import LogMaintenance

    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            _tick, plane, nursery, corruption, partial(_recover_log, plane, on_log_recovered, assignments)
        )
        nursery.start_soon(_report_full_dirs, plane, assignments)
        for log_dir in range(len(plane.log_dirs())):
            maintenance = LogMaintenance(plane, log_dir, dedupe_buffer_bytes=settings().cleaner_dedupe_buffer_bytes)
            nursery.start_soon(_write_checkpoints, plane, log_dir)
            nursery.start_soon(_delete_old_segments, maintenance, settings, on_log_start, before_retention)
            if settings().cleaner_enable:
                nursery.start_soon(_compact, maintenance, settings)


def log_warnings(plane: DataPlane) -> None:
    """Log the data plane's warnings: problems that did not take a partition offline."""
    for warning in plane.warnings():
        log.warning("log_warning", reason=warning)


async def log_recovery_progress(plane: DataPlane) -> None:
    """Periodically log the progress of long log recoveries, until cancelled."""
    known: set[tuple[str, int]] = set()
    while True:
        await trio.sleep(RECOVERY_PROGRESS_S)
        recovering = plane.recovering()
        for topic, partition, done_bytes, total_bytes in recovering:
            if (topic, partition) in known:
                log.info(
                    "log_recovery", topic=topic, partition=partition, done_bytes=done_bytes, total_bytes=total_bytes
                )
        known = {(topic, partition) for topic, partition, _, _ in recovering}


async def _tick(
    plane: DataPlane,
    nursery: trio.Nursery,
    corruption: CorruptionWatch,
    recover_log: Callable[[str, int], Awaitable[None]],
) -> None:
    full: set[str] = set()
    corruption.check()
    while True:
        await trio.sleep(TICK_S)
        plane.tick(now_ms(), wall_ms())
        full_before, full = full, set(map(str, plane.full_log_dirs()))
        for path in sorted(full - full_before):
            log.error("log_dir_full", log_dir=path)
        for path in sorted(full_before - full):
            log.info("log_dir_has_space", log_dir=path)
        log_warnings(plane)
        corruption.check()
        for topic, partition, reason in plane.take_offline():
            log.error("log_offline", topic=topic, partition=partition, reason=reason)
            nursery.start_soon(recover_log, topic, partition)


async def _report_full_dirs(plane: DataPlane, assignments: DirectoryAssignments) -> None:
    await assignments.has_peers.wait()
    indexes = {Path(info["path"]): index for index, info in enumerate(plane.log_dirs())}
    full_until_s: dict[int, float] = {}
    while True:
        now_s = trio.current_time()
        full_until_s = {log_dir: until_s for log_dir, until_s in full_until_s.items() if until_s > now_s}
        for log_dir in map(indexes.__getitem__, plane.full_log_dirs()):
            if log_dir not in full_until_s:
                plane.release_reserve(log_dir)  # the metadata log may be on this disk, and must record the failover
            full_until_s[log_dir] = now_s + FULL_HOLD_S
        assignments.set_full(set(full_until_s))
        await trio.sleep(FULL_CHECK_S)


async def _recover_log(
    plane: DataPlane,
    on_log_recovered: Callable[[str, int, int], None],
    assignments: DirectoryAssignments,
    topic: str,
    partition: int,
) -> None:
    """Recover a log after a failed write or sync, retrying until it is online or deleted."""
    topic_id = bytes(16)
    while (offline := plane.partition(topic, partition)) is not None:
        topic_id = offline.topic_id
        if must_be_whole := assignments.must_recover_fully(topic, partition, topic_id):
            # Report the failure before recovering, because recovery may hang.
            assignments.set_failed(topic, partition, topic_id, DIRECTORY_FAILED)
        try:
            await in_thread(partial(offline.reopen, wall_ms(), must_be_whole=must_be_whole))
        except (KafkaError, OSError) as error:
            log.error("log_not_recovered", topic=topic, partition=partition, reason=str(error))
            is_lost = isinstance(error, KafkaError)  # the disk works, but the files are truncated or corrupt
            assignments.set_failed(topic, partition, topic_id, DIRECTORY_LOST if is_lost else DIRECTORY_FAILED)
            await trio.sleep(RECOVERY_RETRY_S)
        else:
            log.info("log_recovered", topic=topic, partition=partition)
            on_log_recovered(topic, partition, offline.offsets().high_watermark)
            break
    assignments.set_failed(topic, partition, topic_id, None)


async def _write_checkpoints(plane: DataPlane, log_dir: int) -> None:
    """Write checkpoints periodically. After a failure the previous checkpoint remains."""
    while True:
        await trio.sleep(CHECKPOINT_S)
        try:
            await in_thread(partial(plane.write_checkpoints, log_dir))
        except (KafkaError, OSError) as error:
            log.error("checkpoint_failed", log_dir=log_dir, reason=str(error))


async def _delete_old_segments(
    maintenance: LogMaintenance,
    settings: Callable[[], MaintenanceSettings],
    on_log_start: Callable[[str, int], None],
    before_retention: Callable[[], Awaitable[None]] | None,
) -> None:
    while True:
        await rest(settings().retention_check_interval_ms / 1000)
        if before_retention is not None:
            await before_retention()
        deleted, failed = await in_thread(partial(maintenance.delete_old_segments, wall_ms()))
        for topic, partition, count in deleted:
            log.info("segments_deleted", topic=topic, partition=partition, segments=count)
            on_log_start(topic, partition)
        for topic, partition, reason in failed:
            log.error("retention_failed", topic=topic, partition=partition, reason=reason)


async def _compact(maintenance: LogMaintenance, settings: Callable[[], MaintenanceSettings]) -> None:
    """Compact eligible logs one at a time. Back off when none is eligible, or after a failure."""
    while True:
        picked = None
        try:
            picked = await in_thread(partial(maintenance.pick, wall_ms()))
            if picked is not None:
                await _compact_one(maintenance, *picked, settings)
                continue
        except (KafkaError, OSError) as error:
            topic, partition = picked or maintenance.last_failed() or (None, None)
            log.error("compaction_failed", topic=topic, partition=partition, reason=str(error))
        await rest(settings().cleaner_backoff_ms / 1000)


async def _compact_one(
    maintenance: LogMaintenance, topic: str, partition: int, settings: Callable[[], MaintenanceSettings]
) -> None:
    while True:
        moved_bytes, stats = await in_thread(partial(maintenance.clean, CLEAN_STEP_BYTES))
        if stats is not None:
            log.info("log_compacted", topic=topic, partition=partition, **stats)
            return
        await trio.sleep(moved_bytes / settings().cleaner_io_max_bytes_per_second)
