"""Security of the connections between nodes, validated and loaded before startup."""

from __future__ import annotations

import socket
from collections.abc import Mapping

from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.config.roles import Membership
from ottla.broker.observability.metrics import Metrics
from ottla.broker.security.controller_listener import ControllerListeners
from ottla.broker.security.listener_security import (
    PLAINTEXT,
    ListenerSecurity,
    controller_security,
    inter_broker_security,
)
from ottla.broker.security.node_credentials import NodeCredentials


class ClusterSecurity:
    """The controller's listeners, and this node's credentials for connections to controllers and brokers.

    Each is None if the node does not need it. Credentials are also None for a plaintext listener.
    """

    def __init__(
        self, config: BrokerConfig, member: Membership, listening: Mapping[str, socket.socket], metrics: Metrics
    ) -> None:
        """Load the key stores (blocking), or raise `InvalidConfig`. `listening` has the controller's sockets."""
        self.listeners = ControllerListeners(config, listening, metrics) if listening else None
        self.to_controllers = controller_credentials(config, listens=bool(listening))
        self.to_brokers = (
            _credentials(inter_broker_security(config), config, listens=True) if member.is_broker else None
        )


def controller_credentials(config: BrokerConfig, *, listens: bool) -> NodeCredentials | None:
    """Load the credentials for connections to controllers (blocking), or raise `InvalidConfig`."""
    return _credentials(controller_security(config), config, listens=listens)


def _credentials(security: ListenerSecurity, config: BrokerConfig, *, listens: bool) -> NodeCredentials | None:
    key = security.node_mechanism_key(config)
    if listens and security.has_sasl and key and config.string(key) not in security.mechanisms(config):
        raise InvalidConfig(f"{key} is {config.string(key)}, which listener {security.name} has not enabled.")
    return None if security.protocol == PLAINTEXT else NodeCredentials(security, config)
