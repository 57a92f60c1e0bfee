"""The store as Trio code uses it: requests run in threads, are counted, and are retried with backoff."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeVar

import trio

from ottla._common.backoff import backoff
from ottla._config.definition import LONG_MAX
from ottla._objects.store import ConditionFailed, Listed, ObjectMissing, Store, StoreError
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.core.layout import is_in_layout
from ottla.broker.threads import LowPriorityThreads

log = EventLog("bucket")

T = TypeVar("T")
V = TypeVar("V")

RETRY_S: Final = 0.05
RETRY_MAX_S: Final = 5.0
HUNG_S: Final = 10.0
THREADS: Final = 32
"""Concurrent requests. The write-ahead log and downloads for readers have separate limits, and never wait for these."""
LOW_PRIORITY_BYTES: Final = 1 << 20
"""A shorter range takes too little CPU time to delay anything."""


class ObjectCorrupt(StoreError):
    """An object fails its checksum, or cannot be decoded."""


class Conflict(Exception):
    """Another writer has replaced an object that is written conditionally."""


@dataclass(slots=True)
class Usage:
    """Counters since startup, by operation."""

    requests: Counter[str] = field(default_factory=Counter)
    failures: Counter[str] = field(default_factory=Counter)
    moved_bytes: Counter[str] = field(default_factory=Counter)
    error: str = ""
    """Why a request keeps failing, until any request succeeds."""
    failing: dict[str, str] = field(default_factory=dict)
    """By key, why a request that is still being retried has failed more than once."""
    in_flight: dict[object, float] = field(default_factory=dict)
    """When each pending request was made, oldest first."""

    def current_error(self) -> str:
        """Return what is wrong with the store, or ""."""
        waited_s = trio.current_time() - next(iter(self.in_flight.values()), math.inf)
        return self.error or (f"A request has had no response for {waited_s:.0f} s." if waited_s > HUNG_S else "")


class RateLimit:
    """A token bucket for bytes, with a burst of one second. Callers are served in turn."""

    def __init__(self, rate: Callable[[], int]) -> None:
        """`rate` returns the current limit in bytes per second."""
        self.rate = rate
        self._queue = trio.Lock()
        self._balance_bytes, self._settled_s = 0.0, -math.inf

    @property
    def is_limiting(self) -> bool:
        return self._queue.locked()

    async def take(self, size_bytes: int) -> None:
        """Wait until this many bytes may be transferred."""
        if self.rate() == LONG_MAX:
            return
        async with self._queue:
            self._settle()
            self._balance_bytes -= size_bytes
            while (wait_s := self._settle()) > 0.001:  # noqa: ASYNC110  # the limit may be raised meanwhile
                await trio.sleep(min(wait_s, 1))

    def _settle(self) -> float:
        """Add the bytes that have accrued, and return the time until the balance is no longer negative."""
        rate, now_s = self.rate(), trio.current_time()
        self._balance_bytes = min(self._balance_bytes + rate * (now_s - self._settled_s), rate)
        self._settled_s = now_s
        return -self._balance_bytes / rate


class Bucket:
    """A store with counters. Calls retry for ever, unless `attempts` limits them."""

    def __init__(
        self,
        store: Store,
        *,
        threads: int = THREADS,
        attempts: int | None = None,
        like: Bucket | None = None,
        yields: bool = False,
    ) -> None:
        """Wrap a store. With `like`, share that bucket's counters. With `yields`, read long ranges at low priority."""
        self.store = store
        self._threads = trio.CapacityLimiter(threads)
        self._low_priority = LowPriorityThreads(threads) if yields else None
        self._attempts = attempts
        self.usage: Usage = Usage() if like is None else like.usage

    async def send(self, operation: str, key: str, request: Callable[[], T], is_long: bool = False) -> T:
        """Make one attempt. If the caller is cancelled, the request may still take effect."""
        if is_long and self._low_priority is not None:
            return await self._low_priority.run(request)
        return await trio.to_thread.run_sync(request, limiter=self._threads, abandon_on_cancel=True)

    async def _retry(self, operation: str, key: str, attempt: Callable[[], Awaitable[T]]) -> T:
        delays_s = backoff(RETRY_S, RETRY_MAX_S, jitter=lambda delay_s: random.uniform(delay_s / 2, delay_s))
        failures = 0
        try:
            while True:
                try:
                    return await attempt()
                except ObjectMissing:
                    if operation == "get":
                        raise
                    error = StoreError(f"cannot {operation} {self.store.url}/{key}: the bucket does not exist")
                except StoreError as failed:
                    error = failed
                self.usage.failures[operation] += 1
                failures += 1
                if failures == self._attempts:
                    raise error
                if failures > 1:
                    self.usage.error = self.usage.failing[key] = str(error)
                delay_s = next(delays_s)
                log.warning("bucket_request_failed", reason=str(error), attempt=failures, retry_s=round(delay_s, 2))
                await trio.sleep(delay_s)
        finally:
            if failures > 1:
                self.usage.failing.pop(key, None)

    async def _once(
        self, operation: str, key: str, request: Callable[[], T], size_bytes: int = 0, *, is_long: bool = False
    ) -> T:
        self.usage.requests[operation] += 1
        self.usage.in_flight[request] = trio.current_time()
        try:
            result = await self.send(operation, key, request, is_long)
        finally:
            del self.usage.in_flight[request]
        self.usage.moved_bytes[operation] += size_bytes
        self.usage.error = ""
        return result

    async def get_tagged(
        self, key: str, decode: Callable[[memoryview], T], span: tuple[int, int] | None = None
    ) -> tuple[T, str]:
        """Read and decode an object or a range. A `ValueError` of `decode` counts as a failed attempt.

        Raises:
            ObjectMissing: The object does not exist.
        """

        def request() -> tuple[T, str, int]:
            fetched = self.store.get(key, span)
            try:
                if span is not None and len(fetched.content) != span[1] - span[0]:
                    raise ValueError(f"it ends before byte {span[1]}")
                return decode(fetched.content), fetched.tag, len(fetched.content)
            except ValueError as error:
                raise ObjectCorrupt(f"{self.store.url}/{key} is corrupt: {error}") from None

        is_long = span is not None and span[1] - span[0] >= LOW_PRIORITY_BYTES
        value, tag, size_bytes = await self._retry(
            "get", key, partial(self._once, "get", key, request, is_long=is_long)
        )
        self.usage.moved_bytes["get"] += size_bytes
        return value, tag

    async def get(self, key: str, decode: Callable[[memoryview], T], span: tuple[int, int] | None = None) -> T:
        return (await self.get_tagged(key, decode, span))[0]

    async def exists(self, key: str) -> bool:
        """Return whether a small object exists, by a request that begins after this call does."""
        try:
            await self.get(key, len)
        except ObjectMissing:
            return False
        return True

    async def put(self, key: str, content: bytes | memoryview) -> None:
        """Write an object whose key is never used for other content, so that a retry is harmless."""
        request = partial(self.store.put, key, content)
        await self._retry("put", key, partial(self._once, "put", key, request, len(content)))

    async def replace(self, key: str, content: bytes, tag: str | None, check: Callable[[memoryview], Any]) -> str:
        """Write an object if its tag is `tag` (None: if it does not exist), and return the new tag.

        After any error the object is read back, because the write may have taken effect.

        Args:
            content: It must differ from every earlier version, and from what any other writer writes.
            check: Raises `ValueError` for corrupt content.

        Raises:
            Conflict: Another writer's version is there. This write may have taken effect before it.
        """

        def is_own(found: memoryview) -> bool:
            check(found)
            return found == content

        async def attempt() -> str:
            try:
                return await self._once("put", key, partial(self.store.replace, key, content, tag), len(content))
            except StoreError as error:
                try:
                    is_written, current = await self.get_tagged(key, is_own)
                except ObjectMissing:
                    is_written, current = False, None
                if is_written and current is not None:
                    return current
                if current != tag:
                    raise Conflict(key) from None
                if isinstance(error, ConditionFailed):
                    raise StoreError(f"{self.store.url}/{key} is being written by another request") from None
                raise

        return await self._retry("put", key, attempt)

    async def list(self, folder: str) -> list[Listed]:
        """Return the objects below a folder, sorted by key. Files that other programs have left there are omitted."""
        found = await self._retry("list", folder, partial(self._once, "list", folder, partial(self.store.list, folder)))
        return [each for each in found if is_in_layout(each.key)]

    async def delete(self, keys: Iterable[str]) -> None:
        async def delete_one(key: str) -> None:
            await self._retry("delete", key, partial(self._once, "delete", key, partial(self.store.delete, key)))

        await concurrently(delete_one, keys, 8)


async def concurrently(work: Callable[[V], Awaitable[T]], items: Iterable[V], count: int) -> list[T]:
    """Apply `work` to all items, `count` at a time. Return the results in order, or raise the first error."""
    results: dict[int, T] = {}
    errors: list[Exception] = []
    rest = enumerate(items)

    async def worker() -> None:
        for number, item in rest:
            try:
                results[number] = await work(item)
            except Exception as error:
                errors.append(error)
                nursery.cancel_scope.cancel()
                return

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(worker)
    if errors:
        raise errors[0]
    return [results[number] for number in range(len(results))]
