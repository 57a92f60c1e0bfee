"""Defaults that clients and commands take from the environment: the brokers' addresses, TLS and SASL."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from ottla._config.properties import decode_properties, parse_properties
from ottla.client._network.thread import log
from ottla.client._security_settings import SECURITY, SecuritySettings
from ottla.errors import InvalidClientConfig

if TYPE_CHECKING:
    from ottla.client._network.security import Security

SERVERS_VARIABLE: Final = "OTTLA_BOOTSTRAP_SERVER"
CONFIG_VARIABLE: Final = "OTTLA_CLIENT_CONFIG"
"""Names a properties file with settings of Kafka's clients, such as `ottla serve --secure` writes."""
_SERVERS_KEY: Final = "bootstrap.servers"
_SETTING_NAME: Final = re.compile(r"acks|debug|retries|[a-z]+(\.[a-z_]+)+")

embedded_plaintext: set[tuple[str, int]] = set()
"""Host and port of the plaintext brokers in this process. `OTTLA_CLIENT_CONFIG` does not apply to them."""


def default_servers() -> str:
    """Return the brokers for a caller that names none.

    The first of: `OTTLA_BOOTSTRAP_SERVER`, `bootstrap.servers` in the file `OTTLA_CLIENT_CONFIG`, `localhost:9092`.

    Raises:
        OSError, InvalidClientConfig: The file cannot be read.
    """
    return os.environ.get(SERVERS_VARIABLE) or _read_config().get(_SERVERS_KEY) or "localhost:9092"


def default_security(servers: Collection[tuple[str, int]]) -> Security | None:
    """Return TLS and SASL as the file `OTTLA_CLIENT_CONFIG` sets them, for a client of `servers` that sets neither.

    Raises:
        OSError, InvalidClientConfig: The file cannot be read, or a setting is invalid.
    """
    if embedded_plaintext.issuperset(servers):
        return None
    if not (settings := default_security_settings()):
        return None
    from ottla.client._network.security import security_of

    with _naming_the_file():
        return security_of(settings)


def default_security_settings() -> SecuritySettings:
    """Return the TLS and SASL keywords of the file `OTTLA_CLIENT_CONFIG`. Raises as `default_security` does."""
    properties = _read_config()
    with _naming_the_file():
        return security_settings(properties)


def security_settings(properties: Mapping[str, str]) -> SecuritySettings:
    """Translate the TLS and SASL settings among Kafka properties into keywords. May raise `ValueError`."""
    found = {name: value for name, value in properties.items() if name in SECURITY}
    if not found:
        return {}
    from ottla.client._configuration import translate

    return cast("SecuritySettings", translate(found, SECURITY))


@contextmanager
def _naming_the_file() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise InvalidClientConfig(f"{os.environ[CONFIG_VARIABLE]} (named by {CONFIG_VARIABLE}): {error}") from None


def _read_config() -> dict[str, str]:
    path = os.environ.get(CONFIG_VARIABLE)
    if not path:
        return {}
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        raise OSError(error.errno, f"{error.strerror} (named by {CONFIG_VARIABLE})", path) from None
    with _naming_the_file():
        found = parse_properties(decode_properties(data))
    if ignored := found.keys() - SECURITY.keys() - {_SERVERS_KEY}:
        # Hide malformed names: without its continuation backslash, a line of a private key parses as a setting name.
        shown = {name if _SETTING_NAME.fullmatch(name) else "lines that name no setting" for name in ignored}
        _warn_once(path, ", ".join(sorted(shown)))
    return {name: value.strip() for name, value in found.items()}


@functools.cache
def _warn_once(path: str, ignored: str) -> None:
    log.warning("%s: ignoring %s; only %s and TLS and SASL settings are read from it", path, ignored, _SERVERS_KEY)
