"""The part of `ottla._native` that compacts, expires and verifies logs. This module does not exist at run time."""

from pathlib import Path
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
        """Return (topic, partition, reason) for logs that are not compacted, because of invalid records."""

@final
class LogScrubber:
    """Verifies the segments and indexes of one log directory. Use one worker thread at a time."""

    def __new__(cls, plane: ReplicatedPlane, log_dir: int) -> LogScrubber:
        """Create the scrubber of a log directory. Raise `IndexError` if there is no such directory."""

    def begin(self) -> int:
        """Start a pass over all open logs, where the last run of the broker stopped. Return their bytes. Blocking."""

    def step(self, budget_bytes: int) -> tuple[int, int, bool]:
        """Verify about `budget_bytes`, and salvage the corrupt segments among them. Blocking.

        Returns:
            The bytes verified, the cost in bytes for throttling, and whether the pass is complete.
        """

    def take_failures(self) -> list[tuple[str, int, str]]:
        """Return the topic, partition and reason of each segment that could be neither verified nor salvaged."""

@final
class RecordedLog:
    """What a log must hold, according to the manifest of its directory."""

    @property
    def name(self) -> str:
        """The name of the partition's directory."""

    @property
    def segments(self) -> list[tuple[int, int, bool]]:
        """The durable segments: base offset, synced bytes, and whether that size is final."""

    @property
    def corrupt_ranges(self) -> list[tuple[int, int, str]]:
        """The offsets that are known to be corrupt: first, end, and the reason."""

    @property
    def gaps_below(self) -> int:
        """Offsets below this one may be absent, as after compaction."""

def recorded_logs(data_dir: Path) -> list[RecordedLog]:
    """Read a log directory's manifest, unless Apache Kafka has used the directory since. Blocking; changes nothing.

    Raises:
        OSError: It cannot be read.
    """
