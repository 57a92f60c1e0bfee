"""What a broker reports about the records on its disks. Metrics, `ottla why` and the console show it."""

from __future__ import annotations

from enum import StrEnum


class ConditionKind(StrEnum):
    """The values of `StorageCondition.kind` in a DescribeLogDirs response."""

    REPAIRING = "repairing"
    """The offsets are corrupt or missing in this replica, which is looking for a copy or fetching one."""
    CORRUPT = "corrupt"
    """The offsets are corrupt or missing in this replica, and no replica that responds has them intact."""
    UNVERIFIED = "unverified"
    """The scrub could not read a segment, or had no space to separate its sound batches from corrupt ones."""
    JOURNAL_FAULT = "journal_fault"
    """Startup found the journal of the log directory `path` incomplete or corrupt."""
    REPAIRED = "repaired"
    """The offsets were copied from another replica."""
    ACCEPTED = "accepted"
    """No replica had the offsets intact, and an operator has accepted their loss."""
    SET_ASIDE = "set_aside"
    """The replica removed records below its high watermark from its log, and keeps them in `path`."""
    TRUNCATED = "truncated"
    """Like `SET_ASIDE`, for records that the replica did not know to be committed. Any failover can cause that."""
    LOST = "lost"
    """A power failure took records that had not been synced."""
    POSSIBLY_LOST = "possibly_lost"
    """An unsynced log ended at `first_offset` after a power failure. Whether it had been longer is not known."""
    UNSYNCED = "unsynced"
    """A topic is not synced, although a queue, a coordinator or a service relies on that."""
