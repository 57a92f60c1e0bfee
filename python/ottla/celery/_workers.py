"""Keeps a Celery worker running after an error of one queue or one message.

Celery exits on any exception in its event loop that is not a connection error. Other users of kombu expect exceptions.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final
from weakref import WeakSet

log = logging.getLogger("ottla.celery")

_consumers: Final[WeakSet[Any]] = WeakSet()
"""The `celery.worker.consumer.Consumer` of each worker in this process that has completed its startup."""


def prepare(driver_type: str) -> None:
    """Adapt Celery's worker to the transport, if this process has imported it."""
    # Celery enables these steps by the name of the driver. Without Mingle, a new worker would run revoked tasks.
    for step in "Mingle", "Gossip":
        if module := sys.modules.get(f"celery.worker.consumer.{step.lower()}"):
            getattr(module, step).compatible_transports.add(driver_type)
    if "celery.worker.consumer" in sys.modules and (signals := sys.modules.get("celery.signals")):
        signals.worker_ready.connect(_on_ready)


def is_running_worker(connection: object) -> bool:
    """Whether a `kombu.Connection` is that of a worker after its startup."""
    return any(consumer.connection is connection for consumer in tuple(_consumers))


def _on_ready(sender: Any, **_: object) -> None:
    if sender.connection.transport.driver_type == "ottla":
        _consumers.add(sender)
        sender.add_task_queue = partial(_add_queue, sender, sender.add_task_queue)


def _add_queue(consumer: Any, add: Callable[..., None], queue: Any, *args: object, **options: object) -> None:
    """Run the command `add_consumer`, to which Celery has already replied. Undo it if it fails."""
    if not isinstance(queue, str):
        log.error("add_consumer: %r is not the name of a queue", queue)
        return
    queues = consumer.app.amqp.queues
    was_known, was_consumed = queue in queues, consumer.task_consumer.consuming_from(queue)
    try:
        add(queue, *args, **options)
    except consumer.connection_errors:
        raise
    except Exception as error:
        log.error("add_consumer: this worker does not consume the queue %r: %s", queue, error)
        if not was_consumed:
            consumer.cancel_task_queue(queue)
        if not was_known:
            queues.pop(queue, None)
