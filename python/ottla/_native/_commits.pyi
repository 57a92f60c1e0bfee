"""The part of `ottla._native` that serves offset commits without Python. This module does not exist at run time."""

from collections.abc import Sequence
from typing import final

from ottla._native import CachedResponseHandle, Partition

@final
class CommitGate:
    """Lets the data plane append offset commits to a partition of `__consumer_offsets`. Every call is non-blocking.

    The partition has one writer at a time: the coordinator while the gate is suspended, and the data plane while it is
    open. A commit that arrives during a suspension waits for its end, so always call `resume` or `close`.
    """

    def __new__(cls, partition: Partition, *, leader_epoch: int, compression: str) -> CommitGate:
        """Create a suspended gate. The caller must watch the partition. Raise `ValueError` for an unknown codec."""

    def grant(
        self,
        session_id: int,
        committer: tuple[int, str, int, str, str | None],
        topics: Sequence[tuple[str, bytes, int]],
        *,
        metadata_bytes_max: int,
        timeout_ms: int,
    ) -> CachedResponseHandle:
        """Serve a connection's matching OffsetCommit requests, in place of those of its previous grant.

        Args:
            committer: The API version, group id, generation or member epoch, member id and group instance id.
            topics: The name, id and partition count of each topic that may be committed.
            metadata_bytes_max: A commit with longer metadata goes to Python.
            timeout_ms: How long a commit waits for the high watermark.

        Returns:
            The handle that withdraws the grant, and reports when it was last used.
        """

    def take(self, *, suspends: bool) -> tuple[list[tuple[int, bytes, bytes]], int, int]:
        """Return what an open gate has appended since the last call. With `suspends`, also suspend it.

        Returns:
            The (offset, key, value) of the records in log order, the log end offset, and a high watermark that covers
            every acknowledged commit. A record is omitted if one below that high watermark has replaced it.
        """

    def resume(self, end_offset: int, *, is_waiting: bool) -> None:
        """Open the gate for appends at `end_offset`.

        Unless the coordinator `is_waiting` for the high watermark, `DataPlane.take` reports only failures to it.
        """

    def close(self) -> None:
        """Close the gate permanently. The records that were not taken must be read from the log."""
