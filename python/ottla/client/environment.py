"""Defaults that clients and commands take from the environment: the brokers' addresses, TLS and SASL."""

from __future__ import annotations

import functools
import os
from pathlib import Path
from typing import Final, cast

from ottla.client.core.security_settings import SECURITY, SecuritySettings
from ottla.client.thread import log
from ottla.common.properties import parse_properties

SERVERS_VARIABLE: Final = "OTTLA_BOOTSTRAP_SERVER"
CONFIG_VARIABLE: Final = "OTTLA_CLIENT_CONFIG"
"""Names a properties file with settings of Kafka's clients, such as `ottla serve --secure` writes."""
_SERVERS_KEY: Final = "bootstrap.servers"


def default_servers() -> str:
    """Return the brokers for a caller that names none.

    The first of: `OTTLA_BOOTSTRAP_SERVER`, `bootstrap.servers` in the file `OTTLA_CLIENT_CONFIG`, `localhost:9092`.

    Raises:
        OSError, ValueError: The file cannot be read.
    """
    return os.environ.get(SERVERS_VARIABLE) or _read_config().get(_SERVERS_KEY) or "localhost:9092"


def default_security() -> SecuritySettings:
    """Return the TLS and SASL settings in the file `OTTLA_CLIENT_CONFIG`; none if the variable is not set.

    Raises:
        OSError, ValueError: The file cannot be read, or a setting is invalid.
    """
    found = {name: value for name, value in _read_config().items() if name in SECURITY}
    if not found:
        return {}
    from ottla.client.core.configuration import translate

    return cast("SecuritySettings", translate(found, SECURITY))


def _read_config() -> dict[str, str]:
    path = os.environ.get(CONFIG_VARIABLE)
    if not path:
        return {}
    try:
        found = parse_properties(Path(path).read_text())
    except OSError as error:
        raise OSError(error.errno, f"{error.strerror} (named by {CONFIG_VARIABLE})", path) from None
    if ignored := sorted(found.keys() - SECURITY.keys() - {_SERVERS_KEY}):
        _warn_once(path, ", ".join(ignored))
    return found


@functools.cache
def _warn_once(path: str, ignored: str) -> None:
    log.warning("%s: ignoring %s; only %s and TLS and SASL settings are read from it", path, ignored, _SERVERS_KEY)
