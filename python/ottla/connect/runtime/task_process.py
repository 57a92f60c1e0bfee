"""The task process: `python -m ottla.connect.runtime.task_process FD`, where FD is a socket to the worker.

The worker sends the task's configuration, and the task reports its status. The process exits when the worker dies.
A replay of dead letters runs in such a process too.
"""

from __future__ import annotations

import gc
import logging
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from typing import Any, Final

import trio

from ottla._common.logs import configure_logging
from ottla._config.client_file import replacements
from ottla.client import Consumer, Producer
from ottla.connect.access import Access, set_default
from ottla.connect.api import ConnectError, RetriableError
from ottla.connect.runtime import sink, source, topic_sink
from ottla.connect.runtime.calls import described
from ottla.connect.runtime.channel import Channel, Message
from ottla.connect.runtime.parts import Parts, make_parts
from ottla.connect.runtime.task_topics import TopicCreation
from ottla.connect.runtime.tolerance import Tolerance
from ottla.connect.runtime.unsynced import UnsyncedTopics
from ottla.connect.secrets import Redaction
from ottla.connect.worker.histories import TopicIds

log = logging.getLogger("ottla.connect.tasks")

PROGRESS_INTERVAL_S: Final = 1.0
TOPICS_INTERVAL_S: Final = 0.01
"""How long a reported topic is not reported again. A reset of the list takes longer to become visible."""
LEAVE_GROUP_TIMEOUT_S: Final = 4.0
"""The time that a sink has to leave its consumer group after its worker has died."""


class WorkerLink:
    """The task's client for requests to its worker."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._pending: dict[str, trio.Event] = {}
        self._response: Message = {}
        self._topics: set[str] = set()
        self._topics_due = 0.0

    async def _request(self, kind: str, **details: Any) -> Message:
        """Send a request and wait for the response. Only one request of each kind may be in flight."""
        responded = self._pending[kind] = trio.Event()
        await self._channel.send({kind: details})
        await responded.wait()
        if error := self._response.get("error"):
            raise RetriableError(error) if self._response.get("is_retriable") else ConnectError(error)
        return self._response

    def on_response(self, message: Message) -> None:
        self._response = message
        self._pending.pop(message["response"]).set()

    async def read_offsets(self, cluster_id: str | None) -> source.Offsets:
        response = await self._request("read_offsets", cluster_id=cluster_id)
        return [(partition, offset) for partition, offset in response["offsets"]]

    async def write_offsets(self, offsets: source.Offsets, topic_ids: TopicIds) -> None:
        await self._request("write_offsets", offsets=offsets, topic_ids=topic_ids)

    async def on_topics(self, topics: set[str]) -> None:
        # Report all topics again periodically, because a user may have reset the worker's list of active topics.
        if trio.current_time() > self._topics_due:
            self._topics, self._topics_due = set(), trio.current_time() + TOPICS_INTERVAL_S
        if new := topics - self._topics:
            self._topics |= new
            await self._channel.send({"topics": sorted(new)})

    async def on_member(self, group_id: str, member_id: str) -> None:
        await self._channel.send({"member": [group_id, member_id]})

    async def on_healthy(self) -> None:
        await self._channel.send({"healthy": True})


Runner = source.SourceRunner | sink.SinkRunner | topic_sink.TopicSinkRunner
Listen = Callable[[Runner, source.Context | sink.Context], None]


async def run_task(start: Message, worker: WorkerLink, listen: Listen) -> None:
    """Run the task in the start message until the worker stops it, or raise the error that fails it."""
    parts = make_parts(start["config"], start["worker"])
    redaction = Redaction(**start.get("redaction", {}))
    tolerance = Tolerance(parts.common, connector=start["connector"], task=start["task"], redaction=redaction)
    async with AsyncExitStack() as stack:
        if tolerance.topic:
            await stack.enter_async_context(tolerance.dead_letters(start["producer"]))
        run = _run_source if parts.kind == "source" else _run_sink
        if issubclass(parts.connector.task_type, topic_sink.TopicSinkTask):
            run = _run_topic_sink
        await run(start, parts, tolerance, worker, listen)


async def _run_source(start: Message, parts: Parts, tolerance: Tolerance, worker: WorkerLink, listen: Listen) -> None:
    context = source.Context(start["connector"], start["task"], start["producer"])
    settings = {**parts.connector.producer_defaults, **start["producer"]}
    if (acks := str(settings.get("acks", "all")).strip().lower()) not in ("all", "-1"):
        text = "%s has acks=%s, so its offsets can pass records that a failure then loses. Remove that producer setting"
        log.warning(text, start["connector"], acks)
    async with (
        Producer(settings, transactional_id=start.get("transactional_id")) as producer,
        context.resources,
    ):
        producer.network.sync_required_by = user = f"the connector {start['connector']}"
        unsynced = UnsyncedTopics(
            producer.network, start["producer"], connector=start["connector"], notes_ends=start["is_distributed"]
        )
        runner = source.SourceRunner(
            parts.connector.task_type(parts.config, context),  # type: ignore[arg-type]
            context,
            worker,
            producer,
            parts,
            tolerance=tolerance,
            topics=TopicCreation(start["config"], start["producer"], is_enabled=start["topic_creation"], user=user),
            unsynced=unsynced,
            flush_interval_ms=start["flush_interval_ms"],
            offsets_topics=start.get("offsets_topics", ()),
        )
        listen(runner, context)
        await runner.run()


async def _run_sink(start: Message, parts: Parts, tolerance: Tolerance, worker: WorkerLink, listen: Listen) -> None:
    context = sink.Context(start["connector"], start["task"])
    settings = {"max.poll.records": str(sink.RECORDS_MAX), **start["consumer"]}
    async with Consumer(settings, enable_auto_commit=False) as consumer:
        runner = sink.SinkRunner(
            parts.connector.task_type(parts.config, context),  # type: ignore[arg-type]
            context,
            worker,
            consumer,
            parts,
            topics=sink.Topics(parts, start["consumer"]),
            tolerance=tolerance,
            flush_interval_ms=start["flush_interval_ms"],
            accepts_loss="auto.offset.reset" in settings,
        )
        listen(runner, context)
        await runner.run()


async def _run_topic_sink(
    start: Message, parts: Parts, tolerance: Tolerance, worker: WorkerLink, listen: Listen
) -> None:
    context = sink.Context(start["connector"], start["task"])
    task: Any = parts.connector.task_type(parts.config, context)  # type: ignore[arg-type]
    async with topic_sink.open_consumer(start["consumer"]) as consumer:
        runner = topic_sink.TopicSinkRunner(
            task, context, consumer, parts, worker=worker, tolerance=tolerance, has_group=True
        )
        listen(runner, context)
        await runner.run()


async def _replay(start: Message) -> Message:
    from ottla.connect.runtime.replay import replay

    try:
        parts = make_parts(start["config"], start["worker"])
        counts = await replay(
            parts,
            start["consumer"],
            start["producer"],
            on_failure=lambda letter, error: log.warning("%s: a dead letter failed again: %s", parts.name, error),
        )
    except Exception as error:
        return {
            "status": 400 if isinstance(error, ConnectError | ValueError) else 500,
            "error": Redaction(**start["redaction"]).apply(str(error)),
        }
    return counts._asdict()


async def main(end: socket.socket) -> None:
    channel = Channel(end)
    start = await channel.receive()
    if start is None:
        return
    set_default(Access(**start["access"]))
    formatter = configure_logging()
    formatter.redact = Redaction(**start.get("redaction", {})).apply
    formatter.fields = {name: start[name] for name in ("connector", "task") if name in start}
    if (connection := start.get("connection")) is not None:
        replacements.append(lambda: connection)
    set_levels(start["loggers"])
    if "replay" in start:
        await channel.send(await _replay(start))
        return
    worker = WorkerLink(channel)
    async with trio.open_nursery() as nursery:

        async def receive(runner: Runner) -> None:
            while (message := await channel.receive()) is not None:
                if "response" in message:
                    worker.on_response(message)
                elif "loggers" in message:
                    set_levels(message["loggers"])
                elif "stop" in message:
                    runner.stop()
            # The worker has died, so another worker may own this task by now.
            if isinstance(runner, sink.SinkRunner):
                await runner.leave()
            os._exit(1)

        async def send_progress(context: source.Context | sink.Context) -> None:
            reported, stalled = None, None
            while True:
                await trio.sleep(PROGRESS_INTERVAL_S)
                if context.progress != reported:
                    reported = context.progress
                    await channel.send({"progress": reported})
                if isinstance(context, sink.Context) and (reason := context.stall.reason()) != stalled:
                    stalled = reason
                    await channel.send({"stalled": reason})

        def listen(runner: Runner, context: source.Context | sink.Context) -> None:
            nursery.start_soon(receive, runner)
            nursery.start_soon(send_progress, context)

        try:
            await run_task(start, worker, listen)
            await channel.send({"ended": None})
        except Exception as error:
            await channel.send({"ended": described(error)})
        nursery.cancel_scope.cancel()


def set_levels(loggers: Mapping[str, str]) -> None:
    from ottla.connect.runtime.loggers import set_level

    for name, level in loggers.items():
        set_level(name, level)


def end_with_worker(descriptor: int) -> None:
    """Block until the worker dies, then exit, even if the task hangs or has not started yet."""
    poller = select.poll()
    poller.register(descriptor, select.POLLHUP)
    poller.poll()
    time.sleep(LEAVE_GROUP_TIMEOUT_S)
    os._exit(1)


if __name__ == "__main__":
    threading.Thread(target=end_with_worker, args=[int(sys.argv[1])], daemon=True).start()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the process group; the worker stops its tasks
    gc.freeze()
    gc.set_threshold(50_000)  # records are allocated in thousands and form no cycles
    trio.run(main, socket.socket(fileno=int(sys.argv[1])))
    sys.stderr.flush()
    os._exit(0)  # do not wait for a hanging connector thread
