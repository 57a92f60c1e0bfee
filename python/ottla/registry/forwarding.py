"""Serves a request on any of the registries that share a topic. Changes are forwarded to the writer."""

from __future__ import annotations

import contextlib
import logging
import random
import ssl
from collections.abc import Callable
from typing import Final

import httpx
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from ottla._common.backoff import backoff
from ottla._http.asgi import Handler
from ottla._http.client import async_client
from ottla.registry.errors import CONTENT_TYPE, RegistryError
from ottla.registry.topic import NotWriterError, SchemasTopic, Writer

log = logging.getLogger("ottla.registry")

WRITER_HEADER: Final = "x-ottla-writer"
"""The id of the registry that a forwarded request is meant for. Its response repeats the id, because another service
may have that address by now."""
FORWARDED_HEADERS: Final = ("authorization", "content-type", "host")
FORWARD_TIMEOUT_S: Final = 3.0
CATCH_UP_TIMEOUT_S: Final = 2.0
MISDIRECTED: Final = 421


class Forwarding:
    """Wraps request handlers. A registry takes over as the writer if it cannot reach the current one."""

    def __init__(self, topic: SchemasTopic, tls: Callable[[], ssl.SSLContext | None]) -> None:
        self._topic = topic
        self._tls = tls

    async def __call__(self, handler: Handler, request: Request) -> Response:
        if WRITER_HEADER in request.headers:
            return await self._serve_forwarded(handler, request)
        deadline_s = trio.current_time() + self._topic.timeout_s
        for delay_s in backoff(0.02, 1.0, jitter=lambda delay: random.uniform(0, delay)):
            with contextlib.suppress(NotWriterError):
                return await self._serve(handler, request)
            writer = self._topic.writer
            if writer not in (None, self._topic.own) and (response := await self._forward(request, writer)):
                await self._catch_up()  # read-your-writes: the caller's next request may come to this instance
                return response
            with contextlib.suppress(NotWriterError):
                await self._topic.take_over(writer)
                return await handler(request)
            if trio.current_time() > deadline_s:
                break
            await trio.sleep(delay_s)
        raise RegistryError(
            50004, "No registry stayed the writer for long enough: check that they can reach each other"
        )

    async def _serve(self, handler: Handler, request: Request) -> Response:
        """Serve from the local state. If something is missing there, the writer may just have added it."""
        try:
            return await handler(request)
        except RegistryError as error:
            if self._topic.is_writer or (error.status != 404 and error.code != 42201):
                raise
        await self._catch_up()
        return await handler(request)

    async def _catch_up(self) -> None:
        """Read to the end of the topic, if the cluster responds. Reads are served during its outage too."""
        with trio.move_on_after(CATCH_UP_TIMEOUT_S), contextlib.suppress(RegistryError):
            await self._topic.catch_up()

    async def _serve_forwarded(self, handler: Handler, request: Request) -> Response:
        own = self._topic.own.id
        if request.headers[WRITER_HEADER] != own:
            return Response(status_code=MISDIRECTED)
        try:
            response = await handler(request)
        except NotWriterError:
            return Response(status_code=MISDIRECTED)
        except RegistryError as error:
            response = JSONResponse(error.body, error.status, media_type=CONTENT_TYPE)
        response.headers[WRITER_HEADER] = own
        return response

    async def _forward(self, request: Request, writer: Writer) -> Response | None:
        """Return the writer's response, or None if this registry must take over."""
        if "authorization" in request.headers and not writer.url.startswith("https:"):
            return None  # without TLS, the credentials could reach whichever program has the writer's port by now
        headers = {name: request.headers[name] for name in FORWARDED_HEADERS if name in request.headers}
        url = writer.url + request.scope["path"] + (f"?{request.url.query}" if request.url.query else "")
        # Plain HTTP never uses the TLS context. An empty context avoids loading the system's CA certificates.
        context = self._tls() if url.startswith("https:") else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            with trio.fail_after(FORWARD_TIMEOUT_S):
                async with async_client(context, trust_env=False, timeout=None) as client:
                    body, headers = await request.body(), headers | {WRITER_HEADER: writer.id}
                    response = await client.request(request.method, url, headers=headers, content=body)
        except (httpx.HTTPError, httpx.InvalidURL, OSError, trio.TooSlowError) as error:
            log.warning("the writer at %s did not respond: %s", writer.url, str(error) or type(error).__name__)
            return None
        if response.headers.get(WRITER_HEADER) != writer.id:
            if writer.url != self._topic.own.url:  # otherwise it was an earlier run of this registry
                log.warning("%s is no longer the writer: it responded with %d", writer.url, response.status_code)
            return None
        return Response(response.content, response.status_code, media_type=response.headers.get("content-type"))
