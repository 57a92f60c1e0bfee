"""The security of the port at `application.server`, and of the queries that instances send to each other."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from ottla._config.reader import did_you_mean
from ottla._http import credentials, security
from ottla._http.tls import TLS_KEYS

_STORES: Final = (*TLS_KEYS, "ssl.keystore.type", "ssl.truststore.type")
_NAMES: Final = frozenset((*security.KEYS, *credentials.KEYS, *(f"listeners.https.{name}" for name in _STORES)))


def check_names(names: Iterable[str]) -> None:
    """Raise `ValueError` for a name that is not a setting of the port."""
    for name in names:
        if name not in _NAMES:
            raise ValueError(f"Streams has no setting {name!r}{did_you_mean(name, _NAMES)}")


class QuerySecurity:
    """The two sides of an instance's queries. All instances of an application must have the same settings.

    Attributes:
        port: Who may query this instance.
        credentials: The login and the key stores with which this instance queries the others.

    Raises:
        InvalidConfig: A setting is invalid, or a file cannot be read.
    """

    def __init__(self, settings: Mapping[str, object]) -> None:
        self.port = security.PortSecurity(settings)
        own = {"bearer.auth.token": settings.get("ottla.bearer.token"), **settings, **security.tls_settings(settings)}
        self.credentials = credentials.Credentials(own)
