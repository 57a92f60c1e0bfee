"""The metrics of open transactions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ottla._native import DataPlane
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.observability.metrics import Family

LATE_BUFFER_MS: Final = 300_000
"""How much longer than `transaction.max.timeout.ms` a transaction may be idle before it counts as late."""


def transaction_families(plane: DataPlane, config: BrokerConfig) -> Iterator[Family]:
    """Yield the metrics. A late transaction should have been aborted long ago (Kafka: `hasLateTransaction`)."""
    late_ms = config.integer("transaction.max.timeout.ms") + LATE_BUFFER_MS
    written_ms = plane.oldest_transactions_ms()
    ages_ms = [wall_ms() - at_ms for at_ms in written_ms]
    yield Family("ottla_partitions_with_open_transactions", "gauge", "Partitions with an open transaction.").add(
        len(ages_ms)
    )
    yield Family(
        "ottla_partitions_with_late_transactions",
        "gauge",
        "Partitions whose oldest open transaction had no write for longer than any transaction may last.",
    ).add(sum(age_ms > late_ms for age_ms in ages_ms))
    yield Family(
        "ottla_oldest_transaction_age_seconds",
        "gauge",
        "Time since the last write of the longest-idle open transaction.",
    ).add(max(ages_ms, default=0) / 1000)
