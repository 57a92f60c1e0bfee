"""The metrics of the process, with the standard names of Prometheus' client libraries."""

from __future__ import annotations

import os
import resource
import time
from collections.abc import Iterator
from pathlib import Path

from ottla.broker.observability.metrics import Family


def process_families() -> Iterator[Family]:
    """Yield CPU time, memory and open files. Without /proc, only the CPU time and the file limit are known."""
    yield Family("process_cpu_seconds_total", "counter", "CPU time of the process.").add(time.process_time())
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit != resource.RLIM_INFINITY:
        yield Family("process_max_fds", "gauge", "Maximum number of open files and sockets.").add(limit)
    try:
        virtual, resident = (int(n) * resource.getpagesize() for n in Path("/proc/self/statm").read_text().split()[:2])
        with os.scandir("/proc/self/fd") as entries:
            open_files = sum(1 for _ in entries) - 1  # exclude the descriptor that `scandir` itself uses
    except OSError:
        return
    yield Family("process_resident_memory_bytes", "gauge", "Resident memory of the process.").add(resident)
    yield Family("process_virtual_memory_bytes", "gauge", "Virtual memory of the process.").add(virtual)
    yield Family("process_open_fds", "gauge", "Open files and sockets.").add(open_files)
