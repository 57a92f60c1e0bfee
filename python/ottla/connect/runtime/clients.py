"""SHELL. Administration with the settings that a worker's other clients have."""

from __future__ import annotations

from collections.abc import Mapping

from ottla.client import Admin
from ottla.client.lowlevel import ADMIN


def open_admin(settings: Mapping[str, str]) -> Admin:
    """For `async with`. `settings`: those of a producer or a consumer, by Kafka's names."""
    return Admin({name: text for name, text in settings.items() if name in ADMIN or name == "bootstrap.servers"})
