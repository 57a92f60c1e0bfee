"""Atomic commits of finished files together with the next offset. See docs/decisions/file-commits.md.

Each Kafka partition has a hidden directory with numbered commits. A writer uploads its files there, creates the next
commit, and then moves the files to their final paths. Only one writer can create a commit with a given number. The next
writer repeats the moves of the last commit and resumes at its offset, or at the beginning if the topic id differs.
"""

from __future__ import annotations

import hashlib
import json
import re
import uuid
from collections.abc import Mapping
from typing import Any, Final, Protocol

from ottla.connect.api import ConnectError, Position

COMMIT: Final = "commit"
_HISTORY: Final = Position._fields[1:]
_UPLOAD_NAME: Final = re.compile(r"[0-9a-f]{32}-[0-9]+")


class Store(Protocol):
    """Files under a root. Directories are created as needed. Methods can raise RetriableError and ConnectError."""

    def names(self, directory: str) -> list[str]:
        """List the files in a directory. A missing directory is empty."""

    def read(self, path: str) -> bytes: ...
    def write(self, path: str, content: bytes) -> None:
        """Write a file and return once it is durable."""

    def create(self, path: str, content: bytes) -> None:
        """Create a file atomically, unless it exists. The names of temporary files begin with `path`."""

    def move(self, source: str, target: str) -> None:
        """Move a file atomically. An existing `target` is replaced or kept. Do nothing if `source` is missing."""

    def delete(self, path: str) -> None:
        """Delete a file if it exists."""

    def close(self) -> None: ...


class Fenced(ConnectError):
    """Another task has committed files for the partition."""


def is_first_of_its_name(store: Store, topic: str, topic_id: str) -> bool:
    """Return whether no other topic with this name has been written to the store, by any connector."""
    name = f"{hashlib.sha256(topic.encode()).hexdigest()[:32]}.topic"  # a topic's name may be too long for a file
    if name not in store.names(".ottla"):
        store.create(f".ottla/{name}", f"{topic} {topic_id}".encode())
    return store.read(f".ottla/{name}") == f"{topic} {topic_id}".encode()


class Commits:
    """The commits of one partition.

    Attributes:
        position: The position of the last commit, or None if there is none.
        name_suffix: What the names of new files must include: the topic id, if the topic has been recreated.
    """

    def __init__(self, store: Store, directory: str, topic_id: str | None = None, *, is_first: bool = True) -> None:
        """Complete the last commit. `is_first` is the result of `is_first_of_its_name`."""
        self._store, self._directory = store, directory
        self._writer = uuid.uuid4().hex
        self._number, last = self._last()
        self.position = Position(last["next_offset"], **{n: last[n] for n in _HISTORY if n in last}) if last else None
        is_recreated = self.position is not None and not self.position.is_in_topic(topic_id)
        self._has_suffix = is_recreated or not is_first or bool(last.get("has_suffix"))
        self.name_suffix = f"+{topic_id}" if self._has_suffix else ""
        self._complete(self._number, last)

    def _path(self, number: int, name: str) -> str:
        return f"{self._directory}/{number:020}.{name}"

    def _entries(self) -> list[tuple[int, str]]:
        parts = (name.partition(".") for name in self._store.names(self._directory))
        return [(int(number), name) for number, _, name in parts if number.isdecimal()]

    def _last(self) -> tuple[int, dict[str, Any]]:
        number = max((number for number, name in self._entries() if name == COMMIT), default=0)
        return number, json.loads(self._store.read(self._path(number, COMMIT))) if number else {}

    def _complete(self, number: int, commit: Mapping[str, Any]) -> None:
        for name, target in commit.get("moves", {}).items():
            # The commit is read back from the store, where another writer may have forged it.
            if not _UPLOAD_NAME.fullmatch(name) or ".." in target.split("/"):
                raise ConnectError(
                    f"{self._path(number, COMMIT)} moves a file outside the sink's directory: inspect it"
                )
            self._store.move(self._path(number, name), target)
        for entry in self._entries():
            if entry[0] <= number and entry != (number, COMMIT):
                self._store.delete(self._path(*entry))

    def commit(self, files: Mapping[str, bytes], position: Position) -> None:
        """Publish the files, given by path. After a RetriableError, repeat the same call.

        Raises:
            Fenced: Another task has committed in the meantime.
        """
        number = self._number + 1
        moves = {f"{self._writer}-{index}": path for index, path in enumerate(files)}
        commit = {"writer": self._writer, "next_offset": position.offset, "moves": moves}
        commit |= {"has_suffix": self._has_suffix} | dict(zip(_HISTORY, position[1:], strict=True))
        if (number, COMMIT) not in self._entries():
            for name, path in moves.items():
                self._store.write(self._path(number, name), files[path])
            self._store.create(self._path(number, COMMIT), json.dumps(commit).encode())
        # A successful create does not rule out another writer: one that is many commits ahead has already deleted its
        # commit file with this number.
        if self._last() != (number, commit):
            raise Fenced(f"another task has written to {self._directory}: this task restarts after those files")
        self._complete(number, commit)
        self._number, self.position = number, position
