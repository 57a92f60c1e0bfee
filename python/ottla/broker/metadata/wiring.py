"""Wires this broker's view of the cluster: its registration, the other brokers, and the APIs that describe them."""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping

import trio

from ottla._protocol.messages.api_versions import ApiVersion
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.config import ResourceType, dynamic_keys_without_effect
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.image import TopicImage
from ottla.broker.metadata.core.readiness import lagging_replicas
from ottla.broker.metadata.core.records import Endpoint as RegisteredEndpoint
from ottla.broker.metadata.endpoints import BrokerEndpoints
from ottla.broker.metadata.isolation import watch_isolation
from ottla.broker.metadata.lifecycle import BrokerLifecycle
from ottla.broker.metadata.liveness import Liveness
from ottla.broker.metadata.metrics import controller_families, count_changes, image_families, replication_families
from ottla.broker.metadata.mirror_metrics import mirror_families
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.network.handlers import Handlers
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.metrics import Family
from ottla.broker.rpc.broker_peers import BrokerPeers

log = EventLog("metadata")


class Metadata:
    def __init__(
        self,
        handlers: Handlers,
        metadata: MetadataPublisher,
        controller: ControllerChannel,
        peers: BrokerPeers,
        *,
        cluster_id: str,
        directory_ids: Collection[uuid.UUID],
        advertised: Mapping[str, Endpoint],
        default_host: str,
        security_protocols: Mapping[str, int],
    ) -> None:
        """Create the components and register their handlers.

        Args:
            advertised: See `BrokerEndpoints`.
            default_host: See `BrokerEndpoints`.
            security_protocols: The number of each listener's protocol, by listener name.
        """
        self._metadata, self._controller, self._peers = metadata, controller, peers
        self._liveness = Liveness(peers)
        self.wait_taken_over: Callable[[Iterable[TopicImage]], Awaitable[None]] | None = None
        """See `MetadataApi`."""
        self._changes: Counter[str] = Counter()
        self.endpoints = BrokerEndpoints(
            metadata, advertised, default_host, lambda: controller.is_alone(metadata.image)
        )
        registered = [
            RegisteredEndpoint(
                name=name, host=at.host or default_host, port=at.port, security_protocol=security_protocols[name]
            )
            for name, at in advertised.items()
        ]
        self.lifecycle = BrokerLifecycle(
            controller,
            metadata,
            node_id=metadata.node_id,
            incarnation_id=metadata.incarnation_id,
            cluster_id=cluster_id,
            directory_ids=tuple(directory_ids),
            endpoints=registered,
            rack=metadata.config.text("broker.rack"),
            heartbeat_interval_ms=metadata.config.integer("broker.heartbeat.interval.ms"),
        )

        @handlers.register(ApiKey.API_VERSIONS)
        def versions_api() -> object:
            from ottla.broker.metadata.versions_api import VersionsApi

            served = tuple(
                ApiVersion(api_key=api, min_version=low, max_version=high)
                for api, (low, high) in handlers.versions().items()
            )
            return VersionsApi(metadata, cluster_id, served)

        @handlers.register(ApiKey.METADATA, ApiKey.DESCRIBE_CLUSTER)
        def metadata_api() -> object:
            from ottla.broker.metadata.api import MetadataApi

            return MetadataApi(metadata, controller, self._liveness, self.endpoints, cluster_id, self.wait_taken_over)

        @handlers.register(ApiKey.DESCRIBE_TOPIC_PARTITIONS)
        def topic_partitions_api() -> object:
            from ottla.broker.metadata.topic_partitions_api import TopicPartitionsApi

            return TopicPartitionsApi(metadata)

    def on_published(self, published: Published) -> None:
        count_changes(self._changes, self._metadata.node_id, published)
        _log_keys_without_effect(published, self._metadata.node_id)
        if published.delta.changed_brokers:
            self._liveness.on_image(published.image)
            self._peers.on_brokers_changed()

    async def start(self, services: trio.Nursery, *, disconnect_clients: Callable[[], None]) -> None:
        """Start heartbeats and connections to other brokers, after the broker is unfenced."""
        await services.start(self._peers.run)
        await services.start(self._liveness.run)
        services.start_soon(watch_isolation, self.lifecycle, self._metadata, self._peers, disconnect_clients)
        services.start_soon(self.lifecycle.run)

    def unready_reason(self) -> str | None:
        """Return why this broker of a cluster must not count as available, or None."""
        image, node_id = self._metadata.image, self._metadata.node_id
        # Without a controller the image may be out of date. Two sessions outlast the election of a new one.
        silent_s = trio.current_time() - self.lifecycle.last_response_s
        if silent_s > 2 * self._metadata.config.integer("broker.session.timeout.ms") / 1000:
            return f"no controller has responded for {silent_s:.0f} s"
        if not self._metadata.is_registered(image) or not image.brokers[node_id].is_live:
            return "the broker is fenced"
        lagging = lagging_replicas(image, node_id)
        return f"replicas out of the ISR: {lagging}" if lagging else None

    def families(self) -> Iterator[Family]:
        image, node_id = self._metadata.image, self._metadata.node_id
        yield from replication_families(image, self._metadata.broker_config, node_id, self._changes)
        yield from controller_families(image, node_id, self._controller.leader_id)
        yield from image_families(image)
        yield from mirror_families(image, node_id, wall_ms())


def _log_keys_without_effect(published: Published, node_id: int) -> None:
    """Warn of the dynamic keys without effect that were just set, or that the broker finds at startup."""
    for kind, name in sorted(published.delta.changed_configs):
        is_broker = kind == ResourceType.BROKER
        if is_broker and name not in ("", str(node_id)):
            continue
        before = published.delta.base.config(kind, name)
        changed = (key for key, value in published.image.config(kind, name).items() if before.get(key) != value)
        if keys := dynamic_keys_without_effect(kind, changed):
            # Thousands of topics may have such a key, so only their lines are rate-limited.
            warn = log.unlimited_warning if is_broker else log.warning
            resource = f"{ResourceType(kind).name.lower()}:{name or '<default>'}"
            warn("configurations_without_effect", resource=resource, keys=", ".join(keys))
