"""Authentication of this node to other brokers and controllers. As in Kafka, it uses the listener's settings."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Final

import trio

from ottla._auth import sasl
from ottla._auth.jaas import SASL_MECHANISMS
from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.observability.event_log import EventLog
from ottla.broker.rpc.dialer import Address
from ottla.broker.rpc.tls import Stream, TlsStream
from ottla.broker.security.core.oauth import OAUTHBEARER
from ottla.broker.security.core.plain import PLAIN
from ottla.broker.security.listener_security import GSSAPI, ListenerSecurity

log = EventLog("links")

_THREADS: Final = 4


class NodeCredentials:
    """The `Credentials` for one listener. Each new connection uses the current files and configuration."""

    def __init__(self, security: ListenerSecurity, config: BrokerConfig) -> None:
        """Load the key stores (blocking), or raise `InvalidConfig`."""
        self.security = security
        self.config: Callable[[], BrokerConfig] = lambda: config
        """Replaced once the dynamic configuration is known."""
        self._threads = trio.CapacityLimiter(_THREADS)
        self._failures: dict[Address, str | None] = {}
        self._tls = None
        if security.has_tls:
            from ottla.broker.security.tls import ClientTls

            self._tls = ClientTls(security, config)
        self._login_config = config
        self._login = _login(security, config) if security.has_sasl else None

    async def encrypt(self, stream: trio.SocketStream, host: str) -> Stream:
        if self._tls is None:
            return stream
        settings = await trio.to_thread.run_sync(self._tls.current, self.config(), limiter=self._threads)
        encrypted = TlsStream(stream, settings.connect(host), self._threads)
        await encrypted.handshake()
        return encrypted

    async def begin_login(self, host: str) -> tuple[str, sasl.Exchange] | None:
        if self._login is None:
            return None
        if (config := self.config()) != self._login_config:
            self._login_config = config
            try:
                self._login = _login(self.security, config)
            except InvalidConfig as error:
                log.error("login_not_reloaded", listener=self.security.name, reason=str(error))
        mechanism, begin = self._login
        return mechanism, await trio.to_thread.run_sync(begin, host, limiter=self._threads, abandon_on_cancel=True)

    def on_outcome(self, address: Address, failure: str | None) -> None:
        if failure not in (None, self._failures.get(address)):
            log.warning("link_failed", listener=self.security.name, peer=f"{address[0]}:{address[1]}", reason=failure)
        self._failures[address] = failure


def _login(security: ListenerSecurity, config: BrokerConfig) -> tuple[str, Callable[[str], sasl.Exchange]]:
    """Return the mechanism and a blocking function that starts an exchange with a host. May raise `InvalidConfig`."""
    key = security.node_mechanism_key(config)
    assert key is not None
    mechanism = config.string(key)
    try:
        if mechanism not in SASL_MECHANISMS:
            raise ValueError(f"the mechanisms are {', '.join(SASL_MECHANISMS)}")
        login = security.login(config, mechanism)
        if login is None:
            raise ValueError(f"listener.name.{security.name.lower()}.{mechanism.lower()}.sasl.jaas.config is not set")

        def needed(option: str = "", setting: str = "") -> str:
            found = (setting and security.text(config, setting, mechanism)) or login.options.get(option)
            if not found:
                raise ValueError(f"{setting} is not set" if setting else f"its sasl.jaas.config has no {option}")
            return found

        if mechanism == GSSAPI:
            from ottla._auth.kerberos import KerberosLogin

            service = needed("serviceName", "sasl.kerberos.service.name")
            kerberos = KerberosLogin(service=service, principal=needed("principal"), keytab=login.options.get("keyTab"))
            return mechanism, kerberos.begin
        if mechanism == OAUTHBEARER:
            from ottla._http.oauth import ClientCredentials

            get_token = ClientCredentials(
                needed(setting="sasl.oauthbearer.token.endpoint.url"),
                needed("clientId", "sasl.oauthbearer.client.credentials.client.id"),
                needed("clientSecret", "sasl.oauthbearer.client.credentials.client.secret"),
                scope=security.text(config, "sasl.oauthbearer.scope", mechanism) or login.options.get("scope"),
            )
            return mechanism, lambda _: sasl.oauthbearer(get_token(), {}, get_token.discard)
        name, password = needed("username"), needed("password")
    except ValueError as error:
        raise InvalidConfig(
            f"This node cannot log in on listener {security.name} with {key}={mechanism}: {error}."
        ) from None
    if mechanism == PLAIN:
        return mechanism, lambda _: sasl.plain(name, password)
    return mechanism, lambda _: sasl.scram(mechanism, name, password, nonce=secrets.token_urlsafe(24))
