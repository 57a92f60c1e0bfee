"""Detects whether this broker may have lost acknowledged records since its previous run.

After a clean shutdown, the broker registers with its previous broker epoch, so its replicas may lead again. The same
holds for a killed process if the host did not reboot: acknowledged records were written to files, and the page cache
keeps them. A host crash or a failed fsync can lose them. After either, the broker registers without a previous epoch.

The file stores incarnation ids, because a broker knows its incarnation id before it registers, and may be killed before
it learns its epoch.
"""

from __future__ import annotations

import contextlib
import json
import os
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ottla._common.platform import boot_id as _boot_id
from ottla.broker.metadata.core.image import BrokerRegistration

if TYPE_CHECKING:
    from ottla._native._types import LogDirInfo

FILE: Final = "last-registration"


class LastRegistration:
    """A file in the metadata directory that lists the incarnations whose data is intact. Methods block on disk I/O."""

    def __init__(self, directory: str | None) -> None:
        """Use the file in `directory`. Pass None for a single broker, which has no other replicas and needs no file."""
        self.has_opened_logs = False
        """Whether this run opened the logs. If not, shutdown is unclean: a killed run's writes may be unsynced."""
        self._incarnation_ids: list[str] = []
        self._path = None if directory is None else Path(directory) / FILE

    def begin(
        self, incarnation_id: uuid.UUID, registered: BrokerRegistration | None, log_dirs: Sequence[LogDirInfo]
    ) -> int:
        """Record this run before it registers, and return the previous broker epoch, or -1 if records may be lost.

        Args:
            incarnation_id: The id of this run.
            registered: This broker's current registration in the metadata.
            log_dirs: The log directories at startup. One that hung during shutdown has no clean shutdown marker.
        """
        self._incarnation_ids, previous_epoch = [str(incarnation_id)], -1
        if registered is not None and self._is_intact(registered, log_dirs):
            # Also keep the incarnation id of the previous registration, in case this process exits before it registers.
            self._incarnation_ids.append(str(registered.incarnation_id))
            previous_epoch = registered.broker_epoch
        self._write(is_clean=False)
        return previous_epoch

    def end(self) -> None:
        """Record a clean shutdown. Call this after everything is synced and all writes have ended."""
        if self.has_opened_logs and self._is_own_file():
            self._write(is_clean=True)

    def _is_own_file(self) -> bool:
        """Return whether the file is the one that `begin` wrote. The disk may have been unmounted or swapped since."""
        try:
            return self._path is not None and any(own in self._path.read_text() for own in self._incarnation_ids)
        except (OSError, ValueError):
            return False

    def _is_intact(self, registered: BrokerRegistration, log_dirs: Sequence[LogDirInfo]) -> bool:
        if self._path is None or any(log_dir["had_failed_logs"] for log_dir in log_dirs):
            return False
        were_logs_closed = all(log_dir["was_clean"] for log_dir in log_dirs)
        try:
            found = json.loads(self._path.read_text())
            if not ((found["is_clean"] and were_logs_closed) or (found["boot_id"] and found["boot_id"] == _boot_id())):
                return False
            if "broker_epoch" in found:  # the file was written by `record_clean_shutdown`
                return bool(found["broker_epoch"] == registered.broker_epoch)
            return str(registered.incarnation_id) in found["incarnation_ids"]
        except (OSError, ValueError, KeyError, TypeError):
            return False

    def _write(self, *, is_clean: bool) -> None:
        if self._path is None:
            return
        content = {"incarnation_ids": self._incarnation_ids, "is_clean": is_clean, "boot_id": _boot_id()}
        # Failure is safe: without the file, the next startup counts as unclean, and the broker only fetches more.
        with contextlib.suppress(OSError):
            _replace(self._path, content)


def record_clean_shutdown(directory: Path, broker_epoch: int) -> None:
    """Record that Apache Kafka shut down cleanly in this epoch. Blocking. May raise `OSError`."""
    _replace(directory / FILE, {"broker_epoch": broker_epoch, "is_clean": True, "boot_id": ""})


def _replace(path: Path, content: Mapping[str, object]) -> None:
    temporary = path.with_suffix(".tmp")
    with temporary.open("w") as file:
        json.dump(content, file)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
