"""Markdown for the generated pages."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

Pages = Iterator[tuple[str, str]]
"""Each page's path below `reference/`, and its text."""


def escape(text: str) -> str:
    """Return plain text as one line of Markdown. Parts in backticks stay code."""
    parts = re.split(r"(`[^`]+`)", " ".join(text.split()))
    return "".join(
        part if index % 2 else re.sub(r"([\\*_\[\]|])", r"\\\1", part).replace("<", "&lt;")
        for index, part in enumerate(parts)
    )


def code(names: Iterable[object]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, ["---"] * len(header), *rows))


def join(*blocks: str) -> str:
    return "\n\n".join(block.rstrip() for block in blocks if block) + "\n"
