"""The processes of `ottla streams run`.

An instance reads its settings from standard input, which keeps secrets out of the process list. It shuts down at the
end of that input, so it also stops cleanly if the supervisor is killed.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import sqlite3
import subprocess
import sys
import sysconfig
import threading
import time
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from ottla._common.extras import MissingExtra
from ottla._common.logs import configure_logging
from ottla._schemas.registry.core import RequestRejected
from ottla.errors import AuthenticationError, AuthorizationError, KafkaError
from ottla.streams import Streams, StreamsError, Topology, TopologyError

log = logging.getLogger("ottla.streams")

FAILURES_MAX: Final = 3
"""After this many consecutive failures of one instance, all instances are stopped."""
HEALTHY_S: Final = 60.0
"""An instance that has run for this long starts again with no failures."""
RESTART_DELAY_S: Final = 1.0
STOP_TIMEOUT_S: Final = 75.0
"""Longer than the time that an instance gives its threads."""
PERMANENT_STATUS: Final = 78
"""The exit status of an instance whose error a restart would repeat (`EX_CONFIG`)."""
_PERMANENT: Final = (AuthenticationError, AuthorizationError, TopologyError, MissingExtra)
_EXPECTED: Final = (StreamsError, KafkaError, OSError, ValueError, sqlite3.Error, MissingExtra)
_CHECK_S: Final = 0.1
_COMMAND: Final = (
    sys.executable,
    "-P",
    "-c",
    f"import ottla.cli.streams as s, {__name__} as m; m.run_instance(s.load)",
)


def instance_settings(settings: Mapping[str, str], number: int) -> dict[str, str]:
    """The settings of the instance with this number, from 0. Each needs a unique address and static member id."""
    own = dict(settings)
    if address := own.get("application.server"):
        host, _, port = address.rpartition(":")
        own["application.server"] = f"{host}:{int(port) + number}"
    return own | {key: f"{value}-{number}" for key, value in own.items() if key.endswith("group.instance.id")}


class _Instance:
    def __init__(self, source: str, settings: Mapping[str, str], number: int) -> None:
        self.number, self.failures = number, 0
        self.restart_s: float | None = None
        self._input = json.dumps([source, instance_settings(settings, number), number]).encode() + b"\n"
        self.start()

    def start(self) -> None:
        self.started_s, self.restart_s = time.monotonic(), None
        # In a separate session, an instance does not receive the terminal's Ctrl-C while it is still importing.
        self.process = subprocess.Popen(_COMMAND, stdin=subprocess.PIPE, bufsize=0, start_new_session=True)
        assert self.process.stdin is not None
        with suppress(BrokenPipeError):
            self.process.stdin.write(self._input)

    def stop(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.close()


class Supervisor:
    """Runs instances of one application. Use it in the main thread. Without restarts, any failure stops them all."""

    def __init__(self, source: str, settings: Mapping[str, str], count: int, *, has_restarts: bool = True) -> None:
        self._has_restarts = has_restarts
        self._source, self._settings, self._count = source, settings, count
        self._signals = 0

    def run(self) -> bool:
        """Supervise until a signal or repeated failures. Returns whether all instances then stopped cleanly."""
        before = {number: signal.signal(number, self._on_signal) for number in (signal.SIGINT, signal.SIGTERM)}
        configure_logging()
        log.info("starting %d instance(s) of application %s", self._count, self._settings["application.id"])
        instances: list[_Instance] = []
        is_healthy = True
        try:
            instances.extend(_Instance(self._source, self._settings, number) for number in range(self._count))
            while not self._signals and (is_healthy := all(map(self._check, instances))):
                time.sleep(_CHECK_S)
        finally:
            is_clean = self._stop(instances)
            for number, handler in before.items():
                signal.signal(number, handler)
        return is_healthy and is_clean

    def _on_signal(self, *_: object) -> None:
        self._signals += 1

    def _check(self, instance: _Instance) -> bool:
        """Restart an instance that has ended. Returns False if it has failed too often, or permanently."""
        now_s = time.monotonic()
        if instance.restart_s is not None:
            if now_s >= instance.restart_s:
                instance.start()
        elif (status := instance.process.poll()) is not None:
            instance.stop()
            if status == PERMANENT_STATUS or not self._has_restarts:
                return False
            instance.failures = 1 if now_s - instance.started_s > HEALTHY_S else instance.failures + 1
            if instance.failures >= FAILURES_MAX:
                log.error(
                    "instance %d failed %d times in a row: stopping the application", instance.number, FAILURES_MAX
                )
                return False
            log.warning("instance %d ended with status %d: restarting it", instance.number, status)
            instance.restart_s = now_s + RESTART_DELAY_S * instance.failures
        return True

    def _stop(self, instances: list[_Instance]) -> bool:
        """Wait for the instances to commit and leave. A second signal, or the timeout, kills them."""
        running = [instance for instance in instances if instance.process.returncode is None]
        for instance in instances:
            instance.stop()
        until_s = time.monotonic() + STOP_TIMEOUT_S
        while self._signals < 2 and time.monotonic() < until_s and any(i.process.poll() is None for i in instances):
            time.sleep(_CHECK_S)
        for instance in running:
            instance.process.kill()
            if (status := instance.process.wait()) not in (0, PERMANENT_STATUS):
                log.warning("instance %d did not stop cleanly (status %d)", instance.number, status)
        return not any(instance.process.returncode for instance in instances)


def run_instance(load: Callable[[str], Topology]) -> None:
    """The main function of an instance. `load` finds the topology that a source names."""
    source, settings, number = json.loads(sys.stdin.buffer.readline())
    configure_logging().fields = {"instance": number}
    topology = load(source)
    log.addFilter(lambda record: not hasattr(record, "stops_instance"))  # reported below
    has_started = threading.Event()

    def on_state(new: str, old: str) -> None:
        has_started.set()
        log.info("instance %d (pid %d) is %s", number, os.getpid(), new)

    def stop_at_end_of_input() -> None:
        while os.read(0, 1):
            continue
        has_started.wait()
        os.kill(os.getpid(), signal.SIGTERM)

    # `run` installs its own SIGTERM handler. A SIGTERM that arrives after `run` returns must not change the exit
    # status.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    threading.Thread(target=stop_at_end_of_input, daemon=True).start()
    try:
        Streams(topology, settings, state_listener=on_state).run()
    except _EXPECTED as error:
        causes = _causes(error)
        root = causes[-1]
        has_trace = not isinstance(root, KafkaError) and (not isinstance(root, _EXPECTED) or _passed_user_code(root))
        log.error("%s", error, exc_info=root if has_trace else None)
        sys.exit(PERMANENT_STATUS if any(map(_is_permanent, causes)) else 1)


def _is_permanent(error: BaseException) -> bool:
    return isinstance(error, _PERMANENT) or (isinstance(error, RequestRejected) and error.status in (401, 403))


def _causes(error: BaseException) -> list[BaseException]:
    """The error and its causes, down to the first one that a client raised."""
    return [error] if error.__cause__ is None or isinstance(error, KafkaError) else [error, *_causes(error.__cause__)]


def _passed_user_code(error: BaseException) -> bool:
    """Whether the traceback has a frame outside Ottla and the standard library, which makes it worth showing."""
    package, library = Path(__file__).parents[1], sysconfig.get_path("stdlib")
    files = [Path(frame.f_code.co_filename) for frame, _ in traceback.walk_tb(error.__traceback__)]
    return not all(
        file.is_relative_to(package)
        or file.name.startswith("<frozen")
        or (file.is_relative_to(library) and "site-packages" not in file.parts)
        for file in files
    )
