"""The connection file that `ottla users set` writes for a user."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import typer

from ottla._common.files import sync_path
from ottla._config.client_file import CONNECT_PREFIX, REGISTRY_PREFIX, SERVERS_KEY, password_login, write_client_config
from ottla.cli.output import print_notice
from ottla.client._environment import BASIC_SOURCE, ClientConfig, Service, is_confidential, load_client_config

_VERIFICATION: Final = ("ssl.endpoint.identification.algorithm", "enable.ssl.certificate.verification")


@contextmanager
def writing_user_config(path: Path, servers: str, user: str, password: str, mechanism: str) -> Iterator[None]:
    """Write the file before the block, which sets the password, and put it in place if the block succeeds.

    So a file that cannot be written changes no password, and a rejected password replaces no file.

    Raises:
        typer.BadParameter: The file would be useless, or would replace the caller's own.
        OSError: It cannot be written.
    """
    config = load_client_config()
    own = config.brokers(servers).settings
    if config.path and path.exists() and path.samefile(config.path) and own.get("sasl_username") != user:
        raise typer.BadParameter(f"{path} is the connection file of this command, with your login: choose another name")
    if not path.absolute().parent.is_dir():
        raise typer.BadParameter(f"{path} cannot be written: there is no directory {path.parent}")
    pending = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        write_client_config(pending, _properties(config, servers, password_login(user, password, mechanism)))
        yield
        pending.replace(path)
        sync_path(path.parent)  # the brokers have stored the password, and this may be its only copy
    finally:
        pending.unlink(missing_ok=True)


def _properties(config: ClientConfig, servers: str, login: Mapping[str, str]) -> dict[str, str]:
    """Build the file from a list of what may be copied, so that no secret is copied by oversight."""
    own = config.brokers(servers).settings
    protocol = own.get("security_protocol") or "PLAINTEXT"
    found = {SERVERS_KEY: (config.is_cluster(servers) and config.servers) or servers}
    if protocol == "SSL":
        text = f"{servers} is reached by SSL, where users do not log in with a password"
        raise typer.BadParameter(f"{text}: use a connection file for a SASL_SSL listener, or `ottla certs client`")
    if protocol == "PLAINTEXT":
        print_notice(f"{servers} has no logins, so the connection file has only addresses")
    else:
        found |= {"security.protocol": protocol, **login}
    if protocol == "SASL_SSL":
        found |= {name: config.properties[name] for name in _VERIFICATION if name in config.properties}
        found |= _trust(own.get("ssl_ca_location"), own.get("ssl_truststore_password"), own.get("ssl_ca_pem"))
    shared = {name: text for name, text in found.items() if name.startswith("ssl.")}
    own_login = f"{own.get('sasl_username')}:{own.get('sasl_password')}"
    for prefix, service in (
        (REGISTRY_PREFIX, config.registry(servers=servers)),
        (CONNECT_PREFIX, config.connect(servers=servers)),
    ):
        if service is None:
            continue
        settings, get = {"url": re.sub(r"//[^/,]*@", "//", service.url)}, service.settings.get
        location = get("ssl.truststore.location") or get("ssl.ca.location")
        trust = _trust(location, get("ssl.truststore.password"), get("ssl.truststore.certificates"))
        settings |= {} if trust.items() <= shared.items() else trust
        if _has_other_users(service, own_login):
            print_notice(f"{settings['url']} has its own users: add a login for it to the file, as {prefix}*")
        elif protocol != "PLAINTEXT" and is_confidential(service.url):
            settings[BASIC_SOURCE] = "SASL_INHERIT"
        found |= {prefix + name: text for name, text in settings.items()}
    return found


def _has_other_users(service: Service, own_login: str) -> bool:
    """Return whether the caller logs in to a service with something other than the cluster's password."""
    has_token = any(name.startswith("bearer.") for name in service.settings)
    return has_token or "@" in service.url or service.settings.get("basic.auth.user.info", own_login) != own_login


def _trust(location: str | Path | None, password: str | None, pem: str | None) -> dict[str, str]:
    """Return a trust store as text. Its file may hold a private key too, or be unreadable for the user."""
    from ottla._auth.store_files import trusted_certificates

    if location and os.path.isdir(location):
        return {"ssl.ca.location": os.path.abspath(location)}
    values: dict[str, Any] = {"location": location, "password": password, "certificates": pem}
    try:
        certificates = trusted_certificates({f"ssl.truststore.{name}": value for name, value in values.items()})
    except ValueError as error:
        raise typer.BadParameter(f"the trust store {location or ''} cannot be read: {error}") from None
    text = "".join(map(ssl.DER_cert_to_PEM_cert, certificates)).strip()
    return {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": text} if text else {}
