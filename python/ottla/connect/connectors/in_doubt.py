"""The records that a sink's target may have received without the sink knowing. Sans-I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from ottla.connect.api import SinkRecord, TopicPartition


class InDoubt:
    """Tracks whether an earlier request with an unknown outcome may have carried a record of the current batch."""

    def __init__(self) -> None:
        self._batch: Sequence[SinkRecord] = ()
        self._last_offsets: dict[TopicPartition, int] = {}
        """The offset of each partition's last record in doubt."""
        self._inherited_counts: dict[TopicPartition, int] = {}
        """How many more records of each partition a previous task may have sent."""

    def on_taken_over(self, partitions: Iterable[TopicPartition], batch_size: int) -> None:
        """Doubt the first batch of each partition. Offsets are committed after each batch, so no more was in flight."""
        for partition in partitions:
            self._last_offsets.pop(partition, None)
            self._inherited_counts[partition] = batch_size

    def on_batch(self, records: Sequence[SinkRecord]) -> None:
        """Begin an attempt to send these records."""
        self._batch = records
        for record in records if self._inherited_counts else ():
            if record.origin in self._inherited_counts and not self._includes(record):
                self._last_offsets[record.origin] = record.offset
                self._inherited_counts[record.origin] -= 1
                if not self._inherited_counts[record.origin]:
                    del self._inherited_counts[record.origin]

    def on_unknown_outcome(self) -> None:
        """Doubt the records of the current batch, also when they are sent again in smaller batches."""
        for record in self._batch:
            if not self._includes(record):
                self._last_offsets[record.origin] = record.offset

    @property
    def includes_batch(self) -> bool:
        """Whether a record of the current batch is in doubt."""
        return any(map(self._includes, self._batch))

    def _includes(self, record: SinkRecord) -> bool:
        return record.offset <= self._last_offsets.get(record.origin, -1)
