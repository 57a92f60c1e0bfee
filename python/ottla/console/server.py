"""Serves the console: Starlette on Hypercorn, under Trio."""

from __future__ import annotations

import gc
import signal
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

import trio
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles

from ottla._http.asgi import KeepEncodedPaths
from ottla._http.server import serve
from ottla.client import Admin
from ottla.console.guard import BODY_BYTES_MAX, Guard
from ottla.console.pages import cluster, connectors, groups, messages, schemas, streams, topics
from ottla.console.site import STATIC, Options, PageError, Site
from ottla.console.watch import REQUEST_TIMEOUT_MS, Watcher


class _Assets(StaticFiles):
    """Static files that browsers may cache, because their URLs include the modification time."""

    def file_response(self, *arguments: Any, **named: Any) -> Response:
        response = super().file_response(*arguments, **named)
        response.headers["cache-control"] = "max-age=86400"
        return response


async def _missing(site: Site, request: Request) -> Response:
    raise PageError(404, "There is no such page.")


def application(site: Site) -> Starlette:
    """Create the console's ASGI application."""
    routes: list[BaseRoute] = [Mount("/static", _Assets(directory=STATIC))]
    for module in (cluster, topics, messages, groups, connectors, streams, schemas):
        for address, handler in module.ROUTES.items():
            method, path = address.split()
            routes.append(Route(path, partial(site.handle, handler), methods=[method]))
    routes.append(Route("/{rest:path}", partial(site.handle, _missing)))
    middleware = [
        Middleware(Guard, hosts=site.options.allowed_hosts),
        Middleware(KeepEncodedPaths),
        Middleware(GZipMiddleware, minimum_size=1000, compresslevel=1),
    ]
    return Starlette(routes=routes, middleware=middleware)


async def run(servers: str, options: Options, *, listener: socket.socket, on_ready: Callable[[str], None]) -> None:
    """Serve until SIGTERM or SIGINT, even if the cluster is down. Takes ownership of the bound `listener`."""
    # `Guard` has stricter Host and Origin rules than the launcher, but allows links from other sites.
    # The idle timeout is longer than a browser's, so the server never closes a connection that is being reused.
    launch = partial(serve, allowed_hosts=None, max_body_bytes=BODY_BYTES_MAX, idle_timeout_s=75)
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with (
            Admin(servers, client_id="ottla-console", request_timeout_ms=REQUEST_TIMEOUT_MS) as admin,
            trio.open_nursery() as tasks,
        ):
            site = Site(admin, Watcher(admin, servers), options)
            for template in ("macros.html", "layout.html", "overview.html"):
                site.templates.get_template(template)
            gc.freeze()
            tasks.start_soon(site.watcher.run)
            on_ready(await tasks.start(launch, application(site), listener))
            await anext(signals)
            tasks.cancel_scope.cancel()
