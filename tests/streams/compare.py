"""Compares our result for a case with that of Kafka Streams."""

from __future__ import annotations

import gzip
import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.streams.neutral import KINDS, Case

GENERATED = re.compile(r"[A-Za-z-]*[A-Z]-\d{10}[A-Za-z-]*")
OWN_WORDS = ("__streams.errors.stacktrace", "__streams.errors.message", "__streams.errors.exception")
CHANGED_BY_KAFKAS_CACHE = {
    "q20-cached": "late-session",
    "q23-replay-cached": "window-close",
    "sessions-no-grace-1-cached": "late-session",
    "sessions-no-grace-2-cached": "late-session",
}
"""Kafka's cache keeps rows that have expired in its store, so these results differ from Kafka's own without a cache."""
DIRECTORY = Path(os.environ.get("OTTLA_STREAMS_GOLDEN", Path(__file__).parent))


def differences(kafka: Case, ours: Case) -> list[str]:
    """One line for each difference; none if all is the same."""
    found = error_differences(kafka.get("error"), ours.get("error"))
    theirs = [comparable(record) for record in kafka["output"]]
    mine = [comparable(record) for record in ours["output"]]
    # The records that one input event causes have no defined order across topics.
    theirs.sort(key=lambda record: (record["after"], record["topic"]))
    mine.sort(key=lambda record: (record["after"], record["topic"]))
    if theirs != mine:
        place = next(
            (at for at, pair in enumerate(zip(theirs, mine, strict=False)) if pair[0] != pair[1]),
            min(len(theirs), len(mine)),
        )
        found.append(f"record {place}: Kafka {theirs[place : place + 3]}, here {mine[place : place + 3]}")
    for part in ("internalTopics", "stores", "storeContents", "describe"):
        expected: Any = kafka.get(part)
        if part == "storeContents":
            expected = expected or {}
        if expected != ours[part]:
            found.append(f"{part}: Kafka {expected}\nhere {ours[part]}")
    return found


def comparable(record: Case) -> Case:
    """Drop the text of Ottla's own errors, but keep that of errors from user functions."""
    of_function = dict(record.get("headers", [])).get("__streams.errors.exception") == "java.lang.IllegalStateException"
    left = OWN_WORDS[:1] if of_function else OWN_WORDS
    if "headers" not in record:
        return record
    return record | {"headers": [[name, None if name in left else value] for name, value in record["headers"]]}


def error_differences(kafka: Case | None, ours: Case | None) -> list[str]:
    if kafka is None or ours is None:
        return [] if kafka is ours else [f"error: Kafka {kafka}, here {ours}"]
    same = (
        kafka["after"] == ours["after"]
        and isinstance(ours["thrown"], KINDS.get(kafka["thrown"], ()))
        and isinstance(ours["cause"], KINDS.get(kafka["cause"], ()))
        and set(GENERATED.findall(kafka["message"])) <= set(GENERATED.findall(str(ours["cause"])))
    )
    return [] if same else [f"error: Kafka {kafka}, here {ours}"]


def cases(directory: Path = DIRECTORY) -> Iterator[Case]:
    for path in sorted([*directory.glob("*.jsonl"), *directory.glob("*.jsonl.gz")]):
        with gzip.open(path, "rt", encoding="utf-8") if path.suffix == ".gz" else path.open(encoding="utf-8") as lines:
            yield from (json.loads(line) for line in lines if line.strip())
