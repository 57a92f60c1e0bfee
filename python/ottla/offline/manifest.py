"""Compares the logs of a data directory with its manifest, which shows what the files alone cannot."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from ottla._native import RecordedLog, recorded_logs
from ottla.offline.finding import Finding, Severity


def read_manifest(data_dir: Path) -> dict[str, RecordedLog]:
    """Return what each log must hold, by the name of its directory. Raise `OSError` if the manifest is unreadable."""
    return {log.name: log for log in recorded_logs(data_dir)}


def compare(directory: Path, log: RecordedLog) -> Iterator[Finding]:
    """Report the known corrupt ranges of a partition, and its segments that are missing or have a wrong size."""
    for first_offset, end_offset, reason in log.corrupt_ranges:
        yield Finding(
            Severity.CORRUPTION, directory, f"offsets {first_offset} to {end_offset - 1} are corrupt: {reason}"
        )
    for base_offset, size_bytes, is_closed in log.segments:
        path = directory / f"{base_offset:020}.log"
        try:
            found_bytes = path.stat().st_size
        except FileNotFoundError:
            if not path.with_suffix(".log.deleted").exists():  # retention renames before it writes the manifest
                yield Finding(Severity.CORRUPTION, path, "is missing, although its records were synced")
            continue
        if found_bytes < size_bytes or (is_closed and found_bytes > size_bytes):
            yield Finding(Severity.CORRUPTION, path, f"has {found_bytes} bytes, but {size_bytes} were synced")
