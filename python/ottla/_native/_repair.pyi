"""The part of `ottla._native` that the repair of replicas uses. This module does not exist at run time."""

from typing import TypeAlias, final

from ottla._native import Partition
from ottla._native._replication import ReplicatedPlane

_Log: TypeAlias = tuple[int, int, int, list[tuple[int, int]], list[tuple[int, int]]]
"""Local start offset, high watermark, end offset, (epoch, first offset) pairs, and corrupt (first, end) offsets."""

@final
class ReplicaReader:
    """Reads a replica for another one, whatever its role."""

    def __new__(cls, partition: Partition) -> ReplicaReader: ...
    def describe(self) -> _Log:
        """Describe the local log. Non-blocking. Raises `KafkaError` if it is offline, closed or being rewritten."""

    def read(self, first_offset: int, end_offset: int, max_bytes: int) -> tuple[_Log, int, bytes]:
        """Read and verify about `max_bytes` of the batches in these offsets, and at least one. Blocking.

        Returns:
            The log, the offset up to which the batches are complete, and the batches.

        Raises:
            KafkaError, OSError: The offsets are corrupt or not in the local log, or the log cannot be read.
        """

@final
class SetAsideRecords:
    """The files in one log directory that keep truncated records."""

    def __new__(cls, plane: ReplicatedPlane, log_dir: int) -> SetAsideRecords:
        """Raise `IndexError` if there is no such directory."""

    def changes(self) -> int:
        """Return a number that grows whenever records are set aside. Non-blocking."""

    def files(self) -> list[tuple[str, int, int, int, bool, int, str, int]]:
        """List the files. Blocking; may raise `OSError`.

        Each has its topic, partition, first offset, end offset, whether its records are known to have been committed,
        the Unix time of the truncation in ms, its path, and its size in bytes.
        """

    def remove(self, path: str) -> None:
        """Delete one of the files. Blocking; may raise `OSError`."""
