"""Ottla as the broker of Celery and kombu: `broker_url = "ottla://localhost:9092"`. See `docs/celery.md`.

Importing this package registers the URL scheme. Celery does that by itself, through an entry point.
"""

from typing import Final

from ottla._common.extras import needs_extra

__all__: list[str] = []

_NO_SERIALIZER: Final = (None, None, "application/x-ottla")
"""The value of the entry point. kombu has none for transports, so this is a serializer without encoder and decoder."""

with needs_extra("celery", "The Celery transport"):
    from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES["ottla"] = "ottla.celery._transport:Transport"
