"""The broker of `ottla serve` in a thread of this process, for tests and small programs."""

from __future__ import annotations

import contextlib
import os
import queue
import shutil
import threading
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, TypeVar

import trio

from ottla._common.platform import is_file_in
from ottla.broker.clock import MovableClock
from ottla.broker.node import Ready, Server, unwrap_error
from ottla.client._environment import embedded_plaintext
from ottla.testing.embedded_config import WithClientConfig
from ottla.testing.embedded_registry import EmbeddedRegistry
from ottla.testing.faults import FaultProxy, Faults
from ottla.testing.fork import Owner, is_socket_on
from ottla.testing.memory import new_directory
from ottla.testing.syncs import SKIP_VARIABLE, without_syncs

__all__ = ["BrokerFailed", "Clock", "EmbeddedBroker"]

START_TIMEOUT_S: Final = 30.0
STOP_TIMEOUT_S: Final = 30.0

T = TypeVar("T")

SETTLING_ROUNDS_MAX = 10


class BrokerFailed(Exception):
    """The broker failed to start, failed while running, or is in the wrong state for the call."""


class Clock:
    """The clock of an embedded broker or cluster, available as `broker.clock`.

    `broker.clock.advance(seconds=45)` triggers the session, transaction and retention timeouts of the next 45 seconds.
    """

    def __init__(self, brokers: Sequence[EmbeddedBroker]) -> None:
        self._brokers = brokers

    @property
    def ahead_ms(self) -> int:
        """The offset of the broker's clock from real time, in milliseconds."""
        return self._brokers[0]._movable_clock.ahead_ms

    def advance(self, *, seconds: float = 0, minutes: float = 0, hours: float = 0, days: float = 0) -> None:
        """Advance the broker's clock, and wait until the broker has handled the timeouts that became due.

        Delayed jobs that became due are then in their queues. Flush the producer first: a delay counts from the moment
        when the broker has the job.

        Every group session with a shorter timeout expires, even if its member is alive. Such members rejoin.

        Afterwards, records that any producer stamps with the current time get the broker's time. The broker cannot
        distinguish them from records with an explicit timestamp in the last ten seconds, so it shifts those too. Other
        timestamps are stored unchanged.

        Args:
            seconds: Seconds to advance. All arguments are added up and rounded to milliseconds.
            minutes: Minutes to advance.
            hours: Hours to advance.
            days: Days to advance.

        Raises:
            ValueError: The total is negative.
            ForkedBroker: Called in a forked child.
        """
        ms = round(1000 * (seconds + 60 * (minutes + 60 * (hours + 24 * days))))
        if ms < 0:
            raise ValueError("the clock cannot go back: pass a duration of 0 or more")
        for broker in self._brokers:
            broker.check_process()
        sharing = [(one, work) for one in self._brokers if one.is_serving and (work := one._movable_clock.shared_work)]
        for broker, work in sharing:
            broker._run_on_loop(work.pause)
        for broker in self._brokers:
            if broker.is_serving:
                broker._run_on_loop(broker._movable_clock.advance, ms)
            else:  # a stopped or frozen broker sees the new time when it resumes
                broker._movable_clock.move(ms)
        # A delayed job may pass through several brokers, so repeat until a whole round has moved none.
        before = None
        for _ in range(SETTLING_ROUNDS_MAX):
            if before == (before := [broker._run_on_loop(work.settle) for broker, work in sharing]):
                break


class EmbeddedBroker(Owner, WithClientConfig):
    """A broker that runs in a thread of this process, on a dedicated event loop.

    ```
    with EmbeddedBroker(tmp_path) as broker:
        Producer(broker.bootstrap_servers)
    ```

    `async with` works under both asyncio and Trio. `ottla.embedded()` creates one with defaults for tests. A forked
    child may connect to the broker, but the methods that control it raise `ForkedBroker` there.

    It syncs no topic to disk. For data that must survive a power failure, set `ottla.sync.enable` in `settings`.

    Attributes:
        data_dir: The data directory.
        clock: The broker's clock, which a test can advance.
    """

    def __init__(
        self,
        data_dir: Path | str | None = None,
        *,
        port: int = 0,
        settings: Mapping[str, str] | None = None,
        faults: bool | Faults = False,
        registry: bool = False,
    ) -> None:
        """Configure the broker without starting it.

        Args:
            data_dir: A data directory, which is kept on exit. If None, a temporary directory is used, in memory where
                possible, and deleted on exit.
            port: The client port on 127.0.0.1; 0 picks a free one.
            settings: Broker settings, with the keys of `server.properties`.
            faults: Routes clients through a proxy in which `broker.faults` fails, delays or drops requests.
            registry: Also runs a schema registry during the `with` block, at `registry_url`.

        Raises:
            InvalidConfig: A setting is invalid.
        """
        super().__init__()
        self._registry = EmbeddedRegistry() if registry else None
        self.data_dir: Path = new_directory() if data_dir is None else Path(data_dir)
        self._is_temporary = data_dir is None
        self._faults = faults if isinstance(faults, Faults) else Faults(self._topic_id)
        self._proxy: FaultProxy | None = None
        self._has_proxy, self._proxy_port = bool(faults), port
        listeners = {"listeners": _listener(0 if faults else port)}
        self._settings = {"log.dirs": str(self.data_dir), **listeners, **(settings or {})}
        if os.environ.get(SKIP_VARIABLE) != "0":
            self._settings = without_syncs(self._settings)
        self.server: Server = Server(self._settings)
        self._movable_clock = MovableClock()
        self.clock: Clock = Clock([self])
        self._outcome: queue.Queue[Ready | BaseException | None] = queue.Queue()
        self._thread: threading.Thread | None = None
        self._token: trio.lowlevel.TrioToken
        self._nursery: trio.Nursery
        self._thawed = threading.Event()
        self._thawed.set()
        self._ready: Ready | None = None

    @property
    def ready(self) -> Ready:
        """The ids and listeners of the most recent startup.

        Raises:
            BrokerFailed: The broker has never started.
        """
        if self._ready is None:
            raise BrokerFailed("the broker has not started: use it inside `with ottla.embedded() as broker:`")
        return self._ready

    @property
    def port(self) -> int:
        """The port that clients connect to.

        Raises:
            BrokerFailed: The broker has never started.
        """
        bound = self.ready.port
        return self._proxy_port if self._has_proxy else bound

    @property
    def faults(self) -> Faults:
        """The fault injection API.

        Raises:
            ValueError: The broker was created without `faults=True`.
        """
        if not self._has_proxy:
            raise ValueError("fault injection is disabled: use ottla.embedded(faults=True)")
        return self._faults

    def _topic_id(self, topic: str) -> uuid.UUID | None:
        return self.admin.topics.describe(topic)[0].topic_id

    @property
    def bootstrap_servers(self) -> str:
        """The `host:port` address for any Kafka client.

        Raises:
            BrokerFailed: The broker has never started.
        """
        return f"127.0.0.1:{self.port}"

    @property
    def is_serving(self) -> bool:
        """Whether the broker is running and not frozen."""
        return self._thread is not None and self._thawed.is_set()

    def start(self) -> None:
        """Start the broker and wait until it accepts connections. A restart reuses the previous port.

        Raises:
            BrokerFailed: The broker is already running, or failed to start.
            OSError: With `faults=True`, the proxy cannot bind the port.
            ForkedBroker: Called in a forked child.
        """
        self._launch()
        self._wait_started()

    def _launch(self) -> None:
        self.check_process()
        if self._thread is not None:
            raise BrokerFailed("the broker is already running")
        if self._has_proxy:
            self._proxy = FaultProxy(self._faults, self._proxy_port)
            self._proxy_port = self._proxy.port
            advertised = [_listener(self._proxy_port), *self._settings["listeners"].split(",")[1:]]
            self.server = Server({**self._settings, "advertised.listeners": ",".join(advertised)})
        elif self._ready is not None:
            bound = self.ready.listeners
            named = [(one.strip().partition(":")[0].upper(), one) for one in self._settings["listeners"].split(",")]
            same = (f"{one.rpartition(':')[0]}:{bound[name].port}" if name in bound else one for name, one in named)
            self.server = Server({**self._settings, "listeners": ",".join(same)})
        self._thread = threading.Thread(target=self._run, name="ottla-broker", daemon=True)
        self._thread.start()

    def _wait_started(self) -> None:
        outcome = self._outcome.get(timeout=START_TIMEOUT_S)
        if not isinstance(outcome, Ready):
            self._thread = None
            if self._proxy is not None:
                self._proxy.close()
            raise BrokerFailed(f"the broker did not start: {outcome}") from outcome
        self._ready = outcome
        if next(iter(outcome.listeners), None) == "PLAINTEXT":
            embedded_plaintext.update(self._addresses())

    def _addresses(self) -> set[tuple[str, int]]:
        return {("127.0.0.1", self.port), ("localhost", self.port)}

    def stop(self) -> None:
        """Shut the broker down gracefully, as `ottla serve` does on SIGTERM. Do nothing if it is stopped.

        Raises:
            BrokerFailed: The broker failed during the shutdown or before it.
            ForkedBroker: Called in a forked child.
        """
        self._end(self.server.stop)

    def kill(self) -> None:
        """Stop the broker abruptly. Clients lose their connections, and the next startup recovers the logs.

        Records that were already appended are kept. To simulate a process crash, use `BrokerProcess.kill`.

        Raises:
            BrokerFailed: The broker had failed before the call.
            ForkedBroker: Called in a forked child.
        """
        self._end(lambda: self._nursery.cancel_scope.cancel())  # noqa: PLW0108  # it may never have started
        for path in self.data_dir.glob("**/.kafka_cleanshutdown"):
            path.unlink()

    def freeze(self) -> None:
        """Pause the broker until `thaw`. Its connections stay open, but it processes nothing.

        Raises:
            BrokerFailed: The broker is not running.
            ForkedBroker: Called in a forked child.
        """
        self.check_process()
        if self._thawed.is_set():
            frozen, thawed = threading.Event(), threading.Event()
            self._call_soon(partial(self._block_loop, frozen, thawed))
            self._thawed = thawed
            frozen.wait(STOP_TIMEOUT_S)

    def _block_loop(self, frozen: threading.Event, thawed: threading.Event) -> None:
        plane = self.server.plane  # None on a controller-only node
        if plane is not None:
            plane.pause(True)
        frozen.set()
        thawed.wait()
        if plane is not None:
            self._movable_clock.notify()
            plane.pause(False)

    def thaw(self) -> None:
        """Resume a frozen broker. Do nothing if it is not frozen."""
        self._thawed.set()

    def _end(self, end: Callable[[], None]) -> None:
        self.check_process()
        thread, self._thread = self._thread, None
        if thread is None:
            return
        self.thaw()
        self.close_clients()
        with contextlib.suppress(trio.RunFinishedError):
            self._token.run_sync_soon(end)
        outcome = self._outcome.get(timeout=STOP_TIMEOUT_S)
        thread.join()
        if self._proxy is not None:
            self._proxy.close()  # only after the join: the broker's thread may be accepting on this socket
        if isinstance(outcome, BaseException):
            raise BrokerFailed("the broker failed") from outcome

    def __enter__(self) -> EmbeddedBroker:
        if not self.is_inherited:
            try:
                self.start()
            except BaseException:
                self._remove_data()
                raise
            try:
                self._start_registry(self.bootstrap_servers)
            except BaseException:
                self.__exit__(None, None, None)
                raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self.is_inherited:
            try:
                self.thaw()
                self._stop_registry()
                self.stop()
            finally:
                self._remove_data()
                self._unregister()
                self._remove_client_config()

    def _unregister(self) -> None:
        """Unregister the addresses. Not done in `stop` or `kill`, because a stopped broker keeps its address."""
        if self._ready is not None:
            embedded_plaintext.difference_update(self._addresses())

    async def __aenter__(self) -> EmbeddedBroker:
        return await in_thread(self.__enter__)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await in_thread(partial(self.__exit__, kind, error, trace))

    def holds(self, descriptor: int) -> bool:
        """Return whether a file descriptor is one of the broker's files or sockets."""
        ports = {self.port, self.ready.port} if self._ready is not None else set()
        return is_file_in(self.data_dir.resolve(), descriptor) or is_socket_on(ports, descriptor)

    def _remove_data(self) -> None:
        if self._is_temporary:
            shutil.rmtree(self.data_dir, ignore_errors=True)

    def _run(self) -> None:
        self._movable_clock.use()
        try:
            trio.run(self._main, clock=self._movable_clock)
        except BaseException as error:
            self._outcome.put(unwrap_error(error))
        else:
            self._outcome.put(None)

    async def _main(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            ready: Ready = await nursery.start(self.server.run)
            if self._proxy is not None:
                nursery.start_soon(self._proxy.run, ready.port)
                nursery.start_soon(self._end_with_server, nursery)
            self._outcome.put(ready)

    async def _end_with_server(self, nursery: trio.Nursery) -> None:
        await self.server.wait_stopped()
        nursery.cancel_scope.cancel()

    def _run_on_loop(self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Run a function on the broker's event loop and return its result, or raise its exception."""
        self.check_process()
        future: Future[T] = Future()

        async def run() -> None:
            try:
                future.set_result(await function(*arguments))
            except Exception as error:
                future.set_exception(error)

        self._call_soon(lambda: self._nursery.start_soon(run))
        return future.result(timeout=STOP_TIMEOUT_S)

    def _call_soon(self, function: Callable[[], object]) -> None:
        """Schedule a call on the broker's event loop. Raise `BrokerFailed` if the loop is not running."""
        if self._thread is None:
            raise BrokerFailed("the broker is not running")
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            raise BrokerFailed("the broker has stopped") from None


def _listener(port: int) -> str:
    return f"PLAINTEXT://127.0.0.1:{port}"


async def in_thread(work: Callable[[], T]) -> T:
    """Run blocking work in a thread. It runs to completion even if the caller is cancelled."""
    import anyio

    with anyio.CancelScope(shield=True):
        return await anyio.to_thread.run_sync(work)
    raise AssertionError("unreachable: this scope is never cancelled")
