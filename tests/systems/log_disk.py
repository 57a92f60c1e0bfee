"""Real files with inodes and modification times that depend only on a seed, so that each case can be repeated."""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import IO, Any, NamedTuple
from unittest.mock import patch

from ottla._common.platform import IS_PLAIN
from ottla.connect.paths import open_regular

START_NS = 1_700_000_000 * 10**9
_fstat = os.fstat


class Inode(NamedTuple):
    """A simulated inode. Its open `descriptor` keeps the real one from being reused."""

    number: int
    generation: int
    descriptor: int


class Disk:
    """A folder whose inodes are reused at once, as on ext4. Call `sync` after each change.

    Attributes:
        has_generations: Whether a reused inode can be told from the old one.
        is_coarse: Whether successive changes may get the same modification time.
    """

    def __init__(self, root: Path, seed: int) -> None:
        self.has_generations, self.is_coarse = seed % 2 == 0 and not IS_PLAIN, seed % 4 >= 2
        self._root, self._device, self._random = root, root.stat().st_dev, Random(seed)
        self._now_ns, self._generations = START_NS, itertools.count(1)
        self._inodes: dict[int, Inode] = {}
        self._opened: list[IO[bytes]] = []

    def __repr__(self) -> str:
        return f"Disk(has_generations={self.has_generations}, is_coarse={self.is_coarse})"

    def tick(self) -> None:
        self._now_ns += 4_000_000

    def sync(self) -> None:
        """Give the new files an inode, and the changed ones the simulated time."""
        if not self.is_coarse or self._random.random() < 0.3:
            self.tick()
        for path in sorted(f"{folder}/{name}" for folder, _, names in os.walk(self._root) for name in names):
            if os.path.islink(path):
                continue
            status = _fstat(descriptor := os.open(path, os.O_RDONLY))
            if status.st_mtime_ns > self._now_ns:  # within one run of logrotate, the truncation follows the copy
                modified_ns = self._now_ns - 1000 * (not self.is_coarse and status.st_ino not in self._inodes)
                os.utime(descriptor, ns=(modified_ns, modified_ns))
            if status.st_ino in self._inodes:
                os.close(descriptor)
            else:
                number = self._free_number()
                self._inodes[status.st_ino] = Inode(number, next(self._generations), descriptor)

    def _free_number(self) -> int:
        self._opened = [file for file in self._opened if not file.closed]
        held = {_fstat(file.fileno()).st_ino for file in self._opened}
        for real, inode in list(self._inodes.items()):
            if real not in held and not _fstat(inode.descriptor).st_nlink:
                os.close(self._inodes.pop(real).descriptor)
        used = {inode.number for inode in self._inodes.values()}
        return next(number for number in itertools.count(1) if number not in used)

    def _open(self, path: str) -> IO[bytes] | None:
        if file := open_regular(path):
            self._opened.append(file)
        return file

    def _generation(self, descriptor: int, *_: object) -> bytes:
        if not self.has_generations:
            raise OSError
        return self._inodes[_fstat(descriptor).st_ino].generation.to_bytes(4) + bytes(4)

    def _with_inode(self, call: Callable[..., os.stat_result]) -> Callable[..., os.stat_result]:
        def status_of(*arguments: Any, **options: Any) -> os.stat_result:
            status = call(*arguments, **options)
            if status.st_dev != self._device or (inode := self._inodes.get(status.st_ino)) is None:
                return status
            return os.stat_result((status.st_mode, inode.number, *status[2:]), {"st_mtime_ns": status.st_mtime_ns})

        return status_of

    @contextmanager
    def mounted(self) -> Iterator[None]:
        """Show the simulated inodes and time to this process."""
        stat, lstat, fstat = map(self._with_inode, (os.stat, os.lstat, os.fstat))
        try:
            with (
                patch.multiple("os", stat=stat, lstat=lstat, fstat=fstat),
                patch("time.time_ns", lambda: self._now_ns),
                patch("fcntl.ioctl", self._generation),
                patch("ottla.connect.connectors.log_files.log_file.open_regular", self._open),
            ):
                yield
        finally:
            while self._inodes:
                os.close(self._inodes.popitem()[1].descriptor)
