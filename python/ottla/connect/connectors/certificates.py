"""The setting for the CA certificates that a connector trusts."""

from __future__ import annotations

from typing import Final

from ottla._auth.tls import client_context
from ottla.connect.api import Setting
from ottla.connect.paths import local_path


def check_certificates(path: str) -> str | None:
    """Validate a certificate file. The ssl module's error would name neither the file nor the setting."""
    try:
        client_context(path)
    except OSError as error:
        return f"it must be a PEM file with certificates on the worker's host: {error.strerror}"
    return None


TRUSTED: Final = Setting("A PEM file with the trusted CA certificates.", check=check_certificates, paths=local_path)
