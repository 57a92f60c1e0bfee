"""The metrics of the process, with the standard names of Prometheus' client libraries."""

from __future__ import annotations

import resource
import time
from collections.abc import Iterator

from ottla._common.platform import memory_bytes, open_descriptors
from ottla.broker.observability.metrics import Family


def process_families() -> Iterator[Family]:
    """Yield CPU time, memory and open files, as far as the system reports them."""
    yield Family("process_cpu_seconds_total", "counter", "CPU time of the process.").add(time.process_time())
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit != resource.RLIM_INFINITY:
        yield Family("process_max_fds", "gauge", "Maximum number of open files and sockets.").add(limit)
    if memory := memory_bytes():
        yield Family("process_resident_memory_bytes", "gauge", "Resident memory of the process.").add(memory[1])
        yield Family("process_virtual_memory_bytes", "gauge", "Virtual memory of the process.").add(memory[0])
    if descriptors := open_descriptors():
        yield Family("process_open_fds", "gauge", "Open files and sockets.").add(len(descriptors) - 1)
