"""The one channel by which the state of a broker's records reaches metrics, the console and `ottla why`."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from ottla._common.storage_conditions import ConditionKind
from ottla._protocol.messages.describe_log_dirs import ScrubProgress, StorageCondition
from ottla.broker.observability.metrics import Family

EVENTS_MAX: Final = 1000
"""The most events that are kept of each kind, so that many of one kind cannot hide another."""
EVENT_RETENTION_MS: Final = 24 * 60 * 60 * 1000


class StorageReport:
    """Collects the conditions that hold now, and the events of the last day."""

    def __init__(self) -> None:
        self.sources: list[Callable[[], Iterable[StorageCondition]]] = []
        """Each returns conditions that hold now. They are called for every report, and must not block."""
        self.scrub: Callable[[], ScrubProgress] | None = None
        self._events = {kind: deque[StorageCondition](maxlen=EVENTS_MAX) for kind in ConditionKind}
        self._event_counts = Counter[str]()

    def record(self, event: StorageCondition) -> None:
        """Keep something that happened at `event.time_ms`. The caller logs it."""
        self._events[ConditionKind(event.kind)].append(event)
        self._event_counts[event.kind] += 1

    def conditions(self, wall_ms: int) -> tuple[StorageCondition, ...]:
        """Return the current conditions, and then the recent events."""
        events = (event for of_kind in self._events.values() for event in of_kind)
        current = (condition for source in self.sources for condition in source())
        return (*current, *(event for event in events if wall_ms - event.time_ms < EVENT_RETENTION_MS))

    def scrub_progress(self) -> tuple[ScrubProgress, ...]:
        return () if self.scrub is None else (self.scrub(),)

    def families(self, wall_ms: int) -> Iterator[Family]:
        # Most events happen at startup, before the first scrape, so that an alert on the counter would miss them.
        current = Counter(condition.kind for condition in self.conditions(wall_ms))
        conditions = Family("ottla_storage_conditions", "gauge", "Offset ranges in this state, now or in the last day.")
        events = Family("ottla_storage_events_total", "counter", "Offset ranges to which this has happened.")
        for kind in ConditionKind:
            conditions.add(current[kind], {"kind": kind})
            events.add(self._event_counts[kind], {"kind": kind})
        yield from (conditions, events)
        for scrub in self.scrub_progress():
            yield from _scrub_families(scrub)


def _scrub_families(scrub: ScrubProgress) -> Iterator[Family]:
    verified = Family("ottla_scrub_verified_bytes", "gauge", "Bytes that the current pass has verified.")
    total = Family("ottla_scrub_size_bytes", "gauge", "Bytes that the current pass covers.")
    passes = Family("ottla_scrub_passes_total", "counter", "Passes over all closed segments since startup.")
    yield from (verified.add(scrub.verified_bytes), total.add(scrub.total_bytes), passes.add(scrub.passes))
    last = Family("ottla_scrub_last_pass_seconds", "gauge", "Unix time at which the last pass ended.")
    if scrub.last_pass_ms >= 0:
        last.add(scrub.last_pass_ms / 1000)
    yield last
