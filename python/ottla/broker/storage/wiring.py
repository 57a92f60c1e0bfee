"""Wires the log directories: their maintenance, moves between them, and their APIs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from ottla._common.topics import METADATA_TOPIC
from ottla._native import DataPlane
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.metadata.core.history import first_producer_id
from ottla.broker.metadata.lifecycle import BrokerLifecycle
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.handlers import Handlers
from ottla.broker.storage.corruption import CorruptionWatch
from ottla.broker.storage.data_dirs import DataDirs, check_fork_id
from ottla.broker.storage.directories import DirectoryAssignments
from ottla.broker.storage.log_moves import LogMoves
from ottla.broker.storage.partition_inventory import PartitionInventory
from ottla.broker.storage.plane_lifecycle import journal_faults
from ottla.broker.storage.report import StorageReport
from ottla.broker.storage.runtime import MaintenanceSettings, maintain_logs
from ottla.broker.storage.scrub import Scrub
from ottla.broker.storage.strays import StrayCounts, check_owner, rename_strays
from ottla.broker.storage.unsynced import UnsyncedTopics
from ottla.broker.threads import in_thread

if TYPE_CHECKING:
    from ottla.broker.storage.api import BucketReport

DISK_THREADS: Final = 4
"""Threads per log directory for disk reads that Python starts."""


class Storage:
    def __init__(
        self,
        handlers: Handlers,
        plane: DataPlane,
        metadata: MetadataPublisher,
        lifecycle: BrokerLifecycle,
        dirs: DataDirs,
        *,
        on_log_start: Callable[[str, int], None],
    ) -> None:
        """Create the components and register their handlers.

        Args:
            on_log_start: Called with topic and partition when records were deleted from the start of a log.
        """
        self._plane, self._metadata, self._on_log_start = plane, metadata, on_log_start
        self._directory_ids = dirs.directory_ids
        self.bucket: BucketReport | None = None
        self.before_retention: Callable[[], Awaitable[None]] | None = None
        log_dirs = tuple(dirs.directory_ids)
        self.disk_threads = [trio.CapacityLimiter(DISK_THREADS) for _ in log_dirs]
        """By log directory, so that a stalled disk blocks only its own readers."""
        self.assignments = DirectoryAssignments(
            plane, lifecycle.assign_replicas_to_dirs, node_id=metadata.node_id, directory_ids=dirs.directory_ids
        )
        self.strays = StrayCounts(log_dirs)
        self.unsynced = UnsyncedTopics(metadata)
        self.report = StorageReport()
        self._corruption = CorruptionWatch(plane)
        self.on_corruption_changed = self._corruption.on_changed
        self.on_corruption_changed.append(self.assignments.on_corruption_changed)
        self._scrub = Scrub(plane, len(log_dirs), lambda: metadata.broker_config)
        self.report.scrub = self._scrub.progress
        self.report.sources += [self.unsynced.conditions, self._scrub.conditions]
        self.moves = LogMoves(
            plane, log_dirs, config=lambda: metadata.broker_config, on_moved=self.assignments.on_moved
        )

        @handlers.register(ApiKey.DELETE_RECORDS, ApiKey.DESCRIBE_LOG_DIRS, ApiKey.ALTER_REPLICA_LOG_DIRS)
        def log_api() -> object:
            from ottla.broker.storage.api import LogApi

            space_threads = [trio.CapacityLimiter(1) for _ in log_dirs]
            return LogApi(
                metadata,
                plane,
                self.moves,
                log_dirs,
                tuple(dirs.offline),
                self.disk_threads,
                space_threads,
                on_log_start,
                self.strays,
                self.report,
                self.bucket,
            )

    async def check_directories(self, inventory: PartitionInventory) -> None:
        """Reject log directories of another history or broker, and rename strays. Call it after the metadata replay.

        Raises:
            InvalidDataDirectory, OSError: A directory cannot be used.
        """
        plane, metadata = self._plane, self._metadata
        check_owner(self._directory_ids, metadata.node_id, metadata.committed_brokers)
        fork_id = first_producer_id(metadata.committed_configs)
        had = () if metadata.registration is None else metadata.registration.log_dirs
        added = {str(Path(path)) for path, directory_id in self._directory_ids.items() if directory_id not in had}

        def check() -> None:
            names = {Path(info["path"]): {name for name, _ in info["partitions"]} for info in plane.log_dirs()}
            check_fork_id({path: bool(topics - {METADATA_TOPIC}) for path, topics in names.items()}, fork_id)
            rename_strays(plane, metadata.topic, inventory, metadata.node_id, newly_added=added)

        await in_thread(check)
        for fault in journal_faults(plane, wall_ms()):
            self.report.record(fault)

    def start_maintenance(self, services: trio.Nursery, on_log_recovered: Callable[[str, int, int], None]) -> None:
        """Start retention, compaction, checkpoints, recovery and the scrub. See `maintain_logs`."""
        for index, log_dir in enumerate(self.strays.by_log_dir):
            services.start_soon(self.strays.run, log_dir)
            services.start_soon(self._scrub.run, index)
        services.start_soon(
            maintain_logs,
            self._plane,
            lambda: MaintenanceSettings.of(self._metadata.broker_config),
            self._on_log_start,
            on_log_recovered,
            self.assignments,
            self._corruption,
            self.before_retention,
        )
