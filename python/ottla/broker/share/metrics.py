"""The metrics of share groups."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from msgspec import Struct, field

from ottla._protocol.messages.read_share_group_state_summary import ShareDeliveries
from ottla.broker.observability.metrics import Family
from ottla.broker.share.core.acknowledgement import AcknowledgeType
from ottla.broker.share.core.sessions import ShareKey


class ShareCounters(Struct):
    """Share group counters since startup."""

    acquired_records: int = 0
    acknowledgements: int = 0
    """Requests with acknowledgements."""
    acknowledged_records: Counter[AcknowledgeType] = field(default_factory=Counter)
    dead_letters: int = 0
    """Records written to dead-letter topics."""
    dead_letter_failures: int = 0


def delivery_families(reports: Iterable[tuple[str, ShareKey, ShareDeliveries]]) -> list[Family]:
    """Return the metrics of single share partitions, each given with the name of its topic."""
    records = Family(
        "ottla_share_unfinished_records", "gauge", "Records that a share group has not finished, by state."
    )
    age = Family("ottla_share_oldest_unfinished_seconds", "gauge", "Age of a share group's first unfinished record.")
    discarded = Family(
        "ottla_share_partition_discarded_records_total", "counter", "Records that a share group has discarded."
    )
    for topic, key, report in reports:
        labels = {"group": key.group_id, "topic": topic, "partition": str(key.partition)}
        for state in ("waiting", "acquired", "in_backoff", "awaiting_dead_letter"):
            records.add(getattr(report, state), labels | {"state": state})
        age.add(max(0, report.oldest_age_ms) / 1000, labels)
        discarded.add(report.discarded, labels)
    return [records, age, discarded]


def share_families(
    counters: ShareCounters, *, sessions: int, partitions: int, held_records: int, discarded_records: int
) -> Iterator[Family]:
    yield Family("ottla_share_sessions", "gauge", "Share sessions (KIP-932).").add(sessions)
    yield Family("ottla_share_partitions", "gauge", "Partitions that share groups read from, in memory.").add(
        partitions
    )
    yield Family("ottla_share_acquired_records_total", "counter", "Records given to members of share groups.").add(
        counters.acquired_records
    )
    yield Family("ottla_share_acknowledgements_total", "counter", "Requests that acknowledged records.").add(
        counters.acknowledgements
    )
    acknowledged = Family("ottla_share_acknowledged_records_total", "counter", "Records that were acknowledged.")
    for kind in AcknowledgeType:
        acknowledged.add(counters.acknowledged_records[kind], {"type": kind.name.lower()})
    yield acknowledged
    yield Family("ottla_share_dead_letters_total", "counter", "Records written to dead-letter topics.").add(
        counters.dead_letters
    )
    yield Family("ottla_share_dead_letter_failures_total", "counter", "Failed writes to dead-letter topics.").add(
        counters.dead_letter_failures
    )
    yield Family(
        "ottla_share_held_records", "gauge", "Undeliverable records whose dead letters are not written yet."
    ).add(held_records)
    yield Family(
        "ottla_share_discarded_records_total", "counter", "Undeliverable records of groups without a dead-letter topic."
    ).add(discarded_records)
