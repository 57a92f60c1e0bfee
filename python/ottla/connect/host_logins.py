"""Keeps the identities of the worker's host from the targets that connectors name.

Client libraries fall back to these when a login is missing. Only the operator's connectors may use them freely.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote_plus

from ottla.client.lowlevel import security_settings
from ottla.connect.access import current
from ottla.connect.settings import ConfigError, Secret

_NO_FILE: Final = "/dev/null/none"
_AMAZON_S3: Final = re.compile(r"https://s3(-fips)?(\.dualstack)?(\.[a-z]{2}(-[a-z]+)+-\d)?\.amazonaws\.com")
_MONGODB_HOST_LOGIN: Final = re.compile(r"authMechanism\s*=\s*(MONGODB-AWS|MONGODB-OIDC|GSSAPI)", re.IGNORECASE)


def with_libpq_login(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return libpq's options, without the fallbacks to `PGPASSWORD`, `~/.pgpass`, `~/.postgresql` and Kerberos."""
    if current().is_operator:
        return dict(options)
    kerberos, methods = ("gss", "sspi"), list(filter(None, (options.get("require_auth") or "").split(",")))
    if all(method.startswith("!") for method in methods):
        methods += [f"!{method}" for method in kerberos if f"!{method}" not in methods]
    methods = [method for method in methods if method not in kerberos] or ["none"]
    fixed = {"passfile": _NO_FILE, "gssencmode": "disable", "require_auth": ",".join(methods)}
    files = {name: options.get(name) or _NO_FILE for name in ("sslcert", "sslkey")}
    return {**options, "password": options.get("password") or "", **files, **fixed}


def s3_options(*, url: str | None, region: str | None, key_id: str | None, secret: Secret | None) -> dict[str, Any]:
    """Return obstore's options for a connector's `store.url`, `s3.region` and `aws.*`, or raise `ConfigError`.

    The host's role and `AWS_*` keys sign requests only to Amazon S3, or to the endpoint in the worker's environment.
    A connector without keys sends unsigned requests to any other.
    """
    if bool(key_id) != bool(secret):
        name = "aws.secret.access.key" if key_id else "aws.access.key.id"
        raise ConfigError(name, "aws.access.key.id and aws.secret.access.key are needed together")
    if region and not re.fullmatch(r"[\w-]+", region, re.ASCII):  # it becomes a part of the host's name
        raise ConfigError("s3.region", "s3.region must be a region's name, such as eu-west-1")
    options: dict[str, Any] = {name: text for name, text in (("region", region), ("endpoint", url)) if text}
    if key_id and secret:
        return options | {"access_key_id": key_id, "secret_access_key": secret.reveal()}
    own = [os.environ.get(name, "").rstrip("/") for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT")]
    is_intended = not url or url.rstrip("/") in own or (not any(own) and _AMAZON_S3.fullmatch(url.rstrip("/")))
    return options if is_intended or current().is_operator else options | {"skip_signature": True}


def check_mongodb_login(name: str, url: str) -> None:
    """Raise `ConfigError` if a connection string would have the driver present the host's role, token or tickets."""
    if (found := _MONGODB_HOST_LOGIN.search(unquote_plus(re.sub(r"[\t\r\n]", "", url)))) and not current().is_operator:
        step = "use a password or a certificate, or start the connector with `ottla connect run`"
        raise ConfigError(name, f"authMechanism={found[1]} would log in as the worker's host: {step}")


def check_tickets(settings: Mapping[str, str], prefix: str) -> None:
    """Raise `ConfigError` if a Kafka client would use the default Kerberos ticket cache, which is the worker's."""
    login: Mapping[str, Any] = {}
    with suppress(ValueError):  # the client rejects these settings too
        login = security_settings(settings)
    has_own = login.get("sasl_kerberos_keytab") or login.get("sasl_kerberos_ticket_cache")
    if login.get("sasl_mechanism") == "GSSAPI" and not has_own:
        name = f"{prefix}sasl.kerberos.keytab"
        raise ConfigError(name, f"GSSAPI would log in with the worker's own Kerberos tickets: set {name}")
