"""Table layout that fits any terminal width without truncating text."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from unicodedata import combining, east_asian_width

from ottla._common.terminal import printable

GAP = "  "
FOLDED_WIDTH_MIN = 12
"""The minimum width of a wrapped text column. Below it, each row is printed as a block of lines."""


def lay_out(header: Sequence[str], rows: Sequence[Sequence[str]], *, right: set[int], width: int | None) -> list[str]:
    """Return the lines of a table.

    If the table is wider than `width`, the header is wrapped at spaces, then the widest text columns are wrapped. If it
    is still too wide, each row becomes a block with one line per column.

    Args:
        header: The column titles.
        rows: The cells of each row.
        right: The indexes of numeric columns, which are never wrapped.
        width: The terminal width in cells, or None for a pipe, where each row is one line.
    """
    header, rows = [printable(text) for text in header], [[printable(text) for text in row] for row in rows]
    columns = range(len(header))
    wanted = [max([_width(header[c]), *(_width(row[c]) for row in rows)]) for c in columns]
    if width is None or _total(wanted) <= width:
        return _lines([header, *rows], wanted, right)
    wanted = [max([*map(_width, header[c].split()), *(_width(row[c]) for row in rows)]) for c in columns]
    least = [wanted[c] if c in right else min(wanted[c], FOLDED_WIDTH_MIN) for c in columns]
    if _total(least) > width:
        return _blocks(header, rows, width)
    while _total(wanted) > width:
        widest = max((c for c in columns if wanted[c] > least[c]), key=wanted.__getitem__)
        wanted[widest] -= 1
    return _lines([header, *rows], wanted, right)


def fold(text: str, width: int) -> list[str]:
    """Wrap text to `width` cells: at a space, else after punctuation in the second half, else anywhere."""
    lines = []
    while (end := _fitting(text, width)) < len(text):
        if (space := text.rfind(" ", 1, end + 1)) > 0:
            end = space
        else:
            end = max((at + 1 for at in range(end // 2, end) if not text[at].isalnum()), default=end)
        lines.append(text[:end].rstrip())
        text = text[end:].removeprefix(" ")
    return [*lines, text]


def _fitting(text: str, width: int) -> int:
    """Return how many characters fit into `width` cells, but at least one."""
    used = 0
    for count, character in enumerate(text):
        used += _width(character)
        if used > width:
            return max(count, 1)
    return len(text)


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    return sum(0 if combining(c) else 2 if east_asian_width(c) in "WF" else 1 for c in text)


def _total(widths: Sequence[int]) -> int:
    return sum(widths) + len(GAP) * (len(widths) - 1)


def _lines(rows: Sequence[Sequence[str]], widths: Sequence[int], right: set[int]) -> list[str]:
    lines = []
    for row in rows:
        folded = [fold(text, widths[c]) for c, text in enumerate(row)]
        for parts in zip_longest(*folded, fillvalue=""):
            spaces = [" " * (widths[c] - _width(part)) for c, part in enumerate(parts)]
            cells = (s + p if c in right else p + s for c, (p, s) in enumerate(zip(parts, spaces, strict=True)))
            lines.append(GAP.join(cells).rstrip())
    return lines


def _blocks(header: Sequence[str], rows: Sequence[Sequence[str]], width: int) -> list[str]:
    names = max(map(_width, header))
    lines: list[str] = []
    for row in rows:
        lines += [""] if lines else []
        for name, text in zip(header, row, strict=True):
            first, *others = fold(text, max(width - names - len(GAP), FOLDED_WIDTH_MIN))
            lines.append(f"{name}{' ' * (names - _width(name))}{GAP}{first}".rstrip())
            lines += [f"{' ' * names}{GAP}{other}" for other in others]
    return lines
