"""The part of `ottla._native` for tiered and diskless partitions. This module does not exist at run time."""

from collections.abc import Sequence
from typing import final

from ottla._native import Partition

@final
class RemoteChunk:
    """Whole batches that were downloaded, verified and indexed."""

    def __new__(cls, content: bytes | memoryview, crc: int) -> RemoteChunk:
        """Raise `ValueError` if the content's CRC-32C is not `crc`. Blocking.

        Read-only content is not copied: it must never change, and the chunk keeps the whole object that it views.
        """

    def find_time(self, timestamp: int, from_offset: int) -> tuple[int, int, int] | None:
        """Return (timestamp, offset, leader epoch) of the first record at or after both arguments. Blocking."""

    def batches(self, from_offset: int) -> bytes:
        """Return the batches that end at or after `from_offset`."""

@final
class RemoteUpload:
    """Batches on their way to the bucket. Use it from one thread at a time."""

    @staticmethod
    def of_chunks(chunks: Sequence[RemoteChunk], from_offset: int, producers: bytes) -> RemoteUpload:
        """Prepare the batches from `from_offset` on. `producers` is the state before them. Non-blocking."""

    def left_bytes(self) -> int:
        """Return an upper bound for the size of the batches that are not read yet. Non-blocking."""

    def read_into(
        self, buffer: memoryview
    ) -> tuple[list[tuple[int, int, int, int]], list[tuple[int, int, int, int]], list[tuple[int, int]]] | None:
        """Read and verify the next batches that fit. Return None if the first one does not. Blocking.

        Args:
            buffer: At most `left_bytes` long. No other thread may use it during the call.

        Returns:
            (end offset, end position, greatest timestamp, CRC-32C) of each chunk, of which there is none at the end;
            the transaction index rows of the abort markers; and (leader epoch, first offset) pairs.

        Raises:
            OSError: The disk failed, or a batch is corrupt.
        """

    def producers(self) -> tuple[bytes, int | None]:
        """Return the producer state after the batches read so far, and the first offset of an open transaction."""

@final
class RemoteCompaction:
    """One round of compaction of a partition's objects, in a scratch directory. Calls may raise `OSError`."""

    def add(self, base_offset: int, chunks: Sequence[RemoteChunk]) -> None:
        """Copy the next object to the scratch directory. Blocking."""

    def begin(
        self,
        dirty: tuple[int, int],
        aborted: Sequence[tuple[int, int, int, int]],
        producers: bytes,
        map_bytes: int,
        wall_ms: int,
    ) -> None:
        """Start cleaning. `dirty` is the range of offsets that are not compacted yet. Non-blocking."""

    def step(self, budget_bytes: int) -> tuple[int, int, RemoteUpload] | None:
        """Clean for about `budget_bytes`. At the end, return (clean offset, objects replaced, batches). Blocking."""

    def discard(self) -> None:
        """Remove the scratch directory. Blocking."""

@final
class RemoteStatus:
    """A snapshot of a tiered or diskless partition. The byte counts are estimates."""

    @property
    def log_start_offset(self) -> int:
        """The log start offset, which DeleteRecords may have raised above the manifest's."""
    @property
    def local_start_offset(self) -> int:
        """The first offset on this broker's disk."""
    @property
    def closed_offset(self) -> int:
        """The end of the segments that are closed and below the high watermark."""
    @property
    def expired_offset(self) -> int:
        """Local retention would delete everything below this offset, if the bucket had it."""
    @property
    def high_watermark(self) -> int: ...
    @property
    def acknowledged_offset(self) -> int:
        """In a diskless partition, the highest high watermark that this broker knows of, also from its checkpoint."""
    @property
    def pending_bytes(self) -> int:
        """The local bytes that no manifest covers."""
    @property
    def unstaged_bytes(self) -> int:
        """The bytes of a diskless partition that `stage` has not returned yet."""
    @property
    def is_urgent(self) -> bool:
        """Whether the unstaged records include a marker, or the topic is internal."""
    @property
    def is_held(self) -> bool:
        """Whether the leader serves nothing until `resume`."""
    @property
    def must_restart(self) -> bool:
        """Whether the leader has instructed this follower to restart at the end of the bucket's records."""

@final
class RemoteLog:
    """A partition's side towards the bucket. `DataPlane.take` reports the partition whenever it has new work.

    Calls are non-blocking unless they say otherwise. They raise `KafkaError` if the role has changed or the log is
    offline, and blocking ones raise `OSError` if the disk fails. `offsets` are a manifest's start, end and clean one.
    """

    def __new__(cls, partition: Partition) -> RemoteLog: ...
    def is_of(self, partition: Partition) -> bool:
        """Return whether this belongs to that partition, and not to an earlier one of its name."""

    def status(self) -> RemoteStatus: ...
    def set_in_bucket(self, offsets: tuple[int, int, int], epochs: Sequence[tuple[int, int]]) -> None:
        """Apply a manifest. Local segments below its end may then be deleted."""

    def continues(self, end_offset: int, last_epoch: int) -> bool | None:
        """Return whether the local log reaches `end_offset`, with `last_epoch` before it; None for an older epoch."""

    def has_batch_in(self, from_offset: int, end_offset: int) -> bool:
        """Return whether a local batch has one of these offsets. Blocking."""

    def hold(self) -> tuple[int, int | None]:
        """Stop serving as the leader. Return a term, and the high watermark if the local log can be trusted."""

    def resume(self, term: int, leader_epoch: int) -> None:
        """End the hold of `term`, unless the partition was held again."""

    def restart(
        self,
        offsets: tuple[int, int, int],
        producers: bytes,
        epochs: Sequence[tuple[int, int]],
        leader_epoch: int,
        wall_ms: int,
    ) -> int:
        """Discard the local log, restart it at the manifest's end, and return the term for `resume`. Blocking."""

    def delete_local_segments(self, wall_ms: int) -> int:
        """Apply local retention, and return the number of deleted segments. Blocking."""

    def upload(self, from_offset: int, end_offset: int, producers: bytes) -> RemoteUpload:
        """Open the files of these committed offsets, or of their first 64 segments. Blocking."""

    def recall(
        self,
        offsets: tuple[int, int],
        base_offset: int,
        chunks: Sequence[RemoteChunk],
        aborted: Sequence[tuple[int, int, int, int]],
    ) -> bool:
        """Extend the local log backwards by `offsets`, unless it no longer begins at their end. Blocking.

        Args:
            chunks: The bucket's batches from `base_offset` to at least that end.
            aborted: The transactions whose abort markers are among them.
        """

    def reject_appends(self) -> None:
        """Reject all further appends, because a restored cluster has replaced this one."""

    def compaction(self, token: int) -> RemoteCompaction:
        """Prepare a compaction. `token` has 128 random bits."""

    def stage(self, term: int, buffer: memoryview) -> tuple[int, int, int, int] | int | None:
        """Read the next batches for a write-ahead object into a buffer that no other thread uses. Blocking.

        Returns:
            (base offset, end offset, size, CRC-32C); or the size of a buffer that would suffice, if the first batch
            does not fit; or None if there is no batch.
        """

    def confirm_stored(self, term: int, offset: int) -> None:
        """Let the high watermark advance to `offset`, unless the partition was held since `term`."""

    def confirm_backed_up(self, leader_epoch: int, offset: int) -> None:
        """Let a backed-up partition's high watermark advance to `offset`, if it is still led in that epoch."""

    def take_wants(self) -> tuple[list[tuple[int, str]], list[int], list[int]]:
        """Return the missed (offset, client id) pairs, the offsets to read ahead from, and the timestamps to search."""

    def cache(
        self,
        offsets: tuple[int, int],
        chunk: RemoteChunk,
        aborted: Sequence[tuple[int, int, int, int]],
        undecided_at: int | None,
        reads_ahead: bool,
    ) -> None:
        """Serve a range of offsets from a chunk. `undecided_at` is the manifest's end if a transaction is open.

        With `reads_ahead`, `take_wants` reports the chunk's end offset after its first read.
        """

    def evict(self, end_offset: int) -> None:
        """Remove the chunk that ends at this offset."""

    def wake_readers(self, offsets: tuple[int, int], has_failed: bool) -> None:
        """Complete the fetches that wait for a range of offsets. Blocking."""

    def resolve_timestamp(self, timestamp: int, found: tuple[int, int, int] | None) -> None:
        """Record the result of a search in the bucket, for `Partition.list_offset`."""
