"""The other brokers, for everything in this one that asks them or is asked for them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import trio

from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.liveness import Liveness
from ottla.broker.replication.runtime import IsrChanges
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.security.listener_security import inter_broker_security
from ottla.broker.security.node_credentials import NodeCredentials, connect_fetchers
from ottla.broker.share.routing import ShareStatesEverywhere
from ottla.broker.transactions.routing import MarkersEverywhere, PartitionsOfTransactions

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.metadata.runtime import Published
    from ottla.broker.network.context import Controller
    from ottla.broker.share.coordinator import ShareCoordinator
    from ottla.broker.transactions.markers import TransactionMarkers
    from ottla.broker.transactions.runtime import TransactionCoordinator


class Neighbours:
    """Connections to the other brokers, and what stands for this broker's own parts where those are asked."""

    def __init__(
        self,
        plane: DataPlane,
        controller: Controller,
        *,
        node_id: int,
        broker_epoch: Callable[[], int],
        image: Callable[[], MetadataImage],
        config: BrokerConfig,
        credentials: NodeCredentials | None,
    ) -> None:
        self._node_id = node_id
        self._image = image
        self.peers = BrokerPeers(image, listener_name=inter_broker_security(config).name, credentials=credentials)
        self.liveness = Liveness(self.peers)
        self._connect_fetchers = None
        if credentials is not None:
            self._connect_fetchers = partial(connect_fetchers, plane, plane.delegate_links(), credentials)
        self.isr_changes = IsrChanges(plane, controller, node_id=node_id, broker_epoch=broker_epoch, image=image)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep connections, and have ISRs changed, until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self.peers.run)
            await nursery.start(self.liveness.run)
            nursery.start_soon(self.isr_changes.run)
            if self._connect_fetchers is not None:
                nursery.start_soon(self._connect_fetchers)
            task_status.started()

    def on_published(self, published: Published) -> None:
        if published.delta.changed_brokers:
            self.liveness.on_image(published.image)
            self.peers.on_brokers_changed()

    def markers(self, here: TransactionMarkers) -> MarkersEverywhere:
        return MarkersEverywhere(here, self.peers, node_id=self._node_id, image=self._image)

    def partitions_of(self, here: TransactionCoordinator) -> PartitionsOfTransactions:
        return PartitionsOfTransactions(here, self.peers, node_id=self._node_id)

    def share_states(self, here: ShareCoordinator) -> ShareStatesEverywhere:
        return ShareStatesEverywhere(here, self.peers, node_id=self._node_id)
