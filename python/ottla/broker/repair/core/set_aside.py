"""Which files of set-aside records to delete, so that their space stays bounded."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

FILES_MAX: Final = 10_000
UNCONFIRMED_RETENTION_MS: Final = 7 * 24 * 60 * 60 * 1000
"""Ordinary failovers truncate unconfirmed records, so that their files expire by themselves."""
COMMITTED_GRACE_MS: Final = 7 * 24 * 60 * 60 * 1000
"""One election can truncate many partitions, and an operator needs time to look at all of them."""


class SetAsideFile(NamedTuple):
    """See `SetAsideRecords.files`."""

    topic: str
    partition: int
    first_offset: int
    end_offset: int
    is_committed: bool
    wall_ms: int
    path: str
    size_bytes: int


def files_to_delete(files: Sequence[SetAsideFile], *, bytes_max: int, wall_ms: int) -> list[SetAsideFile]:
    """Choose among the files of one log directory: unconfirmed records first, and the oldest first.

    The latest truncations of committed records are kept whatever their size, because their space was in use before.
    """
    latest_ms = max((file.wall_ms for file in files if file.is_committed), default=None)

    def is_protected(file: SetAsideFile) -> bool:
        is_recent = file.is_committed and wall_ms - file.wall_ms < COMMITTED_GRACE_MS
        return is_recent or file.wall_ms == latest_ms

    candidates = sorted(
        (file for file in files if not is_protected(file)),
        key=lambda file: (file.is_committed, file.wall_ms, file.path),
    )
    size_bytes = sum(file.size_bytes for file in files)
    chosen: list[SetAsideFile] = []
    for file in candidates:
        is_expired = not file.is_committed and wall_ms - file.wall_ms > UNCONFIRMED_RETENTION_MS
        if is_expired or size_bytes > bytes_max or len(files) - len(chosen) > FILES_MAX:
            chosen.append(file)
            size_bytes -= file.size_bytes
    return chosen
