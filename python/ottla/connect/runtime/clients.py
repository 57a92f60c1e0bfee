"""An admin client with the same settings as the worker's other clients."""

from __future__ import annotations

from collections.abc import Mapping

from ottla.client import Admin
from ottla.client.lowlevel import ADMIN


def open_admin(settings: Mapping[str, str]) -> Admin:
    """Create an admin client for `async with` from producer or consumer settings, by their Kafka names."""
    return Admin(connection_settings(settings))


def connection_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the address, the login and the other settings that are not specific to a producer or a consumer."""
    return {name: text for name, text in settings.items() if name in ADMIN or name == "bootstrap.servers"}
