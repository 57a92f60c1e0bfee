"""Wires share partitions (KIP-932): the share coordinator, fetches, dead letters, and their APIs."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from ottla._native import DataPlane
from ottla._protocol.versions import ApiKey
from ottla.broker.batching import RequestBatch
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.network.handlers import Handlers
from ottla.broker.observability.metrics import Family
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.share.coordinator import ShareCoordinator
from ottla.broker.share.dead_letters import DeadLetters
from ottla.broker.share.deliveries import Deliveries
from ottla.broker.share.fetches import ShareFetches
from ottla.broker.share.metrics import ShareCounters, delivery_families, share_families
from ottla.broker.share.routing import ShareStateRouter
from ottla.broker.share.runtime import SharePartitions
from ottla.broker.share.settings import ShareSettingsTable


class Share:
    def __init__(
        self,
        handlers: Handlers,
        plane: DataPlane,
        metadata: MetadataPublisher,
        controller: ControllerChannel,
        peers: BrokerPeers,
        *,
        request_batch: RequestBatch,
        leaders: PartitionLeaders,
        disk_threads: Sequence[trio.CapacityLimiter],
    ) -> None:
        def image() -> MetadataImage:
            return metadata.image

        self.coordinator = ShareCoordinator(
            plane,
            node_id=metadata.node_id,
            image=image,
            create_topics=controller.handle,
            config=metadata.config,
            is_alone=lambda: controller.is_alone(metadata.image),
        )
        self.states = ShareStateRouter(self.coordinator, peers, node_id=metadata.node_id)
        self.partitions = SharePartitions(
            plane, self.states, node_id=metadata.node_id, image=image, request_batch=request_batch
        )
        self._counters = ShareCounters()
        self._settings = ShareSettingsTable(metadata.config, image)
        self.fetches = ShareFetches(
            self.partitions,
            settings=self._settings,
            disk_threads=disk_threads,
            sessions_max=metadata.config.integer("group.share.max.share.sessions"),
            fetch_bytes_max=metadata.config.integer("fetch.max.bytes"),
            counters=self._counters,
        )
        self._dead_letters = DeadLetters(
            leaders,
            self._settings,
            image=image,
            config=lambda: metadata.broker_config,
            create_topics=controller.handle,
            counters=self._counters,
        )
        self.deliveries = Deliveries(self.partitions, self._settings, peers, node_id=metadata.node_id, image=image)
        self.partitions.write_letters = self._dead_letters.write

        @handlers.register(ApiKey.SHARE_FETCH, ApiKey.SHARE_ACKNOWLEDGE)
        def share_fetch_api() -> object:
            from ottla.broker.share.api import ShareFetchApi

            return ShareFetchApi(metadata, self.fetches, self.partitions)

        @handlers.register(
            ApiKey.INITIALIZE_SHARE_GROUP_STATE,
            ApiKey.READ_SHARE_GROUP_STATE,
            ApiKey.WRITE_SHARE_GROUP_STATE,
            ApiKey.DELETE_SHARE_GROUP_STATE,
            ApiKey.READ_SHARE_GROUP_STATE_SUMMARY,
        )
        def share_state_api() -> object:
            from ottla.broker.share.state_api import ShareStateApi

            return ShareStateApi(self.coordinator, self.deliveries)

    def on_published(self, published: Published) -> None:
        """Apply new metadata. The partitions depend on the coordinator and the settings, so those come first."""
        for part in (self.coordinator, self._settings, self.partitions, self._dead_letters):
            part.on_published(published)
        self.fetches.fetch_bytes_max = published.config.integer("fetch.max.bytes")

    async def start(self, services: trio.Nursery) -> None:
        await services.start(self.coordinator.run)
        await services.start(self.partitions.run)

    async def families(self) -> list[Family]:
        totals = share_families(
            self._counters,
            sessions=len(self.fetches.sessions),
            partitions=len(self.partitions),
            held_records=self.partitions.held_record_count(),
            discarded_records=self.partitions.discarded_records,
        )
        return [*totals, *delivery_families(await self.deliveries.exported())]
