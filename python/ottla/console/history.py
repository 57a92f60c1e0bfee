"""A time series that covers the last 30 minutes."""

from __future__ import annotations

from typing import Final

KEPT_MS: Final = 30 * 60 * 1000
POINTS_MAX: Final = 240
TREND_OVER_MS: Final = 60_000


class Series:
    """A series of (Unix ms, value) points. Old points are downsampled, and a constant run is stored as two points."""

    __slots__ = ("points",)

    def __init__(self) -> None:
        self.points: list[tuple[int, float]] = []

    def add(self, time_ms: int, value: float) -> None:
        points = self.points
        while points and points[-1][0] >= time_ms:  # the clock was set back
            points.pop()
        if len(points) >= 2 and points[-1][1] == value == points[-2][1]:
            points.pop()
        points.append((time_ms, value))
        oldest_ms = time_ms - KEPT_MS
        while len(points) > 1 and points[1][0] <= oldest_ms:
            del points[0]
        if points[0][0] < oldest_ms:
            points[0] = (oldest_ms, points[0][1])
        if len(points) > POINTS_MAX:
            old = POINTS_MAX * 3 // 4
            points[:old] = {point[0] // (2 * KEPT_MS // POINTS_MAX): point for point in points[:old]}.values()

    @property
    def last(self) -> float:
        return self.points[-1][1] if self.points else 0.0

    def since(self, time_ms: int) -> list[tuple[int, float]]:
        """Return the points since a time. The last earlier point is moved to that time."""
        earlier = [(time_ms, value) for at, value in self.points if at <= time_ms]
        return earlier[-1:] + [point for point in self.points if point[0] > time_ms]

    def trend(self) -> float:
        """Return the change per second over the last minute.

        Lag is a sawtooth, because consumers commit every few seconds. The trend is therefore 0 unless all values in the
        last third of the period are above, or below, all values in the first third.
        """
        points = self.since(self.points[-1][0] - TREND_OVER_MS) if self.points else []
        if len(points) < 3:
            return 0.0
        (began_ms, first), (ended_ms, last) = points[0], points[-1]
        third_ms = (ended_ms - began_ms) / 3
        early = [value for at, value in points if at <= began_ms + third_ms]
        late = [value for at, value in points if at >= ended_ms - third_ms]
        is_clear = min(late) > max(early) or max(late) < min(early)
        return (last - first) * 1000 / (ended_ms - began_ms) if is_clear else 0.0
