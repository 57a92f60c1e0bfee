"""Wires replication: the roles of partitions, ISR changes, the links of fetchers, and the offset and mirror APIs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio

from ottla._native import DataPlane, Partition
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.handlers import Handlers
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.replication.links import connect_fetchers
from ottla.broker.replication.log_reports import LogReporter
from ottla.broker.replication.manager import ReplicaManager
from ottla.broker.replication.runtime import IsrChanges
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.storage.data_dirs import DataDirs
from ottla.broker.storage.directories import OfflineReplicas
from ottla.broker.storage.partition_inventory import PartitionInventory

if TYPE_CHECKING:
    from ottla.broker.security.node_credentials import NodeCredentials


class Replication:
    def __init__(
        self,
        handlers: Handlers,
        plane: DataPlane,
        metadata: MetadataPublisher,
        controller: ControllerChannel,
        peers: BrokerPeers,
        *,
        broker_epoch: Callable[[], int],
        credentials: NodeCredentials | None,
        dirs: DataDirs,
        inventory: PartitionInventory,
        disk_threads: Sequence[trio.CapacityLimiter],
        on_not_opened: Callable[[bytes, int, bool], None],
        is_repair_stuck: Callable[[Partition], bool],
    ) -> None:
        node_id = metadata.node_id
        was_clean = all(log_dir["was_clean"] for log_dir in plane.log_dirs())
        offline = OfflineReplicas(node_id, dirs, inventory)
        self.manager = ReplicaManager(
            plane, metadata, inventory=inventory, offline=offline, was_clean=was_clean, on_not_opened=on_not_opened
        )
        self.leaders = PartitionLeaders(
            plane,
            peers,
            node_id=node_id,
            image=lambda: metadata.image,
            config=lambda: metadata.broker_config,
            disk_threads=disk_threads,
        )
        self.figures: dict[int, Callable[[Partition], Awaitable[int]]] = {}
        """See `OffsetApi.figures`."""
        isr_changes = IsrChanges(
            plane,
            controller,
            node_id=node_id,
            broker_epoch=broker_epoch,
            image=lambda: metadata.image,
            config=lambda: metadata.broker_config,
        )
        self.log_reporter = LogReporter(
            plane, metadata, controller, broker_epoch=broker_epoch, is_repair_stuck=is_repair_stuck
        )
        if credentials is not None:
            credentials.config = lambda: metadata.broker_config
        connect = partial(connect_fetchers, plane, plane.delegate_links(), credentials, dirs.cluster_id)
        self._tasks: list[Callable[[], Awaitable[None]]] = [isr_changes.run, self.log_reporter.run, connect]

        @handlers.register(ApiKey.LIST_OFFSETS, ApiKey.OFFSET_FOR_LEADER_EPOCH)
        def offset_api() -> object:
            from ottla.broker.replication.api import OffsetApi

            return OffsetApi(metadata, plane, disk_threads, self.figures)

        self._mirror_appends: dict[tuple[str, int], list[trio.Event]] = {}

        @handlers.register(
            ApiKey.CREATE_MIRROR_TOPICS,
            ApiKey.APPEND_MIRROR_BATCHES,
            ApiKey.ALTER_MIRROR_STATE,
            ApiKey.PROMOTE_MIRROR_TOPICS,
            ApiKey.DESCRIBE_MIRRORS,
        )
        def mirror_api() -> object:
            from ottla.broker.replication.mirror_api import MirrorApi

            return MirrorApi(metadata, controller, plane, disk_threads, self._mirror_appends)

    def on_high_watermark(self, topic: str, partition: int) -> None:
        """Handle a change of a watched partition's high watermark."""
        self.leaders.on_high_watermark(topic, partition)
        for moved in self._mirror_appends.get((topic, partition), ()):
            moved.set()

    def start(self, services: trio.Nursery) -> None:
        """Start proposing ISR changes, reporting logs and connecting fetchers, after the broker is unfenced."""
        for task in self._tasks:
            services.start_soon(task)
