"""`ShareConsumer.run`: each of `concurrency` slots acquires one job, handles it, and acknowledges it.

A slot requests its next job in the step that acknowledges the last, so one request carries both. A slot is a task, or
a thread for a blocking handler. The client thread renews the jobs' locks, whatever the handlers do.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Iterable
from contextvars import Context
from functools import partial
from typing import Any, Final, Protocol

import anyio
import anyio.abc
import anyio.lowlevel

from ottla._common.callbacks import WrongCallback, is_pending
from ottla._native import ConsumerRecord
from ottla._schemas.registry.pending import RegistryUnavailable
from ottla.client._consumer.core.share_membership import ShareMembership
from ottla.client._consumer.core.share_session import Acknowledgement, Acquired
from ottla.client._consumer.decoding import DecodeError
from ottla.client._consumer.runner import Runner, StopRequest
from ottla.client._consumer.share_reader import CLOSE_TIMEOUT_S, UPKEEP_S, ShareOptions, ShareReader
from ottla.client._handlers import Handler
from ottla.client._network.signal import Event, block
from ottla.client._network.thread import call, client_thread, in_daemon_thread, log
from ottla.client._tracing import handling, record_error

REGISTRY_RETRY_S: Final = 1.0

Job = tuple[ConsumerRecord[Any, Any], Acquired]


class _Consumer(Protocol):
    """The parts of `ShareConsumer` that the runner uses."""

    _reader: ShareReader
    _membership: ShareMembership
    _options: ShareOptions
    _stop: StopRequest
    _returned: dict[int, Job]

    async def _take(
        self, limit: int, timeout_s: float, hold_s: float, stop: Event
    ) -> list[ConsumerRecord[Any, Any]]: ...

    def _settle(self, outcome: Acknowledgement, records: Iterable[ConsumerRecord[Any, Any]]) -> None: ...


class JobRunner(Runner):
    """One call of `ShareConsumer.run`."""

    def __init__(
        self,
        consumer: _Consumer,
        handler: Callable[[ConsumerRecord[Any, Any]], Any],
        concurrency: int,
        timeout_s: float,
        stop: Event,
        context: Context | None,
    ) -> None:
        """With a `context`, the handler blocks, and each slot is a thread with a copy of that context."""
        super().__init__(concurrency, stop)
        self._consumer, self._reader, self._lock = consumer, consumer._reader, client_thread().lock
        self._handler, self._concurrency, self._timeout_s = handler, concurrency, timeout_s
        self._context, self._on_loop = context, Handler(handler, concurrency, abandons=True)
        self._group_id = consumer._membership.group_id
        self._stopping = Event()
        self._is_over = False
        self._running: set[Acquired] = set()
        self._stuck: set[Acquired] = set()
        """The jobs whose handlers still run after their timeout."""

    async def run(self) -> None:
        try:
            await super().run()
        finally:
            self._is_over = True
            self._on_stop()
            with self._lock:
                self._reader.send_soon()
        await call(partial(self._reader.flush, CLOSE_TIMEOUT_S))

    def _on_stop(self) -> None:
        with self._lock:
            self._stopping.set()
            self._reader.wake_all()

    def _is_working(self) -> bool:
        return self._working > len(self._stuck & self._running)

    async def _take_records(self, tasks: anyio.abc.TaskGroup) -> None:
        for _ in range(self._concurrency):
            tasks.start_soon(self._counted, self._serve_slot)
        tasks.start_soon(self._watch_slots)

    async def _serve_slot(self) -> None:
        try:
            if self._context is None:
                while (job := await self._next_job()) is not None:
                    await self._handle(job)
            elif error := await in_daemon_thread(partial(self._context.copy().run, self._serve_in_thread)):
                self._fail(error)
        except Exception as error:
            self._fail(error)

    def _serve_in_thread(self) -> BaseException | None:
        """Handle jobs until the run stops. Return the error that ends the run, which may be a `SystemExit`."""
        try:
            while (job := block(self._next_job())) is not None:
                try:
                    with handling(job[0], self._group_id):
                        self._handler(job[0])
                except BaseException as error:
                    self._finish(job, error)
                else:
                    self._finish(job, None)
        except BaseException as error:
            return error
        return None

    async def _handle(self, job: Job) -> None:
        scope, deadline_s = anyio.CancelScope(), anyio.current_time() + self._timeout_s
        try:
            with handling(job[0], self._group_id):
                # A thread cannot be cancelled, so it keeps its slot. `_watch_slots` releases its job.
                if is_pending(result := await self._on_loop.start(job[0])):
                    scope.deadline = deadline_s
                with scope:
                    await self._on_loop.finish(result)
                if scope.cancelled_caught:
                    record_error(TimeoutError(f"the job was cancelled after {self._timeout_s:g} s"))
        except asyncio.CancelledError as error:
            is_from_handler = anyio.current_effective_deadline() != -math.inf
            self._finish(job, RuntimeError(f"the handler raised {error!r}") if is_from_handler else error)
        except BaseException as error:
            self._finish(job, error)
        else:
            if scope.cancel_called:
                with self._lock:
                    self._reader.expire(job[1])
            self._finish(job, None)

    async def _next_job(self) -> Job | None:
        """Wait for a job. After a stop request, return those that are already acquired, and then None."""
        consumer = self._consumer
        while not self._is_over:
            if consumer._stop.is_requested and not self._stopping.is_set:
                self._on_stop()
            try:
                if self._context is None:
                    await anyio.lowlevel.checkpoint_if_cancelled()
                records = await consumer._take(1, math.inf, self._timeout_s, self._stopping)
            except DecodeError as error:
                log.warning("a job is released: %s", error)
                continue
            except RegistryUnavailable as error:
                if self._stopping.is_set:
                    return None
                log.warning("%s", error)
                await self._stopping.wait(REGISTRY_RETRY_S)
                continue
            if not records:
                return None
            with self._lock:
                if not self._is_over:
                    job = consumer._returned[id(records[0])]
                    self._running.add(job[1])
                    return job
                self._reader.put_back([consumer._returned.pop(id(records[0]))[1]])
        return None

    def _finish(self, job: Job, error: BaseException | None) -> None:
        """Acknowledge a job, unless its handler or its timeout has. Raise `error` if it is not the job's own."""
        record, one = job
        with self._lock:
            self._running.discard(one)
            is_open = one.outcome is None
            outcome = Acknowledgement.ACCEPT if is_open and error is None else Acknowledgement.RELEASE
            self._consumer._settle(outcome, (record,))
        if error is None:
            return
        if isinstance(error, WrongCallback) or not isinstance(error, Exception):
            raise error
        text = "the job of %s has failed (attempt %d)" + (", and is released" if is_open else "")
        log.warning(text, one, one.delivery_count, exc_info=error)

    async def _watch_slots(self) -> None:
        """Report handlers that outlive their timeout. While all do, other members get the partitions."""
        limit_s, since_s = self._consumer._options.max_poll_interval_ms / 1000, math.inf
        while True:
            await anyio.sleep(UPKEEP_S)
            with self._lock:
                now_s, before = time.monotonic(), self._stuck
                self._stuck = {one for one in self._running if one.renew_until_s + UPKEEP_S < now_s}
                for one in self._stuck - before:
                    self._reader.expire(one)
                    text = "the handler of %s still runs after its timeout; %d of %d slots are blocked in this way"
                    log.warning(text, one, len(self._stuck), self._concurrency)
                    self._work_ended.notify()
                if len(self._stuck) < self._concurrency:
                    since_s = math.inf
                    continue
                since_s = min(since_s, now_s)
                self._reader.stall(reason := f"all {self._concurrency} handlers still run after their timeout")
            if now_s > since_s + limit_s:
                self._fail(TimeoutError(f"{reason}, for longer than max_poll_interval_ms: restart the worker"))
