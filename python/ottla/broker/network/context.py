"""What a handler is given: the request's circumstances and the parts of the broker it may use."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

import trio

from ottla._auth.acl import Operation, ResourceType
from ottla._protocol.versions import ApiKey
from ottla.broker.security.forwarding import Requester

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.config.endpoints import Endpoint
    from ottla.broker.coordinator.core.shard import Instant
    from ottla.broker.groups.heartbeat_cache import Beating
    from ottla.broker.groups.share.runtime import ShareGroups
    from ottla.broker.metadata.core.image import PartitionRegistration
    from ottla.broker.metadata.liveness import Liveness
    from ottla.broker.metadata.runtime import MetadataPublisher
    from ottla.broker.network.connection import Connection
    from ottla.broker.observability.metrics import Metrics
    from ottla.broker.security.client_quotas import ClientQuotas
    from ottla.broker.security.runtime import AccessControl
    from ottla.broker.share.coordinator import ShareCoordinator
    from ottla.broker.share.fetches import ShareFetches
    from ottla.broker.share.runtime import SharePartitions
    from ottla.broker.storage.log_moves import LogMoves
    from ottla.broker.transactions.markers import TransactionMarkers
    from ottla.broker.transactions.producer_ids import ProducerIds
    from ottla.broker.transactions.runtime import TransactionCoordinator
    from ottla.broker.transactions.verifier import AddPartitions


class Controller(Protocol):
    """Where requests that change metadata are decided (`controller_runtime`)."""

    async def handle(self, request: Any) -> Any:
        """Return the response to a request of the admin APIs, once what it rests on is committed and applied here.

        Raises: KafkaError with NOT_CONTROLLER.
        """


@dataclass(slots=True, kw_only=True)
class Broker:
    """The parts of a running broker."""

    node_id: int
    cluster_id: str
    plane: DataPlane
    log_dirs: Sequence[str]
    """In the data plane's order."""
    offline_log_dirs: Collection[str]
    """Those that could not be used when the broker started."""
    disk_threads: Sequence[trio.CapacityLimiter]
    """Threads for reading in each log directory: where one disk stalls, the others have theirs."""
    space_threads: Sequence[trio.CapacityLimiter]
    """A thread for asking each of them how full it is, which waits for nobody who reads there."""
    metadata: MetadataPublisher
    access: AccessControl
    quotas: ClientQuotas
    controller: Controller
    controller_id: Callable[[], int]
    """The active controller; -1 if none is known."""
    liveness: Liveness | None = None
    """None for a lone broker."""
    log_moves: LogMoves
    coordinator: Any
    producer_ids: ProducerIds
    transactions: TransactionCoordinator
    add_partitions: AddPartitions
    """Asks the coordinator of a transaction, wherever it is."""
    transaction_markers: TransactionMarkers
    share_coordinator: ShareCoordinator
    share_groups: ShareGroups
    share_partitions: SharePartitions
    share_fetches: ShareFetches
    metrics: Metrics
    listeners: dict[str, Endpoint]
    """What is listened on, by listener name, with the ports that were bound."""
    advertised: dict[str, Endpoint]
    """What clients of a listener are told to connect to; a listener without entry, or one without host or port, tells
    them what they connected to."""


@dataclass(slots=True)
class RequestContext:
    """One request that Python owes."""

    broker: Broker
    connection: Connection
    api: ApiKey
    version: int
    client_id: str | None
    now: Instant
    """When it came to its turn."""
    throttle_ms: int = 0
    """How long the client is to wait before it asks again."""
    stands: Beating | None = None
    """Whose heartbeat it is, where the data plane may answer the next ones that are like it."""

    def requester(self) -> Requester:
        """The client, for authorization."""
        client = self.connection
        return Requester(principal=client.principal, host=client.peer[0], api=self.api, version=self.version)

    def may_describe(self, topic: str) -> bool:
        """Whether the client may learn of a topic that it has not named."""
        return self._may(Operation.DESCRIBE, topic)

    def may_read(self, topic_id: uuid.UUID | None) -> bool:
        """Whether the client may take records of a topic of its share session. True for an unknown topic."""
        topic = None if topic_id is None else self.broker.metadata.image.topics.get(topic_id)
        return topic is None or self._may(Operation.READ, topic.name)

    def _may(self, operation: Operation, topic: str) -> bool:
        authorizer, client = self.broker.access.authorizer, self.connection
        if authorizer is None:
            return True
        return authorizer.decide(client.principal, client.peer[0], operation, ResourceType.TOPIC, topic).is_allowed

    def endpoint_of(self, broker_id: int, *, may_be_fenced: bool = False) -> tuple[str, int] | None:
        """The address at which this client reaches a broker; None: it is not there, or not for clients like this."""
        if broker_id == self.broker.node_id:
            return self.advertised_endpoint()
        registration = self.broker.metadata.image.brokers.get(broker_id)
        if registration is None or (registration.fenced and not may_be_fenced):
            return None
        name = self.connection.listener_name
        return next(((e.host, e.port) for e in registration.end_points if e.name == name), None)

    def offline_replicas(self, partition: PartitionRegistration, *, is_away: bool) -> tuple[int, ...]:
        """The replicas that nobody reaches. Args: is_away: This broker's is in a log directory that is not online."""
        own, image = self.broker.node_id, self.broker.metadata.image
        return tuple(
            replica
            for replica in partition.replicas
            if (is_away if replica == own else not image.is_online(partition, replica))
        )

    def advertised_endpoint(self) -> tuple[str, int]:
        """The address at which this client reaches the broker."""
        endpoint = self.broker.advertised.get(self.connection.listener_name)
        host, port = self.connection.local
        return (host, port) if endpoint is None else (endpoint.host or host, endpoint.port or port)
