"""The scrub: verifies the segments of each log directory in the background, at a bounded rate."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from ottla._common.storage_conditions import ConditionKind
from ottla._protocol.messages.describe_log_dirs import ScrubProgress, StorageCondition
from ottla.broker.clock import rest, wall_ms
from ottla.broker.threads import in_thread

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.config import BrokerConfig

RATE: Final = "ottla.scrub.bytes.per.second"
INTERVAL: Final = "ottla.scrub.interval.ms"
STEP_BYTES: Final = 2 << 20
STARTUP_DELAY_S: Final = 1.0
"""The first requests after a startup do not compete with the scrub."""
PAUSE_FACTOR: Final = 100
"""A pause lasts this many times as long as the pass before it, within limits, so that a small log is checked often."""
PAUSE_MIN_S: Final = 15.0
DISABLED_CHECK_S: Final = 15.0


def pause_s(cost_bytes: int, bytes_per_second: int, interval_ms: int) -> float:
    """Return the time between a pass that cost `cost_bytes` and the next one."""
    return min(max(PAUSE_FACTOR * cost_bytes / bytes_per_second, PAUSE_MIN_S), interval_ms / 1000)


class Scrub:
    def __init__(self, plane: DataPlane, log_dir_count: int, config: Callable[[], BrokerConfig]) -> None:
        self._plane = plane
        self._config = config
        self._by_log_dir = [ScrubProgress()] * log_dir_count
        self._failures: list[dict[tuple[str, int], str]] = [{} for _ in range(log_dir_count)]
        """By log directory, why a partition was not verified in the last pass or the current one."""

    def conditions(self) -> Iterator[StorageCondition]:
        for failures in self._failures:
            for (topic, index), reason in failures.items():
                yield StorageCondition(kind=ConditionKind.UNVERIFIED, topic=topic, partition_index=index, reason=reason)

    def progress(self) -> ScrubProgress:
        """Return the sum of all log directories. A pass is complete when that of each directory is."""
        return ScrubProgress(
            verified_bytes=sum(each.verified_bytes for each in self._by_log_dir),
            total_bytes=sum(each.total_bytes for each in self._by_log_dir),
            passes=min(each.passes for each in self._by_log_dir),
            last_pass_ms=min(each.last_pass_ms for each in self._by_log_dir),
        )

    async def run(self, log_dir: int) -> None:
        """Verify one directory again and again, until cancelled."""
        await trio.sleep(STARTUP_DELAY_S)
        while True:
            await self._rate()
            cost_bytes = await self._verify(log_dir)
            await rest(pause_s(cost_bytes, await self._rate(), self._config().integer(INTERVAL)))

    async def _rate(self) -> int:
        """Return the rate in bytes per second, as soon as the scrub is enabled."""
        while (bytes_per_second := self._config().integer(RATE)) == 0:
            await rest(DISABLED_CHECK_S)
        return bytes_per_second

    async def _verify(self, log_dir: int) -> int:
        """Run one pass, and return its cost in bytes."""
        from ottla._native import LogScrubber

        scrubber = LogScrubber(self._plane, log_dir)
        total_bytes = await in_thread(scrubber.begin)
        progress = replace(self._by_log_dir[log_dir], verified_bytes=0, total_bytes=total_bytes)
        pass_cost_bytes = 0
        failures: dict[tuple[str, int], str] = {}
        while True:
            self._by_log_dir[log_dir] = progress
            rate = await self._rate()
            verified_bytes, cost_bytes, is_finished = await in_thread(partial(scrubber.step, min(STEP_BYTES, rate)))
            pass_cost_bytes += cost_bytes
            for topic, index, reason in scrubber.take_failures():
                failures[topic, index] = self._failures[log_dir][topic, index] = reason
            # Logs grow during a pass.
            progress = replace(progress, verified_bytes=min(progress.verified_bytes + verified_bytes, total_bytes))
            if is_finished:
                break
            await trio.sleep(cost_bytes / rate)
        self._failures[log_dir] = failures
        if not failures:
            progress = replace(progress, verified_bytes=total_bytes)  # retention may have removed the rest
        self._by_log_dir[log_dir] = replace(progress, passes=progress.passes + 1, last_pass_ms=wall_ms())
        return pass_cost_bytes
