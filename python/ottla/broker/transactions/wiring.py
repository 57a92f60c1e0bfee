"""Wires transactions: the coordinator, markers, verification of transactional writes, and their APIs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from ottla._native import DataPlane
from ottla._protocol.versions import ApiKey
from ottla.broker.batching import RequestBatch
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.mirrors import producer_id_min
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.network.handlers import Handlers
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.transactions.markers import TransactionMarkers
from ottla.broker.transactions.producer_ids import ProducerIds
from ottla.broker.transactions.routing import AddPartitionsRouter, MarkerRouter
from ottla.broker.transactions.runtime import TransactionCoordinator
from ottla.broker.transactions.verifier import AddPartitions, TransactionVerifier


class Transactions:
    def __init__(
        self,
        handlers: Handlers,
        plane: DataPlane,
        metadata: MetadataPublisher,
        controller: ControllerChannel,
        peers: BrokerPeers,
        *,
        groups: GroupCoordinator,
        allocate_producer_ids: Callable[[], Awaitable[range]],
        request_batch: RequestBatch,
        verify_with: AddPartitions | None = None,
    ) -> None:
        """Register the APIs. In tests, `verify_with` verifies transactional writes instead of the coordinator."""

        def image() -> MetadataImage:
            return metadata.image

        producer_ids = ProducerIds(allocate_producer_ids, lambda: producer_id_min(metadata.committed_configs))
        self.markers = TransactionMarkers(plane, groups.runtime.end_transaction)
        router = MarkerRouter(self.markers, peers, node_id=metadata.node_id, image=image)
        self.coordinator = coordinator = TransactionCoordinator(
            plane,
            router,
            producer_ids,
            node_id=metadata.node_id,
            image=image,
            create_topics=controller.handle,
            config=metadata.config,
            is_alone=lambda: controller.is_alone(metadata.image),
            request_batch=request_batch,
        )
        self.verifier = TransactionVerifier(
            plane,
            None if verify_with else coordinator,
            verify_with or AddPartitionsRouter(coordinator.topic, peers, node_id=metadata.node_id),
            config=lambda: metadata.broker_config,
        )

        @handlers.register(
            ApiKey.ADD_PARTITIONS_TO_TXN,
            ApiKey.ADD_OFFSETS_TO_TXN,
            ApiKey.END_TXN,
            ApiKey.DESCRIBE_TRANSACTIONS,
            ApiKey.LIST_TRANSACTIONS,
        )
        def transaction_api() -> object:
            from ottla.broker.transactions.api import TransactionApi

            return TransactionApi(metadata, groups, coordinator)

        @handlers.register(ApiKey.WRITE_TXN_MARKERS, ApiKey.DESCRIBE_PRODUCERS)
        def marker_api() -> object:
            from ottla.broker.transactions.markers_api import MarkerApi

            return MarkerApi(metadata, self.markers, plane)

        @handlers.register(ApiKey.TXN_OFFSET_COMMIT)
        def txn_offset_api() -> object:
            from ottla.broker.transactions.offsets_api import TxnOffsetApi

            return TxnOffsetApi(metadata, groups, self.verifier)

        @handlers.register(ApiKey.INIT_PRODUCER_ID)
        def producer_id_api() -> object:
            from ottla.broker.transactions.producer_ids_api import ProducerIdApi

            return ProducerIdApi(coordinator, producer_ids)

    def on_published(self, published: Published) -> None:
        self.coordinator.on_published(published)
        self.markers.on_published(published)
        self.verifier.configure(published.config)

    async def start(self, services: trio.Nursery) -> None:
        services.start_soon(self.markers.run)
        await services.start(self.coordinator.run)
        await services.start(self.verifier.run)
