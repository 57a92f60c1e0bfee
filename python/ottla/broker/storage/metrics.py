"""The metrics of log directories and logs."""

from __future__ import annotations

from collections.abc import Iterator

from ottla._native import DataPlane
from ottla.broker.observability.metrics import Family
from ottla.broker.storage.data_dirs import DataDirs
from ottla.broker.storage.strays import StrayCounts


def log_dir_families(plane: DataPlane, dirs: DataDirs) -> Iterator[Family]:
    tail = Family("ottla_log_dir_unwritten_bytes", "gauge", "Bytes of appends accepted but not yet written.")
    full = Family("ottla_log_dir_full", "gauge", "Whether appends are rejected because the disk is full.")
    for info in plane.log_dirs():
        labels = {"log_dir": str(info["path"])}
        tail.add(info["tail_bytes"], labels)
        full.add(int(info["is_full"]), labels)
    offline = Family(
        "ottla_log_dir_offline", "gauge", "Whether the directory was unusable at startup, or is unmounted."
    )
    failed = {**dirs.offline, **dict(plane.offline_log_dirs())}
    for log_dir in (*dirs.directory_ids, *dirs.offline):
        offline.add(int(log_dir in failed), {"log_dir": log_dir})
    yield from (tail, full, offline)


def stray_families(strays: StrayCounts) -> Iterator[Family]:
    count = Family("ottla_log_dir_stray_partitions", "gauge", "Directories of partitions that the metadata lacks.")
    size = Family("ottla_log_dir_stray_bytes", "gauge", "Bytes in the directories of stray partitions.")
    for log_dir, (directories, size_bytes) in strays.by_log_dir.items():
        count.add(directories, {"log_dir": log_dir})
        size.add(size_bytes, {"log_dir": log_dir})
    yield from (count, size)


def log_families(plane: DataPlane) -> Iterator[Family]:
    size = Family("ottla_log_size_bytes", "gauge", "Bytes of a partition's segments.")
    start = Family("ottla_log_start_offset", "gauge", "First offset of a partition.")
    end = Family("ottla_high_watermark", "gauge", "Offset after the last record that consumers see.")
    log_end = Family("ottla_log_end_offset", "gauge", "Offset after the last record of a replica.")
    for topic, index in plane.partitions():
        partition = plane.partition(topic, index)
        if partition is not None:
            labels = {"topic": topic, "partition": str(index)}
            offsets = partition.offsets()
            size.add(partition.size_bytes(), labels)
            start.add(offsets.log_start_offset, labels)
            end.add(offsets.high_watermark, labels)
            log_end.add(offsets.log_end_offset, labels)
    yield from (size, start, end, log_end)
