"""The keys and certificates of listeners, loaded at startup and reloaded when their files or settings change.

Existing connections keep their TLS settings. If a reload fails, the error is logged and the old settings stay in use.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import trio

from ottla._auth.key_store import InvalidKeyStore, KeyStore, check_key, expiry_of, is_version_1, subject_of
from ottla._auth.principals import InvalidRules, name_of_certificate, parse_certificate_rules, user
from ottla._auth.store_files import own_store, trusted_certificates
from ottla._auth.tls import client_context
from ottla._common.files import file_versions
from ottla._native import DataPlane, TlsClientSettings, TlsSettings
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.metrics import Metrics
from ottla.broker.security.listener_security import ListenerSecurity, controller_listener_names, inter_broker_security
from ottla.broker.threads import in_thread

log = EventLog("tls")

CHECK_S: Final = 5.0
EXPIRY_WARNING_MS: Final = 30 * 24 * 3600 * 1000
"""A certificate that expires within this time causes a daily warning."""
_DAY_MS: Final = 24 * 3600 * 1000
_AS_VERSION_3: Final = "as version 3, for example with a subjectAltName in the -extfile of `openssl x509 -req`"
_KEYS: Final = (
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.key.password",
    "ssl.keystore.key",
    "ssl.keystore.certificate.chain",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.certificates",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.cipher.suites",
    "ssl.endpoint.identification.algorithm",
    "ssl.principal.mapping.rules",
)


class ListenerTls:
    """The TLS settings of one listener."""

    def __init__(self, security: ListenerSecurity, config: BrokerConfig) -> None:
        """Load the key stores (blocking), or raise `InvalidConfig`."""
        self.security = security
        self._warned_ms = 0
        self._seen = _fingerprint(self.security, config)
        self.settings, self.expires_wall_ms = self._load(config)

    def principal_of(self, certificate: bytes) -> str:
        """Map a client certificate to its principal, or raise `InvalidRules`."""
        try:
            return user(name_of_certificate(subject_of(certificate), self._rules))
        except (ValueError, re.error) as error:
            raise InvalidRules(f"the client's certificate names no principal: {error}") from error

    def refresh(self, config: BrokerConfig) -> bool:
        """Reload if a file or a setting has changed, and return whether the TLS settings were replaced. Blocking."""
        before = self.settings
        seen = _fingerprint(self.security, config)
        if seen != self._seen:
            self._seen = seen
            try:
                self.settings, self.expires_wall_ms = self._load(config)
            except InvalidConfig as error:
                log.error("certificates_not_reloaded", listener=self.security.name, reason=str(error))
            else:
                log.info("certificates_reloaded", listener=self.security.name)
        now = wall_ms()
        if self.expires_wall_ms - now < EXPIRY_WARNING_MS and now - self._warned_ms > _DAY_MS:
            self._warned_ms = now
            days = (self.expires_wall_ms - now) // _DAY_MS
            log.warning("certificate_expires", listener=self.security.name, days=days)
        return self.settings is not before

    def _load(self, config: BrokerConfig) -> tuple[TlsSettings, int]:
        """Return the TLS settings and the earliest certificate expiry in wall-clock ms, or raise `InvalidConfig`."""
        values = _values(self.security, config)
        own_key = f"listener.name.{self.security.name.lower()}.ssl.client.auth"
        is_inherited = not any(own_key in layer for _, layer in config.layers())
        if self.security.has_sasl and is_inherited and values["ssl.client.auth"] != "none":  # as in Kafka (KIP-684)
            log.warning("client_auth_ignored", listener=self.security.name, reason=f"SASL_SSL needs {own_key}")
            values["ssl.client.auth"] = "none"
        try:
            own = own_store(values)
            check_key(own)
            _check_version(own, values, is_verified=_serves_nodes(self.security, config))
            trusted = trusted_certificates(values)
            if values["ssl.client.auth"] != "none" and not trusted:
                raise InvalidKeyStore("ssl.client.auth needs a trust store")
            rules = parse_certificate_rules(values["ssl.principal.mapping.rules"])
            settings = TlsSettings(
                certificates=own.chain,
                key=own.key,
                trusted=trusted,
                client_auth=values["ssl.client.auth"],
                protocols=values["ssl.enabled.protocols"],
                cipher_suites=values["ssl.cipher.suites"] or (),
            )
        except (ValueError, OSError) as error:  # includes InvalidKeyStore
            raise InvalidConfig(f"Listener {self.security.name} cannot use TLS: {error}.") from error
        if values["ssl.client.auth"] != "none" and is_version_1(own.chain[0]):  # its CA probably issues no others
            reason = f"{_store_name(values)} has an X.509 version 1 certificate, and Ottla cannot verify such clients"
            remedy = f"issue the clients' certificates {_AS_VERSION_3}"
            log.warning("client_certificates_need_version_3", listener=self.security.name, reason=reason, remedy=remedy)
        self._rules = rules
        return settings, min(map(expiry_of, own.chain))


class ClientTls:
    """The TLS settings with which this node connects to one listener of the other nodes."""

    def __init__(self, security: ListenerSecurity, config: BrokerConfig) -> None:
        """Load the key stores (blocking), or raise `InvalidConfig`."""
        self._security = security
        self._seen = _fingerprint(security, config)
        self._settings = self._load(config)

    def current(self, config: BrokerConfig) -> TlsClientSettings:
        """Return the settings, reloading them if a file or the configuration has changed. Blocking."""
        if (seen := _fingerprint(self._security, config)) != self._seen:
            self._seen = seen
            try:
                self._settings = self._load(config)
            except InvalidConfig as error:
                log.error("certificates_not_reloaded", listener=self._security.name, reason=str(error))
        return self._settings

    def _load(self, config: BrokerConfig) -> TlsClientSettings:
        values = _values(self._security, config)
        try:
            own = own_store(values) if values["ssl.keystore.key"] or values["ssl.keystore.location"] else KeyStore()
            if own.key:
                check_key(own)
                is_requested = values["ssl.client.auth"] != "none" and not self._security.has_sasl
                _check_version(own, values, is_verified=is_requested and _serves_nodes(self._security, config))
            return TlsClientSettings(
                certificates=own.chain,
                key=own.key,
                trusted=trusted_certificates(values) or client_context().get_ca_certs(binary_form=True),
                check_hostname=bool(values["ssl.endpoint.identification.algorithm"]),
                protocols=values["ssl.enabled.protocols"],
                cipher_suites=values["ssl.cipher.suites"] or (),
            )
        except (ValueError, OSError) as error:
            raise InvalidConfig(f"This node cannot use TLS on listener {self._security.name}: {error}.") from error


def _serves_nodes(security: ListenerSecurity, config: BrokerConfig) -> bool:
    """Return whether the configuration shows that other nodes connect to this listener."""
    voters = {voter.partition("@")[0].strip() for voter in config.names("controller.quorum.voters")}
    own = {config.static["node.id"].strip()} if "node.id" in config.static else set()
    if len(voters | own) <= 1 and len(config.names("process.roles")) != 1:
        return False
    return security.name in (*controller_listener_names(config), inter_broker_security(config).name)


def _check_version(own: KeyStore, values: Mapping[str, Any], *, is_verified: bool) -> None:
    """Raise `InvalidKeyStore` for a certificate that nodes would have to verify, and cannot."""
    if is_verified and is_version_1(own.chain[0]):
        raise InvalidKeyStore(
            f"{_store_name(values)} has an X.509 version 1 certificate, which Ottla's nodes cannot verify when they "
            f"connect to each other: issue it again {_AS_VERSION_3}"
        )


def _store_name(values: Mapping[str, Any]) -> str:
    return "ssl.keystore.certificate.chain" if values["ssl.keystore.key"] else str(values["ssl.keystore.location"])


def _values(security: ListenerSecurity, config: BrokerConfig) -> dict[str, Any]:
    return {key: security.value(config, key) for key in _KEYS}


def _fingerprint(security: ListenerSecurity, config: BrokerConfig) -> tuple[object, ...]:
    """Return a fingerprint of the TLS settings and the store files, to detect changes."""
    values = {key: security.text(config, key) for key in _KEYS}
    return (*values.items(), *file_versions(values["ssl.keystore.location"], values["ssl.truststore.location"]))


async def refresh_certificates(
    plane: DataPlane | None, listeners: Mapping[str, ListenerTls], config: Callable[[], BrokerConfig], metrics: Metrics
) -> None:
    """Periodically reload changed certificates and update their expiry metric."""
    while True:
        for name, tls in listeners.items():
            if await in_thread(partial(tls.refresh, config())) and plane is not None:
                plane.set_tls(name, tls.settings)
            metrics.certificates_expire_ms[name] = tls.expires_wall_ms
        await trio.sleep(CHECK_S)
