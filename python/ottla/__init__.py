"""Ottla: the Kafka that you pip install.

`ottla.embedded()` runs a broker inside your program, `ottla.client` has the clients, and `ottla.scan()` reads a topic
from a log directory without a broker.
"""

from typing import TYPE_CHECKING

from ottla._common.lazy import lazy_exports

if TYPE_CHECKING:
    from ottla.sql.scan import scan
    from ottla.testing.embedded import embedded
else:
    __getattr__, __dir__ = lazy_exports(globals(), {"ottla.sql.scan": "scan", "ottla.testing.embedded": "embedded"})

__all__ = ["embedded", "scan"]
