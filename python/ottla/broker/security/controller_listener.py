"""TLS, SASL and authorization on a controller's listeners. Every request to the controller passes through here.

Inter-node requests need CLUSTER_ACTION on the cluster. ACLs are metadata, so a starting controller does not have them
yet: until it has caught up, it serves only `super.users`, as in Kafka.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from ottla._auth.principals import InvalidRules
from ottla._auth.scram import AuthenticationFailed
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import now_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.controller import messages
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.network.connection import Authenticator, CloseConnection, FinalResponse, Identity, Response
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.metrics import Metrics
from ottla.broker.rpc.connection import QUEUED_BYTES_MAX
from ottla.broker.rpc.frames import FRAME_BYTES_MAX, RequestFrame, response_frame
from ottla.broker.rpc.server import Caller, Serve, serve_nodes
from ottla.broker.rpc.tls import Stream, TlsStream
from ottla.broker.rpc.values import encode_value
from ottla.broker.security.authentication import EXCHANGE_MAX_S, Authentication, SaslAuthenticator
from ottla.broker.security.listener_security import ListenerSecurity, controller_security
from ottla.broker.security.listeners import SESSION_CHECK_S
from ottla.broker.security.runtime import AclView

if TYPE_CHECKING:
    from ottla.broker.security.tls import ListenerTls

log = EventLog("controller_listener")

UNAUTHENTICATED_MAX: Final = 256
"""Limit of unauthenticated connections. Beyond it the oldest is closed, so idle connections cannot lock out a node."""
CLIENTS_MAX: Final = 64
"""Limit of authenticated connections that are not from nodes. Beyond it, the principal with the most loses one."""
CLIENT_QUEUED_BYTES_MAX: Final = 4 << 20
"""The unread responses after which such a connection is closed."""
HANDSHAKE_THREADS: Final = 2


class _Session:
    """The authentication state of one connection."""

    def __init__(self, caller: Caller, authenticator: Authenticator | None) -> None:
        self.caller = caller
        self.peer = caller.address
        self.authenticator = authenticator
        self.identity: Identity | None = None
        self.expires_ms: int | None = None
        self.is_waiting = False
        """Whether the authenticator is processing a request, or has rejected one."""

    def admit(self, admission: int) -> None:
        raise AuthenticationFailed("controllers do not serve SaslHandshake version 0")

    def on_authenticated(self, identity: Identity, expires_ms: int | None) -> None:
        self.identity, self.expires_ms, self.authenticator = identity, expires_ms, None
        self.caller.principal = identity.principal


class ControllerListeners:
    """The listeners of one controller."""

    def __init__(self, config: BrokerConfig, listening: Mapping[str, socket.socket], metrics: Metrics) -> None:
        """Load the key stores (blocking), or raise `InvalidConfig`. `listening` has the sockets by listener name."""
        self._config = config
        self._listening = {controller_security(config, name): sock for name, sock in listening.items()}
        self._tls: dict[str, ListenerTls] = {}
        for security in self._listening:
            security.check(config)
            if security.has_tls:
                from ottla.broker.security.tls import ListenerTls

                self._tls[security.name] = ListenerTls(security, config)
        self._metrics = metrics
        self._image: Callable[[], MetadataImage] | None = None
        self._authentication = Authentication(
            config=lambda: config, image=lambda: self._image() if self._image else MetadataImage(), metrics=metrics
        )
        self._acls = AclView(config)
        self._threads = trio.CapacityLimiter(HANDSHAKE_THREADS)
        self._sessions: dict[Caller, _Session] = {}
        self._unauthenticated: dict[Caller, int] = {}
        """The time at which each unauthenticated connection was opened, oldest first."""
        self._clients: dict[Caller, int] = {}
        """The time of the last request of each other connection that is not from a node, oldest first."""

    def on_caught_up(self, image: Callable[[], MetadataImage]) -> None:
        """Use the ACLs and users of the committed metadata from now on."""
        self._image = image

    @property
    def is_caught_up(self) -> bool:
        return self._image is not None

    @property
    def acls(self) -> AclView:
        """The committed ACLs."""
        if self._image is not None and self._acls.authorizer is not None:
            self._acls.update(self._image())
        return self._acls

    async def run(self, serve: Serve, on_closed: Callable[[Caller], None]) -> None:
        """Accept connections and pass permitted requests to `serve`, until cancelled."""
        async with trio.open_nursery() as nursery:
            for security, sock in self._listening.items():
                if (provider := self._authentication.add_listener(security)) is not None:
                    nursery.start_soon(provider.run)
                nursery.start_soon(
                    partial(
                        serve_nodes,
                        sock,
                        partial(self._on_request, security, serve),
                        partial(self._on_closed, on_closed),
                        wrap=partial(self._wrap, security),
                        on_opened=partial(self._on_opened, security),
                    )
                )
            if self._tls:
                from ottla.broker.security.tls import refresh_certificates

                nursery.start_soon(refresh_certificates, None, self._tls, lambda: self._config, self._metrics)
            while True:
                await trio.sleep(SESSION_CHECK_S)
                for caller, opened_ms in self._unauthenticated.items():
                    if now_ms() - opened_ms > EXCHANGE_MAX_S * 1000:
                        caller.close("it took too long to authenticate")
                idle_ms = self._config.integer("connections.max.idle.ms")
                for caller, active_ms in self._clients.items():
                    if 0 <= idle_ms < now_ms() - active_ms:
                        caller.close("idle")

    def _wrap(self, security: ListenerSecurity, stream: trio.SocketStream) -> Stream:
        tls = self._tls.get(security.name)
        return stream if tls is None else TlsStream(stream, tls.settings.accept(), self._threads)

    def _on_opened(self, security: ListenerSecurity, caller: Caller) -> None:
        self._sessions[caller] = _Session(
            caller, SaslAuthenticator(self._authentication, security) if security.has_sasl else None
        )
        caller.listener_name = security.name
        caller.frames.buffer.bytes_max = self._config.integer("sasl.server.max.receive.size")
        caller.frames.queued_bytes_max = CLIENT_QUEUED_BYTES_MAX
        self._unauthenticated[caller] = now_ms()
        if len(self._unauthenticated) > UNAUTHENTICATED_MAX:
            oldest = next(iter(self._unauthenticated))
            del self._unauthenticated[oldest]
            oldest.close("too many connections have not authenticated")

    def _on_client_active(self, caller: Caller) -> None:
        """Count a connection as a client's, and enforce the limit of those."""
        self._clients.pop(caller, None)
        self._clients[caller] = now_ms()
        if len(self._clients) > CLIENTS_MAX:
            [(principal, _)] = Counter(client.principal for client in self._clients).most_common(1)
            oldest = next(client for client in self._clients if client.principal == principal)
            del self._clients[oldest]
            oldest.close("too many clients are connected to the controller")

    def _on_closed(self, on_closed: Callable[[Caller], None], caller: Caller) -> None:
        session = self._sessions.pop(caller)
        self._clients.pop(caller, None)
        if self._unauthenticated.pop(caller, None) is not None and not session.is_waiting:
            log.info("connection_closed", peer=caller.peer, reason=caller.frames.reason)
        on_closed(caller)

    def _on_request(
        self, security: ListenerSecurity, serve: Serve, caller: Caller, request: RequestFrame
    ) -> Awaitable[bytes | None] | None:
        """Authenticate, authorize and serve a request. Raising `MalformedMessage` closes the connection."""
        session = self._sessions[caller]
        caller.is_served_in_order = False
        if session.is_waiting:
            raise MalformedMessage("a request arrived before the authentication response")
        is_expired = session.expires_ms is not None and now_ms() >= session.expires_ms
        if session.authenticator is None and session.identity and (is_expired or request.key == ApiKey.SASL_HANDSHAKE):
            session.authenticator = session.identity.new_authenticator()
        if session.authenticator is not None:
            session.is_waiting = True
            return self._log_in(session, session.authenticator, request, serve)
        if caller in self._unauthenticated:
            self._identify(security, caller)
        caller.is_served_in_order = request.key < messages.HELLO
        if caller.is_served_in_order and caller.node_id < 0:
            self._on_client_active(caller)
        if request.key == ApiKey.API_VERSIONS or (request.key < messages.HELLO and self.is_caught_up):
            return serve(caller, request)  # `AdminApi` applies the ACLs of each API
        if not self.acls.may_act_for_cluster(caller.principal, caller.address[0]):
            self._reject(caller, request)
            return None
        if not caller.is_served_in_order:
            self._clients.pop(caller, None)
        caller.frames.buffer.bytes_max, caller.frames.queued_bytes_max = FRAME_BYTES_MAX, QUEUED_BYTES_MAX
        return serve(caller, request)

    def _identify(self, security: ListenerSecurity, caller: Caller) -> None:
        """Set the principal from the client's certificate, or raise `MalformedMessage`."""
        stream = caller.frames.stream
        if isinstance(stream, TlsStream) and (certificate := stream.session.peer_certificate()) is not None:
            try:
                caller.principal = self._tls[security.name].principal_of(certificate)
            except InvalidRules as error:
                raise MalformedMessage(str(error)) from error
        del self._unauthenticated[caller]

    async def _log_in(
        self, session: _Session, authenticator: Authenticator, request: RequestFrame, serve: Serve
    ) -> bytes | None:
        caller = session.caller

        async def serve_api_versions() -> Response:
            work = serve(caller, request)
            return None if work is None else await work

        # From version 2 on, the header of SaslAuthenticate ends with a count of tagged fields. None are defined.
        body = request.body[1:] if request.key == ApiKey.SASL_AUTHENTICATE and request.version >= 2 else request.body
        response: Response = CloseConnection(f"API key {request.key} is unknown")
        try:
            if request.key >= 0:
                requested = (0, request.key, request.version, request.correlation_id, None, body)
                response = await authenticator.respond(session, requested, serve_api_versions)
        except Exception as error:  # a bug triggered by untrusted input closes only this connection
            log.error("connection_failed", peer=caller.peer, error=error)
        if isinstance(response, (FinalResponse, CloseConnection)):
            caller.frames.finish(response.encoded if isinstance(response, FinalResponse) else None, response.reason)
            return None
        session.is_waiting = False
        if session.authenticator is None and self._unauthenticated.pop(caller, None) is not None:
            self._on_client_active(caller)  # treat the caller as a client until a request shows that it is a node
        return response

    def _reject(self, caller: Caller, request: RequestFrame) -> None:
        reason = f"{caller.principal} lacks CLUSTER_ACTION on the cluster: add it to the controllers' super.users"
        welcome = encode_value(messages.Welcome(node_id=-1, rejection=reason, may_pass=True))
        is_hello = request.key == messages.HELLO
        caller.frames.finish(response_frame(request.correlation_id, welcome) if is_hello else None, reason)
