"""The dead-letter records that a share group writes for records that it could not deliver (KIP-1191).

Their headers identify the original record and the cause. Key and value are copied if the group is configured to do so;
the original headers and timestamp never are. The format follows records written by Apache Kafka 4.4.0.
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
_LIMIT_EXCEEDED: Final = "Offset delivery count exceeded the threshold."
_NO_CONTENT: Final[Content] = (None, None)


class Source(NamedTuple):
    """The partition that the original records are in, and the group that consumed them."""

    topic: str
    partition: int
    group_id: str

    def target(self, partition_count: int) -> int:
        """Return the partition of the dead-letter topic to write to."""
        return self.partition % partition_count

    def letters(self, run: Run, contents: Mapping[int, Content], *, wall_ms: int) -> list[DeadLetter]:
        """Build a dead-letter record for each record of a run.

        Args:
            contents: Keys and values by offset. For a missing offset, both are null.
        """
        why = _REJECTED if run.is_rejected else _LIMIT_EXCEEDED
        return [
            (*contents.get(offset, _NO_CONTENT), wall_ms, self._headers(offset, run.delivery_count, why))
            for offset in range(run.first_offset, run.last_offset + 1)
        ]

    def _headers(self, offset: int, delivery_count: int, why: str) -> tuple[tuple[str, bytes], ...]:
        headers = {
            "topic": self.topic,
            "partition": self.partition,
            "offset": offset,
            "group": self.group_id,
            "delivery.count": delivery_count,
            "message": why,
        }
        return tuple((f"__dlq.errors.{name}", str(value).encode()) for name, value in headers.items())
