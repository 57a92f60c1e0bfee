"""Producer ids for idempotent producers, from blocks that the controller allocates to this broker."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from ottla.errors import ErrorCode, KafkaError

Block = range


class ProducerIds:
    """The producer id allocator. When a block is exhausted, it requests the next, with one request in flight."""

    def __init__(self, allocate: Callable[[], Awaitable[Block]]) -> None:
        """Start without a block. `allocate` requests an unused block from the controller."""
        self._allocate = allocate
        self._ids = iter(Block(0))
        self._asking = trio.Lock()

    async def take(self) -> int:
        """Return an unused id. Raise a retriable `KafkaError` if no block can be allocated."""
        producer_id = next(self._ids, None)
        if producer_id is not None:
            return producer_id
        async with self._asking:
            producer_id = next(self._ids, None)
            while producer_id is None:
                try:
                    self._ids = iter(await self._allocate())
                except KafkaError as error:
                    raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, str(error)) from error
                producer_id = next(self._ids, None)
            return producer_id
