"""Wires the repair of corrupt replicas, the API that serves their copies, and the files of set-aside records."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import trio

from ottla._native import DataPlane, SetAsideRecords
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.handlers import Handlers
from ottla.broker.observability.metrics import Family
from ottla.broker.repair.api import ReplicaApi
from ottla.broker.repair.rejected import RejectedBatches
from ottla.broker.repair.runtime import Repairs
from ottla.broker.repair.set_aside import SetAsideFiles
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.storage.wiring import Storage

CHECK_S: Final = 1.0


class ReplicaRepair:
    def __init__(
        self, handlers: Handlers, plane: DataPlane, metadata: MetadataPublisher, peers: BrokerPeers, storage: Storage
    ) -> None:
        self.repairs = Repairs(plane, metadata, peers, storage.report, storage.disk_threads)
        self._rejected = RejectedBatches(plane, metadata, peers)
        self._set_aside = [
            SetAsideFiles(SetAsideRecords(plane, index), str(info["path"]), lambda: metadata.broker_config)
            for index, info in enumerate(plane.log_dirs())
        ]
        storage.on_corruption_changed.append(self.repairs.on_corruption_changed)
        storage.report.sources += [self.repairs.conditions, *(files.conditions for files in self._set_aside)]

        @handlers.register(ApiKey.READ_REPLICA)
        def replica_api() -> object:
            return ReplicaApi(metadata, plane, storage.disk_threads)

    def start(self, services: trio.Nursery) -> None:
        """Start once the broker can send requests to its peers."""
        services.start_soon(self.repairs.run)
        # Each has its own task, because a leader or a disk may stall.
        for check in (self._rejected.report, *(files.update for files in self._set_aside)):
            services.start_soon(_repeat, check)

    def families(self) -> Iterator[Family]:
        copied = Family("ottla_repair_copied_bytes_total", "counter", "Bytes that repairs read from other replicas.")
        kept = Family("ottla_log_dir_set_aside_bytes", "gauge", "Bytes in the files of truncated records.")
        for files in self._set_aside:
            kept.add(sum(file.size_bytes for file in files.files), {"log_dir": files.log_dir})
        yield from (copied.add(self.repairs.copied_bytes), kept)


async def _repeat(check: Callable[[], Awaitable[None]]) -> None:
    while True:
        await check()
        await trio.sleep(CHECK_S)
