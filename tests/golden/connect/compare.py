"""Compares a worker's responses with those recorded from Kafka Connect 4.3.1."""

from __future__ import annotations

import json
from importlib.metadata import version
from pathlib import Path
from typing import Any

KAFKA_VERSION = "4.3.1"
RECORDING = Path(__file__).with_name("responses.json")


def recorded(chapter: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(RECORDING.read_text())[chapter]
    return found


def _without_versions(response: Any, own: str) -> Any:
    return json.loads(json.dumps(response, sort_keys=True).replace(f'"{own}"', '"VERSION"'))


def _shared(theirs: Any, ours: Any) -> Any:
    """Drop the plugins that only Ottla has from our response."""
    if isinstance(theirs, dict) and isinstance(ours, dict):
        return {
            key: sorted(set(value) & set(theirs.get(key) or ()))
            if key == "recommended_values"
            else _shared(theirs.get(key), value)
            for key, value in ours.items()
        }
    if isinstance(theirs, list) and isinstance(ours, list):
        if theirs and isinstance(theirs[0], dict) and "class" in theirs[0]:
            return [plugin for plugin in ours if plugin in theirs]
        return [_shared(*pair) for pair in zip(theirs, ours, strict=False)] + ours[len(theirs) :]
    return ours


def differences(chapter: str, ours: list[dict[str, Any]]) -> list[tuple[Any, Any]]:
    """Return pairs of Kafka's response and ours for the calls where they differ."""
    left, found = list(ours), []
    for theirs in recorded(chapter):
        same = [a for a in left if (a["call"], a["body"]) == (theirs["call"], theirs["body"])]
        if not same:
            found.append((theirs, None))
            continue
        left.remove(same[0])
        expected = _without_versions(theirs, KAFKA_VERSION)
        response = _shared(expected, _without_versions(same[0], version("ottla")))
        if response != expected:
            found.append((expected, response))
    return found
