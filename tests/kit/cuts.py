"""A power failure without root: the broker is killed, unsynced logs lose their tails, and the boot id changes."""

from __future__ import annotations

import os
from pathlib import Path

from ottla._common.platform import boot_id
from ottla.testing.broker import BrokerProcess

UNSYNCED = {"ottla.sync.enable": "false"}
"""As settings of a broker or of a topic."""


class Tails:
    """What is written to these partitions of a broker from now on. Their topics must not be synced."""

    def __init__(self, broker: BrokerProcess, *partitions: str) -> None:
        self._broker, self._partitions = broker, partitions
        self._sizes = {path: path.stat().st_size for path in self._segments()}

    def _segments(self) -> list[Path]:
        return [path for partition in self._partitions for path in (self._broker.data_dir / partition).glob("*.log")]

    def lose(self) -> None:
        """Kill the broker, unless it is dead already, and leave its directory as after a reboot."""
        if self._broker.is_running:
            self._broker.kill()
        for path in self._segments():
            os.truncate(path, self._sizes.get(path, 0))
        for path in (self._broker.data_dir / ".boot-id", self._broker.data_dir / "last-registration"):
            if path.exists():
                path.write_text(path.read_text().replace(boot_id(), "an earlier boot"))
