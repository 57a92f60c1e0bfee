"""Everything that depends on Linux, each with a fallback for macOS and other POSIX systems.

`PLAIN_SYSTEM_CALLS=1` selects the fallbacks on Linux, here and in the extension, so that they can be tested there.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import mmap
import os
import resource
import socket
import struct
import sys
import time
from functools import cache, lru_cache
from pathlib import Path
from typing import IO, Final

IS_PLAIN: Final = sys.platform != "linux" or os.environ.get("PLAIN_SYSTEM_CALLS") == "1"
"""Whether the fallbacks are in use."""
SHARED_MEMORY: Final = None if IS_PLAIN else Path("/dev/shm")
"""A directory whose files are kept in memory, if the system has one."""
PROCESS_FILES: Final = "/proc"
"""The folder that shows the environment of each process, on the systems that have it."""
CAN_BIND_TWICE: Final = not IS_PLAIN
"""Whether SO_REUSEADDR lets a server bind an address to which an idle socket is still bound."""

_LOW_PRIORITY: Final = 10
"""An increment of the nice value. It leaves a thread a tenth of the share of a normal one that wants the same core."""
_FS_IOC_GETVERSION: Final = 0x8008_7601
_UNCACHED_BYTES_MIN: Final = 1 << 20
_DESCRIPTORS: Final = "/dev/fd" if IS_PLAIN else "/proc/self/fd"
_OPEN_FILE_LIMITS: Final = (1 << 20, 245_760, 122_880, 61_440, 24_576, 10_240)
"""Limits to try if the hard limit is not accepted. macOS reports none, but has one that depends on the host."""


def _output(*command: str) -> str:
    """Return the output of a system utility, or "" if it is missing or fails."""
    import subprocess

    try:
        environment = {"PATH": "/usr/sbin:/sbin:/usr/bin:/bin"}
        return subprocess.run(command, capture_output=True, text=True, env=environment, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


@cache
def boot_id() -> str:
    """Return an id that changes on each boot of the host, or "" if the system provides none. Blocking."""
    if IS_PLAIN:
        return _output("sysctl", "-n", "kern.bootsessionuuid") or _output("sysctl", "-n", "kernel.random.boot_id")
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def inode_generation(descriptor: int) -> int:
    """Return the number with which ext4 and XFS tell a reused inode from the old one, or 0 if there is none."""
    if not IS_PLAIN:
        with contextlib.suppress(OSError):
            return int.from_bytes(fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(8))[:4])
    return 0


def memory_bytes() -> tuple[int, int] | None:
    """Return the virtual and the resident memory of this process, or None if the system does not report them."""
    if not IS_PLAIN:
        with contextlib.suppress(OSError):
            virtual, resident = Path("/proc/self/statm").read_text().split()[:2]
            return int(virtual) * resource.getpagesize(), int(resident) * resource.getpagesize()
    return None


def map_memory(size_bytes: int) -> mmap.mmap:
    """Return page-aligned memory, which takes space only where it is written. It has huge pages if the system does."""
    memory = mmap.mmap(-1, size_bytes, mmap.MAP_PRIVATE)
    if sys.platform == "linux" and not IS_PLAIN:
        with contextlib.suppress(OSError):
            memory.madvise(mmap.MADV_HUGEPAGE)
    return memory


def write_uncached(descriptor: int, content: bytes | memoryview) -> None:
    """Write the content of a new file. The caller must still sync it. Blocking.

    Large, page-aligned content bypasses the page cache where the file system allows that. It is then not copied, and
    evicts nothing.
    """
    rest = memoryview(content)
    if sys.platform == "linux" and not IS_PLAIN and len(rest) >= _UNCACHED_BYTES_MIN:
        flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
        try:
            fcntl.fcntl(descriptor, fcntl.F_SETFL, flags | os.O_DIRECT)
            rest = rest[os.write(descriptor, rest[: len(rest) - len(rest) % mmap.PAGESIZE]) :]
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        fcntl.fcntl(descriptor, fcntl.F_SETFL, flags)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def data_bytes() -> int | None:
    """Return the memory that counts against `RLIMIT_DATA`, with the stack, or None if the system does not report it."""
    if not IS_PLAIN:
        with contextlib.suppress(OSError):
            return int(Path("/proc/self/statm").read_text().split()[5]) * resource.getpagesize()
    return None


def usable_processors() -> int:
    """Return the number of processors that this process can keep busy, given its affinity and its CPU quota."""
    if sys.platform == "linux" and not IS_PLAIN:
        return min([len(os.sched_getaffinity(0)), *cpu_quotas()])
    return os.cpu_count() or 1


def cpu_quotas(process: Path = Path("/proc/self")) -> list[int]:
    """Return the CPU quotas of a process's cgroup and of its visible ancestors, in processors, rounded up."""
    quotas = []
    for directory in _cpu_cgroups(process):
        for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):  # cgroup v2 and v1
            with contextlib.suppress(OSError, ValueError):  # without a quota, they hold "max" and -1
                quota_us, period_us = (int(word) for name in names for word in (directory / name).read_text().split())
                if quota_us > 0 and period_us > 0:
                    quotas.append(-(-quota_us // period_us))
    return quotas


def _cpu_cgroups(process: Path) -> list[Path]:
    """Return the directories of the cgroups that may limit a process's CPU time."""
    directories: list[Path] = []
    with contextlib.suppress(OSError, ValueError):
        lines = (line.split(":", 2) for line in os.fsdecode((process / "cgroup").read_bytes()).splitlines())
        groups = {name: Path(path) for _, names, path in lines for name in names.split(",")}
        for line in os.fsdecode((process / "mountinfo").read_bytes()).splitlines():
            fields = line.split(" ")
            kind, options = fields[-3], fields[-1].split(",")
            group = groups.get("" if kind == "cgroup2" else "cpu" if kind == "cgroup" and "cpu" in options else "-")
            if group is not None:
                # Without a cgroup namespace, a container sees its full path, but only its own group is mounted.
                root, mount_point = (Path(field.replace(r"\040", " ").replace(r"\134", "\\")) for field in fields[3:5])
                below = group.relative_to(root) if group.is_relative_to(root) and ".." not in group.parts else Path()
                directories += [mount_point / part for part in (below, *below.parents)]
    return directories


def limit_thread_pools() -> None:
    """Make Arrow and OpenBLAS, which count the host's processors, follow a CPU quota, in child processes too.

    Call it before they are imported, and only in a process that Ottla owns. Rust's libraries read the quota themselves.
    """
    if not IS_PLAIN and cpu_quotas():
        os.environ.setdefault("OMP_NUM_THREADS", str(usable_processors()))


def lower_thread_priority() -> None:
    """Lower the scheduling priority of this thread, and of those that it starts. Undoing that needs privileges.

    The fallback does nothing, because other systems have one nice value for the whole process.
    """
    if not IS_PLAIN:
        with contextlib.suppress(OSError):  # a sandbox may forbid it
            os.nice(_LOW_PRIORITY)


def is_mount_point(path: Path) -> bool:
    """Return whether something is mounted at an absolute path. The fallback misses a bind mount of the same device."""
    if not IS_PLAIN:
        with contextlib.suppress(OSError):
            if os.fsencode(path) in (
                line.split()[4] for line in Path("/proc/self/mountinfo").read_bytes().splitlines()
            ):
                return True
    return os.path.ismount(path)


def open_descriptors() -> list[int]:
    """Return the open file descriptors, including the one that listed them. Empty if the system cannot list them."""
    try:
        return [int(name) for name in os.listdir(_DESCRIPTORS)]
    except OSError:
        return []


def is_file_in(directory: Path, descriptor: int) -> bool:
    """Return whether a descriptor refers to `directory` or to a file below it. May raise `OSError`.

    This is for a child right after a fork: the fallback lists the directory only once in each process.
    """
    if not IS_PLAIN:
        return Path(os.readlink(f"{_DESCRIPTORS}/{descriptor}")).is_relative_to(directory)
    found = os.fstat(descriptor)
    return (found.st_dev, found.st_ino) in _inodes(directory, os.getpid())


@lru_cache(maxsize=64)
def _inodes(directory: Path, _process_id: int) -> set[tuple[int, int]]:
    inodes = set()
    for folder, _, names in os.walk(directory):
        for name in ("", *names):
            with contextlib.suppress(OSError):  # the parent process keeps deleting files
                found = os.stat(os.path.join(folder, name))
                inodes.add((found.st_dev, found.st_ino))
    return inodes


def lock_file(file: IO[bytes]) -> None:
    """Lock a file until it is closed, or raise `BlockingIOError`.

    The lock must conflict with the extension's, so `PLAIN_SYSTEM_CALLS` changes neither of them.
    """
    if sys.platform == "linux":
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack("hhqqi", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
    else:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def raise_open_file_limit() -> None:
    """Raise the open file limit as far as the system allows. The soft limit is often low for the sake of select(2)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, *(limit for limit in _OPEN_FILE_LIMITS if limit > soft)):
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def tcp_timeout_options(timeout_ms: int, *, keepalive: bool) -> list[tuple[int, int]]:
    """Return the TCP options and values that end a connection to a host that has been silent for `timeout_ms`.

    Args:
        timeout_ms: The limit for unacknowledged data. The fallback has none: it limits only the keepalive probes.
        keepalive: Whether the socket has SO_KEEPALIVE, which also covers an idle connection.
    """
    values = {} if IS_PLAIN else {"TCP_USER_TIMEOUT": timeout_ms}
    if keepalive:
        idle_s = max(1, timeout_ms // 2000)
        values |= {"TCP_KEEPIDLE": idle_s, "TCP_KEEPALIVE": idle_s, "TCP_KEEPINTVL": 1}  # macOS has the second name
        if IS_PLAIN:
            values["TCP_KEEPCNT"] = idle_s
    return [(getattr(socket, name), value) for name, value in values.items() if hasattr(socket, name)]


def wait_stopped(process_id: int) -> None:
    """Block until a child process has been stopped by a signal or has exited. It is not reaped."""
    if sys.platform == "linux" and not IS_PLAIN:
        os.waitid(os.P_PID, process_id, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        return
    while _output("ps", "-o", "stat=", "-p", str(process_id))[:1] not in ("T", "Z", ""):
        time.sleep(0.01)


def catches_signal(process_id: int, number: int) -> bool:
    """Return whether a process handles or ignores a signal. True if that is not reported, as in the fallback."""
    if not IS_PLAIN:
        with contextlib.suppress(OSError):
            lines = Path(f"/proc/{process_id}/status").read_bytes().splitlines()
            masks = [int(line.split()[1], 16) for line in lines if line.startswith((b"SigCgt:", b"SigIgn:"))]
            return not masks or any(mask >> (number - 1) & 1 for mask in masks)
    return True
