"""How clients of each listener get in: by SASL, by a certificate, or because they are there."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final

import trio

from ottla.broker.clock import now_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.security.authentication import Authentication, Gate, expire_tokens
from ottla.broker.security.client_quotas import ClientQuotas
from ottla.broker.security.listener_security import ListenerSecurity, protocol_map
from ottla.broker.security.runtime import ANONYMOUS, EVERYTHING, NOTHING, UNIDENTIFIED, AccessControl

if TYPE_CHECKING:
    from ottla._native import DataPlane, TlsSettings
    from ottla.broker.network.connection import Connection
    from ottla.broker.network.context import Controller
    from ottla.broker.observability.metrics import Metrics
    from ottla.broker.security.tls import ListenerTls

SESSION_CHECK_S: Final = 1.0


class Entrance:
    """One listener's."""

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
        self.access = access
        self.quotas = quotas
        self._plane = plane
        self._security = security
        self._authentication = authentication
        self._tls = tls

    @property
    def tls(self) -> TlsSettings | None:
        """What clients are to speak TLS with now."""
        return None if self._tls is None else self._tls.settings

    @property
    def admission(self) -> int:
        """How far the data plane lets clients in before anybody has looked at them."""
        if self._security.has_sasl:
            return NOTHING
        is_asked = self.access.authorizer is not None or self._tls is not None
        return UNIDENTIFIED if is_asked else EVERYTHING

    def new_gate(self) -> Gate | None:
        """What keeps a client out until it is authenticated; None: nobody asks who it is."""
        return Gate(self._authentication, self._security) if self._security.has_sasl else None

    def principal_of(self, session_id: int) -> str:
        """Whose a connection is without SASL. Raises: InvalidRules."""
        certificate = self._plane.peer_certificate(session_id) if self._tls is not None else None
        return ANONYMOUS if self._tls is None or certificate is None else self._tls.principal_of(certificate)


class Entrances:
    """Those of all listeners."""

    def __init__(self, config: BrokerConfig, listeners: Iterable[str]) -> None:
        """SLOW: reads keys and certificates. Raises: InvalidConfig."""
        self._config = config
        protocols = protocol_map(config)
        self._securities = [ListenerSecurity(name=name, protocol=protocols[name]) for name in listeners]
        self._tls: dict[str, ListenerTls] = {}
        """By listener, where it speaks TLS."""
        if any(security.has_tls for security in self._securities):
            from ottla.broker.security.tls import ListenerTls

            self._tls = {each.name: ListenerTls(each, config) for each in self._securities if each.has_tls}

    async def run(
        self,
        plane: DataPlane,
        *,
        access: AccessControl,
        quotas: ClientQuotas,
        config: Callable[[], BrokerConfig],
        image: Callable[[], MetadataImage],
        controller: Controller,
        connections: Mapping[int, Connection],
        metrics: Metrics,
        task_status: trio.TaskStatus[Mapping[str, Entrance]] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Make ready, and see to it that nobody stays longer than he may, until cancelled."""
        authentication = Authentication(config=config, image=image, metrics=metrics)
        async with trio.open_nursery() as nursery:
            for security in self._securities:
                provider = authentication.add_listener(security)
                if provider is not None:
                    nursery.start_soon(provider.run)
            if self._tls:
                from ottla.broker.security.tls import refresh_certificates

                nursery.start_soon(refresh_certificates, plane, self._tls, config, metrics)
            nursery.start_soon(expire_tokens, controller, self._config, image)
            if any(security.has_sasl for security in self._securities):
                nursery.start_soon(_check_sessions, connections)
            task_status.started(
                {
                    security.name: Entrance(
                        plane,
                        security,
                        access=access,
                        quotas=quotas,
                        authentication=authentication,
                        tls=self._tls.get(security.name),
                    )
                    for security in self._securities
                }
            )


async def _check_sessions(connections: Mapping[int, Connection]) -> None:
    """End authentications that take too long, and sessions that are over."""
    while True:
        await trio.sleep(SESSION_CHECK_S)
        now = now_ms()
        for connection in list(connections.values()):
            connection.check_session(now)
