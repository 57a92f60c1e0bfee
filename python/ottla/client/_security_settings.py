"""What a client may be told about TLS and SASL: as keywords, and by the names of Java's clients and of librdkafka."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, TypedDict

if TYPE_CHECKING:
    from ssl import SSLContext
else:
    SSLContext = object  # importing it costs more than a command without TLS

Protocol = Literal["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]
Mechanism = Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI"]
GetToken = Callable[[], str | Awaitable[str]]


class SecuritySettings(TypedDict, total=False):
    """Keywords of every client. None means that a setting is not set."""

    security_protocol: Protocol | None
    ssl_context: SSLContext | None
    """Instead of all other settings that begin with ssl_."""
    ssl_ca_location: str | Path | None
    """A file or directory of certificates (PEM) that may vouch for the brokers; without it the system's."""
    ssl_ca_pem: str | None
    ssl_certificate_location: str | Path | None
    """The client's own certificate, with those that vouch for it (PEM), for mutual TLS."""
    ssl_certificate_pem: str | None
    ssl_key_location: str | Path | None
    """Its private key, if that is not in the same file."""
    ssl_key_pem: str | None
    ssl_key_password: str | None
    ssl_keystore_password: str | None
    """If `ssl_certificate_location` is a key store in PKCS#12 or JKS."""
    ssl_truststore_password: str | None
    """If `ssl_ca_location` is a trust store in PKCS#12 or JKS."""
    ssl_check_hostname: bool | None
    """Whether the broker's certificate must be for the name that the client connects to."""
    ssl_verify: bool | None
    """False: anybody may say to be the broker. For experiments."""
    sasl_mechanism: Mechanism | None
    sasl_username: str | None
    sasl_password: str | None
    sasl_is_delegation_token: bool | None
    """The name and the password are a delegation token's id and HMAC."""
    sasl_token: str | GetToken | None
    """For OAUTHBEARER: a token, or a function that returns a valid one, or awaits it."""
    sasl_extensions: Mapping[str, str] | None
    """Sent with the token (KIP-342)."""
    sasl_token_endpoint_url: str | None
    """Where tokens come from (OAuth 2, client credentials), instead of `sasl_token`."""
    sasl_client_id: str | None
    sasl_client_secret: str | None
    sasl_scope: str | None
    sasl_kerberos_service_name: str | None
    """For GSSAPI: the first part of the brokers' principals; `kafka` by default."""
    sasl_kerberos_principal: str | None
    sasl_kerberos_keytab: str | Path | None
    """The client gets and renews its tickets with this keytab. Without one it uses the tickets of `kinit`."""
    sasl_kerberos_ticket_cache: str | None
    """Where those tickets are, if not in the default cache."""


def _flag(value: object) -> bool:
    text = str(value).lower()
    if text not in ("true", "false"):
        raise ValueError("true or false")
    return text == "true"


def _store_type(value: object) -> dict[str, object]:
    """The file itself tells its format."""
    if str(value).upper() not in ("PEM", "PKCS12", "JKS"):
        raise ValueError("PEM, PKCS12 or JKS")
    return {}


def _checks_hostname(value: object) -> bool:
    if str(value).lower() not in ("https", "none", ""):
        raise ValueError("https, or none")
    return str(value).lower() == "https"


def _pairs(value: object) -> object:
    """`name=value,name=value`."""
    return value if isinstance(value, Mapping) else dict(part.split("=", 1) for part in str(value).split(",") if part)


_JAAS_OPTION: Final = re.compile(r"""([\w.]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s;"']+))""")
_JAAS_NAMES: Final = {
    "username": "sasl_username",
    "password": "sasl_password",
    "clientId": "sasl_client_id",
    "clientSecret": "sasl_client_secret",
    "scope": "sasl_scope",
    "serviceName": "sasl_kerberos_service_name",
    "principal": "sasl_kerberos_principal",
    "keyTab": "sasl_kerberos_keytab",
    "ticketCache": "sasl_kerberos_ticket_cache",
}


def _jaas(value: object) -> dict[str, object]:
    """What Java's clients are told in one text: `...LoginModule required username="ann" password="...";`."""
    module, _, options = str(value).strip().partition(" ")
    if not module.endswith("LoginModule") or not options.rstrip().endswith(";"):
        raise ValueError('it has the form ...LoginModule required username="..." password="...";')
    found = {name: re.sub(r"\\(.)", r"\1", a or b or c) for name, a, b, c in _JAAS_OPTION.findall(options)}
    settings: dict[str, object] = {_JAAS_NAMES[name]: text for name, text in found.items() if name in _JAAS_NAMES}
    if found.get("tokenauth") == "true":
        settings["sasl_is_delegation_token"] = True
    return settings


SECURITY: Final[Mapping[str, tuple[str, Callable[[object], Any]]]] = {
    "security.protocol": ("security_protocol", lambda value: str(value).upper()),
    "ssl.ca.location": ("ssl_ca_location", str),
    "ssl.ca.pem": ("ssl_ca_pem", str),
    "ssl.certificate.location": ("ssl_certificate_location", str),
    "ssl.certificate.pem": ("ssl_certificate_pem", str),
    "ssl.key.location": ("ssl_key_location", str),
    "ssl.key.pem": ("ssl_key_pem", str),
    "ssl.key.password": ("ssl_key_password", str),
    "ssl.endpoint.identification.algorithm": ("ssl_check_hostname", _checks_hostname),
    "enable.ssl.certificate.verification": ("ssl_verify", _flag),
    "ssl.truststore.type": ("", _store_type),
    "ssl.truststore.location": ("ssl_ca_location", str),
    "ssl.truststore.password": ("ssl_truststore_password", str),
    "ssl.truststore.certificates": ("ssl_ca_pem", str),
    "ssl.keystore.type": ("", _store_type),
    "ssl.keystore.location": ("ssl_certificate_location", str),
    "ssl.keystore.password": ("ssl_keystore_password", str),
    "ssl.keystore.certificate.chain": ("ssl_certificate_pem", str),
    "ssl.keystore.key": ("ssl_key_pem", str),
    "sasl.mechanism": ("sasl_mechanism", str),
    "sasl.mechanisms": ("sasl_mechanism", str),
    "sasl.username": ("sasl_username", str),
    "sasl.password": ("sasl_password", str),
    "sasl.kerberos.service.name": ("sasl_kerberos_service_name", str),
    "sasl.kerberos.principal": ("sasl_kerberos_principal", str),
    "sasl.kerberos.keytab": ("sasl_kerberos_keytab", str),
    "sasl.jaas.config": ("", _jaas),
    "sasl.oauthbearer.token.endpoint.url": ("sasl_token_endpoint_url", str),
    "sasl.oauthbearer.client.id": ("sasl_client_id", str),
    "sasl.oauthbearer.client.secret": ("sasl_client_secret", str),
    "sasl.oauthbearer.client.credentials.client.id": ("sasl_client_id", str),
    "sasl.oauthbearer.client.credentials.client.secret": ("sasl_client_secret", str),
    "sasl.oauthbearer.scope": ("sasl_scope", str),
    "sasl.oauthbearer.extensions": ("sasl_extensions", _pairs),
}
"""Kafka's name → the keyword, and how a text becomes its value. Without a keyword the value becomes several of them."""
