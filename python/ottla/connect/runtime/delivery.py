"""The delivery of records to a sink task in batches, and the search for the record at fault in a rejected batch."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

from ottla.connect.api import BatchRejected, ConnectError, SinkRecord, SinkTask, TopicPartition


class Reports(Protocol):
    reported: list[tuple[SinkRecord, Exception]]


class Delivery:
    """Records on their way to `put`, in order. A rejected batch is halved until one record remains.

    That record is reported once `probe` or a later batch has shown that the target accepts anything at all.

    Attributes:
        is_rejected: Whether the last step has written nothing, because its batch was rejected.
    """

    def __init__(
        self,
        task: SinkTask[Any],
        context: Reports,
        records: Sequence[SinkRecord],
        call: Callable[..., Awaitable[Any]],
    ) -> None:
        """`call` invokes a method of the task."""
        self._task, self._context, self._records, self._call = task, context, records, call
        self._next = 0
        self._ends: list[int] = []
        """The ends of the batches that begin at `_next` or follow it, the nearest last."""
        self._suspects: list[tuple[SinkRecord, Exception]] = []
        """The rejected records just before `_next` that are not yet known to be at fault."""
        self._doubt: BatchRejected | None = None
        self._indices: dict[TopicPartition, deque[int]] = {}
        self.is_rejected = False

    @property
    def is_done(self) -> bool:
        return self._next == len(self._records)

    async def run(self) -> None:
        """Deliver all records."""
        while not self.is_done:
            await self.step()

    async def step(self) -> None:
        """Call `put` once.

        Raises:
            ConnectError: The target has rejected all remaining records and the probe, so a setting is at fault.
        """
        records, size = self._records, self._task.put_records_max or len(self._records)
        self._ends = self._ends or [min(len(records), self._next + size)]
        batch, reported = records[self._next : self._ends[-1]], len(self._context.reported)
        try:
            await self._call(self._task.put, batch)
            self.is_rejected, self._doubt = False, None
        except BatchRejected as error:
            if not batch:
                raise
            self.is_rejected = True
            del self._context.reported[reported:]  # the halves report these again
            if len(batch) > 1:
                self._ends.append(self._next + len(batch) // 2)
                return
            self._suspects.append((batch[0], error))
            await self._probe()
        self._next = self._ends.pop()
        if self._doubt is None:
            self._context.reported += self._suspects
            self._suspects = []
        elif self.is_done:
            raise ConnectError(f"{self._doubt}, even without records: check url, headers and batch.size")

    async def _probe(self) -> None:
        if self._doubt is None and not self._task.stops_at_error:  # a report that skips nothing needs no probe
            try:
                await self._call(self._task.probe)
            except BatchRejected as error:
                self._doubt = error

    def unwritten(self) -> dict[TopicPartition, int]:
        """Return the offset of each partition's first record that is neither written nor reported."""
        if self.is_done:
            return {}
        if not self._indices:
            for index, record in enumerate(self._records):
                self._indices.setdefault(record.origin, deque()).append(index)
        for indices in self._indices.values():
            while indices and indices[0] < self._next - len(self._suspects):
                indices.popleft()
        return {partition: self._records[indices[0]].offset for partition, indices in self._indices.items() if indices}
