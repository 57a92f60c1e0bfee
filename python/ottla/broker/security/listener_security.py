"""A listener's security configuration: its protocol, its SASL mechanisms and their settings.

A key can be set for one listener (`listener.name.public.sasl.enabled.mechanisms`) and for one of its mechanisms
(`listener.name.public.plain.sasl.jaas.config`). The most specific one wins. Settings are read when a client connects,
so dynamic changes apply to new connections.
"""

from __future__ import annotations

from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any, Final

from msgspec import Struct

from ottla._auth.jaas import (
    KERBEROS_MODULE,
    OAUTH_MODULE,
    PLAIN_MODULE,
    SASL_MECHANISMS,
    InvalidLogin,
    LoginModule,
    parse_login,
)
from ottla._auth.principals import parse_kerberos_rules
from ottla.broker.config import BROKER_KEYS, BrokerConfig, InvalidConfig
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.security.core.oauth import OAUTHBEARER
from ottla.broker.security.core.plain import PLAIN

PLAINTEXT: Final = "PLAINTEXT"
SSL: Final = "SSL"
SASL_PLAINTEXT: Final = "SASL_PLAINTEXT"
SASL_SSL: Final = "SASL_SSL"
PROTOCOLS: Final = (PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL)
"""Indexed by the protocol ids in the metadata."""

GSSAPI: Final = "GSSAPI"

_MODULES: Final = {PLAIN: PLAIN_MODULE, OAUTHBEARER: OAUTH_MODULE, GSSAPI: KERBEROS_MODULE}
"""The mechanisms that require a JAAS configuration, and the login module that it must name."""


class ListenerSecurity(Struct, frozen=True, kw_only=True):
    """The security configuration of one listener."""

    name: str
    protocol: str

    @property
    def has_sasl(self) -> bool:
        return self.protocol in (SASL_PLAINTEXT, SASL_SSL)

    @property
    def has_tls(self) -> bool:
        return self.protocol in (SSL, SASL_SSL)

    def text(self, config: BrokerConfig, key: str, mechanism: str | None = None) -> str | None:
        """Return the most specific value of a setting for this listener, unparsed."""
        prefix = f"listener.name.{self.name.lower()}."
        names = [f"{prefix}{key}"]
        if mechanism is not None:
            names.insert(0, f"{prefix}{mechanism.lower()}.{key}")
        for name in names:
            for _, layer in config.layers():
                if name in layer:
                    return layer[name]
        return config.text(key)

    def value(self, config: BrokerConfig, key: str, mechanism: str | None = None) -> Any:
        """Like `text`, but parse the value. Raise `InvalidConfig` if it is invalid."""
        text = self.text(config, key, mechanism)
        return None if text is None else BROKER_KEYS[key].parse(text)

    def mechanisms(self, config: BrokerConfig) -> tuple[str, ...]:
        """Return the enabled SASL mechanisms."""
        found: tuple[str, ...] = self.value(config, "sasl.enabled.mechanisms")
        return found

    def login(self, config: BrokerConfig, mechanism: str) -> LoginModule | None:
        """Return the JAAS login module of a mechanism, if any. Raise `InvalidLogin` if it is malformed."""
        text = self.text(config, "sasl.jaas.config", mechanism)
        return parse_login(text) if text else None

    def node_mechanism_key(self, config: BrokerConfig) -> str | None:
        """Return the setting for the nodes' SASL mechanism on this listener, or None if nodes do not use it."""
        if self.name in controller_listener_names(config):
            return "sasl.mechanism.controller.protocol"
        return "sasl.mechanism.inter.broker.protocol" if self == inter_broker_security(config) else None

    def check(self, config: BrokerConfig) -> None:
        """Raise `InvalidConfig` if a SASL mechanism is unknown or incompletely configured, or if none is enabled."""
        if not self.has_sasl:
            return
        mechanisms = self.mechanisms(config)
        for mechanism in mechanisms:
            if mechanism not in SASL_MECHANISMS:
                raise InvalidConfig(
                    f"sasl.enabled.mechanisms of listener {self.name} has {mechanism}; "
                    f"the supported mechanisms are {', '.join(SASL_MECHANISMS)}."
                )
            try:
                login = self.login(config, mechanism)
            except InvalidLogin as error:
                raise InvalidConfig(f"Listener {self.name}, {mechanism}: {error}.") from None
            module = _MODULES.get(mechanism)
            if module is not None and (login is None or login.name != module):
                raise InvalidConfig(
                    f"Listener {self.name} has no login for {mechanism}: "
                    f"listener.name.{self.name.lower()}.{mechanism.lower()}.sasl.jaas.config must name {module}."
                )
            if mechanism == GSSAPI and login is not None:
                from ottla._auth.kerberos import acceptor_credentials

                try:
                    parse_kerberos_rules(self.value(config, "sasl.kerberos.principal.to.local.rules"))
                    acceptor_credentials(login.options.get("principal"), login.options.get("keyTab"))
                except ValueError as error:
                    raise InvalidConfig(f"Listener {self.name}: {error}.") from None
            if mechanism == OAUTHBEARER and find_spec("joserfc") is None:
                raise InvalidConfig(f"Listener {self.name}: OAUTHBEARER needs the extra ottla[oauth].")
            if mechanism == OAUTHBEARER and not (
                self.text(config, "sasl.oauthbearer.jwks.endpoint.url", mechanism)
                or self.text(config, "sasl.oauthbearer.expected.issuer", mechanism)
            ):
                raise InvalidConfig(
                    f"Listener {self.name} has {OAUTHBEARER} in sasl.enabled.mechanisms, but cannot validate tokens: "
                    "set sasl.oauthbearer.jwks.endpoint.url or sasl.oauthbearer.expected.issuer to locate the "
                    "signing keys."
                )
        if not mechanisms:
            raise InvalidConfig(f"Listener {self.name} has no SASL mechanism: set sasl.enabled.mechanisms.")


def protocol_map(config: BrokerConfig) -> Mapping[str, str]:
    """Return the protocols by listener name (`listener.security.protocol.map`)."""
    pairs = (part.partition(":") for part in (config.text("listener.security.protocol.map") or "").split(","))
    return {name.strip().upper(): protocol.strip().upper() for name, _, protocol in pairs if name.strip()}


def controller_listener_names(config: BrokerConfig) -> list[str]:
    """Return the names of the controller listeners. Nodes connect to the first."""
    return [name.upper() for name in config.names("controller.listener.names")] or ["CONTROLLER"]


def controller_security(config: BrokerConfig, name: str | None = None) -> ListenerSecurity:
    """Return a controller listener, by default the one that this node connects to. May raise `InvalidConfig`."""
    name = name or controller_listener_names(config)[0]
    # As in Kafka, plain text is the default only if no map is set and no listener uses TLS or SASL.
    names = {*controller_listener_names(config), *(e.name for e in parse_endpoints(config.text("listeners") or ""))}
    is_plain = "listener.security.protocol.map" not in config.static and names.isdisjoint(
        (SSL, SASL_PLAINTEXT, SASL_SSL)
    )
    protocol = protocol_map(config).get(name, PLAINTEXT if is_plain else "")
    if protocol not in PROTOCOLS:
        raise InvalidConfig(f"listener.security.protocol.map gives no protocol for listener {name}.")
    return ListenerSecurity(name=name, protocol=protocol)


def inter_broker_security(config: BrokerConfig) -> ListenerSecurity:
    """Return the listener on which this broker connects to other brokers.

    That is `inter.broker.listener.name`, or else one that uses `security.inter.broker.protocol`, or else the first.
    """
    config = config.with_dynamic()  # listeners keep the protocols that they were opened with
    protocols, wanted = protocol_map(config), config.string("security.inter.broker.protocol")
    controllers = controller_listener_names(config)
    names = [e.name for e in parse_endpoints(config.text("listeners") or "") if e.name not in controllers]
    best = max(names, key=lambda name: (protocols.get(name) == wanted, name == wanted), default=wanted)
    name = (config.text("inter.broker.listener.name") or best).strip().upper()
    return ListenerSecurity(name=name, protocol=protocols.get(name, wanted))
