"""The part of `ottla._native` that applies retention and compaction. This module does not exist at run time."""

from typing import final

from ottla._native._replication import ReplicatedPlane
from ottla._native._types import CleanStats

@final
class LogMaintenance:
    """Retention and compaction of one log directory. Every call is blocking; use one worker thread at a time."""

    def __new__(cls, plane: ReplicatedPlane, log_dir: int, *, dedupe_buffer_bytes: int = 134217728) -> LogMaintenance:
        """Create the maintenance state for a log directory. Raise `IndexError` if there is no such directory.

        `dedupe_buffer_bytes` is log.cleaner.dedupe.buffer.size. The memory is allocated as keys arrive.
        """

    def delete_old_segments(self, wall_ms: int) -> tuple[list[tuple[str, int, int]], list[tuple[str, int, str]]]:
        """Delete the segments that retention.ms, retention.bytes and the log start offsets have made obsolete.

        Returns (topic, partition, number of segments) for each log that was trimmed, and (topic, partition, reason) for
        each that failed. Offline logs are skipped.
        """

    def pick(self, wall_ms: int) -> tuple[str, int] | None:
        """Choose the log that most needs compaction, or None if none is due or a round is in progress.

        Raises `OSError` if the disk fails.
        """

    def last_failed(self) -> tuple[str, int] | None:
        """Return the partition that caused the last error of `pick`."""

    def clean(self, budget_bytes: int) -> tuple[int, CleanStats | None]:
        """Continue the current compaction round for about `budget_bytes` of I/O.

        Returns:
            The bytes read and written, for throttling, and the round's statistics, or None if it is unfinished.

        Raises:
            OSError: The round is abandoned. Call `pick` again later.
            KafkaError: The log is corrupt (see `uncleanable`).
        """

    def abandon(self) -> None:
        """Abandon the current round and remove its files. May raise `OSError`."""

    def uncleanable(self) -> list[tuple[str, int, str]]:
        """Return (topic, partition, reason) for corrupt logs, which are not compacted until the next startup."""
