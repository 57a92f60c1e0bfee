"""Real power cuts: ext4 on a loop device, which loses its page cache. `kill -9` alone leaves that cache intact.

```
with Disk(tmp_path / "disk") as disk:
    broker = BrokerProcess(disk.path / "data").start()
    ...
    broker.kill()
    assert disk.cut(), "another program has synced the disk"
    broker.start()
```

It needs root, so its tests are marked `soak`. Keep a process's output on another disk, or the cut takes that too.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import subprocess
import threading
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from typing import Final

from tests.kit.waiting import wait_until

CLONE_NEWNS: Final = 0x20000
EXT4_IOC_SHUTDOWN: Final = 0x8004587D
NO_JOURNAL_FLUSH: Final = struct.pack("I", 2)
BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"
WITNESS: Final = b"never synced"

_thread = threading.local()


def _run(*command: object) -> None:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"


def _enter_private_mounts() -> None:
    """Move this thread, and the threads and processes that it starts later, to a mount namespace that ends with it."""
    if getattr(_thread, "is_private", False):
        return
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace; run this as root")
    _run("mount", "--make-rprivate", "/")
    _thread.is_private = True


class Disk:
    """A file system that can lose power. Only threads and processes that start after its entry can see it.

    Its image is in memory, so syncs are cheap. The kernel detaches the loop device when the last mount ends.

    Args:
        path: The mount point, which is created.
        size_mib: The capacity.
    """

    def __init__(self, path: Path, *, size_mib: int = 2048) -> None:
        self.path = path.resolve()
        self._size_mib = size_mib
        self._memory = self.path.with_name(f"{self.path.name}.memory")
        self._image = self._memory / "image"
        self._witness = self.path / "witness"
        self._boots = 0
        self._stack = ExitStack()

    def __enter__(self) -> Disk:
        _enter_private_mounts()
        with ExitStack() as stack:
            self.path.mkdir(parents=True)
            self._memory.mkdir()
            _run("mount", "-t", "tmpfs", "-o", f"size={self._size_mib + 1}m", "image", self._memory)
            stack.callback(_run, "umount", "--lazy", self._memory)
            _run("mkfs.ext4", "-q", "-b", 4096, "-E", "lazy_itable_init=1", self._image, f"{self._size_mib}m")
            self._mount()
            self.place_witness()
            stack.callback(subprocess.run, ["umount", "--lazy", self.path], check=False)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _mount(self) -> None:
        _run("mount", "-t", "ext4", "-o", "loop,noinit_itable", self._image, self.path)

    def sync(self) -> None:
        """Make everything durable, as the passing of a minute does. A cut then loses only what is written later."""
        _run("sync", "--file-system", self.path)
        self.place_witness()

    def place_witness(self) -> None:
        """Write a file that the next cut must lose. Linux writes it back after about 30 seconds."""
        self._witness.unlink(missing_ok=True)
        self._witness.write_bytes(WITNESS)

    def write_back(self, random: Random) -> None:
        """Sync a random subset of the files, because Linux writes each one back on a separate timer."""
        share = random.choice((0, 0.2, 0.5, 0.8))
        for path in sorted(self.path.rglob("*")):
            if path != self._witness and random.random() < share:
                write_back(path)

    def cut(self) -> bool:
        """Lose all that is not synced, and boot again. Kill every process that uses the disk first.

        All processes that start later see a new boot id, whichever disk they use.

        Returns:
            Whether the witness was lost. If not, something has synced the whole disk, and the cut proves less.
        """
        self._shut_down()
        # The children of a killed process may still be exiting.
        wait_until(self._unmount, f"a process still uses {self.path}", timeout_s=30)
        self._mount()
        is_lost = not self._witness.exists() or self._witness.read_bytes() != WITNESS
        self.place_witness()
        self._change_boot_id()
        return is_lost

    def _shut_down(self) -> None:
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # On any other file system, this call would take the host down. So the check uses the same descriptor.
            backing_file = _backing_file(os.fstat(descriptor).st_dev)
            if backing_file != self._image:
                raise RuntimeError(f"{self.path} is not on the image {self._image}, but on {backing_file}")
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, NO_JOURNAL_FLUSH)
        finally:
            os.close(descriptor)

    def _unmount(self) -> bool:
        return subprocess.run(["umount", self.path], capture_output=True, check=False).returncode == 0

    def _change_boot_id(self) -> None:
        self._boots += 1
        boot_id = self._memory / f"boot-{self._boots}"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        _run("mount", "--bind", boot_id, BOOT_ID)
        self._stack.callback(_run, "umount", "--lazy", BOOT_ID)


def _backing_file(device: int) -> Path | None:
    """Return the image behind a device, or `None` if that is no loop device."""
    try:
        return Path(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file").read_text().strip())
    except FileNotFoundError:
        return None


def write_back(path: Path) -> None:
    """Sync one file or directory, if it exists."""
    with suppress(FileNotFoundError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
