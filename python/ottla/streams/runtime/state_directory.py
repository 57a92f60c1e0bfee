"""The local directory of an instance's stores: `state.dir`/`application.id`/NUMBER/TASK.

Each instance on a host locks a different number. A restarted instance takes the lowest free one, and reuses its state.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import stat
import threading
import time
import uuid
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from typing import IO

from ottla.streams.runtime.disk import TaskDatabase
from ottla.streams.runtime.layout import TaskId
from ottla.streams.runtime.snapshots import SUFFIX


def _create_private(path: Path) -> None:
    """Create a directory and its parents, or raise `OSError`.

    In a directory such as /tmp, another user can create the path first, and then read the stores or supply false ones.
    """
    for directory in (*reversed(path.parents[:-1]), path):
        if not os.path.lexists(directory):
            directory.mkdir(mode=0o750, exist_ok=True)  # as in Kafka
        if directory.parent.stat().st_mode & stat.S_IWOTH and directory.lstat().st_uid not in (0, os.geteuid()):
            raise PermissionError(f"{directory} belongs to another user: remove it, or set another state.dir")


class StateDirectory:
    """The directory of one instance. Thread-safe."""

    def __init__(self, state_dir: Path, application_id: str) -> None:
        """Raises OSError."""
        for number in count():
            self.path = state_dir / application_id / str(number)
            _create_private(self.path.absolute())
            if (lock := self._try_lock(self.path / ".lock")) is not None:
                self._lock = lock
                break
        self.process_id = self._read_process_id()
        self.progress: dict[TaskId, int] = {}
        """For each task with local state, the sum of its changelog offsets."""
        self._owned: dict[TaskId, str] = {}
        self._changed = threading.Condition()
        self._started_s = time.monotonic()
        self._released_s: dict[TaskId, float] = {}
        for left_over in self.path.glob(f"*/*{SUFFIX}*"):  # left by a killed process
            left_over.unlink()
        for directory in self.path.glob("[0-9]*_*[0-9]"):
            with suppress(Exception), closing(TaskDatabase(directory)) as database:
                self.progress[TaskId.parse(directory.name)] = sum(database.positions().values())

    @staticmethod
    def _try_lock(path: Path) -> IO[bytes] | None:
        lock = path.open("ab")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            lock.close()
            return None
        return lock

    def _read_process_id(self) -> str:
        """The id is persisted, so the group recognizes an instance after a restart."""
        path = self.path / "process-id"
        if not path.exists() or not path.read_text():
            path.write_text(str(uuid.uuid4()))
        return path.read_text()

    def acquire(self, task: TaskId, owner: str, *, timeout_s: float = 60) -> Path:
        """Wait until no other thread owns the task, and return its directory. Raises TimeoutError."""
        with self._changed:
            if not self._changed.wait_for(lambda: self._owned.get(task, owner) == owner, timeout_s):
                raise TimeoutError(f"{self._owned[task]} has not released the state directory of task {task}")
            self._owned[task] = owner
        return self.path / str(task)

    def release(self, task: TaskId) -> None:
        with self._changed:
            self._owned.pop(task, None)
            self._released_s[task] = time.monotonic()
            self._changed.notify_all()

    def delete_old(self, older_than_ms: int) -> None:
        """Delete the state of tasks that this instance has not owned for this long."""
        with self._changed:
            for directory in self.path.glob("[0-9]*_*[0-9]"):
                task = TaskId.parse(directory.name)
                idle_s = time.monotonic() - self._released_s.get(task, self._started_s)
                if task not in self._owned and idle_s * 1000 > older_than_ms:
                    shutil.rmtree(directory, ignore_errors=True)
                    self.progress.pop(task, None)

    def owned(self) -> list[TaskId]:
        """The tasks that are open."""
        with self._changed:
            return list(self._owned)

    def close(self) -> None:
        self._lock.close()
