"""When the records of a partition were appended, on this broker's monotonic clock.

A record's timestamp is from the wall clock of the leader that appended it. That clock may differ from this broker's, or
may have jumped since. So each replica notes the skew, which is its monotonic time minus the timestamp, as it sees
records arrive. An error in an observation only makes a record seem younger, and therefore its job late.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final, NamedTuple

SPANS_MAX: Final = 32


class Span(NamedTuple):
    """Consecutive records with about the same skew."""

    end_offset: int
    skew_min_ms: int
    skew_max_ms: int
    seen_ms: int
    """When all of them were in the log."""


class AppendTimes(NamedTuple):
    """The observations of one replica. Immutable, so that a worker thread can use it."""

    spans: tuple[Span, ...] = ()

    def observed(self, end_offset: int, *, skew_ms: int, now_ms: int, tolerance_ms: int) -> AppendTimes:
        """Note that the records below `end_offset` are in the log.

        Args:
            skew_ms: The skew of the newest of them, or more.
            tolerance_ms: Skews within this range count as one, the highest.
        """
        new = Span(end_offset, skew_ms, skew_ms, now_ms)
        if not self.spans:
            return AppendTimes((new,))
        *spans, last = self.spans
        if end_offset <= last.end_offset:
            return self
        joined = _joined(last, new)
        if joined.skew_max_ms - joined.skew_min_ms <= tolerance_ms:
            return AppendTimes((*spans, joined))
        if not spans or spans[-1].end_offset < last.end_offset:
            spans.append(last)
        # The clock changed somewhere among the new records. The empty span gives the skew of later ones.
        spans += new._replace(skew_min_ms=joined.skew_max_ms, skew_max_ms=joined.skew_max_ms), new
        while len(spans) > SPANS_MAX:
            at = min(range(len(spans) - 2), key=lambda at: abs(spans[at].skew_max_ms - spans[at + 1].skew_max_ms))
            spans[at : at + 2] = [_joined(spans[at], spans[at + 1])]
        return AppendTimes(tuple(spans))

    def within(self, start_offset: int, end_offset: int) -> AppendTimes:
        """Drop the observations of deleted records, and of those from `end_offset` on, which may be truncated."""
        kept: list[Span] = []
        for span in self.spans:
            if span.end_offset > end_offset:
                return AppendTimes((*kept, span._replace(end_offset=end_offset)))
            if span.end_offset > start_offset or span is self.spans[-1]:
                kept.append(span)
        return AppendTimes(tuple(kept))

    def appended_ms(self, offset: int, timestamp_ms: int) -> int:
        """Return a monotonic time at or after the append of a record, which must have been observed."""
        span = self.spans[bisect_right(self.spans, offset, key=_end_offset)]
        return min(timestamp_ms + span.skew_max_ms, span.seen_ms)


def _end_offset(span: Span) -> int:
    return span.end_offset


def _joined(first: Span, second: Span) -> Span:
    lowest, highest = min(first.skew_min_ms, second.skew_min_ms), max(first.skew_max_ms, second.skew_max_ms)
    return Span(second.end_offset, lowest, highest, second.seen_ms)
