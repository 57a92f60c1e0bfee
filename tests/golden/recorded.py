"""Kafka's recorded responses: those of 4.3.1 in full, and those of 4.4.0 as differences.

The difference of two JSON values is `{"=": new}`; for objects `{"keys": {key: difference}, "gone": [key]}`; for lists
`{"items": [[from, to, differences or new items]]}`, with per-item differences where a range keeps its length. None
means no difference.
"""

from __future__ import annotations

import json
from difflib import SequenceMatcher
from pathlib import Path
from typing import Any

LATER = ".4.4.0.json"


def load(path: Path) -> Any:
    """Load the responses of Apache Kafka 4.4.0."""
    later = path.with_suffix(LATER)
    return patched(json.loads(path.read_text()), json.loads(later.read_text()) if later.exists() else None)


def keep(path: Path, responses: Any) -> None:
    """Store the responses of Apache Kafka 4.4.0 as differences from the existing recording."""
    difference = difference_of(json.loads(path.read_text()), json.loads(json.dumps(responses)))
    later = path.with_suffix(LATER)
    if difference is None:
        later.unlink(missing_ok=True)
    else:
        write_cases(later, difference, depth=2)


def write_cases(path: Path, cases: Any, *, depth: int = 1) -> None:
    """Write JSON with one case per line, so that a diff names the cases that changed.

    Args:
        depth: How many levels of objects and lists contain the cases. A case with many variants is split further.
    """

    def lines(value: Any, depth: int) -> str:
        text = json.dumps(value)
        is_split = bool(value) and (depth > 0 or len(text) > 4000)
        if is_split and isinstance(value, dict):
            return "{\n" + ",\n".join(f"{json.dumps(k)}: {lines(v, depth - 1)}" for k, v in value.items()) + "\n}"
        if is_split and isinstance(value, list):
            return "[\n" + ",\n".join(lines(item, depth - 1) for item in value) + "\n]"
        return text

    path.write_text(lines(cases, depth) + "\n")


def difference_of(old: Any, new: Any) -> Any:
    if old == new:
        return None
    if isinstance(old, dict) and isinstance(new, dict):
        keys = {key: {"=": new[key]} if key not in old else difference_of(old[key], new[key]) for key in new}
        changed = {key: difference for key, difference in keys.items() if difference is not None}
        return {"keys": changed, "gone": sorted(old.keys() - new.keys())}
    if isinstance(old, list) and isinstance(new, list):
        lines = [[json.dumps(item, sort_keys=True) for item in items] for items in (old, new)]
        items: list[Any] = []
        for kind, i1, i2, j1, j2 in SequenceMatcher(None, *lines, autojunk=False).get_opcodes():
            if kind == "replace" and i2 - i1 == j2 - j1:
                pairs = zip(old[i1:i2], new[j1:j2], strict=True)
                items.append([i1, i2, [difference_of(one, other) for one, other in pairs]])
            elif kind != "equal":
                items.append([i1, i2, [{"=": item} for item in new[j1:j2]]])
        return {"items": items}
    return {"=": new}


def patched(old: Any, difference: Any) -> Any:
    if difference is None:
        return old
    if "=" in difference:
        return difference["="]
    if "keys" in difference:
        kept = {key: value for key, value in old.items() if key not in difference["gone"]}
        return kept | {key: patched(old.get(key), one) for key, one in difference["keys"].items()}
    found, at = [], 0
    for begin, end, items in difference["items"]:
        found += old[at:begin]
        found += [patched(old[begin + i] if begin + i < end else None, one) for i, one in enumerate(items)]
        at = end
    return found + old[at:]
