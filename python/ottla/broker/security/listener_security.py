"""What a listener asks of who connects: its protocol, SASL mechanisms and their settings, out of the configuration.

Keys may be set for one listener (`listener.name.public.sasl.enabled.mechanisms`) and for one mechanism of it
(`listener.name.public.plain.sasl.jaas.config`); what is most particular counts. They are read when a client connects,
so dynamic changes count for the next one.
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
"""By their numbers in the metadata."""

GSSAPI: Final = "GSSAPI"

_MODULES: Final = {PLAIN: PLAIN_MODULE, OAUTHBEARER: OAUTH_MODULE, GSSAPI: KERBEROS_MODULE}
"""Mechanisms that cannot do without a login context, and whose it must be."""


class ListenerSecurity(Struct, frozen=True, kw_only=True):
    """One listener's."""

    name: str
    protocol: str

    @property
    def has_sasl(self) -> bool:
        return self.protocol in (SASL_PLAINTEXT, SASL_SSL)

    @property
    def has_tls(self) -> bool:
        return self.protocol in (SSL, SASL_SSL)

    def text(self, config: BrokerConfig, key: str, mechanism: str | None = None) -> str | None:
        """What the configuration says for this listener, most particular first."""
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
        """The same, typed. Raises: InvalidConfig."""
        text = self.text(config, key, mechanism)
        return None if text is None else BROKER_KEYS[key].parse(text)

    def mechanisms(self, config: BrokerConfig) -> tuple[str, ...]:
        """The SASL mechanisms that clients may use."""
        found: tuple[str, ...] = self.value(config, "sasl.enabled.mechanisms")
        return found

    def login(self, config: BrokerConfig, mechanism: str) -> LoginModule | None:
        """The login context of a mechanism. Raises: InvalidLogin."""
        text = self.text(config, "sasl.jaas.config", mechanism)
        return parse_login(text) if text else None

    def node_mechanism_key(self, config: BrokerConfig) -> str | None:
        """The key that names the mechanism of the cluster's own nodes on this listener; None: they do not use it."""
        if self.name in controller_listener_names(config):
            return "sasl.mechanism.controller.protocol"
        return "sasl.mechanism.inter.broker.protocol" if self == inter_broker_security(config) else None

    def check(self, config: BrokerConfig) -> None:
        """Raises: InvalidConfig for what clients could never log in by, or what there is none of."""
        if not self.has_sasl:
            return
        mechanisms = self.mechanisms(config)
        for mechanism in mechanisms:
            if mechanism not in SASL_MECHANISMS:
                raise InvalidConfig(
                    f"sasl.enabled.mechanisms of listener {self.name} has {mechanism}; "
                    f"there are {', '.join(SASL_MECHANISMS)}."
                )
            try:
                login = self.login(config, mechanism)
            except InvalidLogin as error:
                raise InvalidConfig(f"Listener {self.name}, {mechanism}: {error}.") from None
            module = _MODULES.get(mechanism)
            if module is not None and (login is None or login.name != module):
                raise InvalidConfig(
                    f"Listener {self.name} has no login for {mechanism}: "
                    f"listener.name.{self.name.lower()}.{mechanism.lower()}.sasl.jaas.config is to name {module}."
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
                    f"Listener {self.name} cannot check tokens: sasl.oauthbearer.jwks.endpoint.url or "
                    f"sasl.oauthbearer.expected.issuer says where the keys are."
                )
        if not mechanisms:
            raise InvalidConfig(f"Listener {self.name} has no SASL mechanism: nobody could log in.")


def protocol_map(config: BrokerConfig) -> Mapping[str, str]:
    """The protocol of each listener's name (`listener.security.protocol.map`)."""
    pairs = (part.partition(":") for part in (config.text("listener.security.protocol.map") or "").split(","))
    return {name.strip().upper(): protocol.strip().upper() for name, _, protocol in pairs if name.strip()}


def controller_listener_names(config: BrokerConfig) -> list[str]:
    """The controllers' listeners. A node connects to the first."""
    return [name.upper() for name in config.names("controller.listener.names")] or ["CONTROLLER"]


def controller_security(config: BrokerConfig, name: str | None = None) -> ListenerSecurity:
    """One of the controllers' listeners; by default the one that this node connects to. Raises: InvalidConfig."""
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
    """The listener on which this broker connects to the others.

    That is `inter.broker.listener.name`, or else one that speaks `security.inter.broker.protocol`, or else the first.
    """
    config = config.with_dynamic()  # listeners keep the protocols that they were opened with
    protocols, wanted = protocol_map(config), config.string("security.inter.broker.protocol")
    controllers = controller_listener_names(config)
    names = [e.name for e in parse_endpoints(config.text("listeners") or "") if e.name not in controllers]
    best = max(names, key=lambda name: (protocols.get(name) == wanted, name == wanted), default=wanted)
    name = (config.text("inter.broker.listener.name") or best).strip().upper()
    return ListenerSecurity(name=name, protocol=protocols.get(name, wanted))
