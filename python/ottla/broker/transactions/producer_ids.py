"""Producer ids for idempotent producers, from blocks that the controller allocates to this broker."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from ottla.errors import ErrorCode, KafkaError

Block = range


class ProducerIds:
    """The producer id allocator. When a block is exhausted, it requests the next, with one request in flight."""

    def __init__(self, allocate: Callable[[], Awaitable[Block]], id_min: Callable[[], int]) -> None:
        """Start without a block.

        Args:
            allocate: Requests an unused block from the controller.
            id_min: Returns the id below which a block is discarded, because producers of another cluster may use it.
        """
        self._allocate, self._id_min = allocate, id_min
        self._ids = iter(Block(0))
        self._request_lock = trio.Lock()

    async def take(self) -> int:
        """Return an unused id. Raise a retriable `KafkaError` if no block can be allocated."""
        producer_id = self._next()
        if producer_id is not None:
            return producer_id
        async with self._request_lock:
            producer_id = self._next()
            while producer_id is None:
                try:
                    self._ids = iter(await self._allocate())
                except KafkaError as error:
                    raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, str(error)) from error
                producer_id = self._next()
            return producer_id

    def _next(self) -> int | None:
        producer_id = next(self._ids, None)
        return None if producer_id is None or producer_id < self._id_min() else producer_id
