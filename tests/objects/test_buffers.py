"""The reuse of memory for large objects and ranges."""

from __future__ import annotations

from ottla._native import RemoteChunk, build_batch, crc32c
from ottla._objects.buffers import BUFFER_BYTES, take_buffer


def test_a_buffer_is_reused_only_after_its_last_view() -> None:
    buffer = take_buffer(BUFFER_BYTES)[:10]
    buffer[:] = b"0123456789"
    view = memoryview(buffer[2:5])
    del buffer
    other = take_buffer(BUFFER_BYTES)[:10]
    other[:] = bytes(10)
    assert view == b"234"
    del view
    assert take_buffer(BUFFER_BYTES)[:10] == b"0123456789"


def test_a_buffer_may_be_larger_than_those_that_are_reused() -> None:
    assert len(take_buffer(BUFFER_BYTES + 1)) == BUFFER_BYTES + 1


def test_a_chunk_keeps_the_memory_that_it_shares() -> None:
    batch = build_batch([(None, b"value", 1, ())])
    buffer = take_buffer(BUFFER_BYTES)[: len(batch)]
    buffer[:] = batch
    with buffer.toreadonly() as view:
        chunk = RemoteChunk(view, crc32c(batch))
    copied = RemoteChunk(buffer, crc32c(batch))
    del buffer
    take_buffer(BUFFER_BYTES)[: len(batch)][:] = bytes(len(batch))
    assert chunk.batches(0) == batch
    del chunk
    reused = take_buffer(BUFFER_BYTES)[: len(batch)]
    assert reused == batch
    reused[:] = bytes(len(batch))
    assert copied.batches(0) == batch
