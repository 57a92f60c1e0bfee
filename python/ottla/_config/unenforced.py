"""Rejects the security settings of Java products that Ottla's services would otherwise ignore."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from ottla._config.definition import ConfigError

_RESTRICTION: Final = re.compile(
    r"(^|\.)(ssl\.(cipher\.suites|crl\.location|engine\.factory\.class|providers?|enabled\.protocols)|security\.providers)$"
)
_TLS_VERSIONS: Final = ({"TLSv1.2", "TLSv1.3"}, {"TLSv1.2", "TLSv1.1", "TLSv1"})
"""Kafka's defaults since and before TLS 1.3, which its users copy into their files. Neither is a restriction."""


def unenforced(name: str, step: str = "remove it") -> ConfigError:
    """Return the error for a security setting that would have no effect."""
    return ConfigError(name, f"{name} would not be enforced: {step}")


def client_tls_errors(settings: Mapping[str, str]) -> list[ConfigError]:
    """Return an error for each restriction of a Kafka client's TLS, under any prefix. The client implements none."""
    return [
        unenforced(name, "Ottla's client uses TLS 1.2 and 1.3 with OpenSSL's ciphers. Restrict them on the brokers")
        for name, text in settings.items()
        if _RESTRICTION.search(name) and text.strip()
        if not any(versions.issubset(map(str.strip, text.split(","))) for versions in _TLS_VERSIONS)
    ]
