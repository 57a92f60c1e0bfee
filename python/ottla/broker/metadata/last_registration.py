"""Whether this broker still has all that it acknowledged when it last ran.

A broker that ended in order says so when it registers: its replicas may lead again. So may those of a process that was
killed, as long as the machine has run on: what is acknowledged was written to files before, and the kernel keeps that.
A machine that went down takes it along, and so may a sync that failed. After either the broker says nothing.

The file names incarnations, because a broker knows its incarnation before it registers. It may be killed before it
learns its epoch.
"""

from __future__ import annotations

import contextlib
import json
import os
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ottla.broker.metadata.core.image import BrokerRegistration

if TYPE_CHECKING:
    from ottla._native._types import LogDirInfo

FILE: Final = "last-registration"
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class LastRegistration:
    """The runs of which nothing is lost, in a file beside the metadata. Methods touch the disk."""

    def __init__(self, directory: str | None) -> None:
        """Args: directory: None for a single broker, which has no other replica to yield to and keeps no file."""
        self.has_opened_logs = False
        """A stop syncs only logs that are open, and a killed run may have left others unsynced."""
        self._incarnation_ids: list[str] = []
        self._path = None if directory is None else Path(directory) / FILE

    def begin(
        self, incarnation_id: uuid.UUID, registered: BrokerRegistration | None, log_dirs: Sequence[LogDirInfo]
    ) -> int:
        """Note a run before it registers. Returns the epoch of `registered` if nothing was lost since; -1 otherwise.

        Args:
            registered: What the controller has of this broker.
            log_dirs: As the start found them. One that hung at the stop lacks the marker of a clean stop.
        """
        self._incarnation_ids, previous_epoch = [str(incarnation_id)], -1
        if registered is not None and self._has_all_of(registered, log_dirs):
            self._incarnation_ids.append(str(registered.incarnation_id))  # this run may never register
            previous_epoch = registered.broker_epoch
        self._write(is_clean=False)
        return previous_epoch

    def end(self) -> None:
        """The broker has stopped in order: everything is synced, and nothing will be written any more."""
        if self.has_opened_logs:
            self._write(is_clean=True)

    def _has_all_of(self, registered: BrokerRegistration, log_dirs: Sequence[LogDirInfo]) -> bool:
        if self._path is None or any(log_dir["had_failed_logs"] for log_dir in log_dirs):
            return False
        were_logs_closed = all(log_dir["was_clean"] for log_dir in log_dirs)
        try:
            found = json.loads(self._path.read_text())
            if not ((found["is_clean"] and were_logs_closed) or (found["boot_id"] and found["boot_id"] == _boot_id())):
                return False
            if "broker_epoch" in found:  # as earlier releases wrote it
                return bool(found["broker_epoch"] == registered.broker_epoch)
            return str(registered.incarnation_id) in found["incarnation_ids"]
        except (OSError, ValueError, KeyError, TypeError):
            return False

    def _write(self, *, is_clean: bool) -> None:
        if self._path is None:
            return
        text = json.dumps({"incarnation_ids": self._incarnation_ids, "is_clean": is_clean, "boot_id": _boot_id()})
        beside = self._path.with_suffix(".tmp")
        with contextlib.suppress(OSError):  # without it the broker has to fetch more when it comes back
            with beside.open("w") as file:
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
            beside.replace(self._path)


def _boot_id() -> str:
    """Changes when the machine starts; "" where the system does not say."""
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return ""
