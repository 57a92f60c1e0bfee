"""Window specifications for aggregations and joins. All times are in milliseconds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Generic, NamedTuple, TypeVar

K = TypeVar("K")

MAX_TIME: Final = (1 << 63) - 1


class Window(NamedTuple):
    """The bounds of a window, in milliseconds since the Unix epoch. Kafka's `Window`.

    `end` is exclusive for tumbling and hopping windows, and inclusive for sliding windows and sessions. For
    `CountWindows`, the bounds are record numbers.
    """

    start: int
    end: int


class Windowed(NamedTuple, Generic[K]):
    """The key of a windowed table: a record key and a window. Kafka's `Windowed`."""

    key: K
    window: Window


@dataclass(frozen=True, slots=True)
class TimeWindows:
    """Tumbling or hopping windows of a fixed size, aligned to the Unix epoch. Kafka's `TimeWindows`.

    Args:
        size_ms: The length of a window, in milliseconds.
        advance_ms: The distance between window starts. Defaults to `size_ms`, which gives tumbling windows.
        grace_ms: How long a window accepts out-of-order records after its end, in milliseconds of stream time.

    Raises:
        ValueError: `size_ms` is not positive, `advance_ms` is not between 1 and `size_ms`, or `grace_ms` is negative.
    """

    size_ms: int
    advance_ms: int | None = None
    grace_ms: int = 0

    def __post_init__(self) -> None:
        if self.size_ms <= 0:
            raise ValueError(f"size_ms must be above 0, got {self.size_ms}")
        if self.advance_ms is None:
            object.__setattr__(self, "advance_ms", self.size_ms)
        if not 0 < (self.advance_ms or 0) <= self.size_ms:
            raise ValueError(f"advance_ms must be above 0 and at most size_ms ({self.size_ms}), got {self.advance_ms}")
        _check_grace(self.grace_ms)

    def windows_for(self, timestamp: int) -> list[Window]:
        """Return the windows that contain a timestamp, earliest first. Kafka's `Windows.windowsFor`."""
        size, advance = self.size_ms, self.advance_ms
        assert advance is not None
        first = max(0, timestamp - size + advance) // advance * advance
        return [Window(start, start + size) for start in range(first, timestamp + 1, advance)]


@dataclass(frozen=True, slots=True)
class UnlimitedWindows:
    """A single window that never ends. Kafka's `UnlimitedWindows`.

    Args:
        start_ms: The start of the window, in milliseconds since the Unix epoch. Earlier records are ignored.

    Raises:
        ValueError: `start_ms` is negative.
    """

    start_ms: int = 0

    def __post_init__(self) -> None:
        if self.start_ms < 0:
            raise ValueError(f"start_ms must not be negative, got {self.start_ms}")

    @property
    def size_ms(self) -> int:
        """The window size in milliseconds: the largest possible value, because the window never ends."""
        return MAX_TIME

    @property
    def grace_ms(self) -> int:
        """Always 0, because the window never closes."""
        return 0

    def windows_for(self, timestamp: int) -> list[Window]:
        """Return the window in a list, which is empty if the timestamp is before `start_ms`."""
        return [Window(self.start_ms, MAX_TIME)] if timestamp >= self.start_ms else []


@dataclass(frozen=True, slots=True)
class SlidingWindows:
    """Windows aligned to record timestamps, one per distinct set of records. Kafka's `SlidingWindows` (KIP-450).

    Args:
        time_difference_ms: The maximum distance between two records in a window, in milliseconds.
        grace_ms: How long a window accepts out-of-order records after its end, in milliseconds of stream time.

    Raises:
        ValueError: An argument is negative.
    """

    time_difference_ms: int
    grace_ms: int = 0

    def __post_init__(self) -> None:
        if self.time_difference_ms < 0:
            raise ValueError(f"time_difference_ms must not be negative, got {self.time_difference_ms}")
        _check_grace(self.grace_ms)


@dataclass(frozen=True, slots=True)
class SessionWindows:
    """Windows that cover periods of activity of a key. Kafka's `SessionWindows` (KIP-94).

    Args:
        inactivity_gap_ms: The longest gap between two records of one session, in milliseconds.
        grace_ms: How long a session accepts out-of-order records after its end plus the gap, in milliseconds of stream
            time.

    Raises:
        ValueError: An argument is negative.
    """

    inactivity_gap_ms: int
    grace_ms: int = 0

    def __post_init__(self) -> None:
        if self.inactivity_gap_ms < 0:
            raise ValueError(f"inactivity_gap_ms must not be negative, got {self.inactivity_gap_ms}")
        _check_grace(self.grace_ms)


@dataclass(frozen=True, slots=True)
class CountWindows:
    """Windows of a fixed number of records per key, regardless of time. Kafka Streams has no equivalent.

    The start and the end of such a window are record numbers. The first record of a key has number 0.

    Args:
        size: The number of records in a window.
        advance: The number of records between window starts. Defaults to `size`.

    Raises:
        ValueError: `size` is not positive, or `advance` is negative or above `size`.
    """

    size: int
    advance: int = 0

    def __post_init__(self) -> None:
        if self.size <= 0:
            raise ValueError(f"size must be above 0, got {self.size}")
        if self.advance == 0:
            object.__setattr__(self, "advance", self.size)
        if not 0 < self.advance <= self.size:
            raise ValueError(f"advance must be above 0 and at most size ({self.size}), got {self.advance}")


@dataclass(frozen=True, slots=True)
class JoinWindows:
    """How far apart the timestamps of two joined records may be. Kafka's `JoinWindows`.

    A left record at time `t` matches right records from `t - before_ms` to `t + after_ms`, inclusive.

    Args:
        time_difference_ms: The default for `before_ms` and `after_ms`, in milliseconds.
        grace_ms: How long a window accepts out-of-order records after its end, in milliseconds of stream time.
        before_ms: How much earlier the right record may be.
        after_ms: How much later the right record may be.

    Raises:
        ValueError: `time_difference_ms`, `grace_ms` or the sum of `before_ms` and `after_ms` is negative.
    """

    time_difference_ms: int
    grace_ms: int = 0
    before_ms: int | None = None
    after_ms: int | None = None

    def __post_init__(self) -> None:
        if self.time_difference_ms < 0:
            raise ValueError(f"time_difference_ms must not be negative, got {self.time_difference_ms}")
        if self.before_ms is None:
            object.__setattr__(self, "before_ms", self.time_difference_ms)
        if self.after_ms is None:
            object.__setattr__(self, "after_ms", self.time_difference_ms)
        if self.size_ms < 0:
            raise ValueError(f"before_ms and after_ms together must not be negative, got {self.size_ms}")
        _check_grace(self.grace_ms)

    @property
    def before(self) -> int:
        """The effective `before_ms`."""
        assert self.before_ms is not None
        return self.before_ms

    @property
    def after(self) -> int:
        """The effective `after_ms`."""
        assert self.after_ms is not None
        return self.after_ms

    @property
    def size_ms(self) -> int:
        """The length of the window: `before` plus `after`."""
        return self.before + self.after


def _check_grace(grace_ms: int) -> None:
    if grace_ms < 0:
        raise ValueError(f"grace_ms must not be negative, got {grace_ms}")
