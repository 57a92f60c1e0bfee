"""Registers FindCoordinator."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ottla._protocol.versions import ApiKey
from ottla.broker.coordinator.coordinated_topic import TopicCoordinator
from ottla.broker.metadata.endpoints import BrokerEndpoints
from ottla.broker.network.handlers import Handlers


def register_find_coordinator(
    handlers: Handlers,
    endpoints: BrokerEndpoints,
    coordinators: Sequence[TopicCoordinator],
    is_share_key: Callable[[str], bool],
) -> None:
    """Register the API. `coordinators` is indexed by key type: groups, transactions, share partitions."""

    @handlers.register(ApiKey.FIND_COORDINATOR)
    def find_coordinator_api() -> object:
        from ottla.broker.coordinator.api import FindCoordinatorApi

        return FindCoordinatorApi(endpoints.metadata, endpoints, coordinators, is_share_key)
