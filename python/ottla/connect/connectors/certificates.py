"""The setting that names the certificates which a connector trusts."""

from __future__ import annotations

from typing import Final

from ottla._auth.tls import client_context
from ottla.connect.api import Setting
from ottla.connect.paths import local_path


def check_certificates(path: str) -> str | None:
    """For `Setting(check=...)`. The ssl module's own error names neither the file nor the setting."""
    try:
        client_context(path)
    except OSError as error:
        return f"it must be a PEM file with certificates on the worker's machine: {error.strerror}"
    return None


TRUSTED: Final = Setting("The certificates that are trusted, a PEM file.", check=check_certificates, paths=local_path)
