"""Splitting the bytes of a log into records. Sans-I/O."""

from __future__ import annotations

import re
from itertools import accumulate

from ottla._common.expressions import Pattern


def record_ends(
    data: bytes, begins: Pattern | re.Pattern[str] | None, *, ends_line: bool, ends_record: bool
) -> list[int]:
    """Return the position after each complete record.

    Args:
        data: The bytes, from the beginning of a record.
        begins: The pattern for the first line of a multi-line record. None makes each line a record.
        ends_line: Whether the last line is complete even without a line feed.
        ends_record: Whether no continuation line can follow.
    """
    lines = data.split(b"\n")
    if not (lines[-1] and ends_line):
        lines.pop()
    ends = list(accumulate(len(line) + 1 for line in lines))
    if not ends:
        return []
    ends[-1] = min(ends[-1], len(data))
    if begins is None:
        return ends
    following = zip(ends, lines[1:], strict=False)
    found = [end for end, line in following if begins.match(line.lstrip(b"\0").decode(errors="replace") + "\n")]
    return [*found, ends[-1]] if ends_record else found


def overlong_end(data: bytes, begins: Pattern | re.Pattern[str] | None) -> tuple[int, bool]:
    """Return where to end a record if `data` has no complete one, and whether the record continues there.

    A record that continues always has a byte left, so that its last part can be marked as the last.
    """
    line_feed = data.rfind(b"\n")
    if line_feed >= 0 and begins and begins.match(data[line_feed + 1 :].decode(errors="replace")):
        return line_feed + 1, False
    if line_feed > 0:
        return line_feed, True
    # The last character may be incomplete UTF-8.
    return next((at for at in range(len(data) - 1, len(data) - 5, -1) if data[at] & 0xC0 != 0x80), len(data) - 1), True
