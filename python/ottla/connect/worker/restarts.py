"""PURE. When a task that has failed starts again: after growing pauses, up to a limit."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice
from typing import Final

from ottla._common.backoff import backoff

HEALTHY_AFTER_MS: Final = 60_000
"""Whoever has worked for so long begins anew with short pauses."""


@dataclass(slots=True, kw_only=True)
class Restarts:
    """`restarts_max` in a row; 0: people restart, as in Kafka."""

    restarts_max: int = 10
    delay_ms: int = 1_000
    delay_ms_max: int = 300_000
    _count: int = 0
    _healthy_since_ms: int | None = None

    def on_healthy(self, now_ms: int) -> None:
        """The task does its work."""
        self._healthy_since_ms = now_ms

    def on_failure(self, now_ms: int) -> int | None:
        """How long to wait, in ms, before the task starts again; None: until somebody says so."""
        if self._healthy_since_ms is not None and now_ms - self._healthy_since_ms >= HEALTHY_AFTER_MS:
            self._count = 0
        self._healthy_since_ms = None
        if self._count >= self.restarts_max:
            return None
        self._count += 1
        delays_ms = backoff(min(self.delay_ms, self.delay_ms_max), self.delay_ms_max)
        return int(next(islice(delays_ms, self._count - 1, None)))

    def forget(self) -> None:
        """Somebody restarts the task by hand."""
        self._count = 0
