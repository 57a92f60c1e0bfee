"""A broker for tests that pass on Ottla and on Apache Kafka. OTTLA_TEST_SERVERS=host:port names another broker."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import ottla
from ottla.testing.inspector import Inspector


@contextmanager
def any_broker(settings: Mapping[str, str] | None = None) -> Iterator[Inspector]:
    if given := os.environ.get("OTTLA_TEST_SERVERS"):
        inspector = Inspector(given)
        try:
            yield inspector
        finally:
            inspector.close_clients()
    else:
        with ottla.embedded(settings=settings) as broker:
            yield broker
