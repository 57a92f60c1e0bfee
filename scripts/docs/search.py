"""Tuning of Zensical's search, which has no setting but the pattern that separates words.

A section is a result if each word of the query starts one of its words. A match in the heading ranks above any match
in the text. More matched words, closer together and earlier, rank higher. How often a word occurs does not matter.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

STOP_WORDS: Final = "a an and are can do does for from how i in is it kafka my of on or the to what when why with"
"""Ignored before another word. Otherwise a result would have to contain them, and `a` would match most headings."""

_STOP_WORD: Final = "|".join(f"[{word[0].upper()}{word[0]}]{word[1:]}" for word in STOP_WORDS.split())
_RECORD: Final = "(?:[Mm]essage|[Rr]ecord)s?"

SEPARATOR: Final = "|".join(
    (
        # The default without `_`, so that `retention.ms` finds the setting and not each `retention_ms`.
        r"""[\s\-,:!=\[\]()\\"`/?]+|\.(?!\d)""",
        r"\b(?:in|on|with) [Kk]afka\??$",
        rf"(?<![^\s>])(?<!ottla )(?:{_STOP_WORD})\s",  # `ottla can` and `ottla why` are commands
        # There are no synonyms. Ignoring both words next to another one makes them interchangeable.
        rf"(?<![^\s>]){_RECORD}\s|(?<=\s){_RECORD}(?![^\s?<])",
        # Endings, so that `deleting topics` finds `delete a topic`.
        r"(?<=[A-Za-z]{3})(?<=[AEIOUaeiouy][a-z]*)(?:ing|ings|ed|es|e|(?<!s)s)\b",
    )
)
"""A JavaScript pattern for what search drops, from pages and queries alike. It must have no capturing group."""


def fold_members(index: Path) -> None:
    """Merge the attributes and constants of the Python API into the sections of their classes.

    As headings, names such as `password` and `lag` would rank above every guide. Methods remain separate results.
    """
    data = json.loads(index.read_text())
    items: list[dict[str, Any]] = []
    by_location: dict[str, dict[str, Any]] = {}
    for item in data["items"]:
        owner = by_location.get(item["location"].rpartition(".")[0])
        if owner and "(" not in item["text"].partition("\n")[0]:
            owner["text"] += f" <p>{item['title']}</p> {item['text']}"
        else:
            items.append(item)
            by_location[item["location"]] = item
    index.write_text(json.dumps(data | {"items": items}, separators=(",", ":")))
