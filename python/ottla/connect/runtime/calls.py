"""Calls into connector code: `async def` methods run directly, `def` methods in a thread, one at a time."""

from __future__ import annotations

import inspect
import logging
import traceback
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, TypeVar

import trio

from ottla._common.backoff import backoff
from ottla.connect.api import RetriableError, SinkTask, SourceTask
from ottla.connect.pipeline import StageError
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.tasks")

RETRY_FIRST_MS: Final = 300
T = TypeVar("T")
Pause = Callable[[float], Awaitable[None]]
"""A function that sleeps for the given seconds, or until the task is stopped."""


class Calls:
    """The invoker of a task's methods: `await calls(task.poll)`."""

    def __init__(self) -> None:
        self._thread = trio.CapacityLimiter(1)

    async def __call__(self, method: Callable[..., Any], *args: Any) -> Any:
        if not is_overridden(method):
            return None
        if inspect.iscoroutinefunction(method):
            return await method(*args)
        result = await trio.to_thread.run_sync(method, *args, limiter=self._thread, abandon_on_cancel=True)
        return await result if isinstance(result, Awaitable) else result


_BASE: Final = {f for kind in (SourceTask, SinkTask) for f in vars(kind).values() if inspect.isfunction(f)}
"""The default task methods, which need not be called."""


def is_overridden(method: Callable[..., Any]) -> bool:
    """Return whether the task overrides this method."""
    return getattr(method, "__func__", None) not in _BASE


async def stop_task(calls: Calls, task: SourceTask[Any] | SinkTask[Any]) -> None:
    """Call `stop`. Its error is only logged, so that it cannot hide the error that ended the task."""
    with trio.CancelScope(shield=True), trio.move_on_after(2):
        try:
            await calls(task.stop)
        except Exception as error:
            log.warning("the task did not stop cleanly: %r", error)


class Retries:
    """Retries with exponential backoff after a `RetriableError`.

    Task calls are retried indefinitely, as in Kafka Connect. Conversions are retried up to `errors.retry.timeout`.
    """

    def __init__(self, config: Mapping[str, Any]) -> None:
        self._timeout_ms, self._delay_ms_max = config["errors.retry.timeout"], config["errors.retry.delay.max.ms"]

    async def __call__(self, call: Callable[[], Awaitable[Any]], pause: Pause) -> Any:
        delays_ms = backoff(RETRY_FIRST_MS, self._delay_ms_max)
        while True:
            delay_ms = next(delays_ms)
            try:
                return await call()
            except RetriableError as error:
                log.warning("trying again in %g s: %s", delay_ms / 1000, error)
            await pause(delay_ms / 1000)

    async def convert(self, convert: Callable[[], T], pause: Pause) -> T:
        """Run a conversion with retries. A permanent error or the timeout raises `StageError`."""
        deadline: float | None = None
        delays_ms = backoff(RETRY_FIRST_MS, self._delay_ms_max)
        while True:
            delay_ms = next(delays_ms)
            try:
                return convert()
            except StageError as error:
                if not isinstance(error.error, RetriableError):
                    raise
                deadline = deadline or trio.current_time() + self._timeout_ms / 1000
                if self._timeout_ms >= 0 and trio.current_time() + delay_ms / 1000 > deadline:
                    raise
            await pause(delay_ms / 1000)


async def until_available(request: Callable[[], Awaitable[T]], pause: Pause) -> T:
    """Send requests to the brokers, retrying for as long as they are unavailable."""
    while True:
        try:
            return await request()
        except KafkaError as error:
            if not error.retriable:
                raise
            log.warning("trying again: %s", error)
        await pause(1)


def described(error: BaseException) -> str:
    """Format an error as a status trace: a one-line summary, then the traceback."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    sentence = " ".join(str(error).split()) or type(error).__name__
    return f"{type(error).__name__}: {sentence}\n" + "".join(traceback.format_exception(error))
