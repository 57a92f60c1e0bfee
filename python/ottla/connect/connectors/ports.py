"""The security of the ports that source connectors open. The settings are those of every HTTP port."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Final

from ottla._http.listener import is_exposed
from ottla._http.security import INSECURE, PASSWORD_FILE, PortSecurity
from ottla.connect.access import current
from ottla.connect.api import ConfigError, Secret, Setting
from ottla.connect.paths import local_path
from ottla.connect.settings import texts_of

_GROUP: Final = "Security"
_WITHOUT_LOGIN: Final = f"start the worker with --insecure ({INSECURE}=true)"
SECURITY_KEYS: Final = (
    r"(ssl|listeners\.https|authentication|(ottla\.)?oauthbearer)\..*"
    r"|(token|ottla\.bearer\.token|ottla\.password\.file|rest\.extension\.classes|java\.security\.auth\.login\.config)$"
)
"""Matches the settings that secure a port. A source must reject those that it does not implement."""


def check_open_host(host: str) -> str | None:
    """Validate the address of a port that has no login. Only the worker's settings can allow one beyond loopback."""
    if current().is_insecure or not is_exposed(host):
        return None
    return f"other hosts could write records without a login: use a loopback address, or {_WITHOUT_LOGIN}"


def _check_url(text: str) -> str | None:
    return None if text.startswith(("http://", "https://")) else "it must begin with http:// or https://"


@dataclass(frozen=True, kw_only=True)
class PortConfig:
    rejected_keys = (
        (
            rf"(?!ssl\.(key|trust)store\.type$)(?:{SECURITY_KEYS})",  # a store's format is detected
            f"use token, {PASSWORD_FILE}, oauthbearer.expected.issuer, ssl.keystore.location or ssl.client.auth",
        ),
    )

    host: Annotated[str, Setting("The address to listen on. Any but loopback needs a login.")] = "127.0.0.1"
    token: Annotated[Secret | None, Setting("Requests need `Authorization: Bearer TOKEN`.", group=_GROUP)] = None
    password_file: Annotated[
        str | None,
        Setting("A file of user=password lines, for Basic logins.", name=PASSWORD_FILE, group=_GROUP, paths=local_path),
    ] = None
    oauthbearer_jwks_endpoint_url: Annotated[
        str | None, Setting("The URL of the keys that sign bearer tokens.", group=_GROUP, check=_check_url)
    ] = None
    oauthbearer_expected_issuer: Annotated[
        str | None, Setting("The OpenID Connect provider of bearer tokens.", group=_GROUP, check=_check_url)
    ] = None
    oauthbearer_expected_audience: Annotated[
        tuple[str, ...], Setting("A bearer token must name one of these audiences.", group=_GROUP)
    ] = ()
    required_scopes: Annotated[
        tuple[str, ...],
        Setting("The scopes that a bearer token must have.", name="ottla.oauthbearer.required.scopes", group=_GROUP),
    ] = ()
    ssl_keystore_location: Annotated[
        str | None, Setting("The key and certificate (PEM, PKCS#12, JKS) for HTTPS.", group=_GROUP, paths=local_path)
    ] = None
    ssl_keystore_password: Annotated[Secret | None, Setting("The key store's password.", group=_GROUP)] = None
    ssl_key_password: Annotated[Secret | None, Setting("The private key's password.", group=_GROUP)] = None
    ssl_truststore_location: Annotated[
        str | None, Setting("The CAs of client certificates.", group=_GROUP, paths=local_path)
    ] = None
    ssl_truststore_password: Annotated[Secret | None, Setting("The trust store's password.", group=_GROUP)] = None
    ssl_client_auth: Annotated[
        str, Setting("Whether clients need a certificate.", group=_GROUP, choices=("none", "requested", "required"))
    ] = "none"
    allowed_hosts: Annotated[
        tuple[str, ...],
        Setting("More DNS names for the Host header; * for all.", name="ottla.allowed.hosts", group=_GROUP),
    ] = ()
    max_connections: Annotated[
        int, Setting("Maximum number of open connections.", name="ottla.max.connections", group=_GROUP, minimum=1)
    ] = 256

    def security(self) -> PortSecurity:
        """Load the port's key stores and passwords. Blocking.

        Raises:
            InvalidConfig: A setting is invalid, or a file cannot be read.
            ConfigError: Other hosts could use the port without a login.
        """
        texts = texts_of(self)
        security = PortSecurity(texts | {"ottla.bearer.token": texts.get("token")})
        if not security.has_login and check_open_host(self.host):
            logins = f"set token, {PASSWORD_FILE}, oauthbearer.expected.issuer or ssl.client.auth=required"
            text = f"host is {self.host!r}, so other hosts could write records without a login"
            raise ConfigError("host", f"{text}: {logins}, or {_WITHOUT_LOGIN}")
        return security
