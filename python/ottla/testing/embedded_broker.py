"""The broker of `ottla serve` in a thread of this process, for tests and small programs."""

from __future__ import annotations

import contextlib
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

from ottla.broker.clock import MovableClock
from ottla.broker.node import Ready, Server, unwrap_error
from ottla.client._environment import embedded_plaintext
from ottla.testing.faults import Faults, Front
from ottla.testing.fork import Owner, is_file_in, is_socket_on
from ottla.testing.inspector import Inspector
from ottla.testing.memory import new_directory

START_TIMEOUT_S: Final = 30.0
STOP_TIMEOUT_S: Final = 30.0

T = TypeVar("T")


class BrokerFailed(Exception):
    """The broker did not start, or did not end as it should."""


class Clock:
    """The time of brokers. `broker.clock.advance(seconds=45)` ends what ends by then: sessions, transactions,
    retention."""

    def __init__(self, brokers: Sequence[EmbeddedBroker]) -> None:
        self._brokers = brokers

    @property
    def ahead_ms(self) -> int:
        """How far the broker is ahead of real time."""
        return self._brokers[0]._movable_clock.ahead_ms

    def advance(self, *, seconds: float = 0, minutes: float = 0, hours: float = 0, days: float = 0) -> None:
        """Let time pass for the broker at once; return when it has done what was due.

        The sessions of all members end that are longer ago than that, also of those that are alive: they join again.

        Records that a producer of any client stamps with the current time from now on carry the broker's time. The
        broker cannot tell them from an explicit timestamp of the last ten seconds, so it shifts that too. Other
        timestamps are stored as they were sent.
        """
        ms = round(1000 * (seconds + 60 * (minutes + 60 * (hours + 24 * days))))
        if ms < 0:
            raise ValueError("time does not go back")
        for broker in self._brokers:
            broker.check_process()
            if broker.is_serving:
                broker._run_there(broker._movable_clock.advance, ms)
            else:  # it finds the time passed when it is back
                broker._movable_clock.move(ms)


class EmbeddedBroker(Owner, Inspector):
    """A broker in a thread with an event loop of its own.

    ```
    with EmbeddedBroker(tmp_path) as broker:
        Producer(broker.bootstrap_servers)
    ```

    `async with` does the same under asyncio and Trio. A forked child may connect to the broker, and not control it.
    """

    def __init__(
        self,
        data_dir: Path | str | None = None,
        *,
        port: int = 0,
        settings: Mapping[str, str] | None = None,
        faults: bool | Faults = False,
    ) -> None:
        """Args:
        data_dir: Kept after the end. None: in memory, and gone after it.
        port: 0 picks one.
        settings: By Kafka's keys.
        faults: Have clients pass a front, where `broker.faults` fails, delays or loses requests.
        Raises: InvalidConfig, OSError (the port of the front).
        """
        super().__init__()
        self.data_dir: Path = new_directory() if data_dir is None else Path(data_dir)
        self._is_temporary = data_dir is None
        self._faults = faults if isinstance(faults, Faults) else Faults(self._topic_id)
        self._front: Front | None = None
        self._has_front, self._front_port = bool(faults), port
        listeners = {"listeners": _listener(0 if faults else port)}
        self._settings = {"log.dirs": str(self.data_dir), **listeners, **(settings or {})}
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
        """The ids and listeners of the last startup. Raises: BrokerFailed, before the first one."""
        if self._ready is None:
            raise BrokerFailed("the broker has not started: use it inside `with ottla.embedded() as broker:`")
        return self._ready

    @property
    def port(self) -> int:
        """The port for clients. Raises: BrokerFailed, before the first startup."""
        bound = self.ready.port
        return self._front_port if self._has_front else bound

    @property
    def faults(self) -> Faults:
        """Scripted faults. Raises: ValueError, unless the broker was made with `faults=True`."""
        if not self._has_front:
            raise ValueError("faults need a broker that was made for them: ottla.embedded(faults=True)")
        return self._faults

    def _topic_id(self, topic: str) -> uuid.UUID | None:
        return self.admin.topics.describe(topic)[0].topic_id

    @property
    def bootstrap_servers(self) -> str:
        """`host:port` for any Kafka client. Raises: BrokerFailed, before the first startup."""
        return f"127.0.0.1:{self.port}"

    @property
    def is_serving(self) -> bool:
        """Whether it runs and is not frozen."""
        return self._thread is not None and self._thawed.is_set()

    def start(self) -> None:
        """Start, and return when it serves: on the port that it had, if it ran before. Raises: BrokerFailed."""
        self._launch()
        self._wait_started()

    def _launch(self) -> None:
        self.check_process()
        if self._thread is not None:
            raise BrokerFailed("the broker runs already")
        if self._has_front:
            self._front = Front(self._faults, self._front_port)
            self._front_port = self._front.port
            advertised = [_listener(self._front_port), *self._settings["listeners"].split(",")[1:]]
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
            if self._front is not None:
                self._front.close()
            raise BrokerFailed(f"the broker did not start: {outcome}") from outcome
        self._ready = outcome
        if next(iter(outcome.listeners), None) == "PLAINTEXT":
            embedded_plaintext.update(self._addresses())

    def _addresses(self) -> set[tuple[str, int]]:
        return {("127.0.0.1", self.port), ("localhost", self.port)}

    def stop(self) -> None:
        """Stop as `ottla serve` does when it is asked to. Raises: BrokerFailed (also if it had failed before)."""
        self._end(self.server.stop)

    def kill(self) -> None:
        """End it without a word to anybody: clients lose their connections, and the next start recovers the logs.

        What had been written stays; to lose that, too, a broker needs a process of its own (`BrokerProcess.kill`).
        """
        self._end(lambda: self._nursery.cancel_scope.cancel())  # noqa: PLW0108  # it may never have started
        for path in self.data_dir.glob("**/.kafka_cleanshutdown"):
            path.unlink()

    def freeze(self) -> None:
        """Have it do nothing any more, with all connections open, until `thaw`."""
        self.check_process()
        if self._thawed.is_set():
            frozen, thawed = threading.Event(), threading.Event()
            self._call_soon(partial(self._rest, frozen, thawed))
            self._thawed = thawed
            frozen.wait(STOP_TIMEOUT_S)

    def _rest(self, frozen: threading.Event, thawed: threading.Event) -> None:
        plane = self.server.plane  # a controller has none
        if plane is not None:
            plane.pause(True)
        frozen.set()
        thawed.wait()
        if plane is not None:
            self._movable_clock.notify()
            plane.pause(False)

    def thaw(self) -> None:
        """Have it go on."""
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
        if self._front is not None:
            self._front.close()  # not earlier: the broker's thread may be accepting on it
        if isinstance(outcome, BaseException):
            raise BrokerFailed("the broker failed") from outcome

    def __enter__(self) -> EmbeddedBroker:
        if not self.is_inherited:
            try:
                self.start()
            except BaseException:
                self._remove_data()
                raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self.is_inherited:
            try:
                self.stop()
            finally:
                self._remove_data()
                self._unregister()

    def _unregister(self) -> None:
        """Not at `stop` or `kill`: a stopped broker keeps its address, and is still among its cluster's."""
        if self._ready is not None:
            embedded_plaintext.difference_update(self._addresses())

    async def __aenter__(self) -> EmbeddedBroker:
        return await in_thread(self.__enter__)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await in_thread(partial(self.__exit__, kind, error, trace))

    def holds(self, descriptor: int) -> bool:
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
            if self._front is not None:
                nursery.start_soon(self._front.run, ready.port)
                nursery.start_soon(self._end_with_server, nursery)
            self._outcome.put(ready)

    async def _end_with_server(self, nursery: trio.Nursery) -> None:
        await self.server.wait_stopped()
        nursery.cancel_scope.cancel()

    def _run_there(self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Run a function on the broker's event loop and wait for it. Raises: what it raises; BrokerFailed."""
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
        """Raises: BrokerFailed."""
        if self._thread is None:
            raise BrokerFailed("the broker does not run")
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            raise BrokerFailed("the broker has ended") from None


def _listener(port: int) -> str:
    return f"PLAINTEXT://127.0.0.1:{port}"


async def in_thread(work: Callable[[], T]) -> T:
    """Run blocking work in a thread, to its end even if the caller is cancelled."""
    import anyio

    with anyio.CancelScope(shield=True):
        return await anyio.to_thread.run_sync(work)
    raise AssertionError("nobody cancels this scope")
