"""The restart policy for failed tasks: exponential backoff, up to a maximum number of restarts."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice
from typing import Final

from ottla._common.backoff import backoff

HEALTHY_AFTER_MS: Final = 60_000
"""The backoff is reset once a task has been healthy for this long."""


@dataclass(slots=True, kw_only=True)
class Restarts:
    """The restart state of a task. `restarts_max` limits consecutive restarts; 0 means manual only, as in Kafka."""

    restarts_max: int = 10
    delay_ms: int = 1_000
    delay_ms_max: int = 300_000
    _count: int = 0
    _healthy_since_ms: int | None = None

    def on_healthy(self, now_ms: int) -> None:
        """Record that the task is working."""
        self._healthy_since_ms = now_ms

    def on_failure(self, now_ms: int, *, is_retriable: bool = False) -> int | None:
        """Return the delay in ms before the next restart, or None if the task needs a manual restart.

        A retriable error, such as a target that is down while the task starts, is retried beyond `restarts_max`.
        """
        if self._healthy_since_ms is not None and now_ms - self._healthy_since_ms >= HEALTHY_AFTER_MS:
            self._count = 0
        self._healthy_since_ms = None
        if self._count >= self.restarts_max and not (is_retriable and self.restarts_max):
            return None
        self._count = min(self._count + 1, self.restarts_max)
        delays_ms = backoff(min(self.delay_ms, self.delay_ms_max), self.delay_ms_max)
        return int(next(islice(delays_ms, self._count - 1, None)))

    def reset(self) -> None:
        """Reset the count after a manual restart."""
        self._count = 0
