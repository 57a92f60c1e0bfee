"""Derives a node's roles and listeners from its configuration, and rejects unsafe combinations at startup.

An SSL listener must never accept plaintext, and a member of a larger quorum must never act as its own controller.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from ottla._common.topics import METADATA_PARTITION
from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.config.endpoints import Endpoint, parse_endpoints
from ottla.broker.metadata import last_registration
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.listener_security import (
    PLAINTEXT,
    PROTOCOLS,
    SASL_SSL,
    SSL,
    ListenerSecurity,
    controller_listener_names,
    controller_security,
    protocol_map,
)

log = EventLog("roles")

_VOTER: Final = re.compile(r"(?P<id>[0-9]{1,9})@(?P<host>\[[^]]+\]|[^:@]+):(?P<port>[0-9]{1,5})")


def client_listeners(config: BrokerConfig) -> tuple[Endpoint, ...]:
    """Return the listeners for clients, which are all but the controller listeners.

    Raises:
        InvalidEndpoint: A listener is malformed.
        InvalidConfig: There is none, or a listener's protocol is unknown or not configured.
    """
    controllers = config.names("controller.listener.names")
    listeners = [e for e in parse_endpoints(config.text("listeners") or "") if e.name not in controllers]
    if not listeners:
        raise InvalidConfig("listeners has no listener for clients: add one.")
    _check_protocols(listeners, config)
    between_brokers = config.text("inter.broker.listener.name")
    if between_brokers and between_brokers.strip().upper() not in {listener.name for listener in listeners}:
        raise InvalidConfig(f"inter.broker.listener.name is {between_brokers}, which is not in listeners.")
    return tuple(listeners)


def advertised_endpoint(bound: Endpoint, configured: Endpoint | None) -> Endpoint:
    """Return the address that a listener advertises. Its host is empty if the settings name only a wildcard.

    Args:
        bound: The listener, with the port that it has bound.
        configured: Its entry in `advertised.listeners`, which may omit the host or the port.
    """
    wanted = configured or bound
    host = next((host for host in (wanted.host, bound.host) if not _is_wildcard(host)), "")
    return Endpoint(name=bound.name, host=host, port=wanted.port or bound.port)


def _is_wildcard(host: str) -> bool:
    """Return whether a host stands for all interfaces: it is empty, or a spelling of `0.0.0.0` or `::`."""
    return not host.strip("0.:")


def advertised_listeners(config: BrokerConfig) -> dict[str, Endpoint]:
    """Return the explicitly advertised addresses, by listener name.

    Raises:
        InvalidEndpoint: A listener is malformed.
        InvalidConfig: A listener is unknown, or its address is not routable.
    """
    names = [e.name for e in parse_endpoints(config.text("listeners") or "")]
    advertised = parse_endpoints(config.text("advertised.listeners") or "", ports_shared=True)
    for endpoint in advertised:
        if endpoint.name not in names:
            raise InvalidConfig(
                f"advertised.listeners names {endpoint.name}, which is not in listeners: {', '.join(names)}."
            )
        if endpoint.host == "0.0.0.0":
            raise InvalidConfig(f"advertised.listeners has {endpoint}, which no client can connect to.")
    return {endpoint.name: endpoint for endpoint in advertised}


def _check_protocols(listeners: Iterable[Endpoint], config: BrokerConfig) -> None:
    protocols = protocol_map(config)
    listeners = list(listeners)
    for listener in listeners:
        protocol = protocols.get(listener.name)
        if protocol not in PROTOCOLS:
            raise InvalidConfig(f"listener.security.protocol.map gives no protocol for listener {listener.name}.")
        security = ListenerSecurity(name=listener.name, protocol=protocol)
        security.check(config)
    names = [*(e.name for e in listeners), *controller_listener_names(config)]
    if config.text("ssl.client.auth") != "none" and not any(protocols.get(name) in (SSL, SASL_SSL) for name in names):
        raise InvalidConfig("ssl.client.auth requests client certificates, but no listener uses TLS.")
    wanted = config.string("security.inter.broker.protocol")
    if wanted != PLAINTEXT and wanted not in {protocols[listener.name] for listener in listeners}:
        raise InvalidConfig(f"security.inter.broker.protocol is {wanted}, but no listener uses that protocol.")


class Membership(Struct, frozen=True, kw_only=True):
    """This node's roles and addresses in a multi-node cluster."""

    node_id: int
    is_broker: bool
    voters: Mapping[int, tuple[str, int]]
    """The configured controllers, by node id: the initial voters of a new cluster, or the seeds of an existing one."""
    listener: Endpoint | None
    """This node's controller listener; None if it is not a controller."""
    endpoints: tuple[Endpoint, ...] = ()
    """The advertised addresses of the controller listener."""

    @property
    def is_controller(self) -> bool:
        return self.listener is not None

    def listeners(self, config: BrokerConfig) -> list[Endpoint]:
        """Return all controller listeners of this node. There are two while a cluster changes its protocol."""
        return [] if self.listener is None else _controller_listeners(config) or [self.listener]


def _controller_listeners(config: BrokerConfig) -> list[Endpoint]:
    listeners = parse_endpoints(config.text("listeners") or "")
    return [e for name in config.names("controller.listener.names") for e in listeners if e.name == name.upper()]


def membership(config: BrokerConfig, *, node_id: int) -> Membership | None:
    """Return the node's membership, or None for a standalone broker and controller that other nodes cannot join.

    Raises:
        InvalidConfig: The roles, voters and listeners conflict.
        InvalidEndpoint: A listener is malformed.
    """
    roles = config.names("process.roles")
    is_broker, is_controller = not roles or "broker" in roles, not roles or "controller" in roles
    voters = _voters(config.names("controller.quorum.voters"))
    names = [name.upper() for name in config.names("controller.listener.names")]
    listener = next(iter(_controller_listeners(config)), None)
    if not voters:
        if len(config.names("controller.quorum.bootstrap.servers")) > 1 or not (is_broker and is_controller):
            raise InvalidConfig("controller.quorum.voters is missing: set it to all controllers, as id@host:port.")
        return None
    named = f"controller.quorum.voters names {', '.join(map(str, voters))}"
    if not is_controller and node_id in voters:
        raise InvalidConfig(f"{named}, but process.roles of node {node_id} lacks the controller role.")
    if is_controller and node_id not in voters and listener is None:
        raise InvalidConfig(
            f"{named}, but process.roles of node {node_id} has the controller role. "
            "Give it --roles broker, or a --controller-port to join as a new controller."
        )
    if is_controller and listener is None:
        if len(voters) == 1 and is_broker:
            return None
        first = next(iter(parse_endpoints(config.text("listeners") or "")), None)
        # Bind to the client listener's host, so that the controller is not exposed on more interfaces.
        address = first.host if first else "127.0.0.1"
        listener = Endpoint(name=names[0] if names else "CONTROLLER", host=address, port=voters[node_id][1])
    controller_security(config)
    if not is_controller or listener is None:
        return Membership(node_id=node_id, is_broker=is_broker, voters=voters, listener=None)
    advertised = advertised_listeners(config).get(listener.name, listener)
    host, port = voters.get(node_id, (advertised.host, advertised.port))
    endpoint = Endpoint(name=listener.name, host=socket.getfqdn() if _is_wildcard(host) else host, port=port)
    return Membership(node_id=node_id, is_broker=is_broker, voters=voters, listener=listener, endpoints=(endpoint,))


def check_alone(config: BrokerConfig, node_id: int, directories: Sequence[str]) -> None:
    """Check that a node may be its own controller. Blocking: reads the data directories.

    A cluster's broker has no metadata log. With an empty one, it would treat all its partitions as stray.

    Raises:
        InvalidConfig: The configuration or a directory belongs to a node of a cluster.
        InvalidEndpoint: A listener is malformed.
    """
    membership(config, node_id=node_id)
    for directory in map(Path, directories):
        has_metadata = any(file.suffix in (".log", ".checkpoint") for file in directory.glob(f"{METADATA_PARTITION}/*"))
        if (directory / last_registration.FILE).exists() and not has_metadata:
            raise InvalidConfig(
                f"{directory} belongs to a broker of a cluster: start it with its --quorum-voters and --roles broker."
            )
    ours = {"localhost", "127.0.0.1", "[::1]", socket.gethostname()}
    ours |= {endpoint.host for endpoint in (*_controller_listeners(config), *advertised_listeners(config).values())}
    for address in config.names("controller.quorum.bootstrap.servers"):
        if address.rpartition(":")[0] not in ours:
            log.warning("serving_alone", ignored=address, remedy="controller.quorum.voters joins a cluster")


def _voters(texts: Iterable[str]) -> dict[int, tuple[str, int]]:
    voters: dict[int, tuple[str, int]] = {}
    for text in texts:
        found = _VOTER.fullmatch(text.strip())
        if found is None or not 0 < int(found["port"]) <= 65_535:
            raise InvalidConfig(f"controller.quorum.voters has {text!r}, which is not id@host:port.")
        if int(found["id"]) in voters:
            raise InvalidConfig(f"controller.quorum.voters names node {found['id']} more than once.")
        voters[int(found["id"])] = found["host"].strip("[]"), int(found["port"])
    return voters
