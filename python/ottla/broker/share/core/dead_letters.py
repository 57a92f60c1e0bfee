"""The dead-letter records that a share group writes for records that it could not deliver (KIP-1191).

Their headers identify the original record and the cause. Key and value are copied if the group is configured to do so;
the timestamp never is. The format follows records written by Apache Kafka 4.4.0, which copies no headers. A group can
have them copied too, in front of the others. If key, value and headers are all there, `COPIED_HEADERS` comes last.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias

from ottla._common.queues import COPIED_HEADERS
from ottla.broker.share.core.records import Run

Headers: TypeAlias = Sequence[tuple[str, bytes | None]]
Content: TypeAlias = tuple[bytes | None, bytes | None, Headers]
"""Key, value and headers."""

_REJECTED: Final = "Offset rejected by client."
_LIMIT_EXCEEDED: Final = "Offset delivery count exceeded the threshold."


class DeadLetter(NamedTuple):
    """A dead-letter record."""

    headers: Headers
    """Those that identify the original record and the cause."""
    content: Content | None
    """The original record, if it is available."""

    def record(
        self, wall_ms: int, *, copies_record: bool, copies_headers: bool
    ) -> tuple[bytes | None, bytes | None, int, Headers]:
        """Return the key, value, timestamp and headers to write."""
        key, value, original = self.content or (None, None, ())
        headers = [*original, *self.headers] if copies_headers else [*self.headers]
        if self.content is not None and copies_record and copies_headers:
            headers.append((COPIED_HEADERS, b"%d" % len(original)))
        return (key, value, wall_ms, headers) if copies_record else (None, None, wall_ms, headers)


class Source(NamedTuple):
    """The partition that the original records are in, and the group that consumed them."""

    topic: str
    partition: int
    group_id: str

    def target(self, partition_count: int) -> int:
        """Return the partition of the dead-letter topic to write to."""
        return self.partition % partition_count

    def letters(self, run: Run, contents: Mapping[int, Content]) -> list[DeadLetter]:
        """Build a dead letter for each record of a run, from the contents that are available, by offset."""
        why = _REJECTED if run.is_rejected else _LIMIT_EXCEEDED
        return [
            DeadLetter(self._headers(offset, run.delivery_count, why), contents.get(offset))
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
