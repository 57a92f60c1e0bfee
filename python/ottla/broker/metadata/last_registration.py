"""Whether this broker still has all that it acknowledged when it last ran.

A broker that ended in order says so when it registers: its replicas may lead again. So may those of a process that was
killed, as long as the machine has run on: what is acknowledged was written to files before, and the kernel keeps that.
Only a machine that went down takes it along, and then the broker says nothing.
"""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path
from typing import Final

FILE: Final = "last-registration"
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class LastRegistration:
    """The broker epoch of the last run, in a file beside the metadata. Methods touch the disk."""

    def __init__(self, directory: str) -> None:
        self.broker_epoch = -1
        """Of this run, once `write` was told."""
        self._path = Path(directory) / FILE

    def read(self) -> int:
        """Return the epoch if nothing was lost since; -1 otherwise."""
        try:
            found = json.loads(self._path.read_text())
            epoch, is_clean, boot_id = found["broker_epoch"], found["is_clean"], found["boot_id"]
        except (OSError, ValueError, KeyError, TypeError):
            return -1
        return int(epoch) if is_clean or (boot_id and boot_id == _boot_id()) else -1

    def write(self, broker_epoch: int, *, is_clean: bool) -> None:
        """Remember the epoch. Args: is_clean: Everything is synced, and nothing will be written any more."""
        self.broker_epoch = broker_epoch
        text = json.dumps({"broker_epoch": broker_epoch, "is_clean": is_clean, "boot_id": _boot_id()})
        beside = self._path.with_suffix(".tmp")
        with contextlib.suppress(OSError):  # without it the broker has to fetch more when it comes back
            with beside.open("w") as file:
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
            beside.replace(self._path)

    def end(self) -> None:
        """The broker has stopped in order."""
        if self.broker_epoch >= 0:
            self.write(self.broker_epoch, is_clean=True)


def _boot_id() -> str:
    """Changes when the machine starts; "" where the system does not say."""
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return ""
