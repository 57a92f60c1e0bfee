"""The part of `ottla._native` that a simulation puts under a node. There is no such module at run time."""

from typing import Literal, final

@final
class SimulatedDisk:
    """A disk in memory that fails on demand. The seed decides what survives a crash. All calls are QUICK."""

    def __new__(cls, seed: int) -> SimulatedDisk: ...
    def write_file(self, path: str, content: bytes) -> None:
        """Write a file and its directories durably. Raises: OSError."""

    @property
    def is_down(self) -> bool:
        """Whether the crash of `crash_after` has come. Every call fails from then on."""

    def crash_after(self, changes: int) -> None:
        """Crash in the middle of the write, sync or rename that follows so many more."""

    def restart(self, *, loses_power: bool) -> None:
        """Come up again; open files are dead. Without power any sector or name that was not synced may be lost."""

    def set_free_bytes(self, free_bytes: int | None) -> None:
        """Leave room for so many more bytes; None: for any number."""

    def fail(self, operation: Literal["write", "sync"], *, path_suffix: str, times: int, errno: int | None) -> None:
        """Fail the next calls on files with that suffix. Without an `errno` a sync succeeds and does nothing."""

    def forget_at_sync(self, directory: str) -> None:
        """Fail the next sync of each segment in a directory. The segment loses what a power failure would take."""

    def heal(self) -> None:
        """End all failures, and make room."""
