"""The demo's check that a consumer group reads each record once, in order per partition."""

from __future__ import annotations

from dataclasses import dataclass, field

from ottla._common.topic_partition import TopicPartition


@dataclass(slots=True)
class GroupTally:
    """A check that offsets per partition, and sequences per user and topic, increase by exactly one.

    A duplicate, a late record and the record after a gap all count as out of order.
    """

    group_id: str
    records: int = 0
    out_of_order: int = 0
    first_fault: str | None = None
    next_offsets: dict[TopicPartition, int] = field(default_factory=dict)
    _next_sequences: dict[tuple[str, str], int] = field(default_factory=dict)

    def on_record(self, partition: TopicPartition, offset: int, *, user: str, sequence: int) -> None:
        self.records += 1
        expected = self.next_offsets.get(partition, 0)
        if offset != expected:
            self._fault(f"{partition}: offset {offset} where {expected} was due")
        self.next_offsets[partition] = offset + 1
        key = (partition.topic, user)
        due = self._next_sequences.get(key, 0)
        if sequence != due:
            self._fault(f"{partition}: {user} came with sequence {sequence} where {due} was due")
        self._next_sequences[key] = sequence + 1

    def _fault(self, text: str) -> None:
        self.out_of_order += 1
        self.first_fault = self.first_fault or text

    def is_proven(self, written: dict[TopicPartition, int]) -> bool:
        """Return whether exactly the written records (counts by partition) were read, each once and in order."""
        return self.out_of_order == 0 and self.next_offsets == {p: n for p, n in written.items() if n}
