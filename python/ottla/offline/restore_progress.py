"""Progress reports of a restore."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, TypeVar

import trio

from ottla.broker.remote.bucket import Bucket

T = TypeVar("T")

INTERVAL_S: Final = 5.0


@dataclass(slots=True)
class Progress:
    report: Callable[[str], None] = lambda _: None
    """Gets a line every `INTERVAL_S`."""
    step: str = "reading the bucket"

    async def watch(self, work: Callable[..., Awaitable[T]], bucket: Bucket, *arguments: object) -> T:
        """Call `work` with the bucket and the arguments, and report meanwhile."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_reporting, bucket)
            result = await work(bucket, *arguments)
            nursery.cancel_scope.cancel()
        return result

    async def _keep_reporting(self, bucket: Bucket) -> None:
        usage, started_s = bucket.usage, trio.current_time()
        while True:
            await trio.sleep(INTERVAL_S)
            done = f"{usage.requests.total()} requests, {usage.moved_bytes['get'] / (1 << 20):.1f} MiB read"
            self.report(f"{self.step} ({trio.current_time() - started_s:.0f} s, {done})")
