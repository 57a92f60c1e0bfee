"""When a leader uploads its tail, and when a follower reads the manifest. Times are seconds on a monotonic clock."""

from __future__ import annotations

import math
from typing import Final

from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.policy import LocalState

POLL_FACTOR_MAX: Final = 16
"""A follower that waits for an upload reads the manifest less and less often, down to once in so many intervals."""


class Tail:
    """A leader's committed records that no manifest covers."""

    def __init__(self) -> None:
        self.since_s: float | None = None
        """Since when the oldest has been waiting, also under earlier leaders."""
        self.due_s = math.inf
        """When to check again."""
        self.is_wanted = False
        """Whether to upload them now, whatever their age."""

    def is_due(self, has_records: bool, age_s_max: float, now_s: float) -> bool:
        self.since_s = (now_s if self.since_s is None else self.since_s) if has_records else None
        due_s = math.inf if self.since_s is None else self.since_s + age_s_max
        self.due_s = math.inf if now_s >= due_s else due_s
        return self.is_wanted or now_s >= due_s

    def on_covered(self) -> None:
        self.since_s, self.is_wanted = None, False


def inherited_age_s(timestamp_ms: int, manifest: Manifest, wall_ms: int) -> float:
    """Return how long a new leader's oldest record without an upload has waited, given that record's timestamp.

    A producer's clock may be wrong. The record is then taken to have arrived with the last upload, or as overdue.
    """
    uploaded_ms = manifest.rows[-1].uploaded_ms if manifest.rows else 0
    return max(wall_ms - (timestamp_ms if 0 <= timestamp_ms <= wall_ms else uploaded_ms), 0) / 1000


class Polling:
    """A follower reads the manifest when that may free disk space."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = self._pause_s = interval_s
        self._due_s = 0.0
        self._closed_offset = -1

    def is_due(self, local: LocalState, manifest: Manifest, *, is_compacted: bool, read_s: float, now_s: float) -> bool:
        """Return whether to read it now. `manifest` was read at `read_s`."""
        if local.closed_offset != self._closed_offset:
            self._closed_offset, self._pause_s = local.closed_offset, self._interval_s
            self._due_s = read_s + self._interval_s
        is_dirty = is_compacted and max(local.local_start_offset, manifest.clean_offset) < local.closed_offset
        is_eager = self._pause_s < POLL_FACTOR_MAX * self._interval_s  # else, until the next segment
        awaits_upload = max(local.expired_offset, local.log_start_offset) > manifest.end_offset
        return ((is_dirty and is_eager) or awaits_upload) and now_s >= self._due_s

    def on_read(self, now_s: float) -> None:
        self._due_s = now_s + self._pause_s
        self._pause_s = min(2 * self._pause_s, POLL_FACTOR_MAX * self._interval_s)
