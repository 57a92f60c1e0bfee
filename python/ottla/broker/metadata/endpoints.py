"""The addresses at which a client reaches the brokers."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from ottla.broker.config.endpoints import Endpoint
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.connection import Connection


class BrokerEndpoints(Struct):
    metadata: MetadataPublisher
    advertised: Mapping[str, Endpoint]
    """This broker's advertised listeners, by name. Missing values default to the address the client connected to."""

    def of(self, broker_id: int, client: Connection, *, may_be_fenced: bool = False) -> tuple[str, int] | None:
        """Return a broker's address on the client's listener; None if it is unknown, fenced or lacks the listener."""
        if broker_id == self.metadata.node_id:
            endpoint = self.advertised.get(client.listener_name)
            host, port = client.local
            return (host, port) if endpoint is None else (endpoint.host or host, endpoint.port or port)
        registration = self.metadata.image.brokers.get(broker_id)
        if registration is None or (registration.fenced and not may_be_fenced):
            return None
        return next(((e.host, e.port) for e in registration.end_points if e.name == client.listener_name), None)
