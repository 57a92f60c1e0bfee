"""Memory for large objects and ranges. It is reused, because new pages cost more than all copies and checksums."""

from __future__ import annotations

import ctypes
import mmap
import weakref
from collections import deque
from typing import Final

from ottla._common.platform import map_memory

_STEP_BYTES: Final = 2 << 20
RANGE_BYTES: Final = range(2 * _STEP_BYTES, 8 * _STEP_BYTES + 1)
"""The lengths of the ranges that a store reads into a buffer. The C library reuses the memory of shorter ones."""
BUFFER_BYTES: Final = 17 * _STEP_BYTES
"""The size of the buffers for writing, whatever they will hold. Only the pages that are written take memory."""

_free: Final[dict[int, deque[mmap.mmap]]] = {
    size_bytes: deque(maxlen=8) for size_bytes in (*RANGE_BYTES[::_STEP_BYTES], BUFFER_BYTES)
}


def take_buffer(size_bytes: int) -> memoryview:
    """Return page-aligned memory with arbitrary content. Thread-safe.

    It is reused only after its last view is gone, so a request that outlives its cancelled caller keeps its bytes.
    """
    mapped_bytes = size_bytes + -size_bytes % _STEP_BYTES
    if (free := _free.get(mapped_bytes)) is None:
        return memoryview(map_memory(size_bytes))
    try:
        memory = free.pop()
    except IndexError:
        memory = map_memory(mapped_bytes)
    owner = (ctypes.c_char * mapped_bytes).from_buffer(memory)  # every view, and every slice of one, refers to it
    weakref.finalize(owner, free.append, memory)
    return memoryview(owner).cast("B")[:size_bytes]


def release_buffers() -> None:
    """Return the unused buffers to the system. Thread-safe."""
    for free in _free.values():
        free.clear()
