"""The security of the metrics port, from the `ottla.http.*` settings. Imported only if the node has that port."""

from __future__ import annotations

from ottla._http.origin import AllowedHosts
from ottla._http.security import PortSecurity
from ottla._http.tls import TLS_KEYS
from ottla.broker.config import BROKER_KEYS, BrokerConfig
from ottla.broker.config.endpoints import Endpoint, parse_endpoints


def http_security(config: BrokerConfig, endpoint: Endpoint) -> tuple[PortSecurity, AllowedHosts]:
    """Load the key stores and passwords of one of `ottla.http.listeners` (blocking), or raise `InvalidConfig`."""
    settings = {
        "ottla.password.file": config.text("ottla.http.password.file"),
        "oauthbearer.jwks.endpoint.url": config.text("ottla.http.oauthbearer.jwks.endpoint.url"),
        "oauthbearer.expected.issuer": config.text("ottla.http.oauthbearer.expected.issuer"),
        "oauthbearer.expected.audience": config.text("ottla.http.oauthbearer.expected.audience"),
        "ottla.max.connections": config.text("ottla.http.max.connections"),
        "authentication.skip.paths": "/livez,/readyz",  # the probes of orchestrators have no credentials
    }
    is_https = endpoint.name.startswith("HTTPS")
    for name in TLS_KEYS.keys() & BROKER_KEYS.keys() if is_https else ():
        own = f"listener.name.{endpoint.name.lower()}.{name}"
        settings[name] = next((layer[own] for _, layer in config.layers() if own in layer), config.text(name))
    advertised = parse_endpoints(config.text("advertised.listeners") or "", ports_shared=True)
    names = [endpoint.host, *(listener.host for listener in advertised), *config.names("ottla.http.allowed.hosts")]
    return PortSecurity(settings, https=is_https), AllowedHosts(names, "ottla.http.allowed.hosts")
