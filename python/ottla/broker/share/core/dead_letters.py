"""The record that a dead-letter topic gets for each one that a share group gives up (KIP-1191).

Its headers say where the other one is, and why it was given up. Key and value are the other one's if the group is
configured so; its headers and its timestamp never are.

Source: records that Apache Kafka 4.4.0 wrote.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from ottla.broker.share.core.records import Run

Content: TypeAlias = tuple[bytes | None, bytes | None]
"""Key and value."""
DeadLetter: TypeAlias = tuple[bytes | None, bytes | None, int, tuple[tuple[str, bytes], ...]]
"""Key, value, timestamp in Unix ms, headers."""

_REJECTED: Final = "Offset rejected by client."
_DELIVERED_IN_VAIN: Final = "Offset delivery count exceeded the threshold."
_NOTHING: Final[Content] = (None, None)


class Source(NamedTuple):
    """Whose records were given up by whom."""

    topic: str
    partition: int
    group_id: str

    def target(self, partition_count: int) -> int:
        """The partition of the dead-letter topic that gets their dead letters."""
        return self.partition % partition_count

    def letters(self, run: Run, contents: Mapping[int, Content], *, wall_ms: int) -> list[DeadLetter]:
        """One for each record of a run.

        Args:
            contents: Keys and values by offset; of offsets that are not there both are null.
        """
        why = _REJECTED if run.is_rejected else _DELIVERED_IN_VAIN
        return [
            (*contents.get(offset, _NOTHING), wall_ms, self._headers(offset, run.delivery_count, why))
            for offset in range(run.first_offset, run.last_offset + 1)
        ]

    def _headers(self, offset: int, delivery_count: int, why: str) -> tuple[tuple[str, bytes], ...]:
        told = {
            "topic": self.topic,
            "partition": self.partition,
            "offset": offset,
            "group": self.group_id,
            "delivery.count": delivery_count,
            "message": why,
        }
        return tuple((f"__dlq.errors.{name}", str(value).encode()) for name, value in told.items())
