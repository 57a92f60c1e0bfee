"""What a listener asks of who connects: its protocol, SASL mechanisms and their settings, out of the configuration.

Keys may be set for one listener (`listener.name.public.sasl.enabled.mechanisms`) and for one mechanism of it
(`listener.name.public.plain.sasl.jaas.config`); what is most particular counts. They are read when a client connects,
so dynamic changes count for the next one.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ottla.common.config import BROKER_KEYS, BrokerConfig, InvalidConfig
from ottla.common.frozen import frozen
from ottla.security.jaas import OAUTH_MODULE, PLAIN_MODULE, InvalidLogin, LoginModule, parse_login
from ottla.security.oauth import OAUTHBEARER
from ottla.security.plain import PLAIN
from ottla.security.scram import SCRAM_SHA_256, SCRAM_SHA_512

PLAINTEXT: Final = "PLAINTEXT"
SSL: Final = "SSL"
SASL_PLAINTEXT: Final = "SASL_PLAINTEXT"
SASL_SSL: Final = "SASL_SSL"
PROTOCOLS: Final = (PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL)
"""By their numbers in the metadata."""

GSSAPI: Final = "GSSAPI"
MECHANISMS: Final = (PLAIN, SCRAM_SHA_256, SCRAM_SHA_512, OAUTHBEARER)
"""Those that are served."""

_MODULES: Final = {PLAIN: PLAIN_MODULE, OAUTHBEARER: OAUTH_MODULE}
"""Mechanisms that cannot do without a login context, and whose it must be."""


@frozen
class ListenerSecurity:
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

    def check(self, config: BrokerConfig) -> None:
        """Raises: InvalidConfig for what clients could never log in by, or what there is none of."""
        if not self.has_sasl:
            return
        mechanisms = self.mechanisms(config)
        for mechanism in mechanisms:
            if mechanism not in MECHANISMS:
                raise InvalidConfig(
                    f"sasl.enabled.mechanisms of listener {self.name} has {mechanism}; "
                    f"there are {', '.join(MECHANISMS)}."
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
