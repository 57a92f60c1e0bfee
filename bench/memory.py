"""Pre-faults memory, because the host of a virtual machine maps each page only when it is first touched.

That costs more than the broker's own work on those bytes, and counts as the broker's CPU time. So all free memory is
touched before a broker starts. A host with free page reporting reclaims a sixteenth of the free memory every two
seconds, so as much as a load can need is touched again before each load: the most recently freed pages are reused
first.
"""

from __future__ import annotations

import mmap
import subprocess
import sys
from pathlib import Path
from typing import Final

KEPT_BACK_BYTES: Final = 1 << 30
"""Left untouched, so that nothing is evicted."""
LOAD_BYTES: Final = 4 << 30
"""More than any load writes and its programs use."""


def free_bytes(meminfo: str) -> int:
    """Parse the amount of free memory from the text of /proc/meminfo."""
    kib = next(line.split()[1] for line in meminfo.splitlines() if line.startswith("MemFree:"))
    return int(kib) * 1024


def touch(size_bytes: int) -> None:
    """Populate the given number of bytes, then free them."""
    if size_bytes > 0:
        mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE).close()


def touch_free_memory(most_bytes: int = sys.maxsize) -> None:
    """Touch free memory in a subprocess, so that the OOM killer would hit only that."""
    subprocess.run([sys.executable, "-m", "bench.memory", str(most_bytes)], check=False)


if __name__ == "__main__":
    touch(min(int(sys.argv[1]), free_bytes(Path("/proc/meminfo").read_text()) - KEPT_BACK_BYTES))
