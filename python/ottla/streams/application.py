"""`Streams`: an application that runs."""

from __future__ import annotations

import logging
import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import Any, Final, Literal, Self, TypeAlias

import anyio
import anyio.to_thread

from ottla.streams.config import StreamsConfig
from ottla.streams.errors import StreamsError
from ottla.streams.node_specs import SourceSpec
from ottla.streams.queries import KeyQueryMetadata, Query, Row
from ottla.streams.runtime.environment import Environment, Restoration, StandbyEvent
from ottla.streams.runtime.global_thread import GlobalThread
from ottla.streams.runtime.interactive import Interactive, QueryServer
from ottla.streams.runtime.settings import RuntimeSettings
from ottla.streams.runtime.status import status
from ottla.streams.runtime.thread import State, StreamThread
from ottla.streams.topology import Topology

ApplicationState: TypeAlias = Literal[
    "CREATED", "REBALANCING", "RUNNING", "PENDING_SHUTDOWN", "NOT_RUNNING", "PENDING_ERROR", "ERROR"
]
Reaction: TypeAlias = Literal["replace-thread", "shutdown-client", "shutdown-application"]
CLOSE_TIMEOUT_S: Final = 60.0
QUERY_TIMEOUT_S: Final = 30.0

logger = logging.getLogger("ottla.streams")


class Streams:
    """Runs a topology on the topics of a cluster.

    ```
    Streams(topology, {"application.id": "words", "bootstrap.servers": "localhost:9092"}).run()
    ```

    `run` is for a program of its own. Beside other code, `with Streams(...)` runs it until the end of the block, and so
    does `async with Streams(...)` under asyncio and Trio. Processing has threads of its own either way, so that neither
    waits for the other.
    """

    def __init__(
        self,
        topology: Topology,
        config: Mapping[str, Any],
        *,
        state_listener: Callable[[ApplicationState, ApplicationState], object] | None = None,
        restore_listener: Callable[[Restoration], object] | None = None,
        standby_listener: Callable[[StandbyEvent, Restoration], object] | None = None,
        uncaught_exception_handler: Callable[[BaseException], Reaction] | None = None,
        kafka_exact: bool = False,
    ) -> None:
        """Args:
            config: Settings by Kafka's names.
            state_listener: Called with the new state and the old one.
            restore_listener: Called while tasks get their state back, with what is left.
            standby_listener: Called when a standby has "started", "loaded" records, is "promoted" or has "migrated".
            uncaught_exception_handler: Called with an error that ends a thread, in that thread. By default the
                instance stops; "replace-thread" goes on from what was committed.
            kafka_exact: Do as Kafka Streams 4.3 does where that loses results: see "Differences" in docs/streams.md.
        Raises: ValueError, which names the setting.
        """
        self.topology = topology
        self.config = StreamsConfig.parse(config, kafka_exact=kafka_exact)
        self.settings = RuntimeSettings.parse(config)
        for spec in topology.nodes.values():
            if self.settings.group_protocol == "streams" and isinstance(spec, SourceSpec) and spec.pattern is not None:
                raise ValueError(f"group.protocol: {spec.name} reads a pattern, which needs the classic protocol")
        self.error: BaseException | None = None
        """What ended the application."""
        self._listener = state_listener
        self._restore_listener = restore_listener
        self._standby_listener = standby_listener
        self._handler = uncaught_exception_handler
        self._state: ApplicationState = "CREATED"
        self._changed = threading.Condition(threading.RLock())
        self._pending_changes: deque[tuple[ApplicationState, ApplicationState]] = deque()
        self._notifying = threading.Lock()
        self._paused = threading.Event()
        self._threads: list[StreamThread] = []
        self._environment: Environment | None = None
        self._global: GlobalThread | None = None
        self._server: QueryServer | None = None

    # ---- life ----

    @property
    def state(self) -> ApplicationState:
        """As Kafka's `KafkaStreams.state()`."""
        return self._state

    def start(self) -> None:
        """Begin, without waiting for anything. Raises RuntimeError the second time, OSError (state.dir)."""
        with self._changing():
            if self._state != "CREATED":
                raise RuntimeError(f"the application was started before: it is {self._state}")
            self._environment = Environment(
                self.topology,
                self.config,
                self.settings,
                on_restored=self._restore_listener or (lambda restoration: None),
                on_remote_shutdown=self._on_error,
                standby_listener=self._standby_listener,
                is_paused=self._paused.is_set,
            )
            if address := self.settings.application_server:
                try:
                    interactive = Interactive(self._environment, self._query_here)
                    self._server = QueryServer(address, interactive, self._query_here, self.status)
                except OSError as error:
                    self._environment.close()
                    raise OSError(error.errno, f"application.server {address}: {error.strerror}") from error
            self._set_state("REBALANCING")
            if self.topology.global_stores:
                self._global = GlobalThread(self._environment, self._on_error)
                self._global.start()
            else:
                self._environment.has_global_stores.set()
            for _ in range(self.settings.threads):
                self.add_thread()

    def add_thread(self) -> str:
        """One more thread. Returns its name."""
        with self._changed:
            if self._state not in ("REBALANCING", "RUNNING"):
                raise RuntimeError(f"the application is {self._state}")
            thread = StreamThread(
                self.environment,
                len(self._threads) + 1,
                on_state=self._on_thread_state,
                on_error=self._on_thread_error,
            )
            self._threads.append(thread)
            self.environment.thread_count = sum(not each.is_stopping for each in self._threads)
            thread.start()
            return thread.name

    def remove_thread(self, timeout_s: float = CLOSE_TIMEOUT_S) -> str | None:
        """Stop one thread; the others take its tasks. Returns its name, or None if only one thread is left."""
        with self._changed:
            others = [each for each in self._threads if not each.is_stopping]
            if len(others) < 2:
                return None
            last = others.pop()
            last.stop()
            self.environment.thread_count = len(others)
        if not last.is_current:
            last.join(timeout_s)
        return last.name

    @property
    def environment(self) -> Environment:
        if self._environment is None:
            raise RuntimeError("the application was not started")
        return self._environment

    def close(self, timeout_s: float = CLOSE_TIMEOUT_S) -> bool:
        """Commit, leave the group and end. Returns whether all threads ended in time."""
        with self._changing():
            if self._state == "CREATED":
                self._set_state("NOT_RUNNING")
            if self._state in ("REBALANCING", "RUNNING"):
                self._set_state("PENDING_SHUTDOWN")
        for thread in self._threads:
            thread.stop()
        if any(thread.is_current for thread in self._threads):  # a listener calls: a thread cannot wait for itself
            threading.Thread(target=self.close, args=(timeout_s,), daemon=True).start()
            return False
        until_s = time.monotonic() + timeout_s
        ended = all(thread.join(max(0.0, until_s - time.monotonic())) for thread in self._threads)
        if self._server is not None:
            self._server.close()
        if self._global is not None:
            self._global.stop()
            self._global.join(max(0.0, until_s - time.monotonic()))
        with self._changing():
            if ended and self._environment is not None:
                self._environment.close()
            if self._state == "PENDING_SHUTDOWN":
                self._set_state("NOT_RUNNING")
            elif self._state == "PENDING_ERROR":
                self._set_state("ERROR")
        return ended

    def run(self) -> None:
        """Start, and return after Ctrl-C, SIGTERM or `close`, when all is committed. Raises the error that ended it."""
        stopped = threading.Event()

        def stop(number: int, frame: FrameType | None) -> None:
            stopped.set()

        signals = (signal.SIGINT, signal.SIGTERM) if threading.current_thread() is threading.main_thread() else ()
        before = {number: signal.signal(number, stop) for number in signals}
        try:
            with self:
                while not stopped.wait(0.2) and self._state not in ("PENDING_ERROR", "ERROR", "NOT_RUNNING"):
                    pass
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    async def run_async(self) -> None:
        """Start, and run until cancelled. Raises the error that ended it."""
        async with self:
            await self.wait_for("PENDING_ERROR", "ERROR", "NOT_RUNNING")

    def wait(self, *states: ApplicationState, timeout_s: float | None = None) -> ApplicationState:
        """Block until the application is in one of these states (by default RUNNING), or has ended.

        Raises: TimeoutError; StreamsError if it ended by an error.
        """
        wanted = {*(states or ("RUNNING",)), "NOT_RUNNING", "ERROR", "ERROR" if "ERROR" in states else "PENDING_ERROR"}
        with self._changed:
            if not self._changed.wait_for(lambda: self._state in wanted, timeout_s):
                raise TimeoutError(f"the application is still {self._state}")
            if self._state not in states:
                self._raise_error()
            return self._state

    async def wait_for(self, *states: ApplicationState) -> ApplicationState:
        """`wait` under asyncio or Trio."""
        return await anyio.to_thread.run_sync(lambda: self.wait(*states), abandon_on_cancel=True)

    def _raise_error(self) -> None:
        if self.error is not None:
            raise StreamsError(
                f"the application ended: {self.error}", node=getattr(self.error, "node", None)
            ) from self.error

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        if kind is None:
            self._raise_error()

    async def __aenter__(self) -> Self:
        await anyio.to_thread.run_sync(self.start)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with anyio.CancelScope(shield=True):
            await anyio.to_thread.run_sync(self.close)
        if kind is None:
            self._raise_error()

    # ---- while it runs ----

    def pause(self) -> None:
        """Process nothing until `resume`. The instance keeps its tasks. It may be paused before it starts."""
        self._paused.set()

    def resume(self) -> None:
        self._paused.clear()
        for thread in self._threads:
            thread.wake()

    @property
    def is_paused(self) -> bool:
        return self._paused.is_set()

    def status(self) -> dict[str, Any]:
        """Topology, tasks, counts and restore progress of this instance, as `GET /status` serves them."""
        return status(self.environment, self._state, list(self._threads))

    def query(self, store: str, query: Query, *, partition: int | None = None, standby: bool = False) -> list[Row]:
        """Ask a store, here or on the instances that have what is asked for: rows of keys and values.

        Args:
            partition: Only this one. For a key it is found by the key's hash.
            standby: A copy will do, which may be behind.
        Raises: StreamsError while a partition is moving, or if its instance has no `application.server`.
        """
        return Interactive(self.environment, self._query_here).query(store, query, partition=partition, standby=standby)

    def query_metadata_for_key(self, store: str, key: Any) -> KeyQueryMetadata:
        """The instances that have a key of a store. Raises StreamsError: for a global store, and while starting."""
        return Interactive(self.environment, self._query_here).metadata(store, key)

    def _query_here(self, store: str, query: Query, partition: int | None, standby: bool) -> list[list[Row]]:
        """Have the threads look between two records."""
        futures = [thread.query(store, query, partition, standby) for thread in self._threads]
        if (caller := next((thread for thread in self._threads if thread.is_current), None)) is not None:
            return [rows for future in futures for rows in caller.bridge.wait_for(future)]
        try:
            return [rows for future in futures for rows in future.result(QUERY_TIMEOUT_S)]
        except TimeoutError:
            raise StreamsError(f"store {store} is not available: its thread is busy") from None

    # ---- told by threads ----

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Hold the lock for `_set_state`. The listener runs afterwards, without the lock, one change at a time."""
        with self._changed:
            yield
        while self._listener is not None and self._pending_changes and self._notifying.acquire(blocking=False):
            try:
                if self._pending_changes:
                    self._listener(*self._pending_changes.popleft())
            except Exception:
                logger.exception("the state listener failed")
            finally:
                self._notifying.release()

    def _set_state(self, state: ApplicationState) -> None:
        before, self._state = self._state, state
        self._changed.notify_all()
        if self._listener is not None and state != before:
            self._pending_changes.append((state, before))

    def _on_thread_state(self, thread: StreamThread, state: State) -> None:
        with self._changing():
            if self._state not in ("REBALANCING", "RUNNING"):
                return
            states = {each.state for each in self._threads} - {"stopped", "failed"}
            if not states:
                self._set_state("NOT_RUNNING" if self.error is None else "ERROR")
            else:
                self._set_state("RUNNING" if states == {"running"} else "REBALANCING")

    def _on_thread_error(self, thread: StreamThread, error: BaseException) -> bool:
        """Returns whether the thread shall begin anew."""
        reaction: Reaction = "shutdown-client"
        if self._handler is not None:
            try:
                reaction = self._handler(error)
            except Exception:
                logger.exception("the uncaught exception handler failed")
        if reaction == "replace-thread" and thread.state != "failed":
            return True
        thread.stops_application = reaction == "shutdown-application"
        self._on_error(error)
        return False

    def _on_error(self, error: BaseException) -> None:
        """Close the instance, which then is in the state ERROR."""
        with self._changing():
            self.error = self.error or error
            if self._state in ("REBALANCING", "RUNNING"):
                self._set_state("PENDING_ERROR")
                threading.Thread(target=self.close, daemon=True).start()
        for each in self._threads:
            each.stop()
