"""SHELL. Runs a registry: its topic, and HTTP in front of it."""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence

import trio
from hypercorn.config import Config
from hypercorn.trio import serve

from ottla._http.asgi import naming_the_address
from ottla.registry.rest import application
from ottla.registry.topic import SchemasTopic


async def run(
    bootstrap_servers: str,
    *,
    host: str,
    port: int,
    topic: str = "_schemas",
    timeout_ms: int = 10_000,
    allowed_hosts: Sequence[str] = (),
    on_ready: Callable[[str], None],
) -> None:
    """Serve until SIGTERM or SIGINT. `on_ready` is told the address once the topic was read. Raises KafkaError."""
    schemas = SchemasTopic(bootstrap_servers, topic, timeout_ms=timeout_ms)
    config = Config()
    config.bind = [f"[{host}]:{port}" if ":" in host else f"{host}:{port}"]
    config.graceful_timeout = 2
    config.accesslog = None
    config.loglevel = "WARNING"
    stop = trio.Event()

    async with trio.open_nursery() as nursery:

        async def stop_on_signal(task_status: trio.TaskStatus[None]) -> None:
            with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
                task_status.started()
                async for _ in signals:
                    if not schemas.ready.is_set():
                        nursery.cancel_scope.cancel()
                    stop.set()

        async def serve_http(task_status: trio.TaskStatus[list[str]]) -> None:
            app = application(schemas, [host, *allowed_hosts])
            await serve(app, config, shutdown_trigger=stop.wait, task_status=task_status)  # type: ignore[arg-type]
            nursery.cancel_scope.cancel()

        await nursery.start(stop_on_signal)
        nursery.start_soon(schemas.run)
        await schemas.ready.wait()
        with naming_the_address(config.bind[0]):
            (address,) = await nursery.start(serve_http)
        on_ready(address)
