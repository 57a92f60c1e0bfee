"""Ottla: the Kafka that you pip install. `ottla.embedded()` is a broker in your program, `ottla.client` the client."""

from typing import TYPE_CHECKING

from ottla._common.lazy import lazy_exports

if TYPE_CHECKING:
    from ottla.offline.scan import scan
    from ottla.testing.embedded import embedded
else:
    __getattr__, __dir__ = lazy_exports(globals(), {"ottla.offline.scan": "scan", "ottla.testing.embedded": "embedded"})

__all__ = ["embedded", "scan"]
