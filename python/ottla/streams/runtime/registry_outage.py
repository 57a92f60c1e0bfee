"""Lets a thread wait for the schema registry, as it waits for brokers. After a power cut, either may return last."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final

from ottla._schemas.registry.pending import ON_OUTAGE, RegistryDown
from ottla.client.lowlevel import now_ms

RETRY_S: Final = 0.5
WARNING_INTERVAL_MS: Final = 30_000

logger = logging.getLogger("ottla.streams")


def wait_in_registry_outages(thread_name: str, is_stopping: Callable[[], bool]) -> None:
    """Make the calling thread repeat its failed lookups, until it is stopped.

    It waits inside the lookup, because a restart from the last commit would repeat output without exactly-once.
    """
    warn_at_ms = now_ms()

    def pause(error: RegistryDown) -> bool:
        nonlocal warn_at_ms
        if now_ms() >= warn_at_ms:
            warn_at_ms = now_ms() + WARNING_INTERVAL_MS
            logger.warning("%s waits, because %s", thread_name, error)
        time.sleep(RETRY_S)
        return not is_stopping()

    ON_OUTAGE.set(pause)
