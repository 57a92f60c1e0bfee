"""The ASGI launcher: Hypercorn on Trio. Whatever must apply to every HTTP port belongs in `serve`."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

import hypercorn.trio
import trio
from hypercorn.config import Config
from hypercorn.typing import Framework
from starlette.types import ASGIApp

from ottla._http.asgi import AllowedHosts, BodyLimit, OriginGuard


async def serve(
    app: ASGIApp,
    listener: socket.socket,
    *,
    allowed_hosts: AllowedHosts | None,
    max_body_bytes: int,
    until: Callable[[], Awaitable[None]] | None = None,
    idle_timeout_s: float = 5,
    shutdown_timeout_s: float = 1,
    task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve an application over HTTP/1.1 and HTTP/2 until `until` returns or the task is cancelled.

    Args:
        app: The application.
        listener: A socket from `ottla._http.listener.listen`. The server takes ownership of it.
        allowed_hosts: The names that `OriginGuard` accepts. None disables the guard.
        max_body_bytes: The size limit for request bodies; see `BodyLimit`.
        until: Returns when a graceful shutdown should begin.
        idle_timeout_s: The time after which an idle connection is closed.
        shutdown_timeout_s: The time that requests in flight get to finish during a graceful shutdown.
        task_status: Receives the server's URL, `http://HOST:PORT`, once it accepts requests.
    """
    app = BodyLimit(app, max_body_bytes)
    if allowed_hosts is not None:
        app = OriginGuard(app, allowed_hosts)
    config = Config()
    config.bind = [f"fd://{listener.detach()}"]
    config.loglevel, config.graceful_timeout = "WARNING", shutdown_timeout_s
    config.keep_alive_timeout, config.keep_alive_max_requests = idle_timeout_s, 2**31
    async with trio.open_nursery() as nursery:
        (url,) = await nursery.start(
            partial(hypercorn.trio.serve, cast(Framework, app), config, shutdown_trigger=until)
        )
        task_status.started(url)
