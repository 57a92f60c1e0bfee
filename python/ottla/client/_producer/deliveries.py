"""Waiting for deliveries, and keeping the errors of waits that were cancelled."""

from __future__ import annotations

import copy
from collections import OrderedDict
from collections.abc import Coroutine
from typing import Any

from ottla._common.topic_partition import TopicPartition
from ottla._native import Delivery
from ottla.client._network.forks import raise_forked
from ottla.client._network.signal import Event
from ottla.client._network.thread import check_may_wait, client_thread
from ottla.client._records import RecordMetadata


def _parts(delivery: Delivery) -> list[Delivery]:
    """Return one delivery per batch that holds the records. The client thread must not split a batch meanwhile."""
    return [leaf for part in delivery.parts() for leaf in _parts(part)] or [delivery]


class DeliveryWaits:
    """The waits for deliveries.

    The accumulator reports an error only to the first waiter. If that wait is cancelled, the error is kept here.
    """

    def __init__(self) -> None:
        self.is_inherited: bool = False
        self._abandoned: OrderedDict[Delivery, None] = OrderedDict()

    def start(self, delivery: Delivery) -> Coroutine[Any, Any, RecordMetadata]:
        """Like `metadata`, but keep the error even if the waiting task is cancelled before it starts."""
        self._abandoned[delivery] = None
        return self.metadata(delivery)

    async def metadata(self, delivery: Delivery) -> RecordMetadata:
        """Wait until a record is acknowledged. Raises KafkaError."""
        await self.wait(delivery)
        place = delivery.place()
        assert place is not None
        return RecordMetadata(
            topic=delivery.topic, partition=delivery.partition, offset=place[0], timestamp_ms=place[1]
        )

    async def wait(self, delivery: Delivery) -> None:
        """Wait until all records of a delivery are acknowledged, or raise the first error."""
        if self.is_inherited:
            raise_forked()
        waiting, error = [delivery], None
        try:
            self._abandoned.pop(delivery, None)
            while waiting and error is None:
                one = waiting.pop()
                # `event` also returns None if the client thread splits the batch during the call.
                while (event := one.event(Event)) is not None or not one.is_done:
                    if event is not None:
                        check_may_wait()
                        await event.wait()
                if parts := one.parts():
                    waiting += parts
                else:
                    error = one.error
        except BaseException:
            self._abandoned[delivery] = None
            raise
        self._abandoned.pop(delivery, None)
        if error is not None:
            # Raise a copy: a traceback on the original error would keep this frame and the delivery alive forever.
            raise copy.copy(error)

    def take_unreported(self) -> tuple[BaseException, int] | None:
        """Return the first error among the settled abandoned deliveries, and the number of failed records."""
        if not self._abandoned:
            return None
        failed = []
        with client_thread().lock:
            for delivery in list(self._abandoned):
                parts = _parts(delivery)
                if all(part.is_done for part in parts):
                    self._abandoned.pop(delivery, None)
                    failed += [(part.error, delivery.count) for part in parts if part.error is not None][:1]
        return (copy.copy(failed[0][0]), sum(count for _, count in failed)) if failed else None

    @property
    def has_settled(self) -> bool:
        """Whether the oldest abandoned delivery is settled. Takes constant time, unlike `take_unreported`."""
        for delivery in self._abandoned:
            return delivery.is_done
        return False

    def discard_abandoned(self) -> None:
        """Drop the errors of cancelled waits: the caller has reported the failure in another way."""
        self._abandoned.clear()


class Deliveries:
    """The pending result of `send_many` or `send_arrow`. `len()` is the number of records."""

    def __init__(self, waits: DeliveryWaits) -> None:
        self._waits = waits
        self._by_batch: list[Delivery] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def end_offsets(self) -> dict[TopicPartition, int]:
        """Return, for each partition, the offset after the last of these records acknowledged so far."""
        ends: dict[TopicPartition, int] = {}
        for delivery in self._by_batch:
            if (place := delivery.place()) is not None:
                partition = TopicPartition(delivery.topic, delivery.partition)
                ends[partition] = max(ends.get(partition, 0), place[0] + 1)
        return ends

    async def wait(self) -> int:
        """Wait until all records are acknowledged.

        Returns:
            The number of records.

        Raises:
            KafkaError: The error of the first record that failed.
        """
        for delivery in self._by_batch:
            await self._waits.wait(delivery)
        return self._count
