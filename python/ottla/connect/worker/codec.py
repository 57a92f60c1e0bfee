"""The encoding of Connect's internal topics: string keys, and JSON values without schemas."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, NamedTuple


class StorageRecord(NamedTuple):
    """A record of one of Connect's internal topics. A null value is a tombstone."""

    key: bytes
    value: bytes | None


class TaskId(NamedTuple):
    connector: str
    task: int

    def __str__(self) -> str:
        return f"{self.connector}-{self.task}"


def record(key: str, value: Mapping[str, Any] | None) -> StorageRecord:
    return StorageRecord(key.encode(), None if value is None else compact(value).encode())


def compact(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def read_value(value: bytes | None) -> dict[str, Any] | None:
    """Parse a value as a JSON object. Return None for a tombstone or any other JSON.

    Raises:
        ValueError: The value is not JSON.
    """
    found = json.loads(value) if value is not None else None
    return found if isinstance(found, dict) else None


def task_id(text: str) -> TaskId | None:
    """Parse a task id such as `my-connector-0`. Return None if it is malformed."""
    name, _, number = text.rpartition("-")
    return TaskId(name, int(number)) if name and number.isascii() and number.isdigit() else None
