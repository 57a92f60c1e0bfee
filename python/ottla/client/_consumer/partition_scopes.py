"""Cancel scopes that stop the work on a partition before it is reassigned."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial

import anyio

from ottla._common.topic_partition import TopicPartition
from ottla.client._network.signal import Signal, scheduler
from ottla.client._network.thread import client_thread


class PartitionScopes:
    """The open `partition_scope` blocks. They run on the application's event loop; the client thread cancels them."""

    def __init__(self, is_revoked: Callable[[TopicPartition], bool]) -> None:
        self._is_revoked = is_revoked
        self._open: dict[Callable[[], None], TopicPartition] = {}
        """The partition of each open block, keyed by a thread-safe function that cancels the block."""
        self._changed = Signal()

    @contextmanager
    def enter(self, partition: TopicPartition) -> Iterator[anyio.CancelScope]:
        with anyio.CancelScope() as scope:
            cancel = partial(scheduler(), scope.cancel)
            with client_thread().lock:
                self._open[cancel] = partition
                self._changed.notify()
                if self._is_revoked(partition):
                    scope.cancel()
            try:
                yield scope
            finally:
                with client_thread().lock:
                    del self._open[cancel]
                    self._changed.notify()

    async def end(self, partitions: Collection[TopicPartition]) -> None:
        """Cancel the blocks of these partitions, and wait until they have exited."""
        while found := [cancel for cancel, partition in self._open.items() if partition in partitions]:
            for cancel in found:
                cancel()
            await self._changed.wait()
