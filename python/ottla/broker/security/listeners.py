"""Client authentication on each listener: SASL, a TLS certificate, or anonymous."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from ottla._auth.principals import ANONYMOUS
from ottla.broker.clock import now_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.network.connection import EVERYTHING, NOTHING, UNIDENTIFIED
from ottla.broker.network.time_slices import offload
from ottla.broker.security.authentication import Authentication, SaslAuthenticator
from ottla.broker.security.client_quotas import ClientQuotas
from ottla.broker.security.listener_security import ListenerSecurity, protocol_map
from ottla.broker.security.runtime import COUNT, AccessControl, decode_query

if TYPE_CHECKING:
    from ottla._native import DataPlane, TlsSettings
    from ottla.broker.network.connection import Connection
    from ottla.broker.security.tls import ListenerTls

SESSION_CHECK_S: Final = 1.0


class SecuredListener:
    """Authenticates and authorizes the connections of one listener."""

    def __init__(
        self,
        plane: DataPlane,
        security: ListenerSecurity,
        *,
        access: AccessControl,
        quotas: ClientQuotas,
        authentication: Authentication,
        tls: ListenerTls | None,
    ) -> None:
        self._access = access
        self._quotas = quotas
        self._plane = plane
        self._security = security
        self._authentication = authentication
        self._tls = tls

    @property
    def tls(self) -> TlsSettings | None:
        """The current TLS settings, or None for a plaintext listener."""
        return None if self._tls is None else self._tls.settings

    @property
    def admission(self) -> int:
        """The data plane's initial admission level for a new connection."""
        if self._security.has_sasl:
            return NOTHING
        needs_identity = self._access.authorizer is not None or self._tls is not None
        return UNIDENTIFIED if needs_identity else EVERYTHING

    def new_authenticator(self) -> SaslAuthenticator | None:
        """Create the authenticator for a new connection, or return None if the listener does not use SASL."""
        return SaslAuthenticator(self._authentication, self._security) if self._security.has_sasl else None

    def principal_of(self, session_id: int) -> str:
        """Return the principal of a connection without SASL. May raise `InvalidRules`."""
        certificate = self._plane.peer_certificate(session_id) if self._tls is not None else None
        return ANONYMOUS if self._tls is None or certificate is None else self._tls.principal_of(certificate)

    def accepts(self, host: str) -> bool:
        """Count a new connection. Return False if its address exceeds the connection creation rate."""
        return self._quotas.admits(host, now_ms())

    def attach(self, principal: str, host: str) -> int:
        """Register a connection of this principal, and return its admission level for the data plane."""
        return self._access.attach(principal, host)

    def detach(self, principal: str, host: str) -> None:
        """Undo `attach`."""
        self._access.detach(principal, host)

    def is_node(self, principal: str, host: str) -> bool:
        """Return whether the principal may act as a node of the cluster."""
        return self._access.is_node(principal, host)

    def permissions(self, client: Connection, query: bytes) -> list[tuple[int, str, bool]]:
        """Authorize each action and resource name in a query from the data plane."""
        return self._charged(client, self._decide(client, query))

    async def many_permissions(self, client: Connection, query: bytes) -> list[tuple[int, str, bool]]:
        """Like `permissions`, in the worker thread. The decisions are those of the ACLs at the time of the return."""
        while True:
            authorizer = self._access.authorizer
            decided = await offload(partial(self._decide, client, query))
            if authorizer is self._access.authorizer:
                return self._charged(client, decided)

    def count_time(self, client: Connection, client_id: str | None, worked_ns: int) -> None:
        """Charge time to the client's request quota, and mute the connection if that is exceeded."""
        if wait_ms := self._quotas.on_request(
            client.principal, client_id, duration_us=worked_ns // 1000, now_ms=now_ms()
        ):
            client.mute(wait_ms)

    def _decide(self, client: Connection, query: bytes) -> list[tuple[int, str, bool]]:
        may = partial(self._access.may, client.principal, client.peer[0])
        return [(action, name, may(action, name)) for action, name in decode_query(query)]

    def _charged(self, client: Connection, decided: list[tuple[int, str, bool]]) -> list[tuple[int, str, bool]]:
        for action, name, _ in decided[:2]:  # the quota query comes first, or second after the identity query
            if action == COUNT:
                self._quotas.charge(client.session_id, client.principal, name)
        return decided


def load_certificates(config: BrokerConfig, listeners: Iterable[str]) -> dict[str, ListenerTls]:
    """Load the keys and certificates of the TLS listeners, by name. Blocking. May raise `InvalidConfig`."""
    secured = [security for security in securities_of(config, listeners) if security.has_tls]
    if not secured:
        return {}
    from ottla.broker.security.tls import ListenerTls

    return {security.name: ListenerTls(security, config) for security in secured}


def securities_of(config: BrokerConfig, listeners: Iterable[str]) -> list[ListenerSecurity]:
    protocols = protocol_map(config)
    return [ListenerSecurity(name=name, protocol=protocols[name]) for name in listeners]


async def check_sessions(connections: Mapping[int, Connection]) -> None:
    """Periodically close connections whose authentication has timed out or whose session has expired."""
    while True:
        await trio.sleep(SESSION_CHECK_S)
        now = now_ms()
        for connection in list(connections.values()):
            connection.check_session(now)
