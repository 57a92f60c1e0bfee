"""The part of `ottla._native` that simulates a node's disk. This module does not exist at run time."""

from typing import Literal, final

@final
class SimulatedDisk:
    """An in-memory disk with fault injection. The seed determines what survives a crash. All calls are non-blocking."""

    def __new__(cls, seed: int) -> SimulatedDisk: ...
    def write_file(self, path: str, content: bytes) -> None:
        """Durably write a file and its parent directories. May raise `OSError`."""

    def read_file(self, path: str) -> bytes:
        """Return a file's content. May raise `OSError`."""

    def remove_file(self, path: str) -> None:
        """Remove a file. May raise `OSError`."""

    def paths(self) -> list[str]:
        """Return the paths of all files, in order."""

    def corrupt(self, path: str, content: bytes | None) -> None:
        """Durably set a file's content in place, or remove it with `None`. Nothing else is synced."""

    def write_back(self) -> None:
        """Sync all files and directories. May raise `OSError`."""

    @property
    def is_down(self) -> bool:
        """Whether the crash scheduled by `crash_after` has happened. From then on, every call fails."""

    def crash_after(self, changes: int) -> None:
        """Allow `changes` more writes, syncs or renames, then crash in the middle of the next one."""

    def restart(self, *, loses_power: bool) -> None:
        """Restart, invalidating open files. With `loses_power`, any unsynced sector or directory entry may be lost."""

    def set_free_bytes(self, free_bytes: int | None) -> None:
        """Set the free space in bytes, or None for no limit."""

    def fail(self, operation: Literal["write", "sync"], *, path_suffix: str, times: int, errno: int | None) -> None:
        """Fail the next calls on files with this suffix. Without an `errno`, a sync succeeds but does nothing."""

    def lose_writes_at_sync(self, directory: str) -> None:
        """Fail the next sync of each segment in a directory. The segment loses data as in a power failure."""

    def heal(self) -> None:
        """Clear all injected faults and the space limit."""
