"""Reports the records that replicas have truncated and set aside, and bounds the space of their files."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import trio

from ottla._common.storage_conditions import ConditionKind
from ottla._native import SetAsideRecords
from ottla._protocol.messages.describe_log_dirs import StorageCondition
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.observability.event_log import EventLog
from ottla.broker.repair.core.set_aside import SetAsideFile, files_to_delete
from ottla.broker.threads import in_thread

log = EventLog("repair")

LIMIT_KEY: Final = "ottla.log.dir.set.aside.max.bytes"
LIST_INTERVAL_S: Final = 60.0
"""How often a directory that has such files is listed, because an operator may delete them."""


class SetAsideFiles:
    """The files of one log directory."""

    def __init__(self, records: SetAsideRecords, log_dir: str, config: Callable[[], BrokerConfig]) -> None:
        self.log_dir = log_dir
        self.files: list[SetAsideFile] = []
        self._records, self._config = records, config
        self._changes = -1
        self._list_at_s = math.inf

    async def update(self) -> None:
        """List the files if they may have changed, and delete those beyond the limits."""
        changes = self._records.changes()
        if changes == self._changes and trio.current_time() < self._list_at_s:
            return
        self._changes = changes
        self._list_at_s = trio.current_time() + LIST_INTERVAL_S
        try:
            await self._list()
            await self._delete_excess()
        except OSError as error:
            log.error("set_aside_files_not_checked", log_dir=self.log_dir, reason=str(error))
            return
        if not self.files:
            self._list_at_s = math.inf

    async def _list(self) -> None:
        known = {file.path for file in self.files}
        self.files = sorted(map(SetAsideFile._make, await in_thread(self._records.files)))
        for file in self.files:
            if file.path not in known:
                emit = log.unlimited_warning if file.is_committed else log.info
                offsets = f"{file.first_offset}-{file.end_offset - 1}"
                emit("records_set_aside", topic=file.topic, partition=file.partition, offsets=offsets, file=file.path)

    async def _delete_excess(self) -> None:
        for file in files_to_delete(self.files, bytes_max=self._config().integer(LIMIT_KEY), wall_ms=wall_ms()):
            await in_thread(partial(self._records.remove, file.path))
            self.files.remove(file)
            emit = log.unlimited_warning if file.is_committed else log.info
            emit("set_aside_file_deleted", file=file.path, reason=f"its age, or {LIMIT_KEY}")

    def conditions(self) -> Iterator[StorageCondition]:
        for file in self.files:
            path = os.path.abspath(file.path)  # a relative path means nothing to a remote client
            yield StorageCondition(
                kind=ConditionKind.SET_ASIDE if file.is_committed else ConditionKind.TRUNCATED,
                topic=file.topic,
                partition_index=file.partition,
                first_offset=file.first_offset,
                end_offset=file.end_offset,
                time_ms=file.wall_ms,
                reason=f"kept in {path}",
                path=path,
            )
