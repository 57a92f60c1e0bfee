"""The addresses at which a client reaches the brokers."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec import Struct

from ottla.broker.config.endpoints import Endpoint
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.connection import Connection


class BrokerEndpoints(Struct):
    """All brokers must report the same address for a broker, to the letter.

    librdkafka treats any other spelling as a move: it reconnects and resends, which duplicates records.
    """

    metadata: MetadataPublisher
    advertised: Mapping[str, Endpoint]
    """This broker's advertised listeners, by name. The host is empty if the settings name none."""
    default_host: str
    """The host that this broker registers in place of an empty one."""
    is_alone: Callable[[], bool]
    """Returns whether this node is the whole cluster."""

    def of(self, broker_id: int, client: Connection, *, may_be_fenced: bool = False) -> tuple[str, int] | None:
        """Return a broker's address on the client's listener; None if it is unknown, fenced or lacks the listener."""
        if broker_id == self.metadata.node_id:
            return self._own_address(client)
        registration = self.metadata.image.brokers.get(broker_id)
        if registration is None or (registration.fenced and not may_be_fenced):
            return None
        return next(((e.host, e.port) for e in registration.end_points if e.name == client.listener_name), None)

    def _own_address(self, client: Connection) -> tuple[str, int]:
        endpoint = self.advertised[client.listener_name]
        if endpoint.host:
            return endpoint.host, endpoint.port
        if self.is_alone():
            # No other broker can contradict this, and the client is known to reach the address that it connected to.
            return client.local[0], endpoint.port
        return self.default_host, endpoint.port
