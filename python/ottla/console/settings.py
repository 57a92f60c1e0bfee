"""The console's configuration file: HTTPS, the identity provider, and its logins to other services."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from msgspec import Struct

from ottla._config.definition import INT, LIST, LONG, PASSWORD, STRING, ConfigKey, InvalidConfig, at_least, by_name
from ottla._config.providers import PROVIDERS
from ottla._config.reader import below, did_you_mean, read
from ottla._http import credentials, security
from ottla._http.origin import is_loopback
from ottla._http.tls import TLS_KEYS, Tls
from ottla._logins import password_mechanisms, without_login
from ottla._schemas.registry.core import url_problem
from ottla._schemas.registry.lookup import Schemas
from ottla.client import Admin, SecuritySettings
from ottla.console.login import LoginOptions
from ottla.console.services import Services
from ottla.console.site import Options

CONNECT_URL: Final = "connect.url"
REGISTRY_URL: Final = "schema.registry.url"
_SQL_TIMEOUT_MS: Final = 30_000
_SQL_MEMORY_BYTES: Final = 1 << 30
_SCOPE: Final = "openid"
KEYS: Final = by_name(
    (
        ConfigKey(CONNECT_URL, STRING, documentation="The URL of a Connect worker, like --connect."),
        ConfigKey(REGISTRY_URL, STRING, documentation="The URL of a schema registry, like --registry."),
        ConfigKey("streams.urls", LIST, documentation="The Streams instances that need HTTPS or a login."),
        ConfigKey("public.url", STRING, documentation="The console's URL in browsers, behind a reverse proxy."),
        ConfigKey(
            "sql.timeout.ms", INT, str(_SQL_TIMEOUT_MS), valid=at_least(1), documentation="Maximum duration of a query."
        ),
        ConfigKey(
            "sql.memory.bytes",
            LONG,
            str(_SQL_MEMORY_BYTES),
            valid=at_least(256 << 20),
            documentation="Maximum memory of a query's process.",
        ),
        ConfigKey("oidc.issuer", STRING, documentation="The OpenID Connect provider. Enables single sign-on."),
        ConfigKey("oidc.client.id", STRING, documentation="The console's client id at the provider."),
        ConfigKey("oidc.client.secret", PASSWORD, documentation="The client secret; a public client needs none."),
        ConfigKey("oidc.scope", STRING, _SCOPE, documentation="The scopes to request, separated by spaces."),
    )
)
_NAMES: Final = frozenset(
    (
        *KEYS,
        *security.NAMES,
        *(f"listeners.https.{name}" for name in TLS_KEYS),
        *(f"oidc.{name}" for name in TLS_KEYS),
        *(f"{prefix}{name}" for prefix in ("connect.", "schema.registry.", "streams.") for name in credentials.NAMES),
    )
)
_STORE_TYPES: Final = ("ssl.keystore.type", "ssl.truststore.type")
"""Accepted without effect, because the type of a store is detected."""


class Settings(Struct, frozen=True, kw_only=True):
    """The console's configuration. `login` is None if all visitors share the console's own connection."""

    options: Options
    port: security.PortSecurity
    login: LoginOptions | None


def settings_of(
    given: Mapping[str, str], *, address: str, read_only: bool, has_passwords: bool, cluster: SecuritySettings
) -> Settings:
    """Validate the settings, and read the files that they name. Blocking.

    Args:
        given: The settings of the file and of the command's options.
        address: The IP address that the console listens on.
        read_only: Whether to reject all changes.
        has_passwords: Whether users log in with a password of the cluster.
        cluster: The console's TLS and SASL settings for the cluster.

    Raises:
        InvalidConfig: A setting is invalid, or other hosts could use the console without a protected login.
    """
    for name in given:
        if name not in _NAMES and not name.startswith(PROVIDERS) and not name.endswith(_STORE_TYPES):
            raise InvalidConfig(f"The console has no setting {name!r}{did_you_mean(name, _NAMES)}")
    values = read(KEYS, given)
    instances = [url.rstrip("/") for url in values.get("streams.urls", ())]
    urls = [(name, values[name]) for name in (CONNECT_URL, REGISTRY_URL, "public.url") if name in values]
    for name, url in (*urls, *(("streams.urls", url) for url in instances)):
        if not url.startswith(("http://", "https://")):
            raise InvalidConfig(f"{name} must begin with http:// or https://")
        if problem := url_problem(url):
            raise InvalidConfig(f"{name} is invalid: {problem}")
    public_origin = _origin(values["public.url"]) if "public.url" in values else None
    port = security.PortSecurity(given)
    login = _login(given, values, has_passwords, cluster) if has_passwords or below("oidc.", given) else None
    public_url = values.get("public.url", "")
    if login is None:
        remedy = "pass --login, or --insecure to give every visitor the permissions of the console's own connection."
        port.check_exposure(address, service="The console", remedy=remedy)
    elif not (is_loopback(address) or port.tls or public_url.startswith("https:") or _is_insecure(given)):
        raise InvalidConfig(
            f"The console does not accept logins on {address} without HTTPS: set ssl.keystore.location, "
            "or public.url=https://... behind a proxy, or pass --insecure."
        )
    logins = {
        values[name]: credentials.Credentials(own)
        for name in (CONNECT_URL, REGISTRY_URL)
        if name in values and (own := below(name.removesuffix("url"), given)).keys() - {"url"}
    }
    # Any group member can advertise an arbitrary address, so send credentials only to the Streams instances that the
    # operator has listed.
    logins |= dict.fromkeys(instances, credentials.Credentials(below("streams.", given)))
    registry_config = {name: text for name, text in below("schema.registry.", given).items() if name != "url"}
    options = Options(
        read_only=read_only,
        connect=values.get(CONNECT_URL),
        registry=values.get(REGISTRY_URL),
        allowed_hosts=(*port.allowed_hosts, urlsplit(public_url).hostname or ""),
        public_origin=public_origin,
        streams={urlsplit(url).netloc: url for url in instances},
        services=Services(logins),
        registry_config=registry_config,
        schemas=Schemas(values[REGISTRY_URL], registry_config) if REGISTRY_URL in values else None,
        sql_timeout_s=values.get("sql.timeout.ms", _SQL_TIMEOUT_MS) / 1000,
        sql_memory_bytes=values.get("sql.memory.bytes", _SQL_MEMORY_BYTES),
    )
    return Settings(options=options, port=port, login=login)


def _origin(url: str) -> str:
    """Return the origin of `public.url`, in lowercase and without a default port, or raise `InvalidConfig`."""
    if not re.fullmatch(r"https?://[^/?#@]+/*", url):
        raise InvalidConfig(
            "public.url must have only a scheme, a host and a port, such as https://console.example.org:8443. "
            "The console cannot be served below a path: give it a separate host name or port."
        )
    return url.rstrip("/").lower().removesuffix(":443" if url.startswith("https:") else ":80")


def _is_insecure(given: Mapping[str, str]) -> bool:
    return bool(read(security.KEYS, given).get(security.INSECURE))


def _login(
    given: Mapping[str, str], values: Mapping[str, Any], has_passwords: bool, cluster: SecuritySettings
) -> LoginOptions:
    protocol = cluster.get("security_protocol") or "PLAINTEXT"
    if not protocol.startswith("SASL"):
        raise InvalidConfig(
            f"The console cannot log users in to a cluster that it reaches by {protocol}. "
            "Set OTTLA_CLIENT_CONFIG to a file with security.protocol=SASL_SSL and the cluster's trust store."
        )
    shared = without_login(cluster)
    unused: SecuritySettings = {**shared, "sasl_mechanism": "OAUTHBEARER", "sasl_token": ""}
    Admin("localhost:9092", **unused)  # reports unusable TLS files now, and not at the first login
    mechanisms = password_mechanisms(cluster) if has_passwords else ()
    provider = None
    if oidc := below("oidc.", given):
        from ottla.console.oidc import Provider, is_protected

        if not is_protected(values.get("oidc.issuer", "")) or not values.get("oidc.client.id"):
            raise InvalidConfig("An OIDC login needs oidc.client.id, and an oidc.issuer that begins with https://")
        provider = Provider(
            values["oidc.issuer"],
            client_id=values["oidc.client.id"],
            client_secret=values.get("oidc.client.secret"),
            scope=values.get("oidc.scope", _SCOPE),
            context=None if oidc.keys().isdisjoint(TLS_KEYS) else Tls(oidc, is_server=False).context,
        )
    public_url = values.get("public.url", "").rstrip("/") or None
    return LoginOptions(security=shared, mechanisms=mechanisms, provider=provider, public_url=public_url)
