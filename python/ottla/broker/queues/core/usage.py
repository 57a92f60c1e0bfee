"""How much a queue holds: the offset that retention keeps, its bytes, its delayed jobs, and what producers may add."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

GRANT_SHARE: Final = 8
"""A topic's partitions are together granted one part in this many of a queue's free bytes.

A broker does not see what the others append. So a queue with its delay topic exceeds its limit by at most two such
parts, and one request per connection.
"""


class Progress(NamedTuple):
    """A share group's progress in one partition."""

    start_offset: int = 0
    """All records below this offset are finished."""
    finished: int = 0
    """The number of finished records after it."""


def trusted(progress: Progress, epoch_end_offset: int) -> Progress:
    """Limit the progress to the end of the leader epoch that recorded it. Later offsets may have other records now."""
    return progress if progress.start_offset <= epoch_end_offset else Progress(epoch_end_offset)


def unfinished_bytes(progress: Progress, *, first_offset: int, end_offset: int, size_bytes: int) -> int:
    """Return the part of `size_bytes`, the size of a range of offsets, that is unfinished.

    Finished records in the range are assumed to have its average size.
    """
    unfinished = max(end_offset - progress.start_offset - progress.finished, 0)
    return -(-size_bytes * unfinished // max(end_offset - first_offset, unfinished, 1))


def grant(*, max_bytes: int, used_bytes: int, partitions: int) -> int:
    """Return the bytes that each partition of a topic may accept before the queue must be measured again."""
    return max(max_bytes - used_bytes, 0) // (GRANT_SHARE * partitions)


class JobCount:
    """Counts the jobs of a level, without transaction markers and aborted records. Each part is read only once."""

    def __init__(self) -> None:
        self._parts: deque[tuple[int, int, int]] = deque()
        """The first offset, end offset and job count of consecutive parts of the log."""

    def count(self, start_offset: int, end_offset: int, read: Callable[[int, int], tuple[int, int]]) -> int:
        """Return the number of jobs between two offsets, neither of which ever decreases.

        Args:
            read: Given a range, returns the offset up to which it has read, and the number of jobs that it found.
        """
        parts, uncached = self._parts, 0
        while parts and parts[0][0] < start_offset:
            parts.popleft()
        at = start_offset
        while parts and at < parts[0][0]:
            at, jobs = read(at, parts[0][0])
            uncached += jobs
        at = parts[-1][1] if parts else start_offset
        while at < end_offset:
            first, (at, jobs) = at, read(at, end_offset)
            if at < end_offset:
                parts.append((first, at, jobs))
            else:
                uncached += jobs  # the last part is still growing
        return uncached + sum(jobs for _, _, jobs in parts)
