"""The HTTP push source: turns POST requests into records and responds once they are written."""

from __future__ import annotations

import json
import zlib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from hmac import compare_digest
from typing import Annotated, Any, TypeVar

import trio
from hypercorn.config import Config
from hypercorn.trio import serve
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ottla.connect.api import ConnectError, Connector, Header, Secret, Setting, SourceRecord, SourceTask

REQUESTS_MAX = 1_000


@dataclass(frozen=True, kw_only=True)
class EndpointConfig:
    topic: Annotated[str, Setting("The topic to write to.")]
    host: Annotated[str, Setting("The address to listen on.")] = "127.0.0.1"
    port: Annotated[int, Setting("The port.", minimum=1, maximum=65_535)] = 8090
    token: Annotated[Secret | None, Setting("Requests need `Authorization: Bearer TOKEN`.")] = None
    max_request_bytes: Annotated[int, Setting("Larger requests are refused.", minimum=1)] = 1_000_000


@dataclass(frozen=True, kw_only=True)
class HttpPushConfig(EndpointConfig):
    key_field: Annotated[str | None, Setting("The JSON field to use as the record key.")] = None


C = TypeVar("C", bound=EndpointConfig)


class Refused(Exception):
    """A request that gives no records, with its HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class EndpointTask(SourceTask[C]):
    """An HTTP server that responds to a request once the brokers have acknowledged its records."""

    def records(self, request: Request, body: bytes) -> list[SourceRecord]:
        """Raises Refused."""
        raise NotImplementedError

    def answer(self, request: Request, refused: Refused | None) -> Any:
        return JSONResponse({"error": str(refused)}, refused.status) if refused else Response(status_code=204)

    async def start(self) -> None:
        config = self.config
        self._send, self._receive = trio.open_memory_channel[tuple[list[SourceRecord], trio.Event]](REQUESTS_MAX)
        self._waiting: dict[int, trio.Event] = {}
        """The pending requests, by the id of their last record."""
        self._skipped: dict[int, SourceRecord] = {}
        """The skipped records by id, kept until the response to their request is sent."""
        self._stop, self._ended = trio.Event(), trio.Event()
        http = Config()
        http.bind = [f"[{config.host}]:{config.port}" if ":" in config.host else f"{config.host}:{config.port}"]
        http.accesslog, http.loglevel, http.graceful_timeout = None, "WARNING", 1
        http.keep_alive_max_requests, http.keep_alive_timeout = 2**31, 120
        try:
            http.create_sockets().insecure_sockets[0].close()  # `serve` would fail where no caller sees it
        except OSError as error:
            raise ConnectError(f"{http.bind[0]} (host, port) cannot be listened on: {error.strerror}") from error
        trio.lowlevel.spawn_system_task(self._run, http)

    async def _run(self, http: Config) -> None:
        application = Starlette(routes=[Route("/{path:path}", self._take, methods=["POST", "PUT"])])
        await serve(application, http, shutdown_trigger=self._stop.wait)  # type: ignore[arg-type]
        self._ended.set()

    async def _take(self, request: Request) -> Any:
        try:
            records = self.records(request, await self._body(request))
        except Refused as refused:
            return self.answer(request, refused)
        except ClientDisconnect:
            return Response(status_code=400)
        if records:
            written = trio.Event()
            await self._send.send((records, written))
            await written.wait()
        if skipped := [n for n, record in enumerate(records) if self._skipped.pop(id(record), None) is not None]:
            text = f"{len(skipped)} of {len(records)} records cannot be written, the first at index {skipped[0]}"
            return self.answer(request, Refused(400, f"{text}: the worker's log says why"))
        return self.answer(request, None)

    async def _body(self, request: Request) -> bytes:
        token, given = self.config.token, request.headers.get("authorization", "")
        is_allowed = token is None or compare_digest(given.encode(), f"Bearer {token.reveal()}".encode())
        body = bytearray()
        async for part in request.stream():  # to its end: a client that is still sending would miss the refusal
            if is_allowed and len(body) <= self.config.max_request_bytes:
                body += part
        if not is_allowed:
            raise Refused(401, "the token is missing or wrong")
        self._check_size(body)
        return self.inflated(bytes(body), request.headers.get("content-encoding"))

    def _check_size(self, body: bytes | bytearray) -> None:
        if len(body) > self.config.max_request_bytes:
            raise Refused(413, f"a request may have {self.config.max_request_bytes} bytes (max.request.bytes)")

    def inflated(self, body: bytes, encoding: str | None) -> bytes:
        """Raises Refused."""
        if encoding in (None, "identity"):
            return body
        if encoding not in ("gzip", "deflate"):
            raise Refused(415, "the only compressions are gzip and deflate")
        inflater = zlib.decompressobj(zlib.MAX_WBITS | 32)
        with suppress(zlib.error):
            self._check_size(found := inflater.decompress(body, self.config.max_request_bytes + 1))
            if inflater.eof and not inflater.unused_data:
                return found
        raise Refused(400, f"the body is not one whole {encoding} stream")

    async def poll(self) -> list[SourceRecord]:
        records: list[SourceRecord] = []
        with trio.move_on_after(1):
            taken = [await self._receive.receive()]
            while taken:
                more, written = taken.pop()
                records += more
                self._waiting[id(more[-1])] = written
                try:
                    taken.append(self._receive.receive_nowait())
                except trio.WouldBlock:
                    break
        return records

    async def on_skipped(self, record: SourceRecord) -> None:
        self._skipped[id(record)] = record

    async def on_written(self, records: Sequence[SourceRecord]) -> None:
        for record in records:
            if (written := self._waiting.pop(id(record), None)) is not None:
                written.set()

    async def stop(self) -> None:
        if hasattr(self, "_stop"):
            self._stop.set()
            with trio.move_on_after(2):
                await self._ended.wait()


class HttpPushTask(EndpointTask[HttpPushConfig]):
    """A task that creates one record per element of a JSON array, and a single record for other JSON or text."""

    def records(self, request: Request, body: bytes) -> list[SourceRecord]:
        is_json = "json" in request.headers.get("content-type", "")
        try:
            found = json.loads(body) if is_json else body.decode()
        except (ValueError, RecursionError) as error:
            raise Refused(400, f"the body is not {'JSON' if is_json else 'UTF-8'}: {error}") from None
        return [self._record(value, request.url.path) for value in (found if isinstance(found, list) else [found])]

    def _record(self, value: Any, path: str) -> SourceRecord:
        name = self.config.key_field
        key = value.get(name) if name is not None and isinstance(value, dict) else None
        return SourceRecord(topic=self.config.topic, key=key, value=value, headers=(Header("path", path),))


class HttpPushSource(Connector[HttpPushConfig]):
    """Receives POST requests and responds with 204 once their records are written."""

    config_type = HttpPushConfig
    task_type = HttpPushTask
