"""Snapshots of task state, in a directory or an object store that all instances share.

A host without local state for a task starts from the latest snapshot, and restores only the changelog records after it.
"""

from __future__ import annotations

import logging
import shutil
import sqlite3
import time
import uuid
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ottla._common.extras import needs_extra
from ottla._common.files import sync_path
from ottla.streams.runtime.disk import FILE_NAME
from ottla.streams.runtime.layout import TaskId

if TYPE_CHECKING:
    from ottla._objects.cloud import CloudStore

logger = logging.getLogger("ottla.streams")
SUFFIX: Final = ".snapshot"
"""Marks temporary files in a task's directory while a snapshot is uploaded or downloaded."""


class Snapshots:
    """Takes snapshots one at a time in a background thread, while the tasks continue."""

    def __init__(self, location: str, application_id: str, *, interval_ms: int) -> None:
        """`location` is a directory, an `obstore` URL such as s3://bucket/folder, or "" to disable snapshots.

        Raises ValueError for an unsupported URL.
        """
        self._interval_s = interval_ms / 1000
        self._root = f"{location.removesuffix('/')}/{application_id}".removeprefix("file://")
        self._store: CloudStore | None = None
        if "://" in self._root:
            with needs_extra("snapshots", "a URL in state.snapshot.dir"):
                from ottla._objects.cloud import CloudStore
            try:
                self._store = CloudStore(self._root, timeout_s=600, options={})  # the timeout covers a whole download
            except ValueError as error:
                raise ValueError(f"state.snapshot.dir must be a directory or an object store URL: {error}") from error
        self._started_s = time.monotonic()
        self._taken_s: dict[TaskId, float] = {}
        self._copying: dict[TaskId, Future[None]] = {}
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="ottla-streams-snapshots") if location else None

    def fetch(self, task: TaskId, directory: Path) -> bool:
        """Replace a task's state file with the latest snapshot. Returns whether a usable one exists."""
        if self._thread is None:
            return False
        target = directory / FILE_NAME
        partial = directory / f"{uuid.uuid4()}{SUFFIX}"
        directory.mkdir(parents=True, exist_ok=True)
        try:
            if self._store is None:
                shutil.copyfile(f"{self._root}/{task}.db", partial)
            else:
                chunks = self._store.native.get(f"{task}.db")
                with partial.open("wb") as file:
                    file.writelines(chunks)
            with closing(sqlite3.connect(partial)) as copy:
                if (verdict := copy.execute("PRAGMA quick_check(1)").fetchone()[0]) != "ok":
                    raise sqlite3.DatabaseError(verdict)
        except FileNotFoundError:
            return False
        except Exception as error:  # a snapshot is optional: restore from the changelogs instead
            logger.warning("the snapshot of task %s cannot be read: %s", task, error)
            partial.unlink(missing_ok=True)
            return False
        for path in directory.glob(f"{FILE_NAME}*"):
            path.unlink()
        sync_path(partial)  # its changelog offsets must not survive a power failure without its rows
        partial.rename(target)
        return True

    def on_commit(self, task: TaskId, directory: Path) -> None:
        """Start a snapshot if the last one is older than the interval."""
        if self._thread is None or time.monotonic() - self._taken_s.get(task, self._started_s) < self._interval_s:
            return
        if (before := self._copying.get(task)) is None or before.done():
            self._taken_s[task] = time.monotonic()
            self._copying[task] = self._thread.submit(self._copy, task, directory)

    def _copy(self, task: TaskId, directory: Path) -> None:
        copy = directory / f"{uuid.uuid4()}{SUFFIX}"
        try:
            with closing(sqlite3.connect(directory / FILE_NAME)) as connection:
                connection.execute("VACUUM INTO ?", (str(copy),))
            self._put(copy, f"{task}.db")
        except Exception as error:
            logger.warning("the snapshot of task %s cannot be written: %s", task, error)
        finally:
            copy.unlink(missing_ok=True)

    def _put(self, source: Path, name: str) -> None:
        """Publish a snapshot atomically, so that no reader sees a partial file."""
        if self._store is not None:
            self._store.native.put(name, source)  # streamed, in parts
            return
        partial = Path(self._root, f"{name}.{uuid.uuid4()}")
        partial.parent.mkdir(parents=True, exist_ok=True)
        try:
            shutil.copyfile(source, partial)
            sync_path(partial)
            partial.rename(partial.with_name(name))
        finally:
            partial.unlink(missing_ok=True)

    def close(self) -> None:
        if self._thread is not None:
            self._thread.shutdown(cancel_futures=True)
