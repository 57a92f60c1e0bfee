"""Runs a broker in the foreground, with a clean shutdown on signals and one-line startup errors."""

from __future__ import annotations

import gc
import logging
import os
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Final, NoReturn

import trio

from ottla._common.logs import configure_logging
from ottla._common.platform import raise_open_file_limit
from ottla._native import QuorumCorruptError, QuorumNotLeaderError, keep_freed_memory, release_freed_memory
from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.config.bucket import URL
from ottla.broker.config.endpoints import InvalidEndpoint, parse_endpoints
from ottla.broker.config.protection import AUTHORIZER, ZOOKEEPER_AUTHORIZERS
from ottla.broker.config.sources import CLIENT_FILE, UNUSED_VARIABLES
from ottla.broker.config.sync import SKIP_SYNCS
from ottla.broker.metadata.core.delta import InconsistentMetadata
from ottla.broker.metadata.core.records import MalformedRecord
from ottla.broker.node import SWITCH_INTERVAL_S, Ready, Server
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.output import finish_output, make_output_nonblocking
from ottla.broker.storage.data_dirs import SECURITY, InvalidDataDirectory
from ottla.broker.threads import has_abandoned_threads, in_thread, not_closed
from ottla.errors import KafkaError

log = EventLog("foreground")

_EXPLAINED: Final = (
    OSError,
    InconsistentMetadata,
    InvalidConfig,
    InvalidDataDirectory,
    InvalidEndpoint,
    KafkaError,
    MalformedRecord,
    QuorumCorruptError,
)
"""Errors whose message is enough for the operator. Any other error is a bug and keeps its traceback."""


GC_THRESHOLDS: Final = (2_000, 20, 20)
"""Thresholds for `gc.set_threshold`. A young collection takes tenths of a millisecond, and cycles are rare."""
RELEASE_MEMORY_S: Final = 30.0
STARTING_S: Final = 1.0
"""How long a shutdown waits for a startup in progress. Most startups finish in time, allowing a clean shutdown."""
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
DUPLICATE_SIGNAL_S: Final = 1.0
"""A SIGINT this soon after the first signal is treated as a forwarded duplicate, not as a second Ctrl-C."""


async def serve(
    settings: Mapping[str, str],
    on_started: Callable[[Ready], None] = lambda _ready: None,
    environment: Mapping[str, str] | None = None,
) -> int:
    """Serve until SIGTERM, SIGINT or SIGHUP triggers a clean shutdown, and return the exit status.

    As in Kafka, a signal that is ignored when the process starts stays ignored (`nohup`), and repeated signals have no
    effect. The exception is a second Ctrl-C, which ends the process immediately.

    Args:
        settings: The configuration, by Kafka's keys.
        on_started: Called when the broker has started.
        environment: The variables, with `--kafka-env`.
    """
    try:
        server = Server(dict(settings))
    except InvalidConfig as invalid:
        return _cannot_start(str(invalid), environment)
    is_started = False

    async def abort_startup(nursery: trio.Nursery) -> None:
        await trio.sleep(STARTING_S)
        if not is_started:
            log.warning("startup_aborted")
            nursery.cancel_scope.cancel()

    async def stop_on_signal(nursery: trio.Nursery, *, task_status: trio.TaskStatus[None]) -> None:
        handled = [number for number in STOP_SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]
        stopping_since_s: float | None = None
        if not handled:
            task_status.started()
            return
        with trio.open_signal_receiver(*handled) as signals:
            task_status.started()
            async for number in signals:
                if stopping_since_s is None:
                    stopping_since_s = trio.current_time()
                    log.info("stop_requested", signal=signal.Signals(number).name)
                    server.stop()
                    nursery.start_soon(abort_startup, nursery)
                elif number == signal.SIGINT and trio.current_time() > stopping_since_s + DUPLICATE_SIGNAL_S:
                    _terminate_by_signal(signal.SIGINT)

    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(stop_on_signal, nursery)
            ready: Ready = await nursery.start(server.run)
            if environment and environment.get("KAFKA_CREATE_TOPICS") and server.controller is not None:
                from ottla.broker.container.topics import create_topics

                await create_topics(environment, server.controller.handle)
            is_started = True
            nursery.start_soon(_release_memory)
            on_started(ready)
            print(f"listening on {', '.join(map(str, ready.listeners.values()))}", flush=True)
            await server.wait_stopped()
            nursery.cancel_scope.cancel()
    except BaseException as raised:
        if (reason := explain(raised)) is None:
            raise
        if not is_started:
            return _cannot_start(reason, environment)
        print(f"failed: {reason}", file=sys.stderr)
        return 1
    return 0 if is_started and not not_closed() else 1


def _cannot_start(reason: str, environment: Mapping[str, str] | None) -> int:
    """Report why the startup failed, and return the exit status."""
    if environment:
        from ottla.broker.container.variables import with_variables

        reason = with_variables(reason, environment)
    print(f"cannot start: {reason}", file=sys.stderr)
    return 1


async def _release_memory() -> None:
    """Periodically return freed memory to the system. Each thread's heap would otherwise stay at its largest size."""
    while True:
        await trio.sleep(RELEASE_MEMORY_S)
        await in_thread(release_freed_memory)


def explain(raised: BaseException) -> str | None:
    """Return a one-line reason for a server's failure, or None if any of the errors is a bug."""
    # After a disk failure the quorum rejects all further calls. Those errors are only consequences.
    errors = [error for error in _leaves(raised) if not isinstance(error, QuorumNotLeaderError)]
    if not errors or not all(isinstance(error, _EXPLAINED) for error in errors):
        return None
    return "; ".join(dict.fromkeys(map(str, errors)))


def _leaves(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
    return [error]


def _terminate_by_signal(number: signal.Signals) -> None:
    """Terminate the process with the signal's default action."""
    finish_output()
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)


def _dump_threads(_number: int, _frame: FrameType | None) -> None:
    """Print a thread dump and keep running, as a JVM does on SIGQUIT."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    for thread_id, frame in sys._current_frames().items():
        where = "".join(traceback.format_stack(frame))
        print(f'Thread "{names.get(thread_id, thread_id)}":\n{where}', file=sys.stderr)


def freeze_heap() -> None:
    """Exclude all existing objects from garbage collection. Only for a process that runs nothing but a broker.

    Nearly all of them live until exit, and scanning them would pause request handling for 20 ms.
    """
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


def run(settings: Mapping[str, str]) -> int:
    """Run a broker until it stops, and return the exit status. `settings` uses Kafka's keys."""
    make_output_nonblocking()
    try:
        return _run(settings)
    finally:
        finish_output()  # `ottla serve` ends without the interpreter's exit handlers


def _run(settings: Mapping[str, str]) -> int:
    signal.signal(signal.SIGQUIT, _dump_threads)
    settings = dict(settings)
    environment = os.environ if UNUSED_VARIABLES in settings else None
    client_file, unused = settings.pop(CLIENT_FILE, None), settings.pop(UNUSED_VARIABLES, "")

    def on_started(ready: Ready) -> None:
        if client_file is not None:
            _show_client_file(Path(client_file), ready, settings.get("advertised.listeners", ""))
        freeze_heap()

    try:
        config = BrokerConfig.load(settings)
    except InvalidConfig as invalid:
        return _cannot_start(str(invalid), environment)
    configure_logging(level=config.string("ottla.log.level"), as_json=config.string("ottla.log.format") == "json")
    if unused:
        log.warning("unused_variables", names=unused)
    if "ZOOKEEPER_CONNECT" in unused and not config.names("controller.quorum.voters"):
        log.warning("serving_alone", ignored="ZooKeeper", remedy="controller.quorum.voters joins a cluster")
    if (authorizer := (config.text(AUTHORIZER) or "").strip()) in ZOOKEEPER_AUTHORIZERS:
        reason = f"{authorizer} runs as StandardAuthorizer, which reads no ACLs from ZooKeeper"
        log.warning("authorizer_replaced", reason=reason, remedy="create them with `ottla acls add`")
    if unknown := sorted(config.unknown()):
        log.warning("unknown_configurations", keys=", ".join(unknown))
    if idle := sorted(config.without_effect()):
        log.warning("configurations_without_effect", keys=", ".join(idle))
    if config.boolean(SKIP_SYNCS):
        log.warning("syncs_skipped", reason="a power failure loses acknowledged records", remedy=f"remove {SKIP_SYNCS}")
    directories = config.names("log.dirs") or config.names("log.dir")
    if not config.text(AUTHORIZER) and any(os.access(Path(name, SECURITY), os.F_OK) for name in directories[:1]):
        log.warning("serving_unsecured", reason="this data was served with --secure", remedy="add --secure")
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raise_open_file_limit()
    keep_freed_memory()
    _lower_store_priority(config.text(URL) or "")
    status = trio.run(serve, settings, on_started, environment)
    if has_abandoned_threads():
        _exit_immediately(status)
    return status


def _lower_store_priority(url: str) -> None:
    """Make transfers yield to the threads that serve clients. An embedded broker leaves obstore to its application."""
    if url and not url.startswith("file://"):
        with suppress(ImportError):  # opening the store reports the missing extra
            from ottla._objects.cloud import start_threads_at_low_priority

            start_threads_at_low_priority()


def _show_client_file(path: Path, ready: Ready, advertised: str) -> None:
    """Write the advertised (or else the bound) address to the client file of `--secure`, and print its path."""
    from ottla.broker.security.secured import LISTENER, address_of, client_instructions, write_address

    bound = ready.listeners[LISTENER]
    listener = next((one for one in parse_endpoints(advertised) if one.name == LISTENER and one.port), bound)
    write_address(path, address_of(listener))
    print(client_instructions(path), flush=True)


def _exit_immediately(status: int) -> NoReturn:
    """Exit without interpreter finalization, which may wait for a thread that is blocked on a hung disk."""
    logging.shutdown()
    finish_output()
    os._exit(status)
