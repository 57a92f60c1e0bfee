"""The security of one HTTP port: TLS, logins and the connection limit. Imports no HTTP library.

The settings have the names of Kafka Connect and of Confluent's REST services. See docs/security.md.
"""

from __future__ import annotations

import base64
import logging
import re
import time
from collections.abc import Mapping
from contextlib import suppress
from hmac import compare_digest
from typing import TYPE_CHECKING, Any, Final, Protocol

import trio

from ottla._auth.scram import AuthenticationFailed
from ottla._common.extras import needs_extra
from ottla._config.definition import (
    BOOLEAN,
    INT,
    LIST,
    PASSWORD,
    STRING,
    ConfigError,
    ConfigKey,
    InvalidConfig,
    at_least,
    by_name,
    one_of,
)
from ottla._config.reader import did_you_mean, read
from ottla._config.unenforced import unenforced
from ottla._http.listener import is_exposed
from ottla._http.passwords import JAAS_FILE, PasswordFile, from_jaas, requires_role
from ottla._http.tls import TLS_KEYS, Tls

if TYPE_CHECKING:
    from ottla._auth.identity_provider import IdentityProvider

log = logging.getLogger("ottla.http")

INSECURE: Final = "ottla.insecure"
PASSWORD_FILE: Final = "ottla.password.file"
BASIC_EXTENSION: Final = "org.apache.kafka.connect.rest.basic.auth.extension.BasicAuthSecurityRestExtension"
CLUSTER_CHALLENGE: Final = 'Basic realm="ottla cluster"'
"""The `WWW-Authenticate` header of a port with the cluster's logins, by which the console recognizes one."""
REFRESH_S: Final = 2.0
FAILURE_DELAY_S: Final = 0.1
"""The delay before a rejection of credentials, as with the broker's `connection.failed.authentication.delay.ms`."""
_HTTPS_PREFIX: Final = "listeners.https."
_METHOD: Final = "authentication.method"
_REALM: Final = "authentication.realm"
_ROLES: Final = "authentication.roles"
_JWKS: Final = "oauthbearer.jwks.endpoint.url"
_ISSUER: Final = "oauthbearer.expected.issuer"
_AUDIENCE: Final = "oauthbearer.expected.audience"
_SCOPES: Final = "ottla.oauthbearer.required.scopes"

KEYS: Final = by_name(
    (
        ConfigKey(
            _METHOD,
            LIST,
            "NONE",
            valid=one_of("NONE", "BASIC", "BEARER", "CLUSTER", any_case=True),
            documentation="The logins to require, as in Confluent's registry. CLUSTER: the cluster's users and ACLs.",
        ),
        ConfigKey(_REALM, STRING, "", documentation="The JAAS section that names the file of Basic logins."),
        ConfigKey(_ROLES, LIST, "*", documentation="The roles in that file that may log in."),
        ConfigKey("authentication.skip.paths", LIST, "", documentation="Exact paths that need no password or token."),
        ConfigKey(
            "rest.extension.classes",
            LIST,
            "",
            valid=one_of(BASIC_EXTENSION),
            documentation="Enables Basic logins from the JAAS section KafkaConnect.",
        ),
        ConfigKey(
            JAAS_FILE,
            STRING,
            "",
            documentation="The JAAS file; by default, the one in KAFKA_OPTS or SCHEMA_REGISTRY_OPTS.",
        ),
        ConfigKey(PASSWORD_FILE, STRING, "", documentation="A file of user=password lines, for Basic logins."),
        ConfigKey("ottla.bearer.token", PASSWORD, "", documentation="A static bearer token that logs in."),
        ConfigKey(_JWKS, STRING, "", documentation="The URL of the identity provider's signing keys."),
        ConfigKey(_ISSUER, STRING, "", documentation="The issuer that bearer tokens must have."),
        ConfigKey(_AUDIENCE, LIST, "", documentation="The audiences of which a bearer token must have one."),
        ConfigKey("oauthbearer.sub.claim.name", STRING, "sub", documentation="The claim with the user's name."),
        ConfigKey("oauthbearer.scope.claim.name", STRING, "scope", documentation="The claim with the scopes."),
        ConfigKey(_SCOPES, LIST, "", documentation="The scopes that a token must have."),
        ConfigKey("ottla.max.connections", INT, "256", valid=at_least(1), documentation="The connection limit."),
        ConfigKey("ottla.allowed.hosts", LIST, "", documentation="More DNS names for the Host header; * accepts all."),
        ConfigKey(
            INSECURE, BOOLEAN, "false", documentation="Whether a port that other hosts can reach may have no login."
        ),
    )
)
NAMES: Final = frozenset((*KEYS, *TLS_KEYS))
"""The settings of a port, without their `listeners.https.` variants."""
_PROTECTION: Final = re.compile(
    r"(listeners\.https|listener\.name|ssl|authentication|(ottla\.)?oauthbearer)\.|ottla\.(passw|bearer)"
    r"|confluent\.(metadata|schema\.registry\.(auth|acl))|.*authoriz|(admin\.listeners|response\.http\.headers\.config)$"
    r"|(hsts\.header|dos\.filter|network\.traffic\.rate\.limit)\.enabled?$"
)
"""Matches the settings that protect a port of Kafka Connect or of Confluent's registry."""
_WITHOUT_RESTRICTION: Final = re.compile(
    r"ssl\.((key|trust)store\.type|protocol|(key|trust)manager\.algorithm|secure\.random\.implementation"
    r"|keystore\.(reload|watch\.location)|principal\.mapping\.rules)"
)


def check_port_settings(settings: Mapping[str, str], *, has_https: bool) -> None:
    """Raise `InvalidConfig` for a setting that would protect a Java service's port, and not this one.

    It is for services that tolerate unknown names. `has_https` says whether any of their listeners uses TLS.
    """
    for name, text in settings.items():
        if name == "ottla.bearer.token" and not text.strip():  # as from an empty secret
            raise InvalidConfig([unenforced(name, "it is empty, so give it a value or remove it")])
        own = name.removeprefix(_HTTPS_PREFIX)
        is_off = text.strip().lower() in ("", "false", "none") and name != "admin.listeners"  # empty: no /admin
        if is_off or not _PROTECTION.match(name) or _WITHOUT_RESTRICTION.fullmatch(own):
            continue
        if own not in (NAMES if own == name else TLS_KEYS):
            step = f"Ottla has no such setting{did_you_mean(name, NAMES) or ', so remove it'}"
            raise InvalidConfig([unenforced(name, step)])
        if own in TLS_KEYS and not own.startswith(("ssl.truststore.", "ssl.ca.", "ssl.endpoint.")) and not has_https:
            raise InvalidConfig(
                [unenforced(name, "it needs HTTPS, so give listeners an https:// entry and a key store")]
            )


def tls_settings(settings: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the `listeners.https.ssl.*` settings without their prefix or, if there is none, all settings (KIP-208)."""
    own = {name.removeprefix(_HTTPS_PREFIX): v for name, v in settings.items() if name.startswith(_HTTPS_PREFIX)}
    # Always keep an unprefixed `ssl.client.auth`. Kafka ignores it if prefixed settings exist, which leaves the port
    # open to clients without a certificate.
    kept = ("ssl.client.auth", "ssl.enabled.protocols")
    return {name: v for name, v in settings.items() if name.startswith(kept)} | own if own else settings


def peer_settings(settings: Mapping[str, Any], trust_store: Mapping[str, str]) -> dict[str, Any]:
    """Return an HTTPS port's stores, for connections to its other instances. `trust_store` is the default."""
    stores = {name: value for name, value in tls_settings(settings).items() if name in TLS_KEYS}
    has_own = any(name.startswith(("ssl.truststore.", "ssl.ca.")) for name in stores)
    return stores if has_own else {**trust_store, **stores}


def _invalid(name: str, message: str) -> InvalidConfig:
    return InvalidConfig([ConfigError(name, message)])


class User(Protocol):
    """A user whose permissions the application checks."""

    name: str


class Logins(Protocol):
    """The users of a cluster: `ottla._logins.ClusterLogins`."""

    async def log_in(self, scheme: str, credentials: str, *, peer: str) -> User: ...


class PortSecurity:
    """Who may use a port. Without settings, that is everybody, over plain HTTP. The constructor reads files.

    Args:
        settings: Values by the names in `NAMES`. Other names are ignored.
        https: Whether the port uses TLS. By default it does if a key store is configured.
        cluster: The users of the service's cluster, if it has any. They log in unless another login is configured.

    Attributes:
        tls: The port's TLS context; None for plain HTTP.
        allowed_hosts: The value of `ottla.allowed.hosts`, to be passed to the server in an `AllowedHosts`.
        challenges: The values of the `WWW-Authenticate` headers of a 401 response. Empty if no header is required.

    Raises:
        InvalidConfig: A setting is invalid, or a file cannot be read.
        MissingExtra: Tokens must be validated, and `ottla[oauth]` is not installed.
    """

    def __init__(
        self, settings: Mapping[str, object] | None = None, *, https: bool | None = None, cluster: Logins | None = None
    ) -> None:
        given = {name: value for name, value in (settings or {}).items() if value is not None}
        given |= {name: ",".join(value) for name, value in given.items() if isinstance(value, list | tuple)}
        values = read(KEYS, {name: key.default for name, key in KEYS.items()} | given)
        stores = read(TLS_KEYS, tls_settings(given))
        if https is None:
            https = any(stores.get(name) for name in ("ssl.keystore.location", "ssl.keystore.key"))
        if not https and stores.get("ssl.client.auth"):
            raise _invalid("ssl.client.auth", "ssl.client.auth needs HTTPS: configure a key store and an HTTPS port")
        self.tls = Tls(tls_settings(given), is_server=True) if https else None
        self.allowed_hosts: tuple[str, ...] = values["ottla.allowed.hosts"]
        self.max_connections: int = values["ottla.max.connections"]
        self._is_insecure, self._open_paths = values[INSECURE], values["authentication.skip.paths"]
        methods = {method.upper() for method in values[_METHOD]}
        has_basic = "BASIC" in methods or values["rest.extension.classes"] or values[PASSWORD_FILE]
        self._token: str = values["ottla.bearer.token"]
        has_token_rules = any(values[name] for name in (_JWKS, _ISSUER, _AUDIENCE, _SCOPES))
        has_provider = has_token_rules or ("BEARER" in methods and not self._token)
        _check_login_rules(values, has_jaas=bool(has_basic and not values[PASSWORD_FILE]), has_provider=has_provider)
        self._passwords = _passwords(values) if has_basic else None
        self._provider = _provider(values) if has_provider else None
        has_other = has_basic or has_provider or self._token or (self.tls is not None and self.tls.requires_certificate)
        if "CLUSTER" in methods and (cluster is None or has_basic or has_provider or self._token):
            text = "is for the registry or a Connect worker that reaches its brokers by SASL and has no other login"
            raise _invalid(_METHOD, f"{_METHOD}=CLUSTER {text}: remove it, or change those settings")
        self._cluster = cluster if "CLUSTER" in methods or not (has_other or _METHOD in given) else None
        schemes = {"Basic": self._passwords, "Bearer": self._provider or self._token}
        self.challenges = tuple(f'{scheme} realm="ottla"' for scheme, source in schemes.items() if source)
        if self._cluster is not None:
            self.challenges = (CLUSTER_CHALLENGE,)
        self._next_log_s = 0.0

    @property
    def scheme(self) -> str:
        """The URL scheme of the port."""
        return "http" if self.tls is None else "https"

    @property
    def has_login(self) -> bool:
        """Whether clients need a password, a token or a certificate."""
        return bool(self.challenges) or (self.tls is not None and self.tls.requires_certificate)

    @property
    def password_file(self) -> str | None:
        """The path of the password file, if the port has one."""
        return None if self._passwords is None else self._passwords.path

    def check_exposure(self, host: str, *, service: str, remedy: str, https_remedy: str = "") -> None:
        """Reject a port that other hosts can use without a login, unless `ottla.insecure` is set. Blocks on DNS.

        Args:
            host: The address to listen on.
            service: The subject of the error message, such as "The registry".
            remedy: How to configure a login, and how to do without one.
            https_remedy: How to configure HTTPS, which the passwords of a cluster's users always need.

        Raises:
            InvalidConfig: The port would be open.
        """
        if not is_exposed(host):
            return
        where = f"{host or '0.0.0.0'}, which other hosts can reach,"
        if self._cluster is not None and self.tls is None:
            text = f"{service} does not accept the passwords of the cluster's users on {where} without TLS"
            issue = "create a certificate with `ottla certs server HOST --dir CA_DIRECTORY`"
            raise _invalid("ssl.keystore.location", f"{text}: {issue}, and {https_remedy}")
        if not self.has_login and not self._is_insecure:
            raise _invalid(INSECURE, f"{service} does not listen on {where} without a login: {remedy}")
        if not self.has_login:
            log.warning("%s listens on %s without a login.", service, where)
        elif self.tls is None:
            log.warning("%s listens on %s without HTTPS: credentials are sent unencrypted.", service, where)

    async def authenticate(self, authorization: str, *, path: str, peer: str) -> User | str | None:
        """Check a request's `Authorization` header.

        Returns:
            A user of the cluster, or another user's name; "" if the request needs no credentials or has the static
            token; None if it is rejected.

        Raises:
            AuthenticationUnavailable: The identity provider's keys are not known yet, or the brokers do not respond.
                Respond with 503.
            TooManyAttempts: Respond with 429.
        """
        if not self.challenges or path in self._open_paths:
            return ""
        if not authorization:
            return None
        scheme, _, credentials = authorization.partition(" ")
        try:
            if self._cluster is not None:
                return await self._cluster.log_in(scheme.lower(), credentials.strip(), peer=peer)
            return await self._user(scheme.lower(), credentials.strip())
        except AuthenticationFailed as failure:
            if time.monotonic() >= self._next_log_s:  # at most one line per second
                self._next_log_s = time.monotonic() + 1
                log.warning("An HTTP login from %s failed: %.200r", peer, str(failure))
        await trio.sleep(FAILURE_DELAY_S)
        return None

    async def _user(self, scheme: str, credentials: str) -> str:
        if scheme == "basic" and self._passwords is not None:
            with suppress(ValueError):
                user, _, password = base64.b64decode(credentials, validate=True).decode().partition(":")
                if self._passwords.accepts(user, password):
                    return user
            raise AuthenticationFailed("the user or the password is wrong")
        if scheme == "bearer" and self._token and compare_digest(credentials.encode(), self._token.encode()):
            return ""
        if scheme == "bearer" and self._provider is not None:
            await self._provider.has_tried.wait()
            return self._provider.check(credentials, now_s=int(time.time())).name
        raise AuthenticationFailed("the token or the authentication scheme is wrong")

    async def run(self) -> None:
        """Keep the certificates, the passwords and the identity provider's keys up to date, until cancelled."""
        async with trio.open_nursery() as nursery:
            if self._provider is not None:
                nursery.start_soon(self._provider.run)
            while sources := [source for source in (self.tls, self._passwords) if source is not None]:
                await trio.sleep(REFRESH_S)
                for source in sources:
                    await trio.to_thread.run_sync(source.refresh, abandon_on_cancel=True)


def _check_login_rules(values: Mapping[str, Any], *, has_jaas: bool, has_provider: bool) -> None:
    """Raise `InvalidConfig` for a rule that one of the port's logins would bypass, or that belongs to none."""
    if requires_role(values[_ROLES]) and (not has_jaas or has_provider or values["ottla.bearer.token"]):
        step = (
            f"only the users of {_METHOD}=BASIC and {_REALM} have roles, and the port must have no token and no "
            f"{PASSWORD_FILE}. Remove it, and restrict tokens with {_SCOPES} or the cluster's users with ACLs"
        )
        raise InvalidConfig([unenforced(_ROLES, step)])
    for name in (_REALM, JAAS_FILE):
        if values[name] and not has_jaas:
            raise InvalidConfig([unenforced(name, f"it needs {_METHOD}=BASIC, and no {PASSWORD_FILE}")])
    for name in ("oauthbearer.sub.claim.name", "oauthbearer.scope.claim.name"):
        if values[name] != KEYS[name].default and not has_provider:
            raise InvalidConfig([unenforced(name, f"set {_JWKS} or {_ISSUER}")])


def _passwords(values: Mapping[str, Any]) -> PasswordFile:
    try:
        if values[PASSWORD_FILE]:
            return PasswordFile(values[PASSWORD_FILE])
        section = values[_REALM] or "KafkaConnect"
        return from_jaas(values[JAAS_FILE], section, values[_ROLES])
    except (OSError, ValueError) as error:
        text = f"Set {PASSWORD_FILE} to a file of user=password lines, or {JAAS_FILE} to a JAAS file."
        raise _invalid(PASSWORD_FILE, f"Basic authentication cannot be set up: {error}. {text}") from error


def _provider(values: Mapping[str, Any]) -> IdentityProvider:
    if not values[_JWKS] and not values[_ISSUER]:
        raise _invalid(_JWKS, f"Bearer tokens cannot be validated: set {_JWKS} or {_ISSUER}.")
    with needs_extra("oauth", "the validation of bearer tokens", "joserfc"):
        from ottla._auth.identity_provider import IdentityProvider
        from ottla._auth.tokens import TokenRules
    rules = TokenRules(
        audiences=values[_AUDIENCE],
        audience_setting=_AUDIENCE,
        issuer=values[_ISSUER] or None,
        subject_claim=values["oauthbearer.sub.claim.name"],
        scope_claim=values["oauthbearer.scope.claim.name"],
        scopes=values[_SCOPES],
    )
    return IdentityProvider(
        rules,
        values[_JWKS] or None,
        on_error=lambda error: log.warning("The identity provider's keys cannot be fetched: %s", error),
    )
