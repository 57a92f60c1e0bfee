"""The partitions found in the log directories at startup, with their topic ids.

With several directories a topic name is ambiguous: the topic may have been deleted and recreated while one directory
was offline.
"""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ottla._native import DataPlane

PARTITION_METADATA: Final = "partition.metadata"
_read_text: Final = Path.read_text
"""The simulation replaces this, because its logs are not on the real disk."""


class PartitionInventory:
    """The partitions found at startup. An unknown topic id is None, and matches any id."""

    def __init__(self, held: Mapping[tuple[str, int], Mapping[str, bytes | None]]) -> None:
        """Wrap a mapping of (topic, partition) to log directory path to topic id."""
        self._held = held

    @classmethod
    def scan(cls, plane: DataPlane) -> PartitionInventory:
        """List the partitions, and read their topic ids if there are several directories. Blocking."""
        held: dict[tuple[str, int], dict[str, bytes | None]] = {}
        log_dirs = plane.log_dirs()
        for index, log_dir in enumerate(log_dirs):
            path = log_dir["path"]
            for at in log_dir["partitions"]:
                topic_id = None
                if len(log_dirs) > 1:
                    # The manifest has a checksum, and `partition.metadata` has none.
                    topic_id = plane.recorded_topic_id(index, *at) or _stored_topic_id(path, *at)
                held.setdefault(at, {})[path] = topic_id
        return cls(held)

    def holds(self, topic: str, partition: int, topic_id: bytes) -> bool:
        """Return whether the partition was found with a matching or unknown topic id."""
        return any(found in (topic_id, None) for found in self._held.get((topic, partition), {}).values())

    def is_of(self, topic_id: bytes, log_dir: str, topic: str, partition: int) -> bool:
        """Return whether the partition in `log_dir` has a matching or unknown topic id."""
        return self._held[topic, partition][log_dir] in (topic_id, None)


def _stored_topic_id(log_dir: str, topic: str, partition: int) -> bytes | None:
    """Read the topic id from `partition.metadata`. Return None if it is missing or unreadable. Blocking."""
    with contextlib.suppress(OSError, ValueError):
        for line in _read_text(Path(log_dir) / f"{topic}-{partition}" / PARTITION_METADATA).splitlines():
            key, _, value = line.partition(":")
            if key.strip() == "topic_id":
                found = base64.urlsafe_b64decode(value.strip() + "==")
                return found if len(found) == 16 else None
    return None
