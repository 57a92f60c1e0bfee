"""SASL authentication of clients: before their first request, and again when their session expires.

A connection on a SASL listener has a `SaslAuthenticator` until its client is authenticated. The authenticator handles
ApiVersions, SaslHandshake and the mechanism's tokens, which arrive in SaslAuthenticate or (after handshake v0) in
frames without a header. On failure, the client gets a generic error after a delay, and the reason is logged.

Source of the rules: Kafka's `SaslServerAuthenticator`.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final, Protocol

import trio
from msgspec.structs import replace

from ottla._auth.principals import parse_kerberos_rules, user
from ottla._auth.scram import (
    ITERATIONS_MIN,
    MECHANISMS,
    AuthenticationFailed,
    AuthenticationUnavailable,
    ScramCredential,
    ScramServer,
    unknown_credential,
)
from ottla._protocol.codec import decode_request
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import encode_response_frame
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.token_control import ExpireTokensRequest
from ottla.broker.metadata.core.held_records import DelegationTokenRecord, UserScramCredentialRecord
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.network.connection import (
    TOKENS,
    AuthenticatingConnection,
    CloseConnection,
    FinalResponse,
    Identity,
    Response,
)
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.core.configured_users import (
    ConfiguredUser,
    configured_users,
    impersonates_node,
    listener_users,
    password_credential,
)
from ottla.broker.security.core.oauth import OAUTHBEARER, OauthServer
from ottla.broker.security.core.plain import PLAIN, PlainServer, users_of
from ottla.broker.security.core.tokens import hmac_of, password_of, token_credential
from ottla.broker.security.listener_security import GSSAPI, ListenerSecurity
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._auth.identity_provider import IdentityProvider
    from ottla._native import Request
    from ottla.broker.metadata.channel import ControllerChannel
    from ottla.broker.observability.metrics import Metrics

log = EventLog("authentication")

TOKEN: Final = -1
"""A pseudo API key for a frame that is a SASL token without a request header."""
EXCHANGE_MAX_S: Final = 30.0
"""Maximum duration of the whole SASL exchange."""
_REASON_CHARS_MAX: Final = 400
"""Limit for a logged failure reason. It may quote the client, which must not be able to flood the log."""
_KERBEROS_THREADS: Final = 2
_LIFETIME_MAX_MS: Final = 100 * 365 * 24 * 3600 * 1000
"""Java clients store the session lifetime as 64-bit nanoseconds, which must not overflow."""


class _FailureWithResponse(AuthenticationFailed):
    """An authentication failure with a response to send before closing the connection."""

    def __init__(self, response: bytes, reason: str) -> None:
        super().__init__(reason)
        self.encoded = response


class SaslServer(Protocol):
    """The server's side of one mechanism's exchange."""

    name: str
    is_complete: bool

    def respond(self, message: bytes, /) -> bytes:
        """Process the client's next message and return the response, or raise `AuthenticationFailed`."""


class Authentication:
    """State shared by the authenticators of all listeners: the configuration and the credentials in the metadata."""

    def __init__(
        self, *, config: Callable[[], BrokerConfig], image: Callable[[], MetadataImage], metrics: Metrics
    ) -> None:
        self.config = config
        self.image = image
        self._decoy = ScramCredential(
            salt=os.urandom(24), stored_key=b"", server_key=os.urandom(32), iterations=ITERATIONS_MIN
        )
        self._typical: dict[str, tuple[object, ScramCredential]] = {}
        """A cache for `_typical_credential`. By mechanism: the credential records that it scanned, and its result."""
        self._reserved: tuple[BrokerConfig | None, dict[str, ConfiguredUser]] = None, {}
        self.threads = trio.CapacityLimiter(_KERBEROS_THREADS)
        self.metrics = metrics
        self.providers: dict[str, IdentityProvider] = {}
        """By name, for the listeners that enable OAUTHBEARER."""

    def add_listener(self, security: ListenerSecurity) -> IdentityProvider | None:
        """Set up a listener. Return its identity provider, if it needs one; the caller must run it."""
        if not security.has_sasl or OAUTHBEARER not in security.mechanisms(self.config()):
            return None
        from ottla.broker.security.identity_provider import identity_provider

        provider = self.providers[security.name] = identity_provider(security, self.config())
        return provider

    def server(self, security: ListenerSecurity, mechanism: str) -> SaslServer:
        """Start an exchange. Raise `AuthenticationFailed` if a dynamically enabled mechanism is not set up."""
        config = self.config()
        if mechanism == GSSAPI and (login := security.login(config, GSSAPI)) is not None:
            from ottla._auth.kerberos import KerberosServer

            rules = parse_kerberos_rules(security.value(config, "sasl.kerberos.principal.to.local.rules"))
            options = login.options
            return KerberosServer(principal=options.get("principal"), keytab=options.get("keyTab"), rules=rules)
        if mechanism == OAUTHBEARER and (provider := self.providers.get(security.name)) is not None:
            return OauthServer(lambda token: provider.check(token, now_s=wall_ms() // 1000))
        if mechanism == PLAIN:
            login = security.login(config, PLAIN)
            return PlainServer({} if login is None else users_of(login.options))
        if mechanism not in MECHANISMS:
            raise AuthenticationFailed(f"{mechanism} was not set up when the listener was opened")
        return ScramServer(mechanism, partial(self._credential, security, mechanism), nonce=_nonce())

    def _credential(self, security: ListenerSecurity, mechanism: str, name: str, is_token: bool) -> ScramCredential:
        # Computed for every name, so that response times do not reveal which users exist.
        unknown = unknown_credential(mechanism, name, like=self._typical_credential(mechanism))
        own, reserved = listener_users(security, self.config(), mechanism).get(name), self._reserved_users()
        image = self.image()
        if is_token:
            token = image.records_by_key(DelegationTokenRecord).get(name)
            secret = self.config().text("delegation.token.secret.key")
            if isinstance(token, DelegationTokenRecord) and secret and token.expiration_timestamp > wall_ms():
                is_forged = impersonates_node(reserved, owner=token.owner, requester=token.requester)
                return unknown if is_forged else _token_credential(mechanism, name, secret)
        elif own is not None and own.passwords:
            first, *more = (password_credential(mechanism, p, unknown.salt, unknown.iterations) for p in own.passwords)
            return replace(first, alternative=more[0]) if more else first
        else:
            found = image.records_by_key(UserScramCredentialRecord).get((name, MECHANISMS[mechanism]))
            # A record may come from a restore or from Kafka, or be older than the setting that reserves its name.
            if isinstance(found, UserScramCredentialRecord):
                stored = _stored(found)
                return stored if name not in reserved or reserved[name].has(mechanism, stored) else unknown
        return unknown

    def _reserved_users(self) -> dict[str, ConfiguredUser]:
        if (config := self.config()) != self._reserved[0]:
            self._reserved = config, configured_users(config)
        return self._reserved[1]

    def _typical_credential(self, mechanism: str) -> ScramCredential:
        """Return a credential with the most common parameters, as a template for the decoys of unknown users.

        All brokers pick the same credential, so their responses agree.
        """
        image = self.image()
        held = image.records_by_key(UserScramCredentialRecord)
        seen, typical = self._typical.get(mechanism, (None, self._decoy))
        if seen is not held:
            users = [
                u for u in image.records_of_type(UserScramCredentialRecord) if u.mechanism == MECHANISMS[mechanism]
            ]
            shapes = Counter((u.iterations, len(u.salt)) for u in users)
            if users:
                typical = _stored(min(users, key=lambda u: (-shapes[u.iterations, len(u.salt)], u.name)))
            self._typical[mechanism] = held, typical
        return typical

    def identity(self, server: SaslServer) -> Identity:
        """Return the client's identity after a completed exchange, or raise `AuthenticationFailed`."""
        if isinstance(server, ScramServer) and server.is_token:
            token = self.image().records_by_key(DelegationTokenRecord).get(server.name)
            if not isinstance(token, DelegationTokenRecord):
                raise AuthenticationFailed("the delegation token was deleted during authentication")
            return Identity(token.owner, by_token=True, expires_wall_ms=token.expiration_timestamp)
        if isinstance(server, OauthServer):
            return Identity(user(server.name), expires_wall_ms=server.expires_wall_ms)
        return Identity(user(server.name))


async def expire_tokens(
    controller: ControllerChannel, config: BrokerConfig, image: Callable[[], MetadataImage]
) -> None:
    """Periodically have the controller delete expired delegation tokens, if there are any."""
    if not config.text("delegation.token.secret.key"):
        return
    while True:
        await trio.sleep(config.integer("delegation.token.expiry.check.interval.ms") / 1000)
        now = wall_ms()
        if any(token.expiration_timestamp < now for token in image().records_of_type(DelegationTokenRecord)):
            try:
                await controller.handle(ExpireTokensRequest(wall_ms=now))
            except KafkaError as error:
                log.warning("tokens_not_expired", reason=str(error))


@lru_cache(maxsize=1024)
def _token_credential(mechanism: str, token_id: str, secret: str) -> ScramCredential:
    """Derive a token's SCRAM credential. Cached, because it takes several milliseconds."""
    return token_credential(mechanism, token_id, password_of(hmac_of(token_id, secret)), secret)


def _stored(record: UserScramCredentialRecord) -> ScramCredential:
    return ScramCredential(
        salt=record.salt, stored_key=record.stored_key, server_key=record.server_key, iterations=record.iterations
    )


def _nonce() -> str:
    return os.urandom(24).hex()


class SaslAuthenticator:
    """The SASL exchange of one connection. No other request is served until it completes."""

    def __init__(
        self,
        authentication: Authentication,
        security: ListenerSecurity,
        *,
        previous: Identity | None = None,
        mechanism: str = "",
    ) -> None:
        """Start an exchange. For re-authentication (KIP-368), pass the old session's identity and mechanism."""
        self._authentication = authentication
        self._security = security
        self._previous = previous
        self.mechanism = mechanism
        self._server: SaslServer | None = None
        self._has_headers = True
        self._has_requested_versions = False
        self._has_failed = False
        # A client re-authenticates just before its next request, so the re-authentication timeout does not start until
        # then.
        self._began_ms = None if previous is not None else now_ms()

    @property
    def is_late(self) -> bool:
        """Whether the exchange has timed out."""
        return self._began_ms is not None and now_ms() - self._began_ms > EXCHANGE_MAX_S * 1000

    async def respond(
        self,
        connection: AuthenticatingConnection,
        request: Request,
        serve_api_versions: Callable[[], Awaitable[Response]],
    ) -> Response:
        """Respond to a frame. On success, the connection is authenticated before the response is sent.

        `serve_api_versions` is the regular ApiVersions handler.
        """
        _, key, version, correlation_id, _, body = request
        if self._began_ms is None:
            self._began_ms = now_ms()
        try:
            if key == TOKEN and not self._has_headers:
                token, _ = await self._on_token(connection, body)
                # After the last token, Kafka sends nothing for GSSAPI, and an empty frame for the other mechanisms.
                return None if self.mechanism == GSSAPI and not token else token
            if self._server is not None:
                return await self._authenticate(connection, key, version, correlation_id, body)
            if key == ApiKey.API_VERSIONS and not self._has_requested_versions and self._previous is None:
                self._has_requested_versions = version <= API_VERSIONS[ApiKey.API_VERSIONS][1]
                return await serve_api_versions()
            if key == ApiKey.SASL_HANDSHAKE:
                return self._handshake(connection, version, correlation_id, body)
            raise AuthenticationFailed(f"a request with API key {key} came before authentication")
        except AuthenticationUnavailable as failure:
            await self._fail(connection, str(failure))
            return CloseConnection("authentication is unavailable")  # clients retry this, but not an error response
        except (AuthenticationFailed, MalformedMessage) as failure:
            await self._fail(connection, str(failure))
            if isinstance(failure, _FailureWithResponse):
                return FinalResponse(failure.encoded, "authentication failed")
            return CloseConnection("authentication failed")

    async def _fail(self, connection: AuthenticatingConnection, reason: str) -> None:
        """Log the failure and delay the response, once per connection."""
        if self._has_failed:
            return
        self._has_failed = True
        self._authentication.metrics.failed_authentications += 1
        log.warning(
            "authentication_failed",
            listener=self._security.name,
            peer=f"{connection.peer[0]}:{connection.peer[1]}",
            mechanism=self.mechanism or "none",
            reason=reason[:_REASON_CHARS_MAX],
        )
        await trio.sleep(self._authentication.config().integer("connection.failed.authentication.delay.ms") / 1000)

    def _handshake(self, connection: AuthenticatingConnection, version: int, correlation_id: int, body: bytes) -> bytes:
        low, high = API_VERSIONS[ApiKey.SASL_HANDSHAKE]
        if not low <= version <= high:
            raise AuthenticationFailed(f"SaslHandshake version {version} is not supported")
        message: SaslHandshakeRequest = decode_request(ApiKey.SASL_HANDSHAKE, version, body)
        enabled = self._security.mechanisms(self._authentication.config())

        def encoded(code: ErrorCode) -> bytes:
            response = SaslHandshakeResponse(error_code=code, mechanisms=enabled)
            return encode_response_frame(ApiKey.SASL_HANDSHAKE, version, response, correlation_id=correlation_id)

        if message.mechanism not in enabled:
            raise _FailureWithResponse(
                encoded(ErrorCode.UNSUPPORTED_SASL_MECHANISM), f"mechanism {message.mechanism!r} is not enabled"
            )
        if self._previous is not None and message.mechanism != self.mechanism:
            raise AuthenticationFailed(f"re-authentication must use {self.mechanism}, not {message.mechanism}")
        self.mechanism = message.mechanism
        self._server = self._authentication.server(self._security, message.mechanism)
        self._has_headers = version > 0
        if not self._has_headers:
            connection.admit(TOKENS)
        return encoded(ErrorCode.NONE)

    async def _authenticate(
        self, connection: AuthenticatingConnection, key: int, version: int, correlation_id: int, body: bytes
    ) -> bytes:
        def encoded(response: SaslAuthenticateResponse) -> bytes:
            return encode_response_frame(ApiKey.SASL_AUTHENTICATE, version, response, correlation_id=correlation_id)

        low, high = API_VERSIONS[ApiKey.SASL_AUTHENTICATE]
        if key != ApiKey.SASL_AUTHENTICATE or not low <= version <= high:
            raise AuthenticationFailed(
                f"a request with API key {key} and version {version} came during the SASL exchange"
            )
        message: SaslAuthenticateRequest = decode_request(ApiKey.SASL_AUTHENTICATE, version, body)
        try:
            token, lifetime_ms = await self._on_token(connection, message.auth_bytes)
        except AuthenticationFailed as failure:
            text = f"Authentication failed: invalid credentials for SASL mechanism {self.mechanism}"
            response = SaslAuthenticateResponse(error_code=ErrorCode.SASL_AUTHENTICATION_FAILED, error_message=text)
            raise _FailureWithResponse(encoded(response), str(failure)) from None
        return encoded(SaslAuthenticateResponse(auth_bytes=token, session_lifetime_ms=lifetime_ms))

    async def _on_token(self, connection: AuthenticatingConnection, token: bytes) -> tuple[bytes, int]:
        """Return the mechanism's response and the session lifetime in ms (0 if unlimited or not yet authenticated)."""
        assert self._server is not None
        # Wait for the first attempt to fetch the provider's signing keys, without which the connection is closed.
        if self.mechanism == OAUTHBEARER:
            await self._authentication.providers[self._security.name].has_tried.wait()
        if self.mechanism == GSSAPI:
            response = await trio.to_thread.run_sync(self._server.respond, token, limiter=self._authentication.threads)
        else:
            response = self._server.respond(token)
        if isinstance(self._server, OauthServer) and self._server.failure is not None:
            await self._fail(connection, str(self._server.failure))
        if not self._server.is_complete:
            return response, 0
        identity = self._authentication.identity(self._server)
        if self._previous is not None and identity.principal != self._previous.principal:
            raise AuthenticationFailed(f"{self._previous.principal} cannot become {identity.principal}")
        config = self._authentication.config()
        lifetimes_ms = [self._security.value(config, "connections.max.reauth.ms", self.mechanism)]
        if identity.expires_wall_ms is not None:
            lifetimes_ms.append(min(max(identity.expires_wall_ms - wall_ms(), 1), _LIFETIME_MAX_MS))
        lifetime_ms = min((ms for ms in lifetimes_ms if ms > 0), default=0)
        identity.new_authenticator = partial(
            SaslAuthenticator, self._authentication, self._security, previous=identity, mechanism=self.mechanism
        )
        connection.on_authenticated(identity, now_ms() + lifetime_ms if lifetime_ms else None)
        log.debug("authenticated", listener=self._security.name, principal=identity.principal, peer=connection.peer[0])
        return response, lifetime_ms
