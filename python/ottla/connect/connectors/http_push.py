"""The HTTP push source: turns POST requests into records and responds once they are written."""

from __future__ import annotations

import json
import logging
import socket
import zlib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, TypeVar

import trio
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ottla._http.listener import listen
from ottla._http.origin import AllowedHosts
from ottla._http.security import PortSecurity
from ottla._http.server import serve
from ottla.connect.api import ConnectError, Connector, Header, Setting, SourceRecord, SourceTask
from ottla.connect.connectors.ports import PortConfig
from ottla.errors import ErrorCode, KafkaError

log = logging.getLogger("ottla.connect.http")

RECORDS_MAX = 50_000
"""The records in one request, unless `max.request.bytes` is raised."""
RECORD_BYTES = 500
"""The approximate memory of an empty record."""
HELD_BYTES_MAX = 256 << 20
"""The estimated memory of all requests that wait for their records to be written."""
REQUESTS_MAX = 1_000
PATH_COPIES_FACTOR = 16
"""The `path` headers of one request may add up to this multiple of `max.request.bytes`."""
_DENIED = "the brokers deny the connector's write: grant its producer's login Write on the topic"


@dataclass(frozen=True, kw_only=True)
class EndpointConfig(PortConfig):
    topic: Annotated[str, Setting("The topic to write to.")]
    port: Annotated[int, Setting("The port.", minimum=1, maximum=65_535)] = 8090
    max_request_bytes: Annotated[int, Setting("Larger requests are rejected.", minimum=1)] = 1_000_000

    def __post_init__(self) -> None:
        self.security()


@dataclass(frozen=True, kw_only=True)
class HttpPushConfig(EndpointConfig):
    key_field: Annotated[str | None, Setting("The JSON field to use as the record key.")] = None


C = TypeVar("C", bound=EndpointConfig)


class Rejected(Exception):
    """The rejection of a request, with its HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def _is_denied(error: Exception) -> bool:
    return isinstance(error, KafkaError) and error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED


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
        self._unwritten: set[trio.Event] = set()
        """The requests whose records have not been acknowledged, including those that `poll` has not taken."""
        self._rejected: dict[int, tuple[SourceRecord, Exception]] = {}
        """The records that cannot be written, by id, kept until the response to their request is sent."""
        self._rejections = 0
        self._held: dict[int, int] = {}
        """The estimated memory of each pending request, in bytes, by its id."""
        security = self.config.security()
        self._stop, self._ended = trio.Event(), trio.Event()
        try:
            listener = listen(self.config.host, self.config.port, setting="the settings host and port")
        except OSError as error:
            raise ConnectError(str(error)) from error
        trio.lowlevel.spawn_system_task(self._run, listener, security)

    async def _run(self, listener: socket.socket, security: PortSecurity) -> None:
        await serve(
            Starlette(routes=[Route("/{path:path}", self._take_and_release, methods=["POST", "PUT"])]),
            listener,
            allowed_hosts=AllowedHosts(
                [self.config.host, *security.allowed_hosts], "the connector's ottla.allowed.hosts"
            ),
            max_body_bytes=self.config.max_request_bytes,
            security=security,
            until=self._stop.wait,
            idle_timeout_s=120,
        )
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
        if records and not await self._write(records):
            text = "the connector is stopping or has failed, and the records may not be written: retry later"
            return self.response(request, Rejected(503, text))
        if errors := {
            n: found[1] for n, record in enumerate(records) if (found := self._rejected.pop(id(record), None))
        }:
            if any(_is_denied(error) for error in errors.values()):
                # Not 403: the sender's login is valid, and an OTLP exporter would discard the records.
                return self.response(request, Rejected(503, f"{_DENIED}, then retry"))
            first, error = next(iter(errors.items()))
            text = f"{len(errors)} of {len(records)} records cannot be written, the first at index {first}"
            if isinstance(error, KafkaError) and error.code is ErrorCode.MESSAGE_TOO_LARGE:
                return self.response(request, Rejected(413, f"{text}: it is too large after its conversion"))
            return self.response(request, Rejected(400, f"{text}: the worker's log says why"))
        return self.response(request, None)

    async def _write(self, records: list[SourceRecord]) -> bool:
        """Wait until the records are written or rejected. Return False if the task stops first."""
        self._unwritten.add(written := trio.Event())
        try:
            with suppress(trio.BrokenResourceError):
                await self._send.send((records, written))
                await written.wait()
            return written not in self._unwritten
        finally:
            self._unwritten.discard(written)

    async def _body(self, request: Request) -> bytes:
        try:
            return self.inflated(await request.body(), request.headers.get("content-encoding"))
        except HTTPException as error:
            status = error.status_code
            raise (self._too_large() if status == 413 else Rejected(status, error.detail)) from None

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

    async def on_rejected(self, record: SourceRecord, error: Exception) -> None:
        self._rejected[id(record)] = record, error
        self._rejections += 1
        if self._rejections.bit_count() == 1:  # the 1st, 2nd, 4th, 8th and so on
            reason = f"{error}; {_DENIED}" if _is_denied(error) else error
            log.warning("%s: %d records were rejected, the last: %s", self.context.connector, self._rejections, reason)

    async def on_written(self, records: Sequence[SourceRecord]) -> None:
        for record in records:
            if (written := self._waiting.pop(id(record), None)) is not None:
                self._unwritten.discard(written)
                written.set()

    async def stop(self) -> None:
        if hasattr(self, "_stop"):
            self._stop.set()
            self._receive.close()
            for written in self._unwritten:
                written.set()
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
        values, path = found if isinstance(found, list) else [found], request.url.path
        if len(values) * len(path) > PATH_COPIES_FACTOR * max(self.config.max_request_bytes, len(path)):
            raise Rejected(413, "every record gets the path as a header: send fewer records, or use a shorter path")
        if len(values) > (records_max := max(self.config.max_request_bytes // 20, RECORDS_MAX)):
            raise Rejected(413, f"a request may have {records_max} records: send several requests")
        self.reserve(request, len(body) + RECORD_BYTES * len(values) + 100 * (body.count(b"{") + body.count(b"[")))
        return [self._record(value, path) for value in values]

    def _record(self, value: Any, path: str) -> SourceRecord:
        name = self.config.key_field
        key = value.get(name) if name is not None and isinstance(value, dict) else None
        return SourceRecord(topic=self.config.topic, key=key, value=value, headers=(Header("path", path),))


class HttpPushSource(Connector[HttpPushConfig]):
    """Receives POST requests and responds with 204 once their records are written."""

    config_type = HttpPushConfig
    task_type = HttpPushTask
