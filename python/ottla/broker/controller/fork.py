"""Keeps the controllers of a restored cluster and those of its predecessor apart.

Both have the same cluster id, and often the same node ids and addresses. Raft would follow the later epoch, and replace
the other side's log. A controller has no committed metadata until there is a leader, so a file names its side.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from ottla.broker.storage.data_dirs import read_fork_id, write_fork_id


class Fork:
    """The restore that this controller's metadata log continues."""

    def __init__(self, metadata_log: Path, has_records: Callable[[], bool]) -> None:
        self._directory, self._has_records = metadata_log, has_records
        self._stored = read_fork_id(metadata_log)

    @property
    def id(self) -> int | None:
        """0 without a restore, and None while an empty log may join either side."""
        return self._stored if self._stored or self._has_records() else None

    def join(self, fork_id: int | None) -> bool:
        """Take a restored controller's side, before it sends records to an empty log. Return whether that happened.

        This blocks for one small write, once in the life of a directory. It may raise `OSError`.
        """
        if self.id is not None or fork_id is None or fork_id <= 0:
            return False
        write_fork_id(self._directory, fork_id)
        self._stored = fork_id
        return True

    def rejection(self, node_id: int, fork_id: int | None) -> str | None:
        """Return why another controller must not connect, or None."""
        if self.id is None or fork_id is None or fork_id == self.id:
            return None
        older = f"node {node_id}" if fork_id < self.id else "this controller"
        return (
            f"the metadata of {older} is from before the cluster was restored: stop that node. To add it to the "
            "restored cluster, start it on an empty directory"
        )
