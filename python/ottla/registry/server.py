"""The registry server: the schemas topic and the HTTP endpoint."""

from __future__ import annotations

import re
import signal
import socket
from collections.abc import Callable

import trio
from msgspec.structs import replace

from ottla._http.listener import listen
from ottla._http.server import serve
from ottla.registry.rest import BODY_BYTES_MAX, application
from ottla.registry.settings import Settings
from ottla.registry.topic import SchemasTopic


async def run(
    settings: Settings,
    *,
    timeout_ms: int = 10_000,
    advertised_url: str | None = None,
    on_ready: Callable[[str], None],
    handle_signals: bool = True,
    listener: socket.socket | None = None,
) -> None:
    """Serve until cancellation, SIGTERM or SIGINT. Call `on_ready` with the address after the topic has been read.

    `listener` is a listening socket to use instead of the settings' host and port.

    Raises:
        KafkaError: The schemas topic cannot be created or read.
    """
    schemas = SchemasTopic(settings.client, settings.topic, settings.defaults, timeout_ms=timeout_ms)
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
                application(schemas, settings.credentials.context),
                listener or listen(settings.host, settings.port, setting="--host and --port"),
                allowed_hosts=settings.allowed_hosts,
                security=settings.security,
                max_body_bytes=BODY_BYTES_MAX,
                until=stop.wait,
                shutdown_timeout_s=2,
                task_status=task_status,
            )
            nursery.cancel_scope.cancel()

        if handle_signals:
            await nursery.start(stop_on_signal)
        nursery.start_soon(schemas.run)
        await schemas.ready.wait()
        url: str = await nursery.start(serve_http)
        schemas.own = replace(schemas.own, url=(advertised_url or _reachable(url)).rstrip("/"))
        on_ready(url)


def _reachable(url: str) -> str:
    """Replace a wildcard address with this host's name."""
    return re.sub(r"//(0\.0\.0\.0|\[::\]|):", f"//{socket.gethostname()}:", url)
