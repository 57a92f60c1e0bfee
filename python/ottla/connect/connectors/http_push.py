"""The HTTP push source: turns POST requests into records and responds once they are written."""

from __future__ import annotations

import json
import socket
import zlib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from hmac import compare_digest
from typing import Annotated, Any, TypeVar

import trio
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ottla._http.listener import listen
from ottla._http.server import serve
from ottla.connect.api import ConnectError, Connector, Header, Secret, Setting, SourceRecord, SourceTask

RECORDS_MAX = 50_000
"""The records in one request, unless `max.request.bytes` is raised."""
RECORD_BYTES = 500
"""The approximate memory of an empty record."""
HELD_BYTES_MAX = 256 << 20
"""The estimated memory of all requests that wait for their records to be written."""
REQUESTS_MAX = 1_000


@dataclass(frozen=True, kw_only=True)
class EndpointConfig:
    topic: Annotated[str, Setting("The topic to write to.")]
    host: Annotated[str, Setting("The address to listen on.")] = "127.0.0.1"
    port: Annotated[int, Setting("The port.", minimum=1, maximum=65_535)] = 8090
    token: Annotated[Secret | None, Setting("Requests need `Authorization: Bearer TOKEN`.")] = None
    max_request_bytes: Annotated[int, Setting("Larger requests are rejected.", minimum=1)] = 1_000_000


@dataclass(frozen=True, kw_only=True)
class HttpPushConfig(EndpointConfig):
    key_field: Annotated[str | None, Setting("The JSON field to use as the record key.")] = None


C = TypeVar("C", bound=EndpointConfig)


class Rejected(Exception):
    """The rejection of a request, with its HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class EndpointTask(SourceTask[C]):
    """An HTTP server that responds to a request once the brokers have acknowledged its records."""

    def records(self, request: Request, body: bytes) -> list[SourceRecord]:
        """Convert a request to records, or raise `Rejected`."""
        raise NotImplementedError

    def response(self, request: Request, rejected: Rejected | None) -> Any:
        return JSONResponse({"error": str(rejected)}, rejected.status) if rejected else Response(status_code=204)

    async def start(self) -> None:
        self._send, self._receive = trio.open_memory_channel[tuple[list[SourceRecord], trio.Event]](REQUESTS_MAX)
        self._waiting: dict[int, trio.Event] = {}
        """The pending requests, by the id of their last record."""
        self._skipped: dict[int, SourceRecord] = {}
        """The skipped records by id, kept until the response to their request is sent."""
        self._held: dict[int, int] = {}
        """The estimated memory of each pending request, in bytes, by its id."""
        self._stop, self._ended = trio.Event(), trio.Event()
        try:
            listener = listen(self.config.host, self.config.port, setting="the settings host and port")
        except OSError as error:
            raise ConnectError(str(error)) from error
        trio.lowlevel.spawn_system_task(self._run, listener)

    async def _run(self, listener: socket.socket) -> None:
        app = Starlette(routes=[Route("/{path:path}", self._take_and_release, methods=["POST", "PUT"])])
        limit = self.config.max_request_bytes
        # Webhooks arrive under any DNS name, so `token` protects this port instead of a Host check.
        await serve(app, listener, allowed_hosts=None, max_body_bytes=limit, until=self._stop.wait, idle_timeout_s=120)
        self._ended.set()

    def reserve(self, request: Request, size_bytes: int) -> None:
        """Count memory that a request holds until its response, or raise `Rejected` if others hold too much."""
        own = self._held.pop(id(request), 0) + size_bytes
        if self._held and own + sum(self._held.values()) > HELD_BYTES_MAX:
            raise Rejected(503, "too many records are waiting to be written: retry later")
        self._held[id(request)] = own

    async def _take_and_release(self, request: Request) -> Any:
        try:
            return await self._take(request)
        finally:
            self._held.pop(id(request), None)

    async def _take(self, request: Request) -> Any:
        try:
            records = self.records(request, await self._body(request))
        except Rejected as rejected:
            return self.response(request, rejected)
        except ClientDisconnect:
            return Response(status_code=400)
        if records:
            written = trio.Event()
            await self._send.send((records, written))
            await written.wait()
        if skipped := [n for n, record in enumerate(records) if self._skipped.pop(id(record), None) is not None]:
            text = f"{len(skipped)} of {len(records)} records cannot be written, the first at index {skipped[0]}"
            return self.response(request, Rejected(400, f"{text}: the worker's log says why"))
        return self.response(request, None)

    async def _body(self, request: Request) -> bytes:
        token, given = self.config.token, request.headers.get("authorization", "")
        if token is not None and not compare_digest(given.encode(), f"Bearer {token.reveal()}".encode()):
            with suppress(HTTPException):
                async for _ in request.stream():  # a client that is still sending would miss the response
                    continue
            raise Rejected(401, "the token is missing or wrong")
        try:
            return self.inflated(await request.body(), request.headers.get("content-encoding"))
        except HTTPException:
            raise self._too_large() from None

    def _too_large(self) -> Rejected:
        return Rejected(413, f"a request may have {self.config.max_request_bytes} bytes (max.request.bytes)")

    def inflated(self, body: bytes, encoding: str | None) -> bytes:
        """Decompress a body, or raise `Rejected`."""
        if encoding in (None, "identity"):
            return body
        if encoding not in ("gzip", "deflate"):
            raise Rejected(415, "the only compressions are gzip and deflate")
        inflater = zlib.decompressobj(zlib.MAX_WBITS | 32)
        with suppress(zlib.error):
            found = inflater.decompress(body, self.config.max_request_bytes + 1)
            if len(found) > self.config.max_request_bytes:
                raise self._too_large()
            if inflater.eof and not inflater.unused_data:
                return found
        raise Rejected(400, f"the body is not one whole {encoding} stream")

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
            raise Rejected(400, f"the body is not {'JSON' if is_json else 'UTF-8'}: {error}") from None
        values = found if isinstance(found, list) else [found]
        if len(values) > (records_max := max(self.config.max_request_bytes // 20, RECORDS_MAX)):
            raise Rejected(413, f"a request may have {records_max} records: send several requests")
        self.reserve(request, len(body) + RECORD_BYTES * len(values) + 100 * (body.count(b"{") + body.count(b"[")))
        return [self._record(value, request.url.path) for value in values]

    def _record(self, value: Any, path: str) -> SourceRecord:
        name = self.config.key_field
        key = value.get(name) if name is not None and isinstance(value, dict) else None
        return SourceRecord(topic=self.config.topic, key=key, value=value, headers=(Header("path", path),))


class HttpPushSource(Connector[HttpPushConfig]):
    """Receives POST requests and responds with 204 once their records are written."""

    config_type = HttpPushConfig
    task_type = HttpPushTask
