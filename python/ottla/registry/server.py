"""The registry server: the schemas topic and the HTTP endpoint."""

from __future__ import annotations

import signal
from collections.abc import Callable

import trio

from ottla._http.listener import listen
from ottla._http.server import serve
from ottla.registry.rest import BODY_BYTES_MAX, application
from ottla.registry.settings import Settings
from ottla.registry.topic import SchemasTopic


async def run(
    settings: Settings,
    *,
    timeout_ms: int = 10_000,
    on_ready: Callable[[str], None],
) -> None:
    """Serve until SIGTERM or SIGINT. Call `on_ready` with the address after the topic has been read.

    Raises:
        KafkaError: The schemas topic cannot be created or read.
    """
    schemas = SchemasTopic(settings.client, settings.topic, timeout_ms=timeout_ms)
    stop = trio.Event()

    async with trio.open_nursery() as nursery:

        async def stop_on_signal(task_status: trio.TaskStatus[None]) -> None:
            with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
                task_status.started()
                async for _ in signals:
                    if not schemas.ready.is_set():
                        nursery.cancel_scope.cancel()
                    stop.set()

        async def serve_http(task_status: trio.TaskStatus[str]) -> None:
            await serve(
                application(schemas),
                listen(settings.host, settings.port, setting="--host and --port"),
                allowed_hosts=settings.allowed_hosts,
                security=settings.security,
                max_body_bytes=BODY_BYTES_MAX,
                until=stop.wait,
                shutdown_timeout_s=2,
                task_status=task_status,
            )
            nursery.cancel_scope.cancel()

        await nursery.start(stop_on_signal)
        nursery.start_soon(schemas.run)
        await schemas.ready.wait()
        on_ready(await nursery.start(serve_http))
